//! Reads result files, also those of released versions. Their fields are a subset of today's.

pub(super) mod comparison;
pub(super) mod run;
pub(super) mod speed_up;

use crate::report::chart::Bar;
use crate::results::report::describe_steal;
use crate::results::steal::Steal;
use crate::steady_state::LogState;
use anyhow::{Context, Result, bail, ensure};
use comparison::Comparison;
use run::{Distribution, Run};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use speed_up::SpeedUp;
use std::fs::File;
use std::io::Read;
use std::path::Path;

/// A comparison of 1,000 rounds, the largest result, has a few MiB.
const FILE_BYTES_MAX: u64 = 16 << 20;
/// No measurement is larger. The limit keeps all arithmetic on the numbers finite.
const NUMBER_MAX: f64 = 1e18;
const NOT_A_RESULT: &str = "it is not a result of dkc-bench; make one with --save FILE or --hgrm FILE";
const NOT_RECORDED: &str = "not recorded in this file";

/// One file.
pub(super) struct Input {
    pub(super) name: String,
    pub(super) origin: Origin,
    pub(super) content: Content,
}

pub(super) enum Content {
    Run(Run),
    /// From an `.hgrm` file.
    Histogram(Distribution),
    /// From `compare`, `memory`, `events`, `large` or `latency`.
    Comparison(Comparison),
    Clusters(Comparison, SpeedUp),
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

/// What the results of all commands begin with.
#[derive(Deserialize)]
struct Header {
    environment: Option<Environment>,
    log_state: Option<String>,
}

#[derive(Deserialize)]
struct Environment {
    command_line: Vec<String>,
    cpus: f64,
    cpu_model: String,
    memory_bytes: f64,
    kernel: String,
    server: Option<Server>,
    busy: Option<String>,
}

#[derive(Deserialize)]
struct Server {
    version: String,
    log_in_memory: Option<bool>,
}

/// One figure in several rounds.
#[derive(Deserialize)]
struct Spread {
    median: f64,
    min: f64,
    max: f64,
}

impl From<Spread> for Bar {
    fn from(spread: Spread) -> Bar {
        Bar { value: spread.median, range: Some((spread.min, spread.max)) }
    }
}

fn is_measurement(number: f64) -> bool {
    (0.0..=NUMBER_MAX).contains(&number)
}

/// Drops null fields, and turns each number that is no measurement into a text. Reading it as a number then fails, but
/// a field that no report shows, such as a seed, may have any value.
fn normalize(json: &mut Value) {
    match json {
        Value::Array(list) => list.iter_mut().for_each(normalize),
        Value::Object(fields) => {
            fields.retain(|_, value| !value.is_null());
            fields.values_mut().for_each(normalize);
        }
        Value::Number(number) if !number.as_f64().is_some_and(is_measurement) => {
            *json = format!("{number}, which is not a number from 0 to 10^18").into();
        }
        _ => {}
    }
}

/// Errors name the field.
fn typed<T: DeserializeOwned>(json: &Value) -> Result<T> {
    Ok(serde_path_to_error::deserialize(json)?)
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
        let mut json = serde_json::from_str(text).context("it is not one complete JSON object")?;
        normalize(&mut json);
        let Header { environment, log_state } = typed(&json)?;
        let mut origin = environment.map_or_else(Origin::unknown, Origin::of);
        origin.facts.extend(log_state.map(|state| ("State of dkc", LogState::named(&state).description().to_owned())));
        let has = |name| json.get(name).is_some();
        let content = if has("operations") {
            Content::Run(run::read(typed(&json)?, &mut origin)?)
        } else if has("loads") {
            Content::Comparison(comparison::of_compare(typed(&json)?, &mut origin))
        } else if has("key_sets") {
            Content::Comparison(comparison::of_memory(typed(&json)?, &mut origin))
        } else if has("steps") {
            Content::Comparison(comparison::of_large(typed(&json)?)?)
        } else if has("event_cases") {
            Content::Comparison(comparison::of_events(typed(&json)?))
        } else if has("command_cases") {
            Content::Comparison(comparison::of_commands(typed(&json)?))
        } else if has("latency_cases") {
            Content::Comparison(comparison::of_latency(typed(&json)?, &mut origin))
        } else if has("clusters") {
            let file = typed(&json)?;
            Content::Clusters(comparison::of_clusters(&file), speed_up::read(file, &mut origin)?)
        } else {
            bail!(NOT_A_RESULT)
        };
        Ok(Input { name, origin, content })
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

    fn of(environment: Environment) -> Origin {
        let Environment { command_line: mut words, cpus, cpu_model, memory_bytes, kernel, server, busy } = environment;
        if let Some(program) = words.first_mut() {
            program.drain(..program.rfind('/').map_or(0, |slash| slash + 1));
        }
        let machine =
            format!("{cpus} CPUs ({cpu_model}), {:.1} GiB, Linux {kernel}", memory_bytes / f64::from(1 << 30));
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
