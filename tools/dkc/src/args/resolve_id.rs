//! The ids that `dkc count` prints, and `dkc resolve` takes.

use dkc::client::request_id::{RequestId, RequestIdError};
use std::fmt;
use std::str::FromStr;

/// A request whose increments may be sums of equal keys. Servers know only the sums, so the id has the rest.
///
/// As text it is the [`RequestId`]. If there are sums, `_` and `merged` in hexadecimal follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ResolveId {
    /// The request as it was sent.
    pub request: RequestId,
    /// How many occurrences of keys were merged into an earlier increment of the request.
    pub merged: u32,
}

impl ResolveId {
    /// The id of a request that stands for this many occurrences of keys.
    #[must_use]
    pub fn new(request: RequestId, occurrences: u32) -> ResolveId {
        ResolveId { request, merged: occurrences.saturating_sub(request.increments) }
    }
}

impl fmt::Display for ResolveId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.merged {
            0 => write!(f, "{}", self.request),
            merged => write!(f, "{}_{merged:x}", self.request),
        }
    }
}

impl FromStr for ResolveId {
    type Err = RequestIdError;

    fn from_str(text: &str) -> Result<ResolveId, RequestIdError> {
        if let Ok(request) = text.parse() {
            return Ok(ResolveId { request, merged: 0 });
        }
        let (request, merged) = text.rsplit_once('_').ok_or(RequestIdError)?;
        let request: RequestId = request.parse()?;
        let merged = u32::from_str_radix(merged, 16).map_err(|_| RequestIdError)?;
        let occurrences = request.increments.checked_add(merged).ok_or(RequestIdError)?;
        Ok(ResolveId::new(request, occurrences))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_id_of_a_request_with_sums_has_a_sixth_number() {
        let plain = "1_1_1_a_00000000000000000000000000000001";
        let request: RequestId = plain.parse().expect("an id of 10 increments");
        for (occurrences, text) in [(10, plain.to_owned()), (41, format!("{plain}_1f"))] {
            let id = ResolveId::new(request, occurrences);
            assert_eq!(id.to_string(), text);
            assert_eq!(text.parse(), Ok(id));
        }
        for end in ["_", "_g", "_1_1", "_ffffffff"] {
            assert_eq!(format!("{plain}{end}").parse::<ResolveId>(), Err(RequestIdError), "{end}");
        }
    }
}
