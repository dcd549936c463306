//! One connection of a contestant, and the requests that it sends.

use super::Event;
use super::server::Contestant;
use crate::compare::pipeline::Pipeline;
use dkc::client::blocking::Client;
use dkc::client::{EventBatch, EventOptions, IdState, Linked, ReserveBatch, ReserveOptions};
use std::time::Duration;

/// The amount of a hold. Its settle counts 1.
pub(super) const ESTIMATE: u64 = 2;
/// Every reserve is checked against this maximum, and none reaches it.
pub(super) const MAXIMUM: i64 = 1 << 50;
/// The namespace of linked calls.
pub(super) const METERED: &str = "tokens";

/// What is done with each event of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Count,
    Reserve,
    Settle,
}

impl Step {
    pub(super) const ALL: [Step; 3] = [Step::Count, Step::Reserve, Step::Settle];

    /// The same in Redis. The keys of a script are each id with its counters, and its argument is the TTL.
    pub(super) fn script(self, is_linked: bool) -> &'static str {
        match self {
            Step::Reserve if is_linked => include_str!("reserve_linked.lua"),
            Step::Settle if is_linked => include_str!("settle_linked.lua"),
            Step::Count => include_str!("count.lua"),
            Step::Reserve => include_str!("reserve.lua"),
            Step::Settle => include_str!("settle.lua"),
        }
    }
}

pub(super) enum Caller {
    Native(Box<Client>),
    /// With the time of linked calls.
    Commands(Pipeline, String),
    Scripts {
        pipeline: Pipeline,
        /// The name of the script of each step.
        shas: Vec<String>,
        contestant: Contestant,
    },
}

impl Caller {
    /// Sends a batch, and waits for its replies. `ttl_seconds` is that of the ids or the holds.
    pub(super) fn send(&mut self, step: Step, events: &[Event], ttl_seconds: u32) -> anyhow::Result<()> {
        let (ttl, estimate, maximum) = (&ttl_seconds.to_string(), &ESTIMATE.to_string(), &MAXIMUM.to_string());
        match self {
            Caller::Native(client) => send_native(client, step, events, Duration::from_secs(ttl_seconds.into())),
            Caller::Commands(pipeline, time) => {
                let mut words = Vec::new();
                for Event { key, id, also } in events {
                    words.clear();
                    words.extend(match step {
                        Step::Count => ["DKC.INCR", key, "1", "ID", id, "IDTTL", ttl].map(str::as_bytes),
                        Step::Reserve => ["DKC.RESERVE", key, estimate, "ID", id, "TTL", ttl].map(str::as_bytes),
                        Step::Settle => ["DKC.SETTLE", key, "1", "ID", id, "IDTTL", ttl].map(str::as_bytes),
                    });
                    if !also.is_empty() {
                        words.extend(["IN", METERED, "AT", time].map(str::as_bytes));
                        words.extend(also.iter().flat_map(|key| ["ALSO", key].map(str::as_bytes)));
                    } else if step == Step::Reserve {
                        words.extend(["UBOUND", maximum].map(str::as_bytes));
                    }
                    pipeline.push(&words)?;
                }
                pipeline.flush()
            }
            Caller::Scripts { pipeline, shas, contestant } => {
                let per_call = if *contestant == Contestant::RedisBatch { events.len() } else { 1 };
                let keys = &((2 + events[0].also.len()) * per_call).to_string();
                let mut words = Vec::new();
                for call in events.chunks(per_call) {
                    words.clear();
                    words.extend(["EVALSHA", &shas[step as usize], keys].map(str::as_bytes));
                    words.extend(
                        call.iter()
                            .flat_map(|Event { key, id, also }| [id, key].into_iter().chain(also))
                            .map(String::as_bytes),
                    );
                    words.push(ttl.as_bytes());
                    if step == Step::Reserve {
                        words.extend([estimate.as_bytes(), maximum.as_bytes()]);
                    }
                    pipeline.push(&words)?;
                }
                pipeline.flush()
            }
        }
    }
}

fn send_native(client: &mut Client, step: Step, events: &[Event], ttl: Duration) -> anyhow::Result<()> {
    if step == Step::Reserve {
        let mut batch = ReserveBatch::new(ReserveOptions::new(ttl).maximum(MAXIMUM))?;
        events.iter().try_for_each(|Event { key, id, also }| match also.is_empty() {
            true => batch.push(key.as_bytes(), ESTIMATE as i64, id.as_bytes()),
            false => batch.push_call(&Linked::new(key, also), ESTIMATE as i64, id.as_bytes()),
        })?;
        for reserved in client.reserve_many(batch)? {
            anyhow::ensure!(reserved?.state == IdState::Held, "a reserve was refused");
        }
        return Ok(());
    }
    let options = EventOptions::default().id_ttl(ttl);
    let mut batch = EventBatch::new(if step == Step::Settle { options.settling() } else { options })?;
    events.iter().try_for_each(|Event { key, id, also }| match also.is_empty() {
        true => batch.push(key.as_bytes(), 1, id.as_bytes()),
        false => batch.push_call(&Linked::new(key, also), 1, id.as_bytes()),
    })?;
    Ok(client.increment_events(batch)?.into_iter().try_for_each(|outcome| outcome.map(drop))?)
}
