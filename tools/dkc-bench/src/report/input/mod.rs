//! Reads result files, also those of released versions. Their fields are a subset of today's.
//!
//! Most parts of a file are read into the types that wrote them. In those types:
//!
//! - `N` is the type of counts. They are written as integers, and read as the `f64` that drawings compute with.
//! - `unread` has the fields that no report shows. They are only written, so older files need not have them.

pub(super) mod comparison;
pub(super) mod run;
pub(super) mod speed_up;

use crate::results::environment::Environment;
use crate::results::report::describe_steal;
use crate::results::steal::Steal;
use crate::steady_state::LogState;
use anyhow::{Context, Result, bail, ensure};
use comparison::Comparison;
use run::{Distribution, Run};
use serde::Deserialize;
use serde_json::{Value, from_str};
use speed_up::Clusters;
use std::fs::File;
use std::io::Read;
use std::path::Path;

/// A comparison of 1,000 rounds, the largest result, has a few MiB.
const FILE_BYTES_MAX: u64 = 16 << 20;
/// A seed can be this large. The limit keeps all arithmetic on the numbers finite.
const NUMBER_MAX: f64 = u64::MAX as f64;
const NOT_A_RESULT: &str = "it is not a result of dkc-bench; make one with --save FILE or --hgrm FILE";
const NOT_RECORDED: &str = "not recorded in this file";

/// One file.
pub(super) struct Input {
    pub(super) name: String,
    pub(super) origin: Origin,
    pub(super) content: Content,
}

pub(super) enum Content {
    Run(Box<Run>),
    /// From an `.hgrm` file.
    Histogram(Distribution),
    /// From `compare`, `memory`, `events`, `large` or `latency`.
    Comparison(Comparison),
    Clusters(Comparison, Box<Clusters>),
}

/// How results were measured. It is shown under each drawing.
pub(super) struct Origin {
    pub(super) command: String,
    pub(super) machine: String,
    pub(super) durability: String,
    /// What only some commands record, with labels.
    pub(super) facts: Vec<(&'static str, String)>,
    /// Reasons to distrust the results.
    pub(super) warnings: Vec<String>,
    /// The verdict of a validation that has found wrong counts, or could not be finished.
    pub(super) failed_validation: Option<String>,
}

/// What the files of all commands can have.
#[derive(Deserialize)]
struct Header {
    environment: Option<Environment<f64>>,
    log_state: Option<String>,
}

impl Input {
    /// # Errors
    /// The file cannot be read, or is no result of `dkc-bench`.
    pub(super) fn read(path: &Path) -> Result<Input> {
        let mut bytes = Vec::new();
        File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
        ensure!(
            bytes.len() as u64 <= FILE_BYTES_MAX,
            "it has more than {} MiB, so {NOT_A_RESULT}",
            FILE_BYTES_MAX >> 20
        );
        Input::parse(path.display().to_string(), &bytes)
    }

    pub(super) fn parse(name: String, bytes: &[u8]) -> Result<Input> {
        let text = str::from_utf8(bytes).ok().context(NOT_A_RESULT)?;
        ensure!(!text.trim().is_empty(), "it is empty; the command that wrote it may have failed");
        if text.trim_start().starts_with("Value") {
            return Ok(Input { name, origin: Origin::unknown(), content: Content::Histogram(run::hgrm(text)?) });
        }
        ensure!(text.trim_start().starts_with('{'), NOT_A_RESULT);
        let json: Value = from_str(text).context("it is not one complete JSON object")?;
        if let Some(path) = number_out_of_range(&json) {
            bail!("the field {path} is not a number from 0 to 2^64");
        }

        // Errors have a line and a column only if the types are read from the text.
        let Header { environment, log_state } = from_str(text)?;
        let mut origin = environment.map_or_else(Origin::unknown, Origin::of);
        origin.facts.extend(log_state.map(|state| ("State of dkc", LogState::named(&state).description().to_owned())));
        let has = |name: &str| !json[name].is_null();
        let content = if has("operations") {
            Content::Run(Box::new(run::read(text, &mut origin)?))
        } else if has("loads") {
            Content::Comparison(comparison::of_compare(text, &mut origin)?)
        } else if has("key_sets") {
            Content::Comparison(comparison::of_memory(text, &mut origin)?)
        } else if has("steps") {
            Content::Comparison(comparison::of_large(text)?)
        } else if has("event_cases") {
            Content::Comparison(comparison::of_events(text)?)
        } else if has("command_cases") {
            Content::Comparison(comparison::of_commands(text)?)
        } else if has("latency_cases") {
            Content::Comparison(comparison::of_latency(text, &mut origin)?)
        } else if has("clusters") {
            let clusters = speed_up::read(text, &mut origin)?;
            Content::Clusters(comparison::of_clusters(&clusters), Box::new(clusters))
        } else {
            bail!(NOT_A_RESULT)
        };
        Ok(Input { name, origin, content })
    }
}

fn is_in_range(number: f64) -> bool {
    (0.0..=NUMBER_MAX).contains(&number)
}

/// The path to the first such number. The parser has limited the depth.
fn number_out_of_range(json: &Value) -> Option<String> {
    let within = number_out_of_range;
    match json {
        Value::Array(list) => {
            list.iter().zip(0..).find_map(|(value, at)| within(value).map(|path| format!("[{at}]{path}")))
        }
        Value::Object(fields) => {
            fields.iter().find_map(|(name, value)| within(value).map(|path| format!(".{}{path}", name.escape_debug())))
        }
        _ => json.as_f64().is_some_and(|number| !is_in_range(number)).then(String::new),
    }
}

impl Origin {
    fn unknown() -> Origin {
        let [command, machine, durability] = [NOT_RECORDED; 3].map(str::to_owned);
        Origin { command, machine, durability, facts: Vec::new(), warnings: Vec::new(), failed_validation: None }
    }

    fn add_steal(&mut self, steal: Option<Steal>) {
        self.facts.extend(steal.map(|steal| ("Steal time", describe_steal(steal))));
    }

    fn of(environment: Environment<f64>) -> Origin {
        let Environment { command_line: mut words, cpus, cpu_model, memory_bytes, kernel, server, busy, .. } =
            environment;
        if let Some(program) = words.first_mut() {
            *program = program.rsplit('/').next().unwrap_or_default().to_owned();
        }
        let gib = memory_bytes / f64::from(1u32 << 30);
        let machine = format!("{cpus} CPUs ({cpu_model}), {gib:.1} GiB, Linux {kernel}");
        let durability = server.map_or(NOT_RECORDED.to_owned(), |server| {
            let writes = match server.log_in_memory {
                Some(false) => "durable, its log is on disk before each reply",
                Some(true) => "NOT DURABLE, its log is on a file system in memory",
                None => "syncs its log before each reply; the file does not say whether that was on a disk",
            };
            format!("dkc {}: {writes}", server.version)
        });
        Origin { command: words.join(" "), machine, durability, warnings: Vec::from_iter(busy), ..Origin::unknown() }
    }
}
