//! What a seed chooses for the whole node: its stores, limits and timeouts, and what happens to it.

use super::coverage::RECORD_BYTES_MAX;
use crate::runtime::config::ClientLimits;
use crate::runtime::net::clients::Capacity;
use crate::runtime::net::tests::PATIENT;
use crate::runtime::tests::seeds::Run;
use crate::types::limits::{
    BEFORE_LOGIN_BYTES_MAX, CONNECTION_RECEIVE_BYTES, CONNECTION_SEND_BYTES_MAX, PARTIAL_FRAME_BYTES_COPIED,
    REQUEST_BYTES_MAX,
};

/// The sizes at which the connection code changes its behaviour. The first is that of a receive ahead.
pub(super) const BUFFER_LIMITS: [usize; 6] = [
    256,
    BEFORE_LOGIN_BYTES_MAX,
    RECORD_BYTES_MAX,
    CONNECTION_RECEIVE_BYTES,
    CONNECTION_SEND_BYTES_MAX,
    REQUEST_BYTES_MAX,
];
const _: () = assert!(PARTIAL_FRAME_BYTES_COPIED == BEFORE_LOGIN_BYTES_MAX, "otherwise it is a further limit");

/// How far from a limit a size may be to count as near it. That includes the header of a frame or a TLS record.
pub(super) const NEAR_BYTES: usize = 32;

/// The round trip to a distant client.
pub(super) const DISTANT_MICROS: u64 = 100_000;

/// A size on either side of a limit.
pub(super) fn draw_near(run: &mut Run, limit: usize) -> usize {
    let distance = run.pick(&[1, 2, NEAR_BYTES]);
    limit - distance + run.below(2 * distance + 1)
}

/// A size of at least one byte: tiny, arbitrary, or near one of the buffer limits up to `limit_max`.
pub(super) fn draw_size(run: &mut Run, limit_max: usize) -> usize {
    let limits = BUFFER_LIMITS.partition_point(|limit| *limit <= limit_max);
    let limit = run.pick(&BUFFER_LIMITS[..limits]);
    match run.below(4) {
        0 => run.pick(&[1, 1, 2, 5, 23, 24, 25]),
        1 => 1 + run.below(limit),
        _ => draw_near(run, limit),
    }
}

/// A node, and what happens to it. Most limits are either too high to be reached, or very low.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shape {
    pub(super) stores: u16,
    pub(super) is_secure: bool,
    pub(super) limits: ClientLimits,
    pub(super) capacity: Capacity,
    /// The node's places for served and for refused connections, if they are few.
    pub(super) few_places: Option<(usize, usize)>,
    /// The size of the node's memory account, if it is small.
    pub(super) little_memory: Option<usize>,
    /// The kernel's send buffer for each connection.
    pub(super) send_buffer_bytes: usize,
    /// The longest step of time.
    pub(super) time_step_micros: u64,
    /// Shards answer in one of this many steps that belong to them.
    pub(super) shard_slowness: usize,
    /// Whether the stores reach no leader until the clients finish.
    pub(super) is_cut_off: bool,
    /// Whether gateways time requests out. They do not after a pause of the process.
    pub(super) has_request_timeouts: bool,
    pub(super) stops: bool,
    /// Whether the stores measure a round trip of [`DISTANT_MICROS`] to each client, instead of none.
    pub(super) has_distant_clients: bool,
}

impl Shape {
    pub(super) fn draw(run: &mut Run) -> Shape {
        let has_timeouts = run.one_in(3);
        let mut timeout =
            |patient| if has_timeouts && run.one_in(2) { run.pick(&[50_000, 2_000_000]) } else { patient };
        let mut limits = ClientLimits {
            hello_micros: timeout(PATIENT.hello_micros),
            frame_micros: timeout(PATIENT.frame_micros),
            reply_micros: timeout(PATIENT.reply_micros),
            idle_micros: Some(timeout(0)).filter(|micros| *micros > 0),
            ..PATIENT
        };

        let mut capacity = Capacity::DEFAULT;
        let tiny_memory = run.one_in(4).then(|| run.pick(&[None, Some(10_000), Some(600_000)])).flatten();
        if run.one_in(4) {
            capacity.redis_reply_bytes = run.pick(&[5_000, 100_000]);
        }
        if run.one_in(6) {
            capacity.lingering_connections = 1;
        }
        let is_crowded = run.one_in(4);
        if is_crowded {
            limits.connections = run.pick(&[1, 2, PATIENT.connections]);
            capacity.refused_connections = run.pick(&[1, capacity.refused_connections]);
        }

        Shape {
            stores: run.pick(&[2, 2, 3, 4]),
            is_secure: run.one_in(2),
            limits,
            capacity,
            few_places: is_crowded.then(|| (1 + run.below(5), run.below(4))),
            little_memory: run.one_in(5).then(|| run.pick(&[20_000, 100_000, 150_000, 320_000])).or(tiny_memory),
            send_buffer_bytes: run.pick(&[8 << 10, 64 << 10, 1 << 20]),
            time_step_micros: if has_timeouts {
                run.pick(&[30_000, 1_000_000])
            } else {
                run.pick(&[1, 30_000, 2_000_000])
            },
            shard_slowness: run.pick(&[1, 1, 10, 1_000]),
            is_cut_off: run.one_in(12),
            has_request_timeouts: run.one_in(2),
            stops: run.one_in(3),
            has_distant_clients: run.seed % 2 == 1,
        }
    }
}
