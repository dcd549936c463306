//! Target `peer_frame`: frames from another node, damaged or from something that is not a node.
//!
//! ```text
//! u8 kind │ payload, to the end
//! ```

use dkc::peer_wire::{Encoder, PeerFrame, decode};
use dkc::store::part::{PartBody, PartRequest};
use dkc::types::ids::{NodeId, StoreId};
use dkc::types::limits::FLATBUFFER_TABLE_OVERHEAD_BYTES;
use dkc::types::location::StoreLocation;

use crate::allocator::peak_of;
use crate::client_frame::only_frame;
use crate::{Fault, INPUT_BYTES_MAX};

/// Memory that decoding a frame may allocate for each byte of its payload. In a description of the cluster an empty text
/// has one byte, and a list is copied when it grows.
const MEMORY_FACTOR: usize = 4 * size_of::<String>();
/// Additional memory that decoding a frame may allocate.
const MEMORY_BYTES_MAX: usize = 16 * FLATBUFFER_TABLE_OVERHEAD_BYTES;

/// Runs the target; the module documentation describes the input.
pub fn peer_frame(input: &[u8], fault: Fault) {
    let Some((&kind, payload)) = input.split_first().filter(|_| input.len() <= INPUT_BYTES_MAX) else { return };
    let asker = StoreLocation { node: NodeId(1), store: StoreId(2) };
    let (frame, peak) = peak_of(|| decode(kind, payload, asker));
    let peak_max = MEMORY_FACTOR * payload.len() + MEMORY_BYTES_MAX;
    assert!(peak <= peak_max, "{peak} bytes of memory for a frame of {}", payload.len());
    let frame = match frame {
        Ok(frame) => frame,
        Err(error) => return assert!(!error.text.contains('\n'), "the text of an error is one line"),
    };
    let mut bytes = Vec::new();
    let mut encoder = Encoder::default();
    match &frame {
        PeerFrame::Hello(hello) => encoder.hello(&mut bytes, hello),
        PeerFrame::Relay(hello) => encoder.relay(&mut bytes, hello),
        PeerFrame::Ping => encoder.ping(&mut bytes),
        PeerFrame::Pong => encoder.pong(&mut bytes),
        PeerFrame::Welcome(welcome) => encoder.welcome(&mut bytes, welcome),
        PeerFrame::Refused(kind, text) => encoder.refusal(&mut bytes, *kind, text),
        PeerFrame::Beats(beats, durable) => encoder.message_with_durable(&mut bytes, beats, *durable),
        PeerFrame::Message(message) => encoder.message(&mut bytes, message),
        PeerFrame::Part(part) => encoder.part(&mut bytes, &broken(part, fault)),
        PeerFrame::Reply(reply) => encoder.reply(&mut bytes, reply),
    }
    let (kind_again, again) = only_frame(&bytes);
    assert_eq!(kind_again, kind, "a frame changes its kind");
    assert_eq!(decode(kind, &again, asker), Ok(frame), "a frame changes by being encoded");
}

/// The planted fault: a large k is encoded as a smaller one.
fn broken(part: &PartRequest, fault: Fault) -> PartRequest {
    let mut part = part.clone();
    if let PartBody::TopK { k, .. } = &mut part.body
        && fault.is_planted()
    {
        *k = (*k).min(64);
    }
    part
}
