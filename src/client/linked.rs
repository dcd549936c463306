//! The keys of one call: a single key, or [`Linked`] keys of a metered namespace.

use std::iter;
use std::ops::Range;

use dkc_types::metering::calls;

/// A key and up to eight more of its group. An event, a reservation, a release or a correction changes all of them, or
/// none. One of them must be the key that names the group, such as `acme` for `acme/team:red`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Linked(Vec<Vec<u8>>);

impl Linked {
    /// The keys are checked when they are sent. Results have the count of the first one.
    pub fn new(key: impl AsRef<[u8]>, also: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Linked {
        Linked(iter::once(key.as_ref().to_vec()).chain(also.into_iter().map(|key| key.as_ref().to_vec())).collect())
    }

    /// Copies the keys of a call.
    pub(super) fn of(keys: &impl CallKeys) -> Linked {
        Linked(keys.call_keys().map(<[u8]>::to_vec).collect())
    }
}

/// The keys of one call: any key, or [`Linked`] keys.
pub trait CallKeys {
    /// The keys. There is at least one.
    fn call_keys(&self) -> impl Iterator<Item = &[u8]> + Clone;
}

impl<K: AsRef<[u8]>> CallKeys for K {
    fn call_keys(&self) -> impl Iterator<Item = &[u8]> + Clone {
        iter::once(self.as_ref())
    }
}

impl CallKeys for Linked {
    fn call_keys(&self) -> impl Iterator<Item = &[u8]> + Clone {
        self.0.iter().map(Vec::as_slice)
    }
}

impl CallKeys for &Linked {
    fn call_keys(&self) -> impl Iterator<Item = &[u8]> + Clone {
        (*self).call_keys()
    }
}

/// Which keys of a batch form a call. It outlives the batch, to read its reply.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Calls {
    pub(super) links: Vec<u8>,
    pub(super) keys: usize,
}

impl Calls {
    /// Whether any call has more than one key.
    #[must_use]
    pub fn has_links(&self) -> bool {
        !self.links.is_empty()
    }

    /// The positions of each call's keys in the batch.
    pub fn iter(&self) -> impl Iterator<Item = Range<usize>> {
        calls(&self.links, self.keys)
    }
}
