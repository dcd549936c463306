//! Memory quotas: how much memory a group of namespaces may take on each node.

use std::fmt;
use std::str::FromStr;

use super::ids::{Revision, StoreId};
use super::limits::NAMESPACE_NAME_BYTES_MAX;
use super::units::parse_bytes;
use super::user::{NamespaceFilter, pattern_matches};

/// A whole, in hundredths of a percent.
const WHOLE: u16 = 10_000;

/// The namespaces of a quota: a name, or a prefix and `*`, as in the permissions of users. The empty pattern is the
/// default namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct QuotaPattern(String);

impl QuotaPattern {
    /// The pattern as it was given.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether it includes the namespace with this name; `None` is the default namespace.
    #[must_use]
    pub fn matches(&self, name: Option<&str>) -> bool {
        name.map_or(self.0.is_empty(), |name| pattern_matches(&self.0, name))
    }

    /// Whether it includes every namespace of another pattern.
    #[must_use]
    pub fn covers(&self, other: &QuotaPattern) -> bool {
        self == other || (!other.0.is_empty() && covers(&self.0, &other.0))
    }

    /// Whether a namespace can be in both the quota and the permissions of a user.
    #[must_use]
    pub fn overlaps(&self, filter: &NamespaceFilter) -> bool {
        if self.0.is_empty() {
            return filter.has_default;
        }
        filter.patterns.iter().any(|pattern| covers(pattern, &self.0) || covers(&self.0, pattern))
    }
}

/// Whether every name that matches `inner` also matches `outer`.
fn covers(outer: &str, inner: &str) -> bool {
    match inner.strip_suffix('*') {
        Some(prefix) => outer.ends_with('*') && pattern_matches(outer, prefix),
        None => pattern_matches(outer, inner),
    }
}

impl FromStr for QuotaPattern {
    type Err = String;

    fn from_str(text: &str) -> Result<QuotaPattern, String> {
        if text.len() > NAMESPACE_NAME_BYTES_MAX || text.chars().any(char::is_control) {
            return Err(format!("a pattern has at most {NAMESPACE_NAME_BYTES_MAX} bytes, without control characters"));
        }

        // A quota for `*-eu` would look right, and limit nothing.
        if text.strip_suffix('*').unwrap_or(text).contains('*') {
            return Err("a pattern can have `*` only at its end, as in `ads-*`".into());
        }
        Ok(QuotaPattern(text.to_owned()))
    }
}

/// For messages: the pattern in quotes, or the words for the default namespace.
impl fmt::Display for QuotaPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() { f.write_str("the default namespace") } else { write!(f, "{:?}", self.0) }
    }
}

/// The size of a quota on each node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum QuotaSize {
    /// A number of bytes, above 0.
    Bytes(u64),
    /// A share of the node's memory limit, in hundredths of a percent: 1 to 10,000.
    Share(u16),
}

impl QuotaSize {
    /// The two fields of the schema, of which one is set: the bytes and the share.
    #[doc(hidden)]
    pub fn numbers(self) -> (Option<u64>, Option<u16>) {
        match self {
            QuotaSize::Bytes(bytes) => (Some(bytes), None),
            QuotaSize::Share(share) => (None, Some(share)),
        }
    }

    /// Whether its number is in the range.
    #[must_use]
    pub fn is_valid(self) -> bool {
        match self {
            QuotaSize::Bytes(bytes) => bytes > 0,
            QuotaSize::Share(share) => (1..=WHOLE).contains(&share),
        }
    }

    /// The part of each store, in a node with `stores` stores that each have the memory limit `store_bytes_max`.
    /// It is at least 1 byte, so that a share of it can be computed.
    #[must_use]
    pub fn store_bytes(self, stores: u16, store_bytes_max: u64) -> u64 {
        let bytes = match self {
            QuotaSize::Bytes(bytes) => bytes / u64::from(stores.max(1)),
            QuotaSize::Share(share) => (u128::from(store_bytes_max) * u128::from(share) / u128::from(WHOLE)) as u64,
        };
        bytes.max(1)
    }
}

/// Parses a percentage with up to two decimals. Returns hundredths of a percent.
fn parse_share(text: &str) -> Option<u16> {
    let (whole, decimals) = text.split_once('.').unwrap_or((text, ""));
    let digits = format!("{whole}{decimals:0<2}");
    if whole.is_empty() || decimals.len() > 2 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    digits.parse().ok()
}

impl FromStr for QuotaSize {
    type Err = String;

    fn from_str(text: &str) -> Result<QuotaSize, String> {
        let size = match text.strip_suffix('%') {
            Some(percent) => parse_share(percent).map(QuotaSize::Share),
            // A number without a unit is most likely a mistake, and a quota of 4 bytes would stop a team.
            None if text.ends_with(|last: char| last.is_ascii_digit()) => None,
            None => parse_bytes(text).map(QuotaSize::Bytes),
        };
        size.filter(|size| size.is_valid()).ok_or_else(|| {
            "a quota is an integer with a unit, such as 4GiB or 1536MiB, or a share from 0.01% to 100% of a node's \
             memory limit; `none` removes it"
                .to_owned()
        })
    }
}

/// The exact size, in a form that [`QuotaSize::from_str`] reads.
impl fmt::Display for QuotaSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            QuotaSize::Bytes(bytes) => {
                let unit = (bytes.trailing_zeros() / 10).min(4);
                write!(f, "{}{}", bytes >> (10 * unit), ["B", "KiB", "MiB", "GiB", "TiB"][unit as usize])
            }
            QuotaSize::Share(share) => write!(f, "{}%", f64::from(share) / 100.0),
        }
    }
}

/// A memory quota.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Quota {
    /// The namespaces that share it.
    pub pattern: QuotaPattern,
    /// What they may take together on each node.
    pub size: QuotaSize,
    /// The change that gave it this size. No other quota has the same revision, so stores name quotas by it.
    pub revision: Revision,
}

impl Quota {
    #[doc(hidden)]
    pub fn new(pattern: QuotaPattern, size: QuotaSize, revision: Revision) -> Quota {
        Quota { pattern, size, revision }
    }
}

/// The quotas of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct QuotaList {
    /// The quotas, by pattern.
    pub quotas: Vec<Quota>,
    /// The last change. It is 0 if there never was a quota.
    pub revision: Revision,
}

impl QuotaList {
    #[doc(hidden)]
    pub fn new(quotas: Vec<Quota>, revision: Revision) -> QuotaList {
        QuotaList { quotas, revision }
    }
}

/// Sets or removes the quota of one pattern.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct QuotaChange {
    /// The pattern.
    pub pattern: QuotaPattern,
    /// `None` removes the quota.
    pub size: Option<QuotaSize>,
}

impl QuotaChange {
    /// A change. A `size` of `None` removes the quota.
    #[must_use]
    pub fn new(pattern: QuotaPattern, size: Option<QuotaSize>) -> QuotaChange {
        QuotaChange { pattern, size }
    }
}

/// Reads `PATTERN=SIZE` and `PATTERN=none`.
impl FromStr for QuotaChange {
    type Err = String;

    fn from_str(text: &str) -> Result<QuotaChange, String> {
        // The name of a namespace may contain `=`. A size never does.
        let (pattern, size) = text.rsplit_once('=').ok_or("write PATTERN=SIZE, such as 'ads-*=4GiB'")?;
        let size = if size == "none" { None } else { Some(size.parse()?) };
        Ok(QuotaChange { pattern: pattern.parse()?, size })
    }
}

/// The form that [`QuotaChange::from_str`] reads.
impl fmt::Display for QuotaChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.size {
            Some(size) => write!(f, "{}={size}", self.pattern.0),
            None => write!(f, "{}=none", self.pattern.0),
        }
    }
}

/// How much of a quota is used in one store.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct QuotaUse {
    /// The quota.
    pub quota: Quota,
    /// The store.
    pub store: StoreId,
    /// The memory of the quota's namespaces there, bytes.
    pub used_bytes: u64,
    /// The store's part of the quota, bytes.
    pub bytes_max: u64,
}

impl QuotaUse {
    #[doc(hidden)]
    pub fn of_quota(quota: Quota, store: StoreId, used_bytes: u64, bytes_max: u64) -> QuotaUse {
        QuotaUse { quota, store, used_bytes, bytes_max }
    }

    /// The use of a quota in a store.
    #[must_use]
    pub fn new(pattern: QuotaPattern, size: QuotaSize, store: StoreId, used_bytes: u64, bytes_max: u64) -> QuotaUse {
        QuotaUse { quota: Quota { pattern, size, revision: Revision(0) }, store, used_bytes, bytes_max }
    }

    /// Whether new keys and event ids are refused.
    #[must_use]
    pub fn is_reached(&self) -> bool {
        self.used_bytes >= self.bytes_max
    }

    /// Whether at least seven eighths are used.
    #[must_use]
    pub fn is_almost_reached(&self) -> bool {
        self.used_bytes >= self.bytes_max - self.bytes_max / 8
    }

    /// The used share in percent, rounded down.
    #[must_use]
    pub fn percent(&self) -> u64 {
        u64::try_from(u128::from(self.used_bytes) * 100 / u128::from(self.bytes_max.max(1))).unwrap_or(u64::MAX)
    }

    /// Whether it has used a larger share of its part than another store.
    #[must_use]
    pub fn is_fuller_than(&self, other: &QuotaUse) -> bool {
        u128::from(self.used_bytes) * u128::from(other.bytes_max)
            > u128::from(other.used_bytes) * u128::from(self.bytes_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pattern(text: &str) -> QuotaPattern {
        text.parse().expect("a pattern")
    }

    #[test]
    fn a_change_is_read_as_it_is_written() {
        for text in ["ads-*=4GiB", "=1536MiB", "a=b=25%", "*=0.01%", "x=12.5%", "x=100%", "x=1025B", "x=none"] {
            assert_eq!(text.parse::<QuotaChange>().map(|change| change.to_string()).as_deref(), Ok(text));
        }
        assert_eq!("512m".parse(), Ok(QuotaSize::Bytes(512 << 20)));
        assert_eq!("2.5%".parse(), Ok(QuotaSize::Share(250)));
    }

    #[test]
    fn bad_patterns_and_sizes_are_refused() {
        let long = format!("{}=1GiB", "n".repeat(NAMESPACE_NAME_BYTES_MAX + 1));
        for text in ["ads", "*-eu=1GiB", "a**=1GiB", "a\n=1GiB", &long] {
            assert!(text.parse::<QuotaChange>().is_err(), "{text}");
        }
        for size in ["", "4", "0MiB", "-1GiB", "4XB", "99999999999TiB", "%", "0%", "100.01%", "0.001%", "+5%", "700%"] {
            assert!(size.parse::<QuotaSize>().is_err_and(|why| why.contains("4GiB")), "{size}");
        }
    }

    #[test]
    fn only_the_empty_pattern_has_the_default_namespace() {
        assert!(pattern("").matches(None) && !pattern("").matches(Some("a")));
        assert!(pattern("*").matches(Some("a")) && !pattern("*").matches(None));
        assert!(!pattern("*").covers(&pattern("")) && pattern("").covers(&pattern("")));
    }

    #[test]
    fn a_quota_overlaps_with_rights_that_share_a_name_with_it() {
        let filter = NamespaceFilter { patterns: vec!["ads-*".into(), "bills".into()], has_default: false };
        for text in ["ads-*", "ads-eu", "ads-eu*", "a*", "*", "bills", "bills*"] {
            assert!(pattern(text).overlaps(&filter), "{text}");
        }
        for text in ["", "ads", "adx*", "bill", "bills-*"] {
            assert!(!pattern(text).overlaps(&filter), "{text}");
        }
        assert!(pattern("a*").covers(&pattern("ab*")) && !pattern("a").covers(&pattern("a*")));
    }

    #[test]
    fn each_store_gets_an_equal_part() {
        assert_eq!(QuotaSize::Bytes(4 << 30).store_bytes(8, 1), 512 << 20);
        assert_eq!(QuotaSize::Share(2_500).store_bytes(8, 1 << 30), 256 << 20);
        assert_eq!(QuotaSize::Share(WHOLE).store_bytes(1, u64::MAX), u64::MAX);
        assert_eq!(QuotaSize::Bytes(1).store_bytes(8, 1 << 30), 1);
    }
}
