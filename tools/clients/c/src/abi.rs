//! The structs and constants of `include/dkc.h`, where each one is documented. `ffi::abi_tests` compares the two.

use dkc::client::HoldHandle;
use std::ffi::c_char;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(i32)]
pub(crate) enum Status {
    #[default]
    Ok = 0,
    Failed = 1,
    Usage = 2,
    Unreachable = 3,
    Refused = 4,
    Unknown = 5,
    Full = 6,
    Partial = 7,
    WouldWait = 8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub(crate) enum Fate {
    Applied = 1,
    NotApplied = 2,
    PartlyApplied = 3,
    Forgotten = 4,
}

pub(crate) const MINIMUM: u32 = 1;
pub(crate) const MAXIMUM: u32 = 2;
pub(crate) const SATURATE: u32 = 4;
pub(crate) const NO_COUNTS: u32 = 8;
pub(crate) const LOCAL: u32 = 16;
pub(crate) const EXIST_OK: u32 = 64;
pub(crate) const AT_DATE: u32 = 128;
pub(crate) const MORE: u32 = 256;
pub(crate) const MORE_PER_CONNECTION: u32 = 512;
pub(crate) const YIELD: u32 = 1024;
pub(crate) const FAIL_FAST: u32 = 2048;
pub(crate) const METERED: u32 = 4096;
pub(crate) const GROUPS: u32 = 8192;
pub(crate) const ONE_SHARD: u32 = 16384;

pub(crate) const DEFAULT_RETENTION: u32 = i32::MAX as u32;

pub(crate) const KEY_OVERHEAD_BYTES: usize = 12;
pub(crate) const TTL_KEY_OVERHEAD_BYTES: usize = 256;
pub(crate) const EVENT_OVERHEAD_BYTES: usize = 16;
pub(crate) const HANDLE_BYTES: usize = 2 * HoldHandle::BYTES + 1;

#[derive(Clone, Copy, Default)]
#[repr(C)]
pub(crate) struct DkcOptions {
    pub(crate) size: u32,
    pub(crate) requests_max: u32,
    pub(crate) endpoints: *const c_char,
    pub(crate) name: *const c_char,
    pub(crate) credentials: *const c_char,
    pub(crate) credentials_text: *const c_char,
    pub(crate) token: *const c_char,
    pub(crate) timeout_us: u64,
}

#[derive(Clone, Copy, Default)]
#[repr(C)]
pub(crate) struct DkcBatch {
    pub(crate) size: u32,
    pub(crate) count: u32,
    pub(crate) keys: *const std::ffi::c_void,
    pub(crate) ends: *const u32,
    pub(crate) deltas: *const i64,
}

#[derive(Clone, Copy, Default)]
#[repr(C)]
pub(crate) struct DkcEventIds {
    pub(crate) size: u32,
    pub(crate) ttl_seconds: u32,
    pub(crate) ids: *const std::ffi::c_void,
    pub(crate) ends: *const u32,
}

#[derive(Clone, Copy, Default)]
#[repr(C)]
pub(crate) struct DkcAlso {
    pub(crate) size: u32,
    pub(crate) count: u32,
    pub(crate) keys: *const std::ffi::c_void,
    pub(crate) ends: *const u32,
    pub(crate) per_call: *const u32,
}

#[derive(Clone, Copy, Default)]
#[repr(C)]
pub(crate) struct DkcHold {
    pub(crate) size: u32,
    pub(crate) id_ttl_seconds: u32,
    pub(crate) namespace_name: *const c_char,
    pub(crate) at: u64,
    pub(crate) also: *const DkcAlso,
    pub(crate) key: *const std::ffi::c_void,
    pub(crate) key_bytes: usize,
    pub(crate) id: *const std::ffi::c_void,
    pub(crate) id_bytes: usize,
}

#[derive(Clone, Copy, Default)]
#[repr(C)]
pub(crate) struct DkcBucket {
    pub(crate) size: u32,
    pub(crate) force: u32,
    pub(crate) rate: u64,
    pub(crate) period_ms: u64,
    pub(crate) burst: u64,
}

#[derive(Clone, Copy, Default)]
#[repr(C)]
pub(crate) struct DkcRequest {
    pub(crate) size: u32,
    pub(crate) flags: u32,
    pub(crate) namespace_name: *const c_char,
    pub(crate) at: u64,
    pub(crate) minimum: i64,
    pub(crate) maximum: i64,
    pub(crate) ttl_ms: u64,
    pub(crate) last_seconds: u64,
    pub(crate) timeout_us: u64,
    pub(crate) id_ttl_seconds: u64,
    pub(crate) also: *const DkcAlso,
}

#[derive(Clone, Copy)]
#[repr(C)]
pub(crate) struct DkcResult {
    pub(crate) size: u32,
    pub(crate) status: Status,
    pub(crate) tag: u64,
    pub(crate) code: u32,
    pub(crate) count: u32,
    pub(crate) counts: *const i64,
    pub(crate) codes: *const u8,
    pub(crate) ttls_ms: *const u64,
    pub(crate) added: *const i64,
    pub(crate) keys: *const u8,
    pub(crate) ends: *const u32,
    pub(crate) errors: *const u64,
    pub(crate) age_us: u64,
    pub(crate) since: u64,
    pub(crate) resets_at: u64,
    pub(crate) fate: u32,
    pub(crate) refused: u32,
    pub(crate) text: *const c_char,
    pub(crate) request_id: *const c_char,
    pub(crate) minimum: i64,
    pub(crate) maximum: i64,
    pub(crate) rank: u64,
    pub(crate) cursor: *const c_char,
    pub(crate) starts: *const u64,
    pub(crate) period_seconds: *const u32,
    pub(crate) periods_kept: *const u32,
    pub(crate) minimums: *const i64,
    pub(crate) maximums: *const i64,
    pub(crate) units: *const u8,
    pub(crate) zones: *const u8,
    pub(crate) zone_ends: *const u32,
    pub(crate) utc_offsets: *const i32,
    pub(crate) duplicates: *const u8,
    pub(crate) waits_ms: *const u64,
    pub(crate) held: *const i64,
    pub(crate) states: *const u8,
    pub(crate) closed_through: *const u64,
    pub(crate) reopened: *const u64,
    pub(crate) id_ttl_seconds: *const u32,
    pub(crate) ranks: *const u64,
    pub(crate) limits: *const i64,
    pub(crate) key_indexes: *const u8,
    pub(crate) roles: *const u8,
    pub(crate) handles: *const c_char,
    pub(crate) deadlines: *const u64,
    pub(crate) one_shard: *const u8,
}

impl DkcResult {
    /// A result without content.
    pub(crate) const EMPTY: DkcResult = DkcResult {
        size: size_of::<DkcResult>() as u32,
        status: Status::Ok,
        tag: 0,
        code: 0,
        count: 0,
        counts: std::ptr::null(),
        codes: std::ptr::null(),
        ttls_ms: std::ptr::null(),
        added: std::ptr::null(),
        keys: std::ptr::null(),
        ends: std::ptr::null(),
        errors: std::ptr::null(),
        age_us: 0,
        since: 0,
        resets_at: 0,
        fate: 0,
        refused: 0,
        text: c"".as_ptr(),
        request_id: std::ptr::null(),
        minimum: i64::MIN,
        maximum: i64::MAX,
        rank: 0,
        cursor: std::ptr::null(),
        starts: std::ptr::null(),
        period_seconds: std::ptr::null(),
        periods_kept: std::ptr::null(),
        minimums: std::ptr::null(),
        maximums: std::ptr::null(),
        units: std::ptr::null(),
        zones: std::ptr::null(),
        zone_ends: std::ptr::null(),
        utc_offsets: std::ptr::null(),
        duplicates: std::ptr::null(),
        waits_ms: std::ptr::null(),
        held: std::ptr::null(),
        states: std::ptr::null(),
        closed_through: std::ptr::null(),
        reopened: std::ptr::null(),
        id_ttl_seconds: std::ptr::null(),
        ranks: std::ptr::null(),
        limits: std::ptr::null(),
        key_indexes: std::ptr::null(),
        roles: std::ptr::null(),
        handles: std::ptr::null(),
        deadlines: std::ptr::null(),
        one_shard: std::ptr::null(),
    };
}
