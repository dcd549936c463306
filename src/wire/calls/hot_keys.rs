//! The call that samples the most requested keys of a node.

use flatbuffers::FlatBufferBuilder;

use super::{Control, Payload, fb, finish};
use crate::client::namespaces::checked_name;
use crate::payload::{PayloadError, create_bytes, root};
use dkc_types::ids::ShardId;
use dkc_types::limits::{HOT_KEYS_MAX, HOT_KEYS_SECONDS_MAX, KEY_BYTES_MAX, NAMESPACE_NAME_BYTES_MAX};

/// Makes a node sample the keys that its clients send, or reads that sample. Needs the `admin` permission.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SampleKeys {
    /// For how long to sample. 0 only reads.
    pub seconds: u32,
}

impl SampleKeys {
    /// Reads the sample so far.
    pub const READ: SampleKeys = SampleKeys { seconds: 0 };

    /// Forgets the sample, and samples for 1 to [`HOT_KEYS_SECONDS_MAX`] seconds. If an earlier call has asked for a
    /// later end, that stays.
    #[must_use]
    pub fn begin(seconds: u32) -> SampleKeys {
        SampleKeys { seconds }
    }
}

/// A key that a node was often asked for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct HotKey {
    /// The name of its namespace. `None` for the default namespace.
    pub namespace: Option<String>,
    /// The key.
    pub key: Vec<u8>,
    /// Its shard.
    pub shard: ShardId,
    /// About how often it was in a request, during the window.
    pub requests: u64,
}

impl HotKey {
    #[doc(hidden)]
    pub fn new(namespace: Option<String>, key: Vec<u8>, shard: ShardId, requests: u64) -> HotKey {
        HotKey { namespace, key, shard, requests }
    }
}

/// The reply to [`SampleKeys`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct HotKeyList {
    /// For how long the node has sampled. 0 if it has no sample.
    pub window_micros: u64,
    /// Up to [`HOT_KEYS_MAX`], the most requested first.
    pub keys: Vec<HotKey>,
}

impl HotKeyList {
    #[doc(hidden)]
    pub fn new(window_micros: u64, keys: Vec<HotKey>) -> HotKeyList {
        HotKeyList { window_micros, keys }
    }

    /// Maximum size of a reply.
    pub(crate) const BYTES_MAX: usize = HOT_KEYS_MAX * (NAMESPACE_NAME_BYTES_MAX + KEY_BYTES_MAX + 80);
}

impl Control for SampleKeys {
    type Reply = HotKeyList;
}

impl Payload for SampleKeys {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let table = fb::SampleKeys::create(&mut builder, &fb::SampleKeysArgs { seconds: self.seconds });
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<SampleKeys, PayloadError> {
        let seconds = root::<fb::SampleKeys<'_>>(bytes, 1)?.seconds();
        if seconds > HOT_KEYS_SECONDS_MAX {
            return Err(PayloadError::too_large(
                "seconds of a sample",
                seconds as usize,
                HOT_KEYS_SECONDS_MAX as usize,
            ));
        }
        Ok(SampleKeys { seconds })
    }
}

impl Payload for HotKeyList {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let create = |hot: &HotKey| {
            let namespace = hot.namespace.as_ref().map(|name| builder.create_string(name));
            let key = Some(create_bytes(&mut builder, &hot.key));
            let args = fb::HotKeyArgs { namespace, key, shard: hot.shard.0, requests: hot.requests };
            fb::HotKey::create(&mut builder, &args)
        };
        let keys: Vec<_> = self.keys.iter().map(create).collect();
        let keys = Some(builder.create_vector(&keys));
        let table =
            fb::HotKeyList::create(&mut builder, &fb::HotKeyListArgs { window_micros: self.window_micros, keys });
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<HotKeyList, PayloadError> {
        let table: fb::HotKeyList<'_> = root(bytes, HOT_KEYS_MAX + 1)?;
        let hot_key = |table: fb::HotKey<'_>| {
            let key = table.key().bytes();
            if key.len() > KEY_BYTES_MAX {
                return Err(PayloadError::too_large("bytes of a key", key.len(), KEY_BYTES_MAX));
            }
            let namespace = table.namespace().map(|name| checked_name(Some(name))).transpose()?;
            Ok(HotKey { namespace, key: key.to_vec(), shard: ShardId(table.shard()), requests: table.requests() })
        };
        let keys = table.keys().iter().map(hot_key).collect::<Result<_, _>>()?;
        Ok(HotKeyList { window_micros: table.window_micros(), keys })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_keys_fit_into_a_reply_and_no_more_are_accepted() {
        let namespace = Some("n".repeat(NAMESPACE_NAME_BYTES_MAX));
        let longest = HotKey { namespace, key: vec![0xff; KEY_BYTES_MAX], shard: ShardId(1), requests: u64::MAX };
        let mut list = HotKeyList { window_micros: 1, keys: vec![longest.clone(); HOT_KEYS_MAX] };
        assert!(list.encode().len() <= HotKeyList::BYTES_MAX);
        assert_eq!(HotKeyList::decode(&list.encode()).as_ref(), Ok(&list));
        list.keys.push(longest);
        assert!(HotKeyList::decode(&list.encode()).is_err());
    }

    #[test]
    fn a_sample_cannot_last_longer_than_the_limit() {
        let is_accepted = |seconds| SampleKeys::decode(&SampleKeys::begin(seconds).encode()).is_ok();
        assert_eq!([HOT_KEYS_SECONDS_MAX, HOT_KEYS_SECONDS_MAX + 1].map(is_accepted), [true, false]);
    }
}
