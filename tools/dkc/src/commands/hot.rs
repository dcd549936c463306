//! `dkc hot`: all nodes sample the keys of their requests, and the most requested ones are printed.

use crate::args::{Format, HotArgs};
use crate::commands::status::printable;
use crate::interrupt::{self, Interrupt};
use crate::output::add_bytes;
use crate::output::keys::escape;
use crate::output::spreadsheet::csv_key_in_any_column;
use crate::{EXIT_OTHER, STATUS_TIMEOUT, warn};
use dkc::client::blocking::{Client, NodeReport, survey_with};
use dkc::client::{ClientError, HotKey, HotKeyList, Options, SampleKeys};
use dkc::types::ids::ShardId;
use indicatif::HumanCount;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::thread::Builder;
use std::time::{Duration, Instant};

/// Stands for the default namespace in text.
const DEFAULT_NAMESPACE: &str = "(default)";

/// A key, with the sum of its rates on all nodes.
struct Row {
    namespace: Option<String>,
    key: Vec<u8>,
    shard: ShardId,
    requests_per_second: f64,
}

/// A node whose requests are missing, and why.
type LeftOut<'a> = (&'a NodeReport, ClientError);

/// Samples, and prints the keys. Returns the exit code.
///
/// # Errors
/// No node has sampled; or those of standard output.
pub(crate) fn run(client: &mut Client, out: &mut impl Write, format: Format, args: &HotArgs) -> anyhow::Result<u8> {
    let options = client.options().clone().timeout(client.timeout().min(STATUS_TIMEOUT));
    let survey = survey_with(&options)?;
    let mut left_out = Vec::new();
    let begun = call_all(survey.nodes.iter(), &options, SampleKeys::begin(args.seconds), &mut left_out)?;

    // After a signal, the nodes stop sampling by themselves.
    let interrupt = Interrupt::listen()?;
    let end = Instant::now() + Duration::from_secs(args.seconds.into());
    while Instant::now() < end {
        client.wait_readable(&[interrupt.as_file()], Some(end));
        if let Some(signal) = interrupt.signal() {
            return Ok(interrupt::exit_code(signal));
        }
    }

    let lists = call_all(begun.into_iter().map(|(node, _)| node), &options, SampleKeys::READ, &mut left_out)?;
    let mut rows = add_up(lists.into_iter().map(|(_, list)| list));
    rows.truncate(args.k as usize);
    left_out.sort_by_key(|(node, _)| node.number);
    write(out, format, &rows, &left_out)?;
    out.flush()?;

    for (node, error) in &left_out {
        warn(&format!("the requests to node {} ({}) are left out: {error}", node.number, printable(&node.address)));
    }
    if rows.is_empty() {
        warn(&format!("no key stood out in {} s", args.seconds));
    }
    Ok(if left_out.is_empty() { 0 } else { EXIT_OTHER })
}

/// Sends a call to nodes, all at the same time. Returns the replies, and adds the other nodes to `left_out`.
///
/// # Errors
/// No node has replied. A refusal tells more than an unreachable node.
fn call_all<'a>(
    nodes: impl Iterator<Item = &'a NodeReport>,
    options: &Options,
    call: SampleKeys,
    left_out: &mut Vec<LeftOut<'a>>,
) -> Result<Vec<(&'a NodeReport, HotKeyList)>, ClientError> {
    let unreachable = |reason| ClientError::Unreachable { reason };
    let mut replies = Vec::new();
    std::thread::scope(|scope| {
        let ask =
            |node: &'a NodeReport| (node, Builder::new().spawn_scoped(scope, move || node.sample_keys(options, call)));
        for (node, thread) in nodes.map(ask).collect::<Vec<_>>() {
            let thread = thread.map_err(|error| unreachable(format!("cannot start a thread to ask it: {error}")));
            match thread.and_then(|thread| thread.join().expect("a call does not panic")) {
                Ok(list) if call == SampleKeys::READ && list.window_micros == 0 => {
                    let reason = "the node has lost its sample, as after a restart; run the command again";
                    left_out.push((node, unreachable(reason.to_owned())));
                }
                Ok(list) => replies.push((node, list)),
                Err(error) => left_out.push((node, error)),
            }
        }
    });

    match left_out.iter().map(|(_, error)| error).min_by_key(|error| error.code().is_none()) {
        Some(error) if replies.is_empty() => Err(error.clone()),
        _ => Ok(replies),
    }
}

/// The keys of all nodes, the most requested first.
fn add_up(lists: impl Iterator<Item = HotKeyList>) -> Vec<Row> {
    let mut sums = BTreeMap::<_, (ShardId, f64)>::new();
    for list in lists {
        for HotKey { namespace, key, shard, requests, .. } in list.keys {
            // A node may not know of a split yet. Children have higher numbers.
            let (newest, rate) = sums.entry((namespace, key)).or_insert((shard, 0.0));
            *newest = shard.max(*newest);
            *rate += requests as f64 * 1e6 / list.window_micros as f64;
        }
    }
    let row = |((namespace, key), (shard, requests_per_second))| Row { namespace, key, shard, requests_per_second };
    let mut rows: Vec<Row> = sums.into_iter().map(row).collect();
    rows.sort_by(|one, other| other.requests_per_second.total_cmp(&one.requests_per_second));
    rows
}

fn write(out: &mut impl Write, format: Format, rows: &[Row], left_out: &[LeftOut<'_>]) -> io::Result<()> {
    let rate = |row: &Row| (row.requests_per_second * 100.0).round() / 100.0;
    match format {
        Format::Text => write_table(out, rows),
        Format::Csv => rows.iter().try_for_each(|row| {
            let namespace = csv_key_in_any_column(row.namespace.as_deref().unwrap_or_default().as_bytes());
            writeln!(out, "{namespace},{},{},{}", csv_key_in_any_column(&row.key), row.shard, rate(row))
        }),
        Format::Json => {
            let key = |row: &Row| {
                let mut object =
                    json!({"namespace": row.namespace, "shard": row.shard.0, "requests_per_second": rate(row)});
                add_bytes(&mut object, "key", &row.key);
                object
            };
            let node = |(node, error): &LeftOut<'_>| json!({"number": node.number.0, "address": node.address, "reason": error.to_string()});
            let keys: Value = rows.iter().map(key).collect();
            let nodes: Value = left_out.iter().map(node).collect();
            writeln!(out, "{}", json!({"keys": keys, "nodes_left_out": nodes}))
        }
    }
}

/// The key comes last, because it may be long.
fn write_table(out: &mut impl Write, rows: &[Row]) -> io::Result<()> {
    let name = |row: &Row| row.namespace.as_ref().map_or(DEFAULT_NAMESPACE.into(), |name| escape(name.as_bytes()));
    let width = rows.iter().map(|row| name(row).chars().count()).fold("namespace".len(), usize::max);
    writeln!(out, "requests/s  shard  {:width$}  key", "namespace")?;
    rows.iter().try_for_each(|row| {
        let rate = match row.requests_per_second {
            rate if rate < 10.0 => format!("{rate:.2}"),
            rate => HumanCount(rate.round() as u64).to_string(),
        };
        writeln!(out, "{rate:>10}  {:>5}  {:width$}  {}", row.shard.0, name(row), escape(&row.key))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(seconds: u64, keys: &[(Option<&str>, &[u8], u32, u64)]) -> HotKeyList {
        let mut list = HotKeyList::default();
        list.window_micros = seconds * 1_000_000;
        for (namespace, key, shard, requests) in keys {
            let mut hot = HotKey::default();
            (hot.namespace, hot.key) = (namespace.map(str::to_owned), key.to_vec());
            (hot.shard, hot.requests) = (ShardId(*shard), *requests);
            list.keys.push(hot);
        }
        list
    }

    #[test]
    fn no_key_begins_a_formula() {
        let rows = add_up([list(1, &[(Some("n;=1"), b"x;=1+1;y", 1, 2)])].into_iter());
        let mut out = Vec::new();
        write(&mut out, Format::Csv, &rows, &[]).expect("memory");
        assert_eq!(str::from_utf8(&out), Ok("n;\\x3d1,x;\\x3d1+1;y,1,2\n"));
    }

    #[test]
    fn the_rates_of_all_nodes_add_up_and_keys_stay_text() {
        let lists = [
            list(2, &[(None, b"a", 1, 3_000), (Some("usage"), b"a", 2, 2_000), (Some("=\x1b"), b"\xff\x1b", 3, 1)]),
            list(4, &[(Some("usage"), b"a", 7, 4_000)]),
        ];
        let rows = add_up(lists.into_iter());
        let printed = |format| {
            let mut out = Vec::new();
            write(&mut out, format, &rows, &[]).expect("memory");
            String::from_utf8(out).expect("text")
        };
        let lines = [
            "requests/s  shard  namespace  key",
            "     2,000      7  usage      a",
            "     1,500      1  (default)  a",
            "      0.50      3  =\\x1b      \\xff\\x1b",
        ];
        assert_eq!(printed(Format::Text).lines().collect::<Vec<_>>(), lines);
        assert_eq!(printed(Format::Csv), "usage,a,7,2000\n,a,1,1500\n\\x3d\\x1b,\\xff\\x1b,3,0.5\n");
        let json: Value = serde_json::from_str(&printed(Format::Json)).expect("JSON");
        assert_eq!(json["keys"][1], json!({"namespace": null, "key": "a", "shard": 1, "requests_per_second": 1500.0}));
        assert_eq!((&json["keys"][2]["key_base64"], &json["nodes_left_out"]), (&json!("/xs="), &json!([])));
    }
}
