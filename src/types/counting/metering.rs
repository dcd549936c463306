//! Metered namespaces: groups of keys, stored limits, top-ups, and linked calls.
//!
//! Keys with the same text before their first `/` form a *group*, which lives in one shard. Two *companion* namespaces
//! store the limits and the top-ups as ordinary counters. They hash a key as their parent does, so the shard that
//! applies a write also has the key's limit.

#[cfg(test)]
mod tests;

use thiserror::Error;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::event::EventDigest;
use crate::ids::{HashRange, KeyHash, NamespaceId};
use crate::limits::{LINKED_KEYS_MAX, SHARDS_MAX};
use crate::operation::{Case, CountEffect, Operations};

/// Ends the name of a key's group.
pub const GROUP_SEPARATOR: u8 = b'/';

/// The role of a namespace in metering. It never changes. The numbers are on the wire and on disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Metering {
    /// It has none.
    #[default]
    Off = 0,
    /// A metered namespace. Its companions have the next two numbers.
    Usage = 1,
    /// The companion `NAME:limits`, which has no periods.
    Limits = 2,
    /// The companion `NAME:topups`, which has the periods and the closing of its parent.
    TopUps = 3,
}

impl Metering {
    /// The companions, in the order of their numbers.
    pub const COMPANIONS: [Metering; 2] = [Metering::Limits, Metering::TopUps];

    /// The opposite of `as u8`.
    #[must_use]
    pub fn of_number(number: u8) -> Option<Metering> {
        [Self::Off, Self::Usage, Self::Limits, Self::TopUps].get(usize::from(number)).copied()
    }

    /// Whether the namespace belongs to a metered one.
    #[must_use]
    pub fn is_companion(self) -> bool {
        self > Metering::Usage
    }

    /// The name of the parent, if a companion can have this name.
    #[inline]
    #[must_use]
    pub fn parent_name(name: &[u8]) -> Option<&[u8]> {
        Metering::COMPANIONS.iter().find_map(|role| name.strip_suffix(role.suffix().as_bytes()))
    }

    /// What its name adds to the name of its parent.
    #[must_use]
    pub fn suffix(self) -> &'static str {
        match self {
            Metering::Off | Metering::Usage => "",
            Metering::Limits => ":limits",
            Metering::TopUps => ":topups",
        }
    }

    /// The number of the namespace with this role, from that of the metered namespace.
    #[must_use]
    pub fn id(self, parent: NamespaceId) -> NamespaceId {
        NamespaceId(parent.0.saturating_add(self.distance()))
    }

    /// The number of a companion's parent. Any other namespace is its own.
    #[must_use]
    pub fn parent(self, id: NamespaceId) -> NamespaceId {
        NamespaceId(id.0.saturating_sub(self.distance()))
    }

    fn distance(self) -> u32 {
        (self as u32).saturating_sub(Metering::Usage as u32)
    }

    /// The digest of a key and an event id in a namespace with this role.
    #[inline]
    #[must_use]
    pub fn digest(self, key: &[u8], id: &[u8]) -> EventDigest {
        match self {
            Metering::Usage => digest_in_group(EventDigest::of(group_of(key), id), key),
            _ => EventDigest::of(key, id),
        }
    }
}

/// The group of a key. A key without a `/` is its own group.
#[inline]
#[must_use]
pub fn group_of(key: &[u8]) -> &[u8] {
    key.iter().position(|byte| *byte == GROUP_SEPARATOR).map_or(key, |end| &key[..end])
}

/// Whether a key names a group, such as a customer, and not one of its sub-keys.
#[inline]
#[must_use]
pub fn is_group(key: &[u8]) -> bool {
    !key.contains(&GROUP_SEPARATOR)
}

/// The digest of a key's event in a metered namespace, from the digest of its group and its id. All keys of a call share
/// the first half, which is the [`HoldHandle`](crate::reservation::HoldHandle).
#[inline]
#[must_use]
pub fn digest_in_group(EventDigest(mut bytes): EventDigest, key: &[u8]) -> EventDigest {
    let seed = u64::from_le_bytes(std::array::from_fn(|nth| bytes[nth]));
    let own = xxh3_64_with_seed(key, seed).to_le_bytes();
    bytes[EventDigest::BYTES / 2..].iter_mut().zip(own).for_each(|(byte, own)| *byte ^= own);
    EventDigest(bytes)
}

/// The limit of a key in a metered namespace: its stored limit, or else the namespace's maximum, plus its top-ups.
/// `i64::MAX` means unlimited.
#[must_use]
pub fn limit_of(key: &[u8], stored: Option<i64>, top_ups: i64, namespace_maximum: i64) -> i64 {
    match stored.unwrap_or(if is_group(key) { namespace_maximum } else { i64::MAX }) {
        i64::MAX => i64::MAX,
        base => base.saturating_add(top_ups),
    }
}

/// Ends the key of a default limit, such as `acme/user:*`.
pub const WILDCARD: u8 = b'*';

/// A sub-key through the first `:` after its last `/`, such as `acme/user:` for `acme/user:ann`. With [`WILDCARD`]
/// appended, this is the key of its default limit, which is in the same group.
#[inline]
#[must_use]
pub fn kind_of(key: &[u8]) -> Option<&[u8]> {
    let name = key.iter().rposition(|byte| *byte == GROUP_SEPARATOR)?;
    key[name..].iter().position(|byte| *byte == b':').map(|colon| &key[..=name + colon])
}

/// Whether a key is that of a default limit.
#[must_use]
pub fn is_default_limit(key: &[u8]) -> bool {
    key.strip_suffix(&[WILDCARD]).is_some_and(|kind| kind_of(key) == Some(kind))
}

/// Why a key cannot get this stored limit, if it cannot.
#[must_use]
pub fn refusal_of_limit(key: &[u8], limit: i64) -> Option<&'static str> {
    if limit < 0 {
        Some(
            "a stored limit cannot be negative; 0 blocks a key, and 9223372036854775807 means unlimited; delete the \
             limit to use the default",
        )
    } else if key.last() == Some(&WILDCARD) && !is_default_limit(key) {
        Some(
            "a limit that ends in `*` must have the form `GROUP/KIND:*`, such as `acme/user:*`; the default for keys \
             without a `/` is the namespace's maximum",
        )
    } else {
        None
    }
}

/// Why nothing can be added to a stored limit.
pub const LIMITS_ARE_SET: &str = "a stored limit can only be set or deleted; to raise a limit for one period, add a \
                                  top-up in the namespace `NAME:topups`";

/// Why keys cannot be linked in a namespace.
pub const LINKS_NEED_METERING: &str =
    "only a metered namespace can link keys; create one with `dkc namespace create --metered`";

/// Why these operations cannot change stored limits, if they cannot. A *load* is an import or a restore, which has to
/// accept whatever an earlier version has stored.
#[must_use]
pub fn refusal_in_limits(operations: &Operations, is_load: bool) -> Option<&'static str> {
    let mut cases = operations.iter().flat_map(|(key, cases)| cases.iter().map(move |case| (key, case)));
    let refusal = |(key, case): (&[u8], &Case)| match case.count {
        _ if case.sets_deadline() => Some("a stored limit cannot have a TTL; a top-up ends with its period"),
        _ if is_load => None,
        CountEffect::Add(_) => Some(LIMITS_ARE_SET),
        CountEffect::Set(limit) => refusal_of_limit(key, limit),
        CountEffect::Keep | CountEffect::Delete => None,
    };
    operations.first_throttle().map(|_| LIMITS_ARE_SET).or_else(|| cases.find_map(refusal))
}

/// Why counts and top-ups in a metered namespace without periods cannot expire.
pub const CREDIT_LASTS: &str = "a metered namespace cannot have TTLs or token buckets, because usage that expires would \
                                return its credit; use another namespace";

/// The bits of a grouped hash that come from the group.
const GROUP_BITS: u32 = 22;
/// The bits that come from the whole key.
const KEY_BITS: u32 = 29;
const KEY_MASK: u64 = (1 << KEY_BITS) - 1;
const _: () = assert!(GROUP_BITS + 1 + SHARDS_MAX.next_power_of_two().ilog2() + KEY_BITS <= u64::BITS);

impl KeyHash {
    /// Hashes a key of a metered namespace or a companion.
    ///
    /// ```text
    /// 22 bits of the group's hash │ 1 │ 12 zeros │ 29 bits of the key's hash
    /// ```
    ///
    /// No shard boundary cuts a group, in any cluster. As a fraction of all hashes, a boundary is p/q with q at most
    /// [`SHARDS_MAX`], apart from rounding. A group begins at an odd multiple of 2⁻²³, which is at least 2⁻²³/q away from
    /// that fraction, and a group is narrower than that distance.
    #[inline(never)]
    #[must_use]
    pub fn grouped(routing_seed: u64, key: &[u8]) -> KeyHash {
        let (group, whole) = (group_of(key), KeyHash::of(routing_seed, key).0);
        let of_group = if group.len() == key.len() { whole } else { KeyHash::of(routing_seed, group).0 };
        let middle = 1 << (u64::BITS - GROUP_BITS - 1);
        KeyHash(of_group & !(2 * middle - 1) | middle | whole & KEY_MASK)
    }

    /// Whether it has the bits that all grouped hashes share. One in 8,192 other hashes has them too.
    #[inline]
    #[must_use]
    pub fn looks_grouped(self) -> bool {
        self.0 << GROUP_BITS & !(KEY_MASK << GROUP_BITS) == 1 << (u64::BITS - 1)
    }

    /// For a grouped hash: the hashes of its group. A few other groups may share them.
    #[must_use]
    pub fn group_range(self) -> HashRange {
        HashRange { first: KeyHash(self.0 & !KEY_MASK), last: KeyHash(self.0 | KEY_MASK) }
    }
}

/// Why keys cannot be linked in one call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum LinkError {
    /// There are more than [`LINKED_KEYS_MAX`].
    #[error("a call can link at most {} more keys", LINKED_KEYS_MAX - 1)]
    TooMany,
    /// A key comes twice.
    #[error("a linked call names a key twice")]
    Repeated,
    /// They belong to several groups.
    #[error("linked keys must have the same text before their first `/`, such as `acme` and `acme/team:red`")]
    OtherGroup,
    /// The key that names their group is missing.
    #[error(
        "a linked call on `GROUP/...` must include the key `GROUP`, or its work would go unbilled; if the `/` is part \
         of a customer's name, escape it, for example as `%2F`"
    )]
    WithoutGroup,
}

/// Checks the keys of one call. A single key always passes.
///
/// # Errors
/// They cannot be linked.
pub fn check_linked<'a>(mut keys: impl Iterator<Item = &'a [u8]> + Clone) -> Result<(), LinkError> {
    let mut others = keys.clone();
    let Some(group) = others.next().map(group_of).filter(|_| others.next().is_some()) else { return Ok(()) };
    if keys.clone().nth(LINKED_KEYS_MAX).is_some() {
        Err(LinkError::TooMany)
    } else if keys.clone().any(|key| group_of(key) != group) {
        Err(LinkError::OtherGroup)
    } else if keys.clone().enumerate().any(|(nth, key)| keys.clone().take(nth).any(|earlier| earlier == key)) {
        Err(LinkError::Repeated)
    } else if keys.all(|key| key != group) {
        Err(LinkError::WithoutGroup)
    } else {
        Ok(())
    }
}

/// The positions of the keys of each call among `count` keys. `links` has a byte for each key, which is not 0 if the key
/// belongs to the call of the key before it. Keys beyond its end are calls of their own.
pub fn calls(links: &[u8], count: usize) -> impl Iterator<Item = std::ops::Range<usize>> + Clone {
    let call_at = move |first: usize| {
        let linked = links.iter().take(count).skip(first + 1).take_while(|link| **link != 0).count();
        (first < count).then_some(first..first + 1 + linked)
    };
    std::iter::successors(call_at(0), move |call| call_at(call.end))
}
