//! Snapshot transfers over a link with bandwidth and delay.

use super::*;
use crate::snapshot_transfer::Stored;
use dkc_testkit::mutant;
use dkc_types::limits::CHECKPOINT_CHUNK_BYTES_MAX;

const CHUNKS: u64 = 40;
const TOTAL: u64 = CHUNKS * CHECKPOINT_CHUNK_BYTES_MAX as u64;
const ROUND_TRIP_MICROS: u64 = 150_000;
/// How long the follower needs to store a chunk.
const STORE_MICROS: u64 = 5_000;

#[derive(Default)]
struct Link {
    /// How long a chunk occupies the link.
    chunk_micros: u64,
    /// The number of a chunk that is lost once.
    lost_chunk: Option<u64>,
    /// The follower announces no buffer, like older versions.
    is_old_follower: bool,
    in_transit: Vec<(Micros, Envelope)>,
    free_at: Micros,
    sent_chunks: u64,
}

impl Link {
    fn send(&mut self, now: Micros, mut envelope: Envelope) {
        let mut leaves_at = now;
        match &mut envelope.message {
            Message::Chunk(chunk) => {
                let chunks = u64::from(!chunk.bytes.is_empty());
                self.sent_chunks += chunks;
                self.free_at = self.free_at.max(now).plus(chunks * self.chunk_micros);
                leaves_at = self.free_at;
                if self.lost_chunk.take_if(|lost| *lost == self.sent_chunks).is_some() {
                    return;
                }
            }
            Message::ChunkReply { window_bytes, .. } if self.is_old_follower => *window_bytes = 0,
            _ => {}
        }
        self.in_transit.push((leaves_at.plus(ROUND_TRIP_MICROS / 2), envelope));
    }

    /// Runs until the last chunk has arrived. Returns the chunks sent, and the round trips since the transfer began.
    fn transfer(mut self) -> (u64, u64) {
        let mut groups = [group(2, restored(1, 7, &[(8, 1)])), group(2, restored(0, 0, &[]))];
        groups[1].me = ReplicaId(2);
        groups.iter_mut().for_each(|group| group.set_timing(Timing::for_round_trip(ROUND_TRIP_MICROS)));
        let bytes = Rc::new(vec![0; CHECKPOINT_CHUNK_BYTES_MAX]);
        let mut storing: Option<(Micros, CheckpointId, u64)> = None;
        let (mut stored, mut began) = (0, Micros(0));
        for now in (1..60_000).map(|millis| Micros(millis * 1_000)) {
            let mut effects = Effects::default();
            for (_, envelope) in self.in_transit.extract_if(.., |(at, _)| *at <= now) {
                groups[envelope.to.0 as usize - 1].receive(now, envelope, &mut effects);
            }
            let [leader, follower] = &mut groups;
            if let Some((_, checkpoint, offset)) = storing.take_if(|(at, ..)| *at <= now) {
                follower.chunk_stored(checkpoint, offset, Stored::Chunk, &mut effects);
            }
            leader.tick(now, Conditions::default(), &mut effects);
            leader.flush(now, &mut effects);
            for work in std::mem::take(&mut effects.checkpoints) {
                match work {
                    CheckpointWork::Wanted { .. } => {
                        began = now;
                        leader.offer(CheckpointNumber(1), leader.before(), leader.before(), TOTAL, &mut effects);
                    }
                    CheckpointWork::Read { to, checkpoint, offset } => {
                        leader.chunk(to, checkpoint, offset, Some(Rc::clone(&bytes)), &mut effects);
                    }
                    CheckpointWork::Store { checkpoint, offset, bytes, last, .. } => {
                        assert_eq!((offset, storing), (stored, None), "chunks are stored in order, one at a time");
                        stored += bytes.len() as u64;
                        storing = Some((now.plus(STORE_MICROS), checkpoint, offset));
                        if last {
                            return (self.sent_chunks, (now.0 - began.0) / ROUND_TRIP_MICROS);
                        }
                    }
                    other => panic!("{other:?}"),
                }
            }
            effects.send_now.into_iter().chain(effects.send_after).for_each(|envelope| self.send(now, envelope));
        }
        panic!("the transfer never ends")
    }
}

#[test]
fn several_chunks_are_in_flight_but_not_to_an_older_follower() {
    let (chunks, round_trips) = Link::default().transfer();
    assert!(chunks == CHUNKS && round_trips <= 7, "{chunks} chunks in {round_trips} round trips");
    let (chunks, round_trips) = Link { is_old_follower: true, ..Link::default() }.transfer();
    assert!(chunks == CHUNKS && round_trips >= CHUNKS, "{chunks} chunks in {round_trips} round trips");
}

#[test]
fn slow_chunks_are_sent_once() {
    for (chunk_micros, is_old_follower) in [(100_000, false), (900_000, false), (900_000, true)] {
        assert_eq!(Link { chunk_micros, is_old_follower, ..Link::default() }.transfer().0, CHUNKS);
    }
}

#[test]
fn chunks_that_are_sent_again_for_being_slow_are_noticed() {
    mutant::assert_caught("slow-chunks-sent-again", slow_chunks_are_sent_once);
}

#[test]
fn a_lost_chunk_costs_one_window() {
    for lost in [1, 2, CHUNKS / 2, CHUNKS] {
        let (chunks, _) = Link { chunk_micros: 100_000, lost_chunk: Some(lost), ..Link::default() }.transfer();
        assert!((CHUNKS + 1..=CHUNKS + 8).contains(&chunks), "{chunks} chunks after the loss of chunk {lost}");
    }
}
