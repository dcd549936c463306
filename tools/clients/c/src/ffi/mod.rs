//! The exported functions. `include/dkc.h` documents them.
//!
//! All are safe under the header's rules: a client comes from `dkc_open`, is not closed, and is used by one thread at a
//! time; other pointers are NULL or valid during the call. No panic leaves them.

#[cfg(test)]
mod abi_tests;
mod arguments;

use crate::abi::{DkcBatch, DkcBucket, DkcEventIds, DkcHold, DkcOptions, DkcRequest, DkcResult, Status};
use crate::client::{Client, Exposed, describe_panic};
use crate::outcome::{Failure, Outcome};
use crate::request::{Columns, Parameters, Request};
use crate::work::Work;
use arguments::{columns, event_ids, events, hold_step, key_of, parameters, settings, slice, text, throttle_of};
use dkc::types::error::ErrorCode;
use dkc::types::limits::KEY_BYTES_MAX;
use std::ffi::{c_char, c_int, c_void};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

const CODE_TEXT_BYTES: usize = 80;

/// The message of each error code, with zero bytes after it.
static CODE_TEXTS: [[u8; CODE_TEXT_BYTES]; 64] = {
    let mut texts = [[0; CODE_TEXT_BYTES]; 64];
    let mut number = 0;
    while let Some(code) = ErrorCode::from_u8(number) {
        let text = code.cause().as_bytes();
        assert!(text.len() < CODE_TEXT_BYTES);
        texts[number as usize].split_at_mut(text.len()).0.copy_from_slice(text);
        number += 1;
    }
    texts
};

const VERSION: u32 = {
    const fn number(text: &str) -> u32 {
        let Ok(number) = u32::from_str_radix(text, 10) else { panic!("cargo checks versions") };
        number
    }
    let major = number(env!("CARGO_PKG_VERSION_MAJOR"));
    let minor = number(env!("CARGO_PKG_VERSION_MINOR"));
    major * 1_000_000 + minor * 1_000 + number(env!("CARGO_PKG_VERSION_PATCH"))
};

/// Runs the body of a function that returns a status, and keeps the details of a failure.
unsafe fn with_status(client: *mut Client, body: impl FnOnce(&mut Client) -> Result<(), Box<Outcome>>) -> Status {
    // SAFETY: the caller passes a client.
    let Some(client) = (unsafe { client.as_mut() }) else { return Status::Usage };
    match client.enter(body) {
        Some(Ok(())) => return Status::Ok,
        Some(Err(outcome)) => client.report(*outcome),
        None => {}
    }
    client.error().status
}

/// Submits the request that `build` makes.
unsafe fn submit<'a>(
    client: *mut Client,
    request: *const DkcRequest,
    tag: u64,
    build: impl FnOnce(Parameters<'a>) -> Result<Request<'a>, Failure>,
) -> Status {
    // SAFETY: the caller passes a client and a request.
    unsafe {
        with_status(client, |client| match parameters(request, client.spare_buffers()) {
            Ok(parameters) if parameters.is_check => Ok(build(parameters).map(drop)?),
            parameters => Ok(client.submit(parameters.and_then(build), tag)?),
        })
    }
}

#[unsafe(no_mangle)]
extern "C" fn dkc_version() -> u32 {
    VERSION
}

#[unsafe(no_mangle)]
extern "C" fn dkc_code_text(code: u32) -> *const c_char {
    match CODE_TEXTS.get(code as usize) {
        _ if code == 0 => c"no error".as_ptr(),
        Some(text) if text[0] != 0 => text.as_ptr().cast(),
        _ => c"an error code that is unknown to this version of libdkc".as_ptr(),
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_open(options: *const DkcOptions, client: *mut *mut Client) -> Status {
    if client.is_null() {
        return Status::Usage;
    }

    let opened = catch_unwind(|| {
        // SAFETY: the caller passes the options.
        let settings = unsafe { settings(options) }?;
        Ok(Client::new(&settings.options(&|name| std::env::var_os(name))?, settings.requests_max))
    });
    let opened = opened.unwrap_or_else(|panic| Err(Failure::new(Status::Failed, describe_panic(panic.as_ref()))));

    // The caller also gets a client after a failure, so that `dkc_error` can say why.
    let opened = catch_unwind(AssertUnwindSafe(|| Box::new(opened.unwrap_or_else(Client::unopened))));
    let status = opened.as_ref().map_or(Status::Failed, |opened| opened.error().status);
    // SAFETY: the caller passes a place for the pointer.
    unsafe { client.write(opened.map_or(std::ptr::null_mut(), Box::into_raw)) };
    status
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_close(client: *mut Client) {
    if !client.is_null() {
        // SAFETY: the pointer comes from `Box::into_raw`, and the caller does not use it again.
        let _ = catch_unwind(AssertUnwindSafe(|| unsafe { Box::from_raw(client) }.close()));
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_error(client: *const Client) -> *const DkcResult {
    const NO_CLIENT: &DkcResult =
        &DkcResult { status: Status::Usage, text: c"the client is NULL".as_ptr(), ..DkcResult::EMPTY };
    // SAFETY: the caller passes a client.
    std::ptr::from_ref(unsafe { client.as_ref() }.map_or(NO_CLIENT, Client::error))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_add(
    client: *mut Client,
    key: *const c_void,
    key_bytes: usize,
    delta: i64,
    count: *mut i64,
) -> Status {
    let add = |client: &mut Client| {
        // SAFETY: the caller passes the key.
        let keys = unsafe { key_of(key, key_bytes) }?;
        let columns = Columns { keys, ends: &[keys.len() as u32], deltas: Some(&[delta]) };
        let parameters = Parameters { buffers: client.spare_buffers(), ..Parameters::default() };
        let outcome = client.call(parameters.increment(&columns)?)?;
        if outcome.status != Status::Ok {
            return Err(Box::new(outcome));
        }
        if let Some(new) = outcome.counts.first()
            && !count.is_null()
        {
            // SAFETY: the caller passes a place for the count.
            unsafe { count.write(*new) };
        }
        Ok(())
    };
    // SAFETY: the caller passes a client.
    unsafe { with_status(client, add) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_increment(
    client: *mut Client,
    batch: *const DkcBatch,
    request: *const DkcRequest,
    tag: u64,
) -> Status {
    // SAFETY: the caller passes a client, a batch and a request.
    unsafe { submit(client, request, tag, |parameters| parameters.increment(&columns(batch, true)?)) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_increment_once(
    client: *mut Client,
    batch: *const DkcBatch,
    ids: *const DkcEventIds,
    request: *const DkcRequest,
    tag: u64,
) -> Status {
    // SAFETY: the caller passes a client, a batch with its ids, and a request.
    unsafe {
        submit(client, request, tag, |mut parameters| {
            let events = events(batch, true, ids, &mut parameters)?;
            parameters.increment_once(&events)
        })
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_reserve(
    client: *mut Client,
    batch: *const DkcBatch,
    ids: *const DkcEventIds,
    request: *const DkcRequest,
    tag: u64,
) -> Status {
    // SAFETY: the caller passes a client, a batch with its ids, and a request.
    unsafe {
        submit(client, request, tag, |mut parameters| {
            let events = events(batch, true, ids, &mut parameters)?;
            parameters.reserve(&events)
        })
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_settle(
    client: *mut Client,
    batch: *const DkcBatch,
    ids: *const DkcEventIds,
    request: *const DkcRequest,
    tag: u64,
) -> Status {
    // SAFETY: the caller passes a client, a batch with its ids, and a request.
    unsafe {
        submit(client, request, tag, |mut parameters| {
            let events = events(batch, true, ids, &mut parameters)?;
            parameters.settle(&events)
        })
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_release(
    client: *mut Client,
    batch: *const DkcBatch,
    ids: *const DkcEventIds,
    request: *const DkcRequest,
    tag: u64,
) -> Status {
    // SAFETY: the caller passes a client, a batch with its ids, and a request.
    unsafe {
        submit(client, request, tag, |mut parameters| {
            let events = events(batch, false, ids, &mut parameters)?;
            parameters.release(&events)
        })
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_correct(
    client: *mut Client,
    batch: *const DkcBatch,
    ids: *const DkcEventIds,
    request: *const DkcRequest,
    tag: u64,
) -> Status {
    // SAFETY: the caller passes a client, a batch with its ids, and a request.
    unsafe {
        submit(client, request, tag, |mut parameters| {
            let events = events(batch, true, ids, &mut parameters)?;
            parameters.correct(&events)
        })
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_reserve_hold(
    client: *mut Client,
    hold: *const DkcHold,
    amount: i64,
    request: *const DkcRequest,
    tag: u64,
) -> Status {
    // SAFETY: the caller passes a client, a hold and a request.
    unsafe { submit(client, request, tag, |parameters| hold_step(hold, amount, parameters, Parameters::reserve)) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_settle_hold(
    client: *mut Client,
    hold: *const DkcHold,
    amount: i64,
    request: *const DkcRequest,
    tag: u64,
) -> Status {
    // SAFETY: the caller passes a client, a hold and a request.
    unsafe { submit(client, request, tag, |parameters| hold_step(hold, amount, parameters, Parameters::settle)) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_release_hold(
    client: *mut Client,
    hold: *const DkcHold,
    request: *const DkcRequest,
    tag: u64,
) -> Status {
    // SAFETY: the caller passes a client, a hold and a request.
    unsafe { submit(client, request, tag, |parameters| hold_step(hold, 0, parameters, Parameters::release)) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_holds(
    client: *mut Client,
    key: *const c_void,
    key_bytes: usize,
    request: *const DkcRequest,
    tag: u64,
) -> Status {
    // SAFETY: the caller passes a client, a key and a request.
    unsafe {
        submit(client, request, tag, |parameters| {
            parameters.report(Work::Holds { key: key_of(key, key_bytes)?.to_vec() })
        })
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_release_handle(
    client: *mut Client,
    key: *const c_void,
    key_bytes: usize,
    handle: *const c_char,
    request: *const DkcRequest,
    tag: u64,
) -> Status {
    // SAFETY: the caller passes a client, a key, a string and a request.
    unsafe {
        submit(client, request, tag, |parameters| {
            parameters.release_handle(key_of(key, key_bytes)?, text(handle, "handle")?)
        })
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_erase(
    client: *mut Client,
    key: *const c_void,
    key_bytes: usize,
    request: *const DkcRequest,
    tag: u64,
) -> Status {
    // SAFETY: the caller passes a client, a key and a request.
    unsafe { submit(client, request, tag, |parameters| parameters.erase(key_of(key, key_bytes)?)) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_usage(
    client: *mut Client,
    prefix: *const c_void,
    prefix_bytes: usize,
    above_percent: i64,
    request: *const DkcRequest,
    tag: u64,
) -> Status {
    // SAFETY: the caller passes a client, a prefix and a request.
    unsafe { submit(client, request, tag, |parameters| parameters.usage(key_of(prefix, prefix_bytes)?, above_percent)) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_usage_page(
    client: *mut Client,
    prefix: *const c_void,
    prefix_bytes: usize,
    above_percent: i64,
    cursor: *const c_char,
    request: *const DkcRequest,
    tag: u64,
) -> Status {
    // SAFETY: the caller passes a client, a prefix, a string and a request.
    unsafe {
        submit(client, request, tag, |parameters| {
            parameters.usage_page(key_of(prefix, prefix_bytes)?, above_percent, text(cursor, "cursor")?)
        })
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_lookup(
    client: *mut Client,
    batch: *const DkcBatch,
    ids: *const DkcEventIds,
    request: *const DkcRequest,
    tag: u64,
) -> Status {
    // SAFETY: the caller passes a client, a batch with its ids, and a request.
    unsafe {
        submit(client, request, tag, |parameters| {
            let columns = columns(batch, false)?;
            let ids = if ids.is_null() { None } else { Some(event_ids(ids, columns.ends.len())?.0) };
            parameters.lookup(&columns, ids.as_ref())
        })
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_throttle(
    client: *mut Client,
    batch: *const DkcBatch,
    bucket: *const DkcBucket,
    request: *const DkcRequest,
    tag: u64,
) -> Status {
    // SAFETY: the caller passes a client, a batch, a bucket and a request.
    unsafe {
        submit(client, request, tag, |parameters| parameters.throttle(&columns(batch, true)?, throttle_of(bucket)?))
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_get(
    client: *mut Client,
    batch: *const DkcBatch,
    request: *const DkcRequest,
    tag: u64,
) -> Status {
    // SAFETY: the caller passes a client, a batch and a request.
    unsafe { submit(client, request, tag, |parameters| parameters.get(&columns(batch, false)?)) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_delete(
    client: *mut Client,
    batch: *const DkcBatch,
    request: *const DkcRequest,
    tag: u64,
) -> Status {
    // SAFETY: the caller passes a client, a batch and a request.
    unsafe { submit(client, request, tag, |parameters| parameters.delete(&columns(batch, false)?)) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_set(
    client: *mut Client,
    batch: *const DkcBatch,
    request: *const DkcRequest,
    tag: u64,
) -> Status {
    // SAFETY: the caller passes a client, a batch and a request.
    unsafe { submit(client, request, tag, |parameters| parameters.set(&columns(batch, true)?)) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_expire(
    client: *mut Client,
    batch: *const DkcBatch,
    request: *const DkcRequest,
    tag: u64,
) -> Status {
    // SAFETY: the caller passes a client, a batch and a request.
    unsafe { submit(client, request, tag, |parameters| parameters.expire(&columns(batch, false)?)) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_top(client: *mut Client, k: u32, request: *const DkcRequest, tag: u64) -> Status {
    // SAFETY: the caller passes a client and a request.
    unsafe { submit(client, request, tag, |parameters| parameters.top(k)) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_resolve(
    client: *mut Client,
    request_id: *const c_char,
    request: *const DkcRequest,
    tag: u64,
) -> Status {
    // SAFETY: the caller passes a client, a string and a request.
    unsafe { submit(client, request, tag, |parameters| parameters.resolve(text(request_id, "request_id")?)) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_create_namespace(
    client: *mut Client,
    period_seconds: u32,
    periods_kept: u32,
    request: *const DkcRequest,
    tag: u64,
) -> Status {
    // SAFETY: the caller passes a client and a request.
    unsafe { submit(client, request, tag, |parameters| parameters.create_namespace(period_seconds, periods_kept)) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_create_calendar_namespace(
    client: *mut Client,
    unit: u32,
    zone: *const c_char,
    periods_kept: u32,
    request: *const DkcRequest,
    tag: u64,
) -> Status {
    // SAFETY: the caller passes a client, a string and a request.
    unsafe {
        submit(client, request, tag, |parameters| parameters.create_calendar(unit, text(zone, "zone")?, periods_kept))
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_series(
    client: *mut Client,
    key: *const c_void,
    key_bytes: usize,
    periods: u32,
    request: *const DkcRequest,
    tag: u64,
) -> Status {
    // SAFETY: the caller passes a client, a key and a request.
    unsafe {
        submit(client, request, tag, |parameters| {
            parameters.report(Work::Series { key: key_of(key, key_bytes)?.to_vec(), periods })
        })
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_top_of_periods(
    client: *mut Client,
    k: u32,
    periods: u32,
    request: *const DkcRequest,
    tag: u64,
) -> Status {
    // SAFETY: the caller passes a client and a request.
    unsafe { submit(client, request, tag, |parameters| parameters.report(Work::TopOfPeriods { k, periods })) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_rank(
    client: *mut Client,
    key: *const c_void,
    key_bytes: usize,
    request: *const DkcRequest,
    tag: u64,
) -> Status {
    // SAFETY: the caller passes a client, a key and a request.
    unsafe {
        submit(client, request, tag, |parameters| {
            parameters.report(Work::Rank { key: key_of(key, key_bytes)?.to_vec() })
        })
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_ranks(
    client: *mut Client,
    batch: *const DkcBatch,
    request: *const DkcRequest,
    tag: u64,
) -> Status {
    // SAFETY: the caller passes a client, a batch and a request.
    unsafe { submit(client, request, tag, |parameters| parameters.ranks(&columns(batch, false)?)) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_around(
    client: *mut Client,
    key: *const c_void,
    key_bytes: usize,
    rows: u32,
    request: *const DkcRequest,
    tag: u64,
) -> Status {
    // SAFETY: the caller passes a client, a key and a request.
    unsafe {
        submit(client, request, tag, |parameters| {
            parameters.report(Work::Around { key: key_of(key, key_bytes)?.to_vec(), rows })
        })
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_count_keys(client: *mut Client, request: *const DkcRequest, tag: u64) -> Status {
    // SAFETY: the caller passes a client and a request.
    unsafe { submit(client, request, tag, |parameters| parameters.count_keys()) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_range(
    client: *mut Client,
    offset: u64,
    k: u32,
    request: *const DkcRequest,
    tag: u64,
) -> Status {
    // SAFETY: the caller passes a client and a request.
    unsafe { submit(client, request, tag, |parameters| parameters.report(Work::Range { offset, k })) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_list(
    client: *mut Client,
    prefix: *const c_void,
    prefix_bytes: usize,
    cursor: *const c_char,
    request: *const DkcRequest,
    tag: u64,
) -> Status {
    // SAFETY: the caller passes a client, a prefix, a string and a request.
    unsafe {
        submit(client, request, tag, |parameters| {
            parameters.list(key_of(prefix, prefix_bytes)?, text(cursor, "cursor")?)
        })
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_list_namespaces(client: *mut Client, request: *const DkcRequest, tag: u64) -> Status {
    // SAFETY: the caller passes a client and a request.
    unsafe { submit(client, request, tag, Parameters::list_namespaces) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_set_namespace(
    client: *mut Client,
    periods_kept: i64,
    request: *const DkcRequest,
    tag: u64,
) -> Status {
    // SAFETY: the caller passes a client and a request.
    unsafe { submit(client, request, tag, |parameters| parameters.set_namespace(periods_kept)) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_close_periods(client: *mut Client, request: *const DkcRequest, tag: u64) -> Status {
    // SAFETY: the caller passes a client and a request.
    unsafe {
        submit(client, request, tag, |parameters| parameters.change_period(Work::ClosePeriods { is_forced: false }))
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_force_close_periods(client: *mut Client, request: *const DkcRequest, tag: u64) -> Status {
    // SAFETY: the caller passes a client and a request.
    unsafe {
        submit(client, request, tag, |parameters| parameters.change_period(Work::ClosePeriods { is_forced: true }))
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_reopen_period(client: *mut Client, request: *const DkcRequest, tag: u64) -> Status {
    // SAFETY: the caller passes a client and a request.
    unsafe { submit(client, request, tag, |parameters| parameters.change_period(Work::Reopen)) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_reopen_all_periods(client: *mut Client, request: *const DkcRequest, tag: u64) -> Status {
    // SAFETY: the caller passes a client and a request.
    unsafe { submit(client, request, tag, |parameters| parameters.change_namespace(Work::Reopen)) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_clear_namespace(client: *mut Client, request: *const DkcRequest, tag: u64) -> Status {
    // SAFETY: the caller passes a client and a request.
    unsafe { submit(client, request, tag, |parameters| parameters.change_namespace(Work::ClearNamespace)) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_drop_namespace(client: *mut Client, request: *const DkcRequest, tag: u64) -> Status {
    // SAFETY: the caller passes a client and a request.
    unsafe { submit(client, request, tag, |parameters| parameters.change_namespace(Work::DropNamespace)) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_next(client: *mut Client, timeout_us: i64) -> *const DkcResult {
    // SAFETY: the caller passes a client.
    let Some(client) = (unsafe { client.as_mut() }) else { return std::ptr::null() };
    let timeout = u64::try_from(timeout_us).ok().map(Duration::from_micros);
    // A panic makes the results of all requests ready.
    client.enter(|client| client.wait(timeout));
    client.take_result().map_or(std::ptr::null(), std::ptr::from_ref)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_keep_result(client: *mut Client) -> *const DkcResult {
    // SAFETY: the caller passes a client.
    let Some(client) = (unsafe { client.as_mut() }) else { return std::ptr::null() };
    Box::into_raw(client.keep_result()).cast()
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_free_result(result: *const DkcResult) {
    if !result.is_null() {
        // SAFETY: the pointer comes from `dkc_keep_result`, and the caller does not use it again.
        drop(unsafe { Box::from_raw(result.cast::<Exposed>().cast_mut()) });
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_timeout_us(client: *const Client) -> u64 {
    // SAFETY: the caller passes a client.
    unsafe { client.as_ref() }.map_or(0, |client| client.timeout().as_micros() as u64)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_pending(client: *const Client) -> u32 {
    // SAFETY: the caller passes a client.
    unsafe { client.as_ref() }.map_or(0, |client| client.pending() as u32)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_cancel(client: *mut Client, tag: u64) -> u32 {
    // SAFETY: the caller passes a client.
    unsafe { client.as_mut() }.and_then(|client| client.enter(|client| client.cancel(tag))).unwrap_or(0) as u32
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_shard_of(
    client: *const Client,
    namespace_name: *const c_char,
    key: *const c_void,
    key_bytes: usize,
) -> u32 {
    // SAFETY: the caller passes a client, a string and a key.
    let shard_of = || unsafe {
        let namespace = text(namespace_name, "namespace_name").ok()?;
        Some(client.as_ref()?.shard_of(namespace, slice(key.cast(), key_bytes.min(KEY_BYTES_MAX))) as u32)
    };
    catch_unwind(AssertUnwindSafe(shard_of)).ok().flatten().unwrap_or(0)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dkc_fd(client: *mut Client) -> c_int {
    let mut descriptor = -1;
    let find = |client: &mut Client| {
        descriptor = client.descriptor()?;
        Ok(())
    };
    // SAFETY: the caller passes a client.
    unsafe { with_status(client, find) };
    descriptor
}
