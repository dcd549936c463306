//! Compares the library, the header and `tests/abi.c`, which lists all that the interface has ever had.
//!
//! The list is rendered from the Rust declarations, and a C compiler checks it against the header. So the two sides agree,
//! and neither can lose or change anything that the list has.

use super::*;
use crate::abi::{self, DkcAlso, Fate};
use dkc::client::batch::{Batch, BatchError};
use dkc::client::expiry::ExpiringIncrement;
use dkc::client::{CalendarUnit, EventBatch, EventOptions, IdState, Linked, Metering};
use dkc::types::limits::{BATCH_KEYS_MAX, EVENT_ID_BYTES_MAX, LINKED_KEYS_MAX, OPERATIONS_BYTES_MAX, TOP_KEYS_MAX};
use dkc::types::update::Bounds;
use std::collections::BTreeSet;
use std::mem::offset_of;
use std::process::Command;

const HEADER: &str = include_str!("../../include/dkc.h");
const LIST: &str = include_str!("../../tests/abi.c");

/// A type's name in C.
trait CType {
    fn name() -> String;
}

macro_rules! c_types {
    ($($rust:ty => $c:literal),*) => { $(impl CType for $rust { fn name() -> String { $c.to_owned() } })* };
}

c_types!(() => "void", c_void => "void", i32 => "int32_t", Status => "int32_t", i64 => "int64_t", u32 => "uint32_t");
c_types!(u64 => "uint64_t", usize => "size_t", Client => "dkc_client", DkcOptions => "dkc_options");
c_types!(DkcBatch => "dkc_batch", DkcEventIds => "dkc_event_ids", DkcRequest => "dkc_request", DkcResult => "dkc_result");
c_types!(DkcBucket => "dkc_bucket", DkcAlso => "dkc_also", DkcHold => "dkc_hold");
// `c_char` is one of these two, depending on the architecture.
c_types!(i8 => "byte", u8 => "byte");

impl<T: CType> CType for *const T {
    fn name() -> String {
        format!("const {}*", T::name())
    }
}

impl<T: CType> CType for *mut T {
    fn name() -> String {
        format!("{}*", T::name())
    }
}

macro_rules! c_functions {
    ($(($($argument:ident)*))*) => { $(
        impl<R: CType, $($argument: CType),*> CType for unsafe extern "C" fn($($argument),*) -> R {
            fn name() -> String {
                let arguments: &[String] = &[$($argument::name()),*];
                format!("{}, {}", R::name(), if arguments.is_empty() { "void".to_owned() } else { arguments.join(", ") })
            }
        }
    )* };
}

c_functions!(() (A) (A B) (A B C) (A B C D) (A B C D E) (A B C D E F));

fn name_of<T: CType>(_: &T) -> String {
    T::name()
}

macro_rules! functions {
    ($($function:ident($($argument:tt)*))*) => { [$(
        format!("FUNCTION({}, {})", stringify!($function), name_of(&($function as unsafe extern "C" fn($($argument)*) -> _)))
    ),*] };
}

/// The pattern makes the compiler check that no field is left out.
macro_rules! fields {
    ($struct:ident = $value:expr; $($field:ident)*) => {{
        let $struct { $($field),* } = $value;
        assert_eq!(0 $(+ size_of_val(&$field))*, size_of::<$struct>(), "padding would hide a later field");
        let line = |name, offset, of: String| format!("FIELD({}, {name}, {offset}, {of})", $struct::name());
        vec![$(line(stringify!($field), offset_of!($struct, $field), name_of(&$field))),*]
    }};
}

macro_rules! constants {
    ($($name:ident = $value:expr),*) => { [$(format!("CONSTANT(DKC_{}, {})", stringify!($name), $value as i64)),*] };
}

fn render() -> Vec<String> {
    use ErrorCode as Code;
    let constants = constants! {
        OK = Status::Ok, FAILED = Status::Failed, USAGE = Status::Usage, UNREACHABLE = Status::Unreachable,
        REFUSED = Status::Refused, UNKNOWN = Status::Unknown, FULL = Status::Full, PARTIAL = Status::Partial,
        WOULD_WAIT = Status::WouldWait,
        CODE_OK = Code::Ok, CODE_MALFORMED = Code::Malformed, CODE_TOO_LARGE = Code::TooLarge,
        CODE_UNSUPPORTED = Code::Unsupported, CODE_OVERFLOW = Code::Overflow, CODE_OVERLOADED = Code::Overloaded,
        CODE_UNAVAILABLE = Code::Unavailable, CODE_MEMORY_FULL = Code::MemoryFull, CODE_DISK_FULL = Code::DiskFull,
        CODE_OUT_OF_BOUNDS = Code::OutOfBounds, CODE_NO_KEY = Code::NoKey, CODE_NO_NAMESPACE = Code::NoNamespace,
        CODE_NO_PERIOD = Code::NoPeriod, CODE_FORBIDDEN = Code::Forbidden, CODE_UNAUTHENTICATED = Code::Unauthenticated,
        CODE_UNKNOWN = Code::Unknown, CODE_WRONG_SHARD = Code::WrongShard,
        CODE_SHUTTING_DOWN = Code::ShuttingDown, CODE_FORGOTTEN = Code::Forgotten,
        CODE_SESSION_EXPIRED = Code::SessionExpired, CODE_OTHER_CONTENT = Code::OtherContent, CODE_TOO_OLD = Code::TooOld,
        CODE_FENCED = Code::Fenced, CODE_SESSION_TAKEN = Code::SessionTaken,
        CODE_BAD_SESSION = Code::BadSession, CODE_SCAN_LOST = Code::ScanLost,
        CODE_REFUSED = Code::Refused, CODE_NODE_REMOVED = Code::NodeRemoved,
        EXIST_OK = abi::EXIST_OK,
        MINIMUM = abi::MINIMUM, MAXIMUM = abi::MAXIMUM, SATURATE = abi::SATURATE, NO_COUNTS = abi::NO_COUNTS,
        LOCAL = abi::LOCAL, FATE_APPLIED = Fate::Applied, FATE_NOT_APPLIED = Fate::NotApplied,
        FATE_PARTLY_APPLIED = Fate::PartlyApplied, FATE_FORGOTTEN = Fate::Forgotten,
        KEY_BYTES_MAX = KEY_BYTES_MAX, BATCH_KEYS_MAX = BATCH_KEYS_MAX, BATCH_BYTES_MAX = OPERATIONS_BYTES_MAX,
        KEY_OVERHEAD_BYTES = abi::KEY_OVERHEAD_BYTES, TTL_KEY_OVERHEAD_BYTES = abi::TTL_KEY_OVERHEAD_BYTES,
        TOP_KEYS_MAX = TOP_KEYS_MAX, ID_BYTES_MAX = EVENT_ID_BYTES_MAX, EVENT_OVERHEAD_BYTES = abi::EVENT_OVERHEAD_BYTES,
        AT_DATE = abi::AT_DATE, DAY = CalendarUnit::Day, WEEK = CalendarUnit::Week, MONTH = CalendarUnit::Month,
        MORE = abi::MORE, MORE_PER_CONNECTION = abi::MORE_PER_CONNECTION, YIELD = abi::YIELD, FAIL_FAST = abi::FAIL_FAST,
        LAST_CHANCE_US = dkc::types::limits::CLIENT_LAST_CHANCE_MICROS,
        CODE_HOLDS_REMAIN = Code::HoldsRemain, CODE_OMITS_GROUP = Code::OmitsGroup,
        CODE_OMITS_HELD_KEY = Code::OmitsHeldKey,
        CODE_PERIOD_CLOSED = Code::PeriodClosed, DEFAULT_RETENTION = abi::DEFAULT_RETENTION,
        STATE_UNKNOWN = IdState::Unknown, STATE_HELD = IdState::Held, STATE_COUNTED = IdState::Counted,
        STATE_REFUSED = IdState::Refused, METERED = abi::METERED, GROUPS = abi::GROUPS,
        ONE_SHARD = abi::ONE_SHARD,
        ROLE_NONE = Metering::Off, ROLE_METERED = Metering::Usage, ROLE_LIMITS = Metering::Limits,
        ROLE_TOPUPS = Metering::TopUps, ALSO_KEYS_MAX = (LINKED_KEYS_MAX - 1), HANDLE_BYTES = abi::HANDLE_BYTES
    };
    let fields = [
        fields!(DkcOptions = DkcOptions::default(); size requests_max endpoints name credentials credentials_text token
            timeout_us),
        fields!(DkcBatch = DkcBatch::default(); size count keys ends deltas),
        fields!(DkcEventIds = DkcEventIds::default(); size ttl_seconds ids ends),
        fields!(DkcAlso = DkcAlso::default(); size count keys ends per_call),
        fields!(DkcHold = DkcHold::default(); size id_ttl_seconds namespace_name at also key key_bytes id id_bytes),
        fields!(DkcBucket = DkcBucket::default(); size force rate period_ms burst),
        fields!(DkcRequest = DkcRequest::default(); size flags namespace_name at minimum maximum ttl_ms last_seconds
            timeout_us id_ttl_seconds also),
        fields!(DkcResult = DkcResult::EMPTY; size status tag code count counts codes ttls_ms added keys ends errors age_us
            since resets_at fate refused text request_id minimum maximum rank cursor starts period_seconds periods_kept
            minimums maximums units zones zone_ends utc_offsets duplicates waits_ms held states closed_through reopened
            id_ttl_seconds ranks limits key_indexes roles handles deadlines one_shard),
    ];
    let functions = functions! {
        dkc_version() dkc_code_text(_) dkc_open(_, _) dkc_close(_) dkc_error(_) dkc_add(_, _, _, _, _)
        dkc_increment(_, _, _, _) dkc_get(_, _, _, _) dkc_delete(_, _, _, _) dkc_set(_, _, _, _) dkc_expire(_, _, _, _)
        dkc_top(_, _, _, _) dkc_resolve(_, _, _, _) dkc_create_namespace(_, _, _, _, _) dkc_next(_, _) dkc_pending(_)
        dkc_timeout_us(_)
        dkc_cancel(_, _) dkc_shard_of(_, _, _, _) dkc_fd(_)
        dkc_series(_, _, _, _, _, _) dkc_top_of_periods(_, _, _, _, _) dkc_rank(_, _, _, _, _)
        dkc_list(_, _, _, _, _, _) dkc_list_namespaces(_, _, _) dkc_set_namespace(_, _, _, _)
        dkc_clear_namespace(_, _, _) dkc_drop_namespace(_, _, _)
        dkc_increment_once(_, _, _, _, _) dkc_create_calendar_namespace(_, _, _, _, _, _) dkc_throttle(_, _, _, _, _)
        dkc_reserve(_, _, _, _, _) dkc_settle(_, _, _, _, _) dkc_release(_, _, _, _, _) dkc_lookup(_, _, _, _, _)
        dkc_force_close_periods(_, _, _)
        dkc_close_periods(_, _, _) dkc_reopen_period(_, _, _) dkc_reopen_all_periods(_, _, _) dkc_range(_, _, _, _, _)
        dkc_ranks(_, _, _, _) dkc_around(_, _, _, _, _, _) dkc_count_keys(_, _, _)
        dkc_reserve_hold(_, _, _, _, _) dkc_settle_hold(_, _, _, _, _) dkc_release_hold(_, _, _, _)
        dkc_holds(_, _, _, _, _) dkc_release_handle(_, _, _, _, _, _) dkc_correct(_, _, _, _, _)
        dkc_erase(_, _, _, _, _) dkc_usage(_, _, _, _, _, _)
    };
    [constants.to_vec(), fields.concat(), functions.to_vec()].concat()
}

#[test]
fn the_abi_stays_backward_compatible() {
    let is_entry = |line: &&str| ["CONSTANT(", "FIELD(", "FUNCTION("].iter().any(|start| line.starts_with(start));
    let listed: Vec<String> =
        LIST.lines().filter(is_entry).map(|line| line.replace("char*", "byte*").replace("uint8_t*", "byte*")).collect();
    let rendered = render();
    let lost: Vec<&String> = listed.iter().filter(|line| !rendered.contains(line)).collect();
    assert!(lost.is_empty(), "programs that are linked to libdkc.so.0 need these unchanged: {lost:#?}");
    let new: Vec<&str> = rendered.iter().filter(|line| !listed.contains(line)).map(String::as_str).collect();
    assert!(new.is_empty(), "add to tests/abi.c, with `char` or `uint8_t` for `byte`:\n{}", new.join("\n"));
}

#[test]
fn the_header_declares_what_the_library_has() {
    let sizes = [
        ("OPTIONS", size_of::<DkcOptions>()),
        ("BATCH", size_of::<DkcBatch>()),
        ("IDS", size_of::<DkcEventIds>()),
        ("ALSO", size_of::<DkcAlso>()),
        ("HOLD", size_of::<DkcHold>()),
        ("BUCKET", size_of::<DkcBucket>()),
        ("REQUEST", size_of::<DkcRequest>()),
        ("RESULT", size_of::<DkcResult>()),
    ];
    let mut compiler = Command::new("cc");
    compiler.current_dir(env!("CARGO_MANIFEST_DIR")).args(["-std=c11", "-fsyntax-only", "-Iinclude", "tests/abi.c"]);
    let output = compiler.args(sizes.map(|(name, size)| format!("-D{name}_BYTES={size}"))).output().expect("cc runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let names = |text: &'static str| -> BTreeSet<&str> {
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        words.filter(|word| word.to_lowercase().starts_with("dkc_") && !word.ends_with('_')).collect()
    };
    let unlisted: Vec<&str> = names(HEADER).difference(&names(LIST)).copied().collect();
    assert_eq!(unlisted, ["DKC_CREDENTIALS", "DKC_ENDPOINTS", "DKC_H", "DKC_TIMEOUT"]);
}

#[test]
fn every_error_code_has_a_name() {
    // Results have `duplicates` and `DKC_CODE_OTHER_CONTENT` instead.
    let translated = [ErrorCode::Duplicate, ErrorCode::RefusedBefore, ErrorCode::OtherDelta];
    for code in (0..=u8::MAX).filter_map(ErrorCode::from_u8).filter(|code| !translated.contains(code)) {
        let value = format!(", {})", code as u8);
        assert!(LIST.lines().any(|line| line.starts_with("CONSTANT(DKC_CODE_") && line.ends_with(&value)), "{code:?}");
    }
}

#[test]
fn a_batch_within_the_limits_of_the_header_fits() {
    let increment = ExpiringIncrement::new(1, Bounds::NONE, Duration::from_secs(1));
    let key = [0; KEY_BYTES_MAX];
    let fill = |overhead: usize, push: &dyn Fn(&mut Batch) -> Result<(), BatchError>| {
        let mut batch = Batch::new();
        (0..OPERATIONS_BYTES_MAX / (key.len() + overhead)).try_for_each(|_| push(&mut batch))
    };
    assert_eq!(fill(abi::KEY_OVERHEAD_BYTES, &|batch| batch.push(&key, 1)), Ok(()));
    assert_eq!(fill(abi::TTL_KEY_OVERHEAD_BYTES, &|batch| batch.push_operation(&key, increment.cases())), Ok(()));
    let mut events = EventBatch::new(EventOptions::default()).expect("the options are valid");
    for _ in 0..OPERATIONS_BYTES_MAX / (64 + abi::EVENT_OVERHEAD_BYTES) {
        assert_eq!(events.push(&key[..32], 1, &key[..32]), Ok(()));
    }

    // A linked call that does not fit leaves the batch as it was.
    let linked = Linked::new(&key[..32], [[&key[..32], b"/", &key[..31]].concat()]);
    let mut with_links = EventBatch::new(EventOptions::default()).expect("the options are valid");
    for _ in 0..OPERATIONS_BYTES_MAX / (160 + 2 * (abi::EVENT_OVERHEAD_BYTES + 1)) {
        assert_eq!(with_links.push_call(&linked, 1, &key[..32]), Ok(()));
    }
    let too_long = Linked::new("a", [b"a/b".to_vec(), [b"a/", &key[..]].concat()]);
    for mut batch in [events, with_links, EventBatch::new(EventOptions::default()).expect("the options are valid")] {
        let before = batch.clone();
        assert!(batch.push_call(&too_long, 1, b"id").is_err() && batch == before);
    }
}
