//! The request that reads counts together with their holds, and the states of event ids.

use super::{Encoder, GetRequest, PayloadError, Request, fb, request_keys, scope};
use crate::frame::FrameKind;
use crate::payload::{create_bytes, elements, expect_length};
use dkc_types::consistency::ReadConsistency;
use dkc_types::keys::PackedKeys;
use dkc_types::limits::EVENT_ID_BYTES_MAX;

/// The ids of a lookup: one for each key, or none.
#[derive(Clone, Copy, Debug)]
pub struct LookupIds<'a> {
    bytes: &'a [u8],
    ends: &'a [[u8; 4]],
}

impl<'a> LookupIds<'a> {
    /// Whether no key has an id.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.bytes.is_empty()
    }

    /// The id of each key, in order. It is empty for a key without one.
    pub fn iter(self) -> impl Iterator<Item = &'a [u8]> {
        let mut start = 0;
        self.ends.iter().map(move |end| {
            let end = u32::from_le_bytes(*end) as usize;
            &self.bytes[std::mem::replace(&mut start, end)..end]
        })
    }
}

impl Encoder {
    /// A lookup. Each key needs an entry in `ids`, which may be empty.
    pub fn lookup(&mut self, out: &mut Vec<u8>, request_id: u64, keys: &PackedKeys, ids: &PackedKeys) {
        let args = fb::LookupRequestArgs {
            key_ends: Some(self.builder.create_vector(&keys.ends)),
            id_ends: Some(self.builder.create_vector(&ids.ends)),
            keys: Some(create_bytes(&mut self.builder, &keys.bytes)),
            ids: Some(create_bytes(&mut self.builder, &ids.bytes)),
            namespace: self.scope.namespace.0,
            at: self.scope_at(),
        };
        let root = fb::LookupRequest::create(&mut self.builder, &args);
        self.finish(out, FrameKind::Lookup, request_id, root);
    }
}

pub(super) fn decode_request(table: fb::LookupRequest<'_>) -> Result<Request<'_>, PayloadError> {
    let keys = request_keys(table.keys().bytes(), elements(table.key_ends()))?;
    let ids = LookupIds { bytes: table.ids().bytes(), ends: elements(table.id_ends()) };
    expect_length("id_ends", ids.ends.len(), keys.len())?;

    let mut start = 0;
    for end in ids.ends.iter().map(|end| u32::from_le_bytes(*end) as usize) {
        match end.checked_sub(start) {
            Some(0..=EVENT_ID_BYTES_MAX) => start = end,
            Some(length) => return Err(PayloadError::too_large("bytes of an event id", length, EVENT_ID_BYTES_MAX)),
            None => return Err(PayloadError::malformed("`id_ends` must ascend")),
        }
    }
    expect_length("ids", ids.bytes.len(), start)?;

    let scope = scope(table.namespace(), table.at());
    Ok(Request::Get(GetRequest { keys, reading: ReadConsistency::Linearizable, scope, earlier: 0, ids: Some(ids) }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use dkc_types::error::ErrorCode;
    use dkc_types::limits::FRAME_HEADER_BYTES;

    fn decoded(bytes: usize, ends: &[u32]) -> Result<Vec<usize>, ErrorCode> {
        let keys = PackedKeys { bytes: b"ab".to_vec(), ends: vec![1, 2] };
        let mut frame = Vec::new();
        Encoder::new().lookup(&mut frame, 1, &keys, &PackedKeys { bytes: vec![7; bytes], ends: ends.to_vec() });
        match super::super::decode_request(FrameKind::Lookup as u8, &frame[FRAME_HEADER_BYTES..]) {
            Ok(Request::Get(GetRequest { ids: Some(ids), .. })) => Ok(ids.iter().map(<[u8]>::len).collect()),
            other => Err(other.expect_err("it is no other request").code),
        }
    }

    #[test]
    fn each_key_has_one_id_or_an_empty_one() {
        assert_eq!(decoded(256, &[0, 256]), Ok(vec![0, 256]));
        assert_eq!(decoded(0, &[0, 0]), Ok(vec![0, 0]));
        assert_eq!(decoded(257, &[0, 257]), Err(ErrorCode::TooLarge));
        for ends in [&[3][..], &[1, 2, 3], &[1, 2], &[1, 4], &[4, 3]] {
            assert_eq!(decoded(3, ends), Err(ErrorCode::Malformed), "{ends:?}");
        }
    }
}
