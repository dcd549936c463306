//! The loads on sorted sets that have an hour of trending keys. The hour passes by steps of the servers' clocks.

use super::light::{Sample, Work, beside};
use super::server::{Server, unix_time};
use super::{LatencyArgs, repeat_until};
use crate::compare::pipeline::Pipeline;
use crate::memory::large::increment_in_batches;
use dkc::types::prng::Prng;
use std::time::{Duration, Instant};

const MINUTE_SECONDS: u64 = 60;
const HOUR_MINUTES: u64 = 60;
/// Each set has up to this many members, and gets this many increments a minute.
const MEMBERS: u64 = 20_000;
const MINUTE_INCREMENTS: usize = 1_000;
const PIPELINE_COMMANDS: u64 = 20;
/// How long the load runs between two counts of the checkpoints.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The first increments after the full hour, which merge the minutes of each set.
pub(super) fn hour(args: &LatencyArgs, server: &Server) -> anyhow::Result<Sample> {
    let mut sets = Sets::create(args.sets, server)?;
    let full_hour = sets.fill_minutes(server, HOUR_MINUTES)?;
    beside(server, || {
        server.set_clock(full_hour)?;
        sets.increment_for(args.seconds)?;
        Ok(sets.work)
    })
}

/// Checkpoints of the sets. The full hour has passed before, so it is not measured again.
pub(super) fn checkpoints(args: &LatencyArgs, server: &Server) -> anyhow::Result<Sample> {
    let mut sets = Sets::create(args.sets, server)?;
    sets.fill_minutes(server, HOUR_MINUTES + 1)?;

    let mut client = server.client();
    let mut completed =
        || anyhow::Ok(client.status()?.stores.iter().map(|store| store.checkpoints.completed).sum::<u64>());
    beside(server, || {
        // One checkpoint may have begun before the measurement, and one may be of the meta shard.
        let wanted = completed()? + u64::from(args.shards) + 2;
        repeat_until("each shard had a checkpoint", Duration::ZERO, || {
            sets.increment_for(CHECK_INTERVAL)?;
            Ok(completed()? >= wanted)
        })?;
        Ok(sets.work)
    })
}

/// Sorted sets, and the increments that were sent to them in pipelines.
struct Sets {
    names: Vec<String>,
    pipeline: Pipeline,
    prng: Prng,
    work: Work,
}

impl Sets {
    fn create(count: u64, server: &Server) -> anyhow::Result<Sets> {
        let names: Vec<String> = (0..count).map(|number| format!("set-{number}")).collect();
        let mut pipeline = server.pipeline()?;
        names.iter().try_for_each(|name| pipeline.call(&["ZINCRBY", name, "0", "member:0"]).map(drop))?;
        Ok(Sets { names, pipeline, prng: Prng::new(1), work: Work::default() })
    }

    /// Keeps all sets busy for some minutes, from the next full hour on. Returns when the last minute ends.
    fn fill_minutes(&mut self, server: &Server, minutes: u64) -> anyhow::Result<u64> {
        let mut client = server.client();
        let scopes = self.names.iter().map(|name| Ok(client.namespace(name)?.scope()));
        let scopes = scopes.collect::<anyhow::Result<Vec<_>>>()?;

        let start = next_full_hour(unix_time().as_secs());
        for minute in 0..minutes {
            server.set_clock(start + minute * MINUTE_SECONDS)?;
            for &scope in &scopes {
                client.select(scope);
                increment_in_batches(&mut client, (0..MINUTE_INCREMENTS).map(|_| (member(&mut self.prng), 1)))?;
            }
        }
        Ok(start + minutes * MINUTE_SECONDS)
    }

    /// Sends one pipeline at a time. The commands go to the sets in turn.
    fn increment_for(&mut self, duration: Duration) -> anyhow::Result<()> {
        let since = Instant::now();
        while since.elapsed() < duration {
            let sent = self.work.done + self.work.errors;
            for number in sent..sent + PIPELINE_COMMANDS {
                let name = &self.names[number as usize % self.names.len()];
                self.pipeline.push(&["ZINCRBY", name, "1", &member(&mut self.prng)].map(str::as_bytes))?;
            }
            let errors = self.pipeline.exchange()?.len() as u64;
            self.work.done += PIPELINE_COMMANDS - errors;
            self.work.errors += errors;
        }
        Ok(())
    }
}

fn member(prng: &mut Prng) -> String {
    format!("member:{}", prng.below(MEMBERS))
}

/// The first full hour that is at least a minute away, so that the clock only moves forward.
fn next_full_hour(unix_seconds: u64) -> u64 {
    (unix_seconds + MINUTE_SECONDS).next_multiple_of(HOUR_MINUTES * MINUTE_SECONDS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_history_begins_at_a_full_hour_that_is_a_minute_away() {
        assert_eq!([3_600, 7_140, 7_141].map(next_full_hour), [7_200, 7_200, 10_800]);
    }
}
