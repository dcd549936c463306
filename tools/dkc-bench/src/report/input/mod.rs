//! Reads result files, also those of released versions. Their fields are a subset of today's.

pub(super) mod comparison;
mod field;
pub(super) mod run;
pub(super) mod speed_up;

use crate::results::report::describe_steal;
use crate::results::steal::Steal;
use crate::steady_state::LogState;
use anyhow::{Context, Result, bail, ensure};
use comparison::Comparison;
use field::Field;
use run::{Distribution, Run};
use speed_up::SpeedUp;
use std::fs::File;
use std::io::Read;
use std::path::Path;

/// A comparison of 1,000 rounds, the largest result, has a few MiB.
const FILE_BYTES_MAX: u64 = 16 << 20;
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
        let json = serde_json::from_str(text).context("it is not one complete JSON object")?;
        let root = Field::root(&json);
        let mut origin = root.get("environment").present().map_or(Ok(Origin::unknown()), |field| Origin::of(&field))?;
        if let Some(state) = root.get("log_state").present() {
            origin.facts.push(("State of dkc", LogState::named(state.text()?).description().to_owned()));
        }
        let has = |name| root.get(name).present().is_some();
        let content = if has("operations") {
            Content::Run(run::read(&root, &mut origin)?)
        } else if has("loads") {
            Content::Comparison(comparison::of_compare(&root, &mut origin)?)
        } else if has("key_sets") {
            Content::Comparison(comparison::of_memory(&root, &mut origin)?)
        } else if has("steps") {
            Content::Comparison(comparison::of_large(&root)?)
        } else if has("event_cases") {
            Content::Comparison(comparison::of_events(&root)?)
        } else if has("command_cases") {
            Content::Comparison(comparison::of_commands(&root)?)
        } else if has("latency_cases") {
            Content::Comparison(comparison::of_latency(&root, &mut origin)?)
        } else if has("clusters") {
            Content::Clusters(comparison::of_clusters(&root)?, speed_up::read(&root, &mut origin)?)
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

    /// Adds the steal time, if the file has it.
    fn read_steal(&mut self, root: &Field<'_>) -> Result<()> {
        if let Some(steal) = root.get("steal").present() {
            let steal = Steal { seconds: steal.get("seconds").number()?, percent: steal.get("percent").number()? };
            self.facts.push(("Steal time", describe_steal(steal)));
        }
        Ok(())
    }

    fn of(environment: &Field<'_>) -> Result<Origin> {
        let mut words = environment.get("command_line").each(|word| word.text())?;
        if let Some(program) = words.first_mut() {
            *program = program.rsplit('/').next().unwrap_or_default();
        }
        let machine = format!(
            "{} CPUs ({}), {:.1} GiB, Linux {}",
            environment.get("cpus").number()?,
            environment.get("cpu_model").text()?,
            environment.get("memory_bytes").number()? / f64::from(1u32 << 30),
            environment.get("kernel").text()?,
        );
        let durability = match environment.get("server").present() {
            None => NOT_RECORDED.to_owned(),
            Some(server) => {
                let writes = match server.get("log_in_memory").flag() {
                    Some(false) => "durable, its log is on disk before each reply",
                    Some(true) => "NOT DURABLE, its log is on a file system in memory",
                    None => "syncs its log before each reply; the file does not say whether that was on a disk",
                };
                format!("dkc {}: {writes}", server.get("version").text()?)
            }
        };
        let busy = environment.get("busy").present().map(|busy| busy.text().map(str::to_owned));
        let warnings = busy.into_iter().collect::<Result<_>>()?;
        Ok(Origin { command: words.join(" "), machine, durability, warnings, ..Origin::unknown() })
    }
}
