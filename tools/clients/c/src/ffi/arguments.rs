//! Reads the structs and strings that C passes by pointer.
//!
//! Each function needs what the header demands of its caller: a pointer is NULL, or valid for its type and length
//! during the call.

use crate::abi::{
    AT_DATE, CHECK_ONLY, DkcAlso, DkcBatch, DkcBucket, DkcEventIds, DkcHold, DkcOptions, DkcRequest, FAIL_FAST, MORE,
    MORE_PER_CONNECTION, YIELD,
};
use crate::options::Settings;
use crate::outcome::Failure;
use crate::request::{At, Columns, Events, GatheringLimit, Parameters, Request};
use dkc::client::batch::BatchBuffers;
use dkc::client::{ClientError, EventError, Throttle};
use dkc::types::ids::UnixSeconds;
use dkc::types::limits::{BATCH_KEYS_MAX, EVENT_ID_BYTES_MAX, KEY_BYTES_MAX};
use std::ffi::{CStr, OsStr, c_char, c_void};
use std::mem::offset_of;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::Duration;

/// A larger `size` is taken for uninitialized memory.
const STRUCT_BYTES_MAX: usize = 1_024;

/// A struct of the header that begins with its size, and has only integers and pointers.
trait Versioned: Copy + Default {
    const NAME: &str;
    /// The size of its first version. Fields that were added later are zero if the caller does not have them.
    const FIRST_SIZE: usize;
}

impl Versioned for DkcOptions {
    const NAME: &str = "dkc_options";
    const FIRST_SIZE: usize = offset_of!(DkcOptions, timeout_us) + size_of::<u64>();
}

impl Versioned for DkcBatch {
    const NAME: &str = "dkc_batch";
    const FIRST_SIZE: usize = offset_of!(DkcBatch, deltas) + size_of::<*const i64>();
}

impl Versioned for DkcEventIds {
    const NAME: &str = "dkc_event_ids";
    const FIRST_SIZE: usize = offset_of!(DkcEventIds, ends) + size_of::<*const u32>();
}

impl Versioned for DkcAlso {
    const NAME: &str = "dkc_also";
    const FIRST_SIZE: usize = offset_of!(DkcAlso, per_call) + size_of::<*const u32>();
}

impl Versioned for DkcHold {
    const NAME: &str = "dkc_hold";
    const FIRST_SIZE: usize = offset_of!(DkcHold, id_bytes) + size_of::<usize>();
}

impl Versioned for DkcBucket {
    const NAME: &str = "dkc_bucket";
    const FIRST_SIZE: usize = offset_of!(DkcBucket, burst) + size_of::<u64>();
}

impl Versioned for DkcRequest {
    const NAME: &str = "dkc_request";
    const FIRST_SIZE: usize = offset_of!(DkcRequest, timeout_us) + size_of::<u64>();
}

/// Copies a struct of any version. NULL gives a zeroed one.
unsafe fn read_struct<T: Versioned>(pointer: *const T) -> Result<T, Failure> {
    let mut value = T::default();
    if pointer.is_null() {
        return Ok(value);
    }

    // SAFETY: every version of the struct begins with its size.
    let size = unsafe { pointer.cast::<u32>().read() } as usize;
    if !(T::FIRST_SIZE..=STRUCT_BYTES_MAX).contains(&size) {
        return Err(Failure::usage(format!("`size` is {size}; set it to sizeof({})", T::NAME)));
    }

    // A newer program may pass a larger struct. The fields that this version does not know must then be zero.
    let source = pointer.cast::<u8>();
    let known = size.min(size_of::<T>());
    // SAFETY: the caller's struct has `size` bytes.
    if unsafe { slice(source.add(known), size - known) }.iter().any(|byte| *byte != 0) {
        return Err(Failure::usage(format!("{} has a field that this version of libdkc does not know", T::NAME)));
    }

    // SAFETY: both structs have at least `known` bytes, and any bytes are valid integers and pointers.
    unsafe { source.copy_to_nonoverlapping((&raw mut value).cast(), known) };
    Ok(value)
}

/// The values at a pointer; none if it is NULL.
pub(super) unsafe fn slice<'a, T>(pointer: *const T, length: usize) -> &'a [T] {
    // SAFETY: the caller passes `length` values.
    if pointer.is_null() { &[] } else { unsafe { std::slice::from_raw_parts(pointer, length) } }
}

/// A key or a prefix.
pub(super) unsafe fn key_of<'a>(pointer: *const c_void, bytes: usize) -> Result<&'a [u8], Failure> {
    if bytes > KEY_BYTES_MAX {
        return Err(Failure::too_large(format!("the key has {bytes} bytes, at most {KEY_BYTES_MAX} are allowed")));
    }
    // SAFETY: the caller passes the key.
    Ok(unsafe { slice(pointer.cast(), bytes) })
}

/// The bytes of a string; `None` if it is NULL or empty.
unsafe fn bytes<'a>(pointer: *const c_char) -> Option<&'a [u8]> {
    // SAFETY: the caller's string ends with a zero byte.
    (!pointer.is_null()).then(|| unsafe { CStr::from_ptr(pointer) }.to_bytes()).filter(|bytes| !bytes.is_empty())
}

/// A string that has to be UTF-8.
pub(super) unsafe fn text<'a>(pointer: *const c_char, name: &str) -> Result<Option<&'a str>, Failure> {
    // SAFETY: the caller passes a string.
    let bytes = unsafe { bytes(pointer) };
    bytes.map(str::from_utf8).transpose().map_err(|_| Failure::usage(format!("`{name}` is not UTF-8")))
}

fn positive(number: u64) -> Option<u64> {
    (number > 0).then_some(number)
}

pub(super) unsafe fn settings<'a>(options: *const DkcOptions) -> Result<Settings<'a>, Failure> {
    // SAFETY: the caller passes the struct, and the strings in it.
    unsafe {
        let options = read_struct(options)?;
        Ok(Settings {
            requests_max: positive(options.requests_max.into()).map(|requests| requests as usize),
            endpoints: text(options.endpoints, "endpoints")?,
            name: text(options.name, "name")?,
            credentials: bytes(options.credentials).map(|path| Path::new(OsStr::from_bytes(path))),
            credentials_text: text(options.credentials_text, "credentials_text")?,
            token: text(options.token, "token")?,
            timeout: positive(options.timeout_us).map(Duration::from_micros),
        })
    }
}

pub(super) unsafe fn parameters<'a>(
    request: *const DkcRequest,
    buffers: BatchBuffers,
) -> Result<Parameters<'a>, Failure> {
    // SAFETY: the caller passes the struct.
    let request = unsafe { read_struct(request) }?;
    Ok(Parameters {
        flags: request.flags & !(AT_DATE | MORE | MORE_PER_CONNECTION | YIELD | FAIL_FAST | CHECK_ONLY),
        yields: request.flags & YIELD != 0,
        fails_fast: request.flags & FAIL_FAST != 0,
        is_check: request.flags & CHECK_ONLY != 0,
        // SAFETY: the caller passes the string in it.
        namespace: unsafe { text(request.namespace_name, "namespace_name") }?,
        at: positive(request.at).map(UnixSeconds).map(if request.flags & AT_DATE == 0 { At::Time } else { At::Date }),
        minimum: request.minimum,
        maximum: request.maximum,
        ttl: positive(request.ttl_ms).map(Duration::from_millis),
        last_seconds: positive(request.last_seconds),
        id_ttl_seconds: request.id_ttl_seconds,
        also: request.also,
        timeout: positive(request.timeout_us).map(Duration::from_micros),
        gathering: match request.flags & (MORE | MORE_PER_CONNECTION) {
            0 => None,
            MORE => Some(GatheringLimit::PerClient),
            _ => Some(GatheringLimit::PerConnection),
        },
        buffers,
    })
}

/// The columns of a batch. The deltas are read only if `has_deltas`.
pub(super) unsafe fn columns<'a>(batch: *const DkcBatch, has_deltas: bool) -> Result<Columns<'a>, Failure> {
    // SAFETY: the caller passes the struct.
    let batch = unsafe { read_struct(batch) }?;
    let count = batch.count as usize;
    if count > BATCH_KEYS_MAX {
        return Err(Failure::too_large(format!("the batch has {count} keys; at most {BATCH_KEYS_MAX} are allowed")));
    }
    // SAFETY: the caller passes a delta for each key.
    let deltas = (has_deltas && !batch.deltas.is_null()).then(|| unsafe { slice(batch.deltas, count) });
    // SAFETY: the caller passes `count` keys.
    Ok(Columns { deltas, ..unsafe { packed("keys", batch.keys, batch.ends, count) }? })
}

/// The ids of `count` events, and their TTL.
pub(super) unsafe fn event_ids<'a>(
    ids: *const DkcEventIds,
    count: usize,
) -> Result<(Columns<'a>, Option<Duration>), Failure> {
    // SAFETY: the caller passes the struct, with `count` ids.
    unsafe {
        let ids = read_struct(ids)?;
        Ok((packed("ids", ids.ids, ids.ends, count)?, positive(ids.ttl_seconds.into()).map(Duration::from_secs)))
    }
}

/// The calls of a batch with ids. It takes their linked keys out of `parameters`.
pub(super) unsafe fn events<'a>(
    batch: *const DkcBatch,
    has_deltas: bool,
    ids: *const DkcEventIds,
    parameters: &mut Parameters<'_>,
) -> Result<Events<'a>, Failure> {
    // SAFETY: the caller passes a batch with its ids, and has passed the linked keys in the request.
    unsafe {
        let columns = columns(batch, has_deltas)?;
        let (ids, id_ttl) = event_ids(ids, columns.ends.len())?;
        let also = std::mem::take(&mut parameters.also);
        let also = if also.is_null() { Vec::new() } else { linked_keys(also, columns.ends.len())? };
        Ok(Events { columns, ids, id_ttl, also })
    }
}

/// Returns one list of linked keys per call in the batch, or no lists if no call links any keys.
unsafe fn linked_keys<'a>(also: *const DkcAlso, calls: usize) -> Result<Vec<Vec<&'a [u8]>>, Failure> {
    // SAFETY: the caller passes the struct.
    let DkcAlso { count, keys, ends, per_call, .. } = unsafe { read_struct(also) }?;
    if count as usize > BATCH_KEYS_MAX {
        return Err(Failure::too_large(format!("`also` has {count} keys; at most {BATCH_KEYS_MAX} are allowed")));
    }

    let per_call = match per_call.is_null() {
        // SAFETY: the caller passes a number for each call.
        false => unsafe { slice(per_call, calls) },
        true if count == 0 => return Ok(Vec::new()),
        true if calls == 1 => &[count],
        true => return Err(Failure::usage("`per_call` is NULL, but the batch has several keys")),
    };
    let sum: u64 = per_call.iter().copied().map(u64::from).sum();
    if sum != u64::from(count) {
        return Err(Failure::usage(format!("`per_call` adds up to {sum}, but `also` has {count} keys")));
    }
    if count == 0 {
        return Ok(Vec::new());
    }

    // SAFETY: the caller passes `count` keys.
    let mut keys = unsafe { packed("linked keys", keys, ends, count as usize) }?.keys();
    Ok(per_call.iter().map(|count| keys.by_ref().take(*count as usize).collect()).collect())
}

/// Builds one step of a hold, as a batch with one call.
pub(super) unsafe fn hold_step<'a>(
    hold: *const DkcHold,
    amount: i64,
    mut parameters: Parameters<'a>,
    build: fn(Parameters<'a>, &Events<'_>) -> Result<Request<'a>, Failure>,
) -> Result<Request<'a>, Failure> {
    if parameters.namespace.is_some() || parameters.at.is_some() || !parameters.also.is_null() {
        return Err(Failure::usage(
            "the namespace, the time and the linked keys belong in the hold, not in the request",
        ));
    }

    // SAFETY: the caller passes the struct.
    let hold = unsafe { read_struct(hold) }?;
    if hold.id_bytes > EVENT_ID_BYTES_MAX {
        return Err(ClientError::from(EventError::IdTooLong(hold.id_bytes)).into());
    }
    // SAFETY: the caller passes all that the struct points to.
    let (key, id, also, namespace) = unsafe {
        let (key, id) = (key_of(hold.key, hold.key_bytes)?, slice(hold.id.cast::<u8>(), hold.id_bytes));
        (key, id, linked_keys(hold.also, 1)?, text(hold.namespace_name, "namespace_name")?)
    };

    parameters.namespace = namespace;
    parameters.at = positive(hold.at).map(UnixSeconds).map(At::Time);
    let events = Events {
        columns: Columns { keys: key, ends: &[key.len() as u32], deltas: Some(&[amount]) },
        ids: Columns { keys: id, ends: &[id.len() as u32], deltas: None },
        id_ttl: positive(hold.id_ttl_seconds.into()).map(Duration::from_secs),
        also,
    };
    build(parameters, &events)
}

/// The throttle that takes one token from a bucket.
pub(super) unsafe fn throttle_of(bucket: *const DkcBucket) -> Result<Throttle, Failure> {
    // SAFETY: the caller passes the struct.
    let DkcBucket { force, rate, period_ms, burst, .. } = unsafe { read_struct(bucket) }?;
    if force > 1 {
        return Err(Failure::usage(format!("`force` is {force}; set it to 0 or 1")));
    }
    let throttle = Throttle::new(rate, Duration::from_millis(period_ms), burst);
    Ok(throttle.map_err(|error| Failure::usage(error.to_string()))?.force(force == 1))
}

/// Keys or ids, without deltas.
unsafe fn packed<'a>(name: &str, first: *const c_void, ends: *const u32, count: usize) -> Result<Columns<'a>, Failure> {
    // SAFETY: the caller passes `count` ends.
    let ends = unsafe { slice(ends, count) };
    let bytes = *ends.last().ok_or_else(|| Failure::usage(format!("the batch has no {name}")))? as usize;
    if !ends.is_sorted() {
        return Err(Failure::usage(format!(
            "`ends` must be ascending: it holds the end offsets of the {name}, not their lengths"
        )));
    }
    if first.is_null() && bytes > 0 {
        return Err(Failure::usage(format!("`{name}` is NULL")));
    }
    // SAFETY: the caller passes the bytes up to the last end.
    Ok(Columns { keys: unsafe { slice(first.cast(), bytes) }, ends, deltas: None })
}
