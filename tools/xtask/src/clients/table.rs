//! Sends the requests of `tools/clients/requests.txt` through `dkc` or a client, and compares the results.
//!
//! Each client has a *runner*: a program that keeps one client, reads a request from each line, and prints its result.
//! A line has these words, with `-` for one that is not set. `AT` is a Unix time; TTLs are seconds. `EVERY` is
//! seconds, `day`, `week` or `month`. `ALSO` has keys with commas between them. `METERED`, `GROUPS` and `ONE-SHARD` are flags.
//!
//! ```text
//! VERB NAMESPACE KEY NUMBER MIN MAX TTL AT EVERY PERIODS KEEP OFFSET ID-TTL ID ZONE ALSO METERED GROUPS ABOVE ONE-SHARD
//! ```
//!
//! The rows of a result are separated by spaces. A runner prints the rows of `list` in any order.

use super::Fixture;
use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use std::time::UNIX_EPOCH;

const TABLE: &str = "tools/clients/requests.txt";
const POSITIONS: [&str; 4] = ["verb", "namespace", "key", "number"];
const OPTIONS: [&str; 16] = [
    "min",
    "max",
    "ttl",
    "at",
    "every",
    "periods",
    "keep",
    "offset",
    "id-ttl",
    "id",
    "zone",
    "also",
    "metered",
    "groups",
    "above",
    "one-shard",
];
const NAMESPACE_VERBS: [&str; 6] = ["create", "change", "clear", "drop", "close", "reopen"];
/// The retention of the namespaces with periods that runners create.
const PERIODS_KEPT: &str = "60";

/// The words of a request that are set, by their names.
type Request<'a> = BTreeMap<&'a str, String>;

pub(super) fn check_dkc(fixture: &Fixture) -> Result<()> {
    let has_command = |request: &Request<'_>| !matches!(request["verb"].as_str(), "ensure" | "keys");
    check(fixture, "dkc", &[], |request| has_command(request).then(|| ask_dkc(fixture, request)).transpose())
}

pub(super) fn check_rust(fixture: &Fixture) -> Result<()> {
    check_runner(fixture, "rust", &mut fixture.program("dkc-table-runner"))
}

pub(super) fn check_runner(fixture: &Fixture, client: &str, runner: &mut Command) -> Result<()> {
    let spawned = runner.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
    let mut child = spawned.with_context(|| format!("cannot run {}", runner.get_program().display()))?;
    let (mut input, output) = child.stdin.take().zip(child.stdout.take()).context("the runner has no pipes")?;
    let mut results = BufReader::new(output).lines();
    let settings: Vec<_> = runner.get_envs().filter_map(|(name, value)| Some((name, value?))).collect();
    let checked = check(fixture, client, &settings, move |request| {
        let words = POSITIONS.iter().chain(&OPTIONS).map(|name| request.get(name).map_or("-", String::as_str));
        writeln!(input, "{}", words.collect::<Vec<_>>().join(" "))?;
        Ok(Some(results.next().context("the runner has ended")??))
    });
    let status = child.wait()?;
    checked?;
    ensure!(status.success(), "the runner for {client} failed: {status}");
    Ok(())
}

/// `ask` returns `None` for a request that the client does not have. Each client gets its own keys and namespaces.
/// The operator's commands run with the variables in `settings`, so that they reach the runner's cluster.
fn check(
    fixture: &Fixture,
    client: &str,
    settings: &[(&OsStr, &OsStr)],
    mut ask: impl FnMut(&Request<'_>) -> Result<Option<String>>,
) -> Result<()> {
    let table = std::fs::read_to_string(TABLE).with_context(|| format!("cannot read {TABLE}"))?;
    let (prefix, start) = (format!("table-{client}-"), UNIX_EPOCH.elapsed()?.as_secs());
    let (mut compared, mut wrong) = (0, Vec::new());
    for (number, line) in (1..).zip(table.lines()).filter(|(_, line)| !line.is_empty() && !line.starts_with('#')) {
        let place = || format!("{TABLE}:{number}: {line}");
        if let ["!", group, verb, name, options @ ..] = &line.split(' ').collect::<Vec<_>>()[..] {
            let mut operator = fixture.program("dkc");
            operator.envs(settings.iter().copied());
            let output = operator.args([group, verb]).arg(format!("{prefix}{name}")).args(options).output()?;
            ensure!(output.status.success(), "{}: {output:?}", place());
            continue;
        }
        let (request, expected) = line.split_once(" => ").with_context(place)?;
        if let Some(result) = parse(request, &prefix, start).and_then(|request| ask(&request)).with_context(place)? {
            let result = normalize(&result.replace(&prefix, ""), request.starts_with("list "));
            compared += 1;
            wrong.extend((result != expected).then(|| format!("{}, but {client} gives {result}", place())));
        }
    }
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    println!("{client}: {compared} results are as in {TABLE}");
    Ok(())
}

/// A result as the table writes it.
fn normalize(result: &str, sorts: bool) -> String {
    let mut rows: Vec<&str> = result.split_whitespace().collect();
    if sorts {
        rows.sort_unstable();
    }
    if rows.is_empty() { "nothing".to_owned() } else { rows.join(" ") }
}

fn parse<'a>(text: &'a str, prefix: &str, start: u64) -> Result<Request<'a>> {
    let mut request = Request::new();
    for (position, word) in text.split_whitespace().enumerate().filter(|(_, word)| *word != "-") {
        let (name, value) = match word.split_once('=') {
            Some((name, _)) if !OPTIONS.contains(&name) => bail!("there is no option {name}"),
            Some(option) => option,
            None => (*POSITIONS.get(position).context("too many words")?, word),
        };
        let value = match (name, value) {
            ("namespace" | "key", _) => format!("{prefix}{value}"),
            ("also", _) => format!("{prefix}{}", value.replace(',', &format!(",{prefix}"))),
            ("at", "soon") => (UNIX_EPOCH.elapsed()?.as_secs() + 1).to_string(),
            ("at", _) => start.saturating_add_signed(value.parse()?).to_string(),
            _ => value.to_owned(),
        };
        request.insert(name, value);
    }
    Ok(request)
}

fn ask_dkc(fixture: &Fixture, request: &Request<'_>) -> Result<String> {
    let (mut command, verb) = (fixture.program("dkc"), request["verb"].as_str());
    match verb {
        "reopen" if !request.contains_key("at") => command.args(["namespace", "reopen", "--all"]),
        "create" | "clear" | "drop" | "close" | "reopen" => command.args(["namespace", verb]),
        "range" => command.arg("top"),
        "change" => command.args(["namespace", "set"]),
        "settings" => command.args(["namespace", "list"]),
        "series" => command.arg("get"),
        "cap" => command.args(["incr", "--saturate"]),
        "expires" => command.arg("ttl"),
        "allowed" => command.arg("lookup"),
        _ => command.arg(verb),
    };
    for (name, value) in POSITIONS[1..].iter().chain(&OPTIONS).filter_map(|name| request.get_key_value(name)) {
        match (verb, *name) {
            (_, "also") => command.args(value.split(',').flat_map(|key| ["--also", key])),
            (_, "metered" | "groups" | "one-shard") => command.arg(format!("--{name}")),
            ("list", "key") => command.args(["--prefix", value]),
            (_, "namespace") if NAMESPACE_VERBS.contains(&verb) => command.arg(value),
            (_, "key" | "number") | ("expire", "ttl") => command.arg(value),
            (_, "every") if value.parse::<u32>().is_err() => command.args(["--every", value, "--keep", PERIODS_KEPT]),
            (_, "every") => command.args(["--every", &format!("{value}s"), "--keep", PERIODS_KEPT]),
            (_, "at") => {
                let time = crate::process::output("date", &["--iso-8601=seconds", &format!("--date=@{value}")])?;
                command.args([if verb == "close" { "--through" } else { "--at" }, time.trim()])
            }
            _ => command.arg(format!("--{name}={value}")),
        };
    }
    let has_rows = matches!(verb, "series" | "top" | "range" | "list" | "settings" | "usage" | "holds");
    let output = command.args(["--output", if has_rows { "csv" } else { "json" }]).output()?;
    let printed: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let duplicate = if printed["new"] == false { "duplicate " } else { "" };
    Ok(match (output.status.code(), verb) {
        (Some(0), _) if has_rows => read_rows(request, str::from_utf8(&output.stdout)?),
        (Some(0), "allowed") => printed["limit"].as_i64().map_or("none".to_owned(), |limit| limit.to_string()),
        (Some(0), "rank") => printed["rank"].as_u64().unwrap_or(0).to_string(),
        (Some(0), _) if NAMESPACE_VERBS.contains(&verb) || matches!(verb, "set" | "expire" | "erase") => {
            "ok".to_owned()
        }
        (Some(4), "reserve") if printed["refused"] == "OutOfBounds" => {
            format!("limit {} {}", printed["count"], printed["held"])
        }
        (Some(0 | 4), "reserve" | "lookup") if printed["held"].is_i64() => {
            let state = printed["state"].as_str().unwrap_or("unknown");
            format!("{state} {} {}", printed["count"], printed["held"])
        }
        (Some(0), "release") => if printed["released"] == true { "yes" } else { "no" }.to_owned(),
        (Some(0), "expires") => if printed["ttl_millis"].is_u64() { "yes" } else { "no" }.to_owned(),
        (Some(0), _) => format!("{duplicate}{}", printed["count"]),
        (Some(1 | 2), _) => "invalid".to_owned(),
        (Some(4), _) if printed["refused"] == "OutOfBounds" => format!("{duplicate}limit {}", printed["count"]),
        (Some(4), _) if str::from_utf8(&output.stderr)?.contains("period is closed") => "closed".to_owned(),
        (Some(4), _) => "refused".to_owned(),
        _ => bail!("{output:?}"),
    })
}

/// The result in the CSV output of `dkc`.
fn read_rows(request: &Request<'_>, csv: &str) -> String {
    let row = |line: &str| match line.split(',').collect::<Vec<_>>()[..] {
        [_, count] if request["verb"] == "series" => Some(count.to_owned()),
        [_, amount, _] if request["verb"] == "holds" => Some(amount.to_owned()),
        [key, count, held, limit] if request["verb"] == "usage" => Some(format!("{key}={count}+{held}/{limit}")),
        [key, count] => Some(format!("{key}={count}")),
        [name, every, keep, min, max] if name == request["namespace"] => Some(format!("{min} {max} {every} {keep}")),
        _ => None,
    };
    csv.lines().filter_map(row).collect::<Vec<_>>().join(" ")
}
