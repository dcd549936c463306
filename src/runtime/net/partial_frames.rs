//! Partial frames: where the received part of a frame waits for the rest.
//!
//! A store has one decoder for receiving. Bytes that fill little of it are copied out, and copied back when more
//! arrives. So a client that sends half a header holds a few bytes, and not a receive buffer. Otherwise the
//! connection keeps the decoder: with repeated copies, a client that sends byte by byte would be expensive.

use crate::types::limits::{CONNECTION_RECEIVE_BYTES, PARTIAL_FRAME_BYTES_COPIED, REQUEST_BYTES_MAX};
use crate::wire::frame::{Decoder, request_id_of};
use dkc_mutant::mutant;

const _: () = assert!(PARTIAL_FRAME_BYTES_COPIED <= CONNECTION_RECEIVE_BYTES, "a small frame fits the shared decoder");

/// A connection keeps a decoder only if its bytes fill at least this fraction of it.
const FILL_DIVISOR: usize = 3;

/// Bytes that a connection has received and the gateway has not taken.
#[derive(Debug, Default)]
pub(super) enum PartialFrame {
    #[default]
    Nothing,
    /// At most [`CONNECTION_RECEIVE_BYTES`]: only [`PartialFrame::of`] makes it.
    Small(Box<[u8]>),
    Large(Decoder),
}

impl PartialFrame {
    /// Keeps a copy of these bytes, however many they are.
    pub(super) fn of(bytes: &[u8]) -> PartialFrame {
        match bytes.len() {
            0 => PartialFrame::Nothing,
            1..=CONNECTION_RECEIVE_BYTES => PartialFrame::Small(bytes.into()),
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
            assert!(bytes.len() <= CONNECTION_RECEIVE_BYTES, "a small partial frame fits one receive");
            decoder.space(CONNECTION_RECEIVE_BYTES)[..bytes.len()].copy_from_slice(&bytes);
            decoder.filled(bytes.len());
        }
        decoder
    }

    /// Takes the decoder back, and returns what the connection has to keep. A decoder that has failed must not be
    /// returned.
    pub(super) fn suspend(&mut self, mut decoder: Decoder) -> PartialFrame {
        let pending = decoder.pending();
        if pending.len() > PARTIAL_FRAME_BYTES_COPIED && FILL_DIVISOR * pending.len() >= decoder.memory_bytes() {
            return PartialFrame::Large(decoder);
        }
        let unfinished = PartialFrame::of(pending);
        decoder.clear();
        self.decoder.get_or_insert(decoder);
        unfinished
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
    fn a_short_pipeline_does_not_keep_a_receive_buffer() {
        let (mut decoders, mut decoder) = (DecoderPool::default(), Decoder::new(REQUEST_BYTES_MAX));
        decoder.space(CONNECTION_RECEIVE_BYTES);
        decoder.filled(10_000);
        assert_eq!(decoders.suspend(decoder).memory_bytes(), 10_000);
    }
}
