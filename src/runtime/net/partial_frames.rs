//! Partial frames: where the received part of a frame waits for the rest, and how much memory all of them may take.
//!
//! A store has one decoder for receiving. A small part of a frame is copied out of it, and copied back when more
//! arrives. So a client that sends half a header holds a few bytes, and not a receive buffer. For a larger part the
//! connection keeps the decoder: with repeated copies, a client that sends byte by byte would be expensive.
//!
//! If all partial frames together take too much memory, the connection with the oldest one is closed. Frames of honest
//! clients are complete within moments, so this hits the slowest sender, and not the next one that connects.

use std::collections::{BTreeMap, BTreeSet};

use crate::gateway::ConnectionId;
use crate::mutant::mutant;
use crate::types::ids::Micros;
use crate::types::limits::{CONNECTION_RECEIVE_BYTES, PARTIAL_FRAME_BYTES_COPIED, REQUEST_BYTES_MAX};
use crate::wire::frame::{Decoder, request_id_of};

const _: () = assert!(PARTIAL_FRAME_BYTES_COPIED <= CONNECTION_RECEIVE_BYTES, "a small frame fits the shared decoder");

/// Bytes that a connection has received and the gateway has not taken.
#[derive(Debug, Default)]
pub(super) enum PartialFrame {
    #[default]
    Nothing,
    /// At most [`PARTIAL_FRAME_BYTES_COPIED`]: only [`PartialFrame::of`] makes it.
    Small(Box<[u8]>),
    Large(Decoder),
}

impl PartialFrame {
    /// Keeps a copy of these bytes, however many they are.
    pub(super) fn of(bytes: &[u8]) -> PartialFrame {
        match bytes.len() {
            0 => PartialFrame::Nothing,
            1..=PARTIAL_FRAME_BYTES_COPIED => PartialFrame::Small(bytes.into()),
            _ if mutant!("moved-bytes-fit-one-receive") => PartialFrame::Small(bytes.into()),
            _ => {
                let mut decoder = Decoder::new(REQUEST_BYTES_MAX);
                decoder.space(bytes.len())[..bytes.len()].copy_from_slice(bytes);
                decoder.filled(bytes.len());
                PartialFrame::Large(decoder)
            }
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        match self {
            PartialFrame::Nothing => 0,
            PartialFrame::Small(bytes) => bytes.len(),
            PartialFrame::Large(decoder) => decoder.memory_bytes(),
        }
    }

    /// The bytes.
    pub(super) fn bytes(&self) -> &[u8] {
        match self {
            PartialFrame::Nothing => &[],
            PartialFrame::Small(bytes) => bytes,
            PartialFrame::Large(decoder) => decoder.pending(),
        }
    }

    /// The id of the incomplete request, if that part of the frame has arrived.
    pub(super) fn request_id(&self) -> Option<u64> {
        request_id_of(self.bytes())
    }
}

/// Lends a decoder to each connection while it is read, and reuses it.
#[derive(Default)]
pub(super) struct DecoderPool {
    decoder: Option<Decoder>,
}

impl DecoderPool {
    /// A decoder that continues with the unfinished bytes of a connection.
    pub(super) fn resume(&mut self, unfinished: PartialFrame) -> Decoder {
        let bytes = match unfinished {
            PartialFrame::Large(decoder) => return decoder,
            PartialFrame::Small(bytes) => bytes,
            PartialFrame::Nothing => Box::default(),
        };
        let mut decoder = self.decoder.take().unwrap_or_else(|| Decoder::new(REQUEST_BYTES_MAX));
        if !bytes.is_empty() {
            decoder.space(CONNECTION_RECEIVE_BYTES)[..bytes.len()].copy_from_slice(&bytes);
            decoder.filled(bytes.len());
        }
        decoder
    }

    /// Takes the decoder back, and returns what the connection has to keep. A decoder that has failed must not be
    /// returned.
    pub(super) fn suspend(&mut self, mut decoder: Decoder) -> PartialFrame {
        let pending = decoder.pending();
        if pending.len() > PARTIAL_FRAME_BYTES_COPIED {
            return PartialFrame::Large(decoder);
        }
        let unfinished = PartialFrame::of(pending);
        decoder.clear();
        self.decoder = Some(decoder);
        unfinished
    }
}

/// All partial frames of a store, by age.
pub(super) struct PartialFrames {
    oldest_first: BTreeSet<(Micros, ConnectionId)>,
    noted: BTreeMap<ConnectionId, (Micros, usize)>,
    pub(super) memory_bytes: usize,
    memory_bytes_max: usize,
}

impl PartialFrames {
    pub(super) fn new(memory_bytes_max: usize) -> PartialFrames {
        PartialFrames { oldest_first: BTreeSet::new(), noted: BTreeMap::new(), memory_bytes: 0, memory_bytes_max }
    }

    /// Records what a connection has unfinished, and since when.
    pub(super) fn note(&mut self, id: ConnectionId, since: Micros, unfinished: &PartialFrame) {
        if self.noted.is_empty() && matches!(unfinished, PartialFrame::Nothing) {
            return;
        }
        self.forget(id);
        let memory_bytes = unfinished.memory_bytes();
        if memory_bytes > 0 {
            self.noted.insert(id, (since, memory_bytes));
            self.oldest_first.insert((since, id));
            self.memory_bytes += memory_bytes;
        }
    }

    /// The connection has nothing unfinished any more.
    pub(super) fn forget(&mut self, id: ConnectionId) {
        if let Some((since, memory_bytes)) = self.noted.remove(&id) {
            self.oldest_first.remove(&(since, id));
            self.memory_bytes -= memory_bytes;
        }
    }

    /// The connection to close, if the partial frames take too much memory.
    pub(super) fn oldest_over_limit(&self) -> Option<ConnectionId> {
        if self.memory_bytes <= self.memory_bytes_max {
            return None;
        }
        self.oldest_first.first().map(|&(_, id)| id)
    }
}

#[cfg(test)]
mod tests {
    use crate::runtime::net::partial_frames::*;
    use crate::wire::frame::{FrameKind, push_frame};

    fn receive(decoder: &mut Decoder, bytes: &[u8]) {
        decoder.space(bytes.len())[..bytes.len()].copy_from_slice(bytes);
        decoder.filled(bytes.len());
    }

    #[test]
    fn one_decoder_serves_many_connections_that_stop_anywhere() {
        let mut decoders = DecoderPool::default();
        let mut frames = [Vec::new(), Vec::new()];
        for (id, frame) in frames.iter_mut().enumerate() {
            push_frame(frame, FrameKind::Get, id as u64, &vec![id as u8; 3 * PARTIAL_FRAME_BYTES_COPIED]);
        }
        for cut in [0, 1, 23, 24, 25, PARTIAL_FRAME_BYTES_COPIED, PARTIAL_FRAME_BYTES_COPIED + 1, frames[0].len() - 1] {
            let mut unfinished = frames.each_ref().map(|frame| {
                let mut decoder = decoders.resume(PartialFrame::Nothing);
                receive(&mut decoder, &frame[..cut]);
                assert_eq!(decoder.next_frame(), Ok(None));
                decoders.suspend(decoder)
            });
            for (id, (frame, unfinished)) in frames.iter().zip(&mut unfinished).enumerate() {
                assert_eq!(unfinished.request_id(), (cut >= 24).then_some(id as u64));
                let held = unfinished.memory_bytes();
                assert!(held <= 2 * cut && held >= cut, "{held} bytes are held for {cut}");
                let mut decoder = decoders.resume(std::mem::take(unfinished));
                receive(&mut decoder, &frame[cut..]);
                let whole = decoder.next_frame().expect("intact").expect("whole");
                assert_eq!((whole.request_id, whole.payload), (id as u64, &frame[24..]));
                assert!(matches!(decoders.suspend(decoder), PartialFrame::Nothing));
            }
        }
    }

    #[test]
    fn bytes_from_another_store_are_resumed_whatever_their_length() {
        let limits = [0, PARTIAL_FRAME_BYTES_COPIED, CONNECTION_RECEIVE_BYTES, 2 * CONNECTION_RECEIVE_BYTES];
        let mut decoders = DecoderPool::default();
        for length in limits.into_iter().flat_map(|limit| [limit, limit + 1]) {
            let bytes: Vec<u8> = (0..length).map(|position| position as u8).collect();
            let decoder = decoders.resume(PartialFrame::of(&bytes));
            assert!(decoder.pending() == bytes, "{length} bytes");
            assert!(decoders.suspend(decoder).bytes() == bytes, "{length} bytes");
        }
    }

    #[test]
    fn the_oldest_partial_frame_is_evicted_when_the_memory_limit_is_exceeded() {
        let unfinished = |bytes: usize| PartialFrame::of(&vec![0; bytes]);
        let mut partial_frames = PartialFrames::new(3_000);
        let third = 1_000;
        for (id, since) in [(1, 30), (2, 10), (3, 20)] {
            partial_frames.note(ConnectionId(id), Micros(since), &unfinished(third));
        }
        assert_eq!(partial_frames.oldest_over_limit(), None);
        partial_frames.note(ConnectionId(4), Micros(40), &unfinished(3));
        assert_eq!(partial_frames.oldest_over_limit(), Some(ConnectionId(2)));
        // A new partial frame counts from its own first byte.
        partial_frames.note(ConnectionId(2), Micros(50), &unfinished(third));
        assert_eq!(partial_frames.oldest_over_limit(), Some(ConnectionId(3)));
        partial_frames.note(ConnectionId(3), Micros(60), &PartialFrame::Nothing);
        assert_eq!(partial_frames.oldest_over_limit(), None);
        (1..=4).for_each(|id| partial_frames.forget(ConnectionId(id)));
        assert_eq!((partial_frames.memory_bytes, partial_frames.oldest_first.len()), (0, 0));
    }
}
