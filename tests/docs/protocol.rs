//! Checks `schema/README.md`, the documentation for authors of clients in other languages.

use dkc::runtime::config;
use dkc::types::error::ErrorCode;
use dkc::types::limits;
use dkc::wire::client::{Hello, PROTOCOL_VERSION, Request, decode_request};
use dkc::wire::frame::{FRAME_VERSION, FrameKind, push_frame};

const PAGE: &str = include_str!("../../schema/README.md");
const COMMON: &str = include_str!("../../schema/common.fbs");
const CLIENT: &str = include_str!("../../schema/client.fbs");

/// The rows of the table whose header begins with `head`, without backticks.
fn table(head: &str) -> Vec<Vec<String>> {
    table_in(PAGE, head)
}

fn table_in(page: &str, head: &str) -> Vec<Vec<String>> {
    let (_, rest) = page.split_once(head).unwrap_or_else(|| panic!("no table begins with {head}"));
    let rows = rest.lines().skip(2).take_while(|line| line.starts_with('|'));
    let cells = |row: &str| {
        let row = row.trim_matches('|').replace('`', "");
        row.split('|').map(|cell| cell.trim().to_owned()).collect()
    };
    rows.map(cells).collect()
}

/// A limit as it is written for people: `16,384`, `1 MiB`, `10 s`, `2^62`. Times are returned in microseconds.
fn value(text: &str) -> u64 {
    if let Some(exponent) = text.strip_prefix("2^") {
        return 1 << exponent.parse::<u32>().expect("an exponent");
    }
    let (number, unit) = text.split_once(' ').unwrap_or((text, ""));
    let factor = match unit {
        "" | "bytes" | "seconds" => 1,
        "MiB" => 1 << 20,
        "s" => 1_000_000,
        _ => panic!("{text}: what is {unit}?"),
    };
    factor * number.replace(',', "").parse::<u64>().unwrap_or_else(|_| panic!("{text} is no number"))
}

#[test]
fn the_example_frame_is_a_hello() {
    let (_, rest) = PAGE.split_once("```text\n14 00").expect("an example of a frame");
    let (block, _) = rest.split_once("```").expect("the block ends");
    let byte = |text: &str| u8::from_str_radix(text, 16).expect("two digits");
    let frame: Vec<u8> = ["14", "00"].into_iter().chain(block.split_whitespace()).map(byte).collect();
    let payload = &frame[limits::FRAME_HEADER_BYTES..];
    let hello = Hello::new("");
    match decode_request(FrameKind::Hello as u8, payload) {
        Ok(Request::Hello(decoded)) => assert_eq!(decoded, hello),
        other => panic!("the payload is {other:?}"),
    }
    let mut ours = Vec::new();
    push_frame(&mut ours, FrameKind::Hello, 1, payload);
    assert_eq!(frame, ours);
    assert!(PAGE.contains(&format!("| frame version: {FRAME_VERSION} |")));
    assert!(PAGE.contains(&format!("Set `protocol_min` and `protocol_max` to {PROTOCOL_VERSION}.")));
}

#[test]
fn the_limits_are_those_of_the_product() {
    macro_rules! limits {
        ($($name:ident)*) => { [$((stringify!($name), limits::$name as u64)),*] };
    }
    let known = limits! {
        KEY_BYTES_MAX EVENT_ID_BYTES_MAX EVENT_TTL_SECONDS_MAX HOLD_TTL_SECONDS_MAX LINKED_KEYS_MAX
        BATCH_KEYS_MAX OPERATION_CASES_MAX REQUEST_BYTES_MAX REPLY_BYTES_MAX TOP_KEYS_MAX TOP_RECENT_SECONDS_MAX
        NAMESPACE_NAME_BYTES_MAX NAMESPACES_MAX NAMESPACE_PERIODS_MAX CALENDARS_MAX QUOTAS_MAX
        TIME_ZONE_NAME_BYTES_MAX TIME_ZONE_CHANGES_MAX SESSION_NAME_BYTES_MAX CLIENT_NAME_BYTES_MAX
        NUMBER_MAX SESSION_SPAN_MAX SESSION_WINDOW_BYTES_MAX SESSIONS_MAX SESSION_EVICTABLE_MICROS CONNECTION_SESSIONS_MAX
        CONNECTION_REQUESTS_MAX CONNECTION_REQUEST_BYTES_MAX CONNECTION_REPLY_BYTES_MAX REQUEST_WAIT_MICROS_MAX SCAN_IDLE_MICROS_MAX
        PLANNED_NODES_MAX SESSION_NAMES_MAX NODES_MAX
    };
    let told: Vec<(String, u64)> =
        table("| what | limit |").into_iter().map(|row| (row[2].clone(), value(&row[1]))).collect();
    assert_eq!(told, known.map(|(name, value)| (name.to_owned(), value)));
    for row in table_in(super::LIMITS, "| what | at most |") {
        assert!(told.contains(&(row[2].clone(), value(&row[1]))), "limits.md is wrong about {}", row[2]);
    }
    // The text around the table also names these two.
    assert_eq!(limits::SESSION_SPAN_MAX, 4_096);
    assert_eq!(limits::REQUEST_WAIT_MICROS_MAX, 10_000_000);
}

#[test]
fn the_defaults_are_those_of_the_server() {
    let server = config::command();
    for row in table("| what | default |") {
        let flag =
            server.get_arguments().find(|flag| flag.get_long().is_some_and(|name| row[2] == format!("--{name}")));
        let flag = flag.unwrap_or_else(|| panic!("dkc-server has no {}", row[2]));
        assert_eq!(flag.get_default_values(), [row[1].as_str()], "{}", row[2]);
    }
}

#[test]
fn every_error_code_is_explained() {
    let (_, codes) = COMMON.split_once("enum ErrorCode : ubyte {").expect("the codes");
    let (codes, _) = codes.split_once('}').expect("the end of the codes");
    let codes = codes.lines().filter_map(|line| line.trim().strip_suffix(',')?.split_once(" = "));
    let codes: Vec<(&str, &str)> = codes.filter(|(name, _)| !name.starts_with("//")).collect();
    let rows = table("| code | name |");
    let told: Vec<(&str, &str)> = rows.iter().map(|row| (row[1].as_str(), row[0].as_str())).collect();
    assert_eq!(told, codes);
    for row in &rows {
        let code = ErrorCode::from_u8(row[0].parse().expect("a number")).expect("a code of this version");
        assert_eq!(row[2], if code.is_transient() { "yes" } else { "no" }, "whether to send again after {code:?}");
    }
}

#[test]
fn every_kind_of_frame_is_listed() {
    let mut kind = None;
    let mut tables = 0;
    for line in CLIENT.lines() {
        if let Some((_, number)) = line.split_once("Kind ").filter(|_| line.starts_with("///")) {
            kind = number.split('.').next().filter(|number| number.parse::<u8>().is_ok());
        } else if let Some(name) = line.strip_prefix("table ").and_then(|rest| rest.strip_suffix(" {"))
            && let Some(kind) = kind.take()
        {
            let row = [format!("| {kind} | `{name}`"), format!("| {kind} `{name}` |")];
            assert!(row.iter().any(|row| PAGE.contains(row)), "kind {kind}, {name}, is not in the table of frames");
            tables += 1;
        }
    }
    assert!(tables > 20, "only {tables} kinds were found in client.fbs");
}
