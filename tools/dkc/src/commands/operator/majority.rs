//! Tells an operator why a command that needs the meta shard is waiting.

use crate::commands::rates::SURVEY_TIMEOUT;
use crate::warn;
use dkc::client::blocking::health::Health;
use dkc::client::blocking::{Client, Survey, Surveyor};
use dkc::types::ids::ShardId;
use std::sync::mpsc::{self, RecvTimeoutError, Sender, TryRecvError};
use std::thread::Builder;
use std::time::Duration;

/// A command that ends within this time causes no survey.
const NOTICE_AFTER: Duration = Duration::from_secs(1);

/// Surveys the cluster of a client, and waits only briefly for each node.
pub(crate) fn surveyor(client: &Client) -> Surveyor {
    Surveyor::new(client.options().clone().timeout(client.timeout().min(SURVEY_TIMEOUT)))
}

/// Whether nodes reply, but the meta shard has no leader.
pub(crate) fn lacks_majority(survey: &Survey) -> bool {
    survey.status.is_none() && survey.statuses().next().is_some() && survey.leaderless_shards().contains(&ShardId::META)
}

/// Prints the health of the cluster once, if a majority is missing and this has not been dropped by then.
pub(crate) struct MajorityNotice {
    _running: Sender<()>,
}

impl MajorityNotice {
    pub(crate) fn start(client: &Client) -> MajorityNotice {
        let (running, end) = mpsc::channel();
        let mut surveyor = surveyor(client);
        let timeout = client.timeout();
        let check = move || {
            if end.recv_timeout(NOTICE_AFTER) == Err(RecvTimeoutError::Timeout)
                && let Ok(survey) = surveyor.survey()
                && lacks_majority(&survey)
                && end.try_recv() == Err(TryRecvError::Empty)
            {
                warn(&format!("no majority: {}; trying for {timeout:?}", Health::of(&survey).summary));
            }
        };
        // At the limit of threads, the command works without the notice.
        let _ = Builder::new().name("majority".to_owned()).spawn(check);
        MajorityNotice { _running: running }
    }
}
