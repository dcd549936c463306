//! Erases a key and its sub-keys, in every period of a namespace and of its companions.
//!
//! For each period it looks the key up, which also names the period, and lists the keys below `KEY/`. It sends erasures
//! only for what exists, because each is a line of the audit log. Nothing depends on an earlier run, so it can be repeated.

use super::items::KeyWalk;
use super::{Report, ShardStarts};
use crate::batch::Batch;
use crate::core::{Answer, AnyOp, Delivery, Op};
use crate::{ClientError, LookupBatch, Metering, Scope};
use dkc_types::error::ErrorCode;
use dkc_types::ids::{NamespaceId, UnixSeconds};
use dkc_types::limits::KEY_BYTES_MAX;
use dkc_types::metering::GROUP_SEPARATOR;
use dkc_types::plural::counted;
use dkc_types::update::Update;
use dkc_wire::client::NamespacesRequest;

#[derive(Debug)]
enum Stage {
    /// Finds the companions.
    Namespaces,
    /// Looks up the key in the next period.
    Key,
    /// Erases what the period has.
    Period(Box<KeyWalk>),
}

/// Erases keys, and returns how many counts it has removed.
#[derive(Debug)]
pub struct EraseReport {
    key: LookupBatch,
    scope: Scope,
    /// The namespaces that follow that of `scope`, last first.
    companions: Vec<NamespaceId>,
    stage: Stage,
    /// The keys to erase before the listing continues.
    batch: Batch,
    removed: u64,
}

impl EraseReport {
    /// Fails if the key breaks a limit.
    pub fn new(namespace: NamespaceId, key: &[u8]) -> Result<EraseReport, ClientError> {
        Ok(EraseReport {
            key: LookupBatch::single(key, None)?,
            scope: Scope { namespace, at: None },
            companions: Vec::new(),
            stage: Stage::Namespaces,
            batch: Batch::of(Update::Erase),
            removed: 0,
        })
    }

    fn begin_period(&mut self, answer: Answer) -> Result<(), ClientError> {
        let (reply, key) = (answer.into_counts()?, self.key.keys().key(0));
        self.scope.at = reply.period;
        if reply.found.contains(&1) || reply.lookup(0).is_some_and(|(held, _)| held > 0) {
            self.batch.push(key, 0)?;
        }

        // A key of the greatest length has no sub-keys, and is its own prefix.
        let mut prefix = [key, &[GROUP_SEPARATOR]].concat();
        prefix.truncate(KEY_BYTES_MAX);
        self.stage = Stage::Period(KeyWalk::new(self.scope, &prefix)?);
        Ok(())
    }

    fn count_removed(&mut self, answer: Answer) -> Result<(), ClientError> {
        let reply = answer.into_increments()?;
        let mut outcomes = (0..self.batch.take().len()).map(|position| reply.outcome(position));
        self.removed += outcomes.clone().filter(|code| *code == ErrorCode::Ok).count() as u64;
        match outcomes.find(|code| !matches!(code, ErrorCode::Ok | ErrorCode::NoKey)) {
            Some(code) => Err(ClientError::from_code(code, code.advice().to_owned(), 1)),
            None => Ok(()),
        }
    }

    /// Selects what to erase next: the previous period, or else the next companion namespace. Returns the number of
    /// deleted counts once nothing is left.
    fn move_on(&mut self, may_have_earlier: bool) -> Option<u64> {
        let earlier = self.scope.at.and_then(|start| start.0.checked_sub(1)).filter(|_| may_have_earlier);
        self.stage = Stage::Key;
        self.batch.clear();
        self.scope.at = earlier.map(UnixSeconds);
        if earlier.is_none() {
            let Some(next) = self.companions.pop() else { return Some(self.removed) };
            self.scope.namespace = next;
        }
        None
    }

    fn advance(
        &mut self,
        result: Result<Answer, ClientError>,
        shards: &ShardStarts,
    ) -> Result<Option<u64>, ClientError> {
        // This period is no longer kept, and neither are the earlier ones.
        if self.scope.at.is_some() && result.as_ref().is_err_and(|error| error.code() == Some(ErrorCode::NoPeriod)) {
            return Ok(self.move_on(false));
        }

        match &mut self.stage {
            Stage::Namespaces => {
                let id = self.scope.namespace;
                if result?.into_namespaces()?.iter().any(|one| (one.id, one.metering) == (id, Metering::Usage)) {
                    self.companions.extend(Metering::COMPANIONS.map(|role| role.id(id)));
                }
                self.stage = Stage::Key;
            }
            Stage::Key => self.begin_period(result?)?,
            Stage::Period(walk) if walk.request().is_some() => walk.step(result, shards)?,
            Stage::Period(_) => self.count_removed(result?)?,
        }

        let Stage::Period(walk) = &mut self.stage else { return Ok(None) };
        walk.next_portion(|_| true)?.iter().try_for_each(|key| self.batch.push(key, 0))?;
        Ok(if self.batch.is_empty() && walk.request().is_none() { self.move_on(true) } else { None })
    }
}

impl Report for EraseReport {
    type Output = u64;

    fn request(&self) -> (Scope, AnyOp) {
        let op = match &self.stage {
            Stage::Namespaces => Op::Namespaces(NamespacesRequest::List),
            Stage::Key => Op::Lookup(self.key.clone()),
            Stage::Period(walk) if let Some(request) = walk.request() => return request,
            Stage::Period(_) => {
                Op::Increment { batch: self.batch.clone(), want_values: true, delivery: Delivery::ExactlyOnce }
            }
        };
        (self.scope, op.into())
    }

    fn step(&mut self, result: Result<Answer, ClientError>, shards: &ShardStarts) -> Result<Option<u64>, ClientError> {
        self.advance(result, shards).map_err(|error| match self.removed {
            0 => error,
            removed => {
                let reason =
                    format!("the erasure stopped after {}, and is safe to repeat: {error}", counted(removed, "count"));
                ClientError::InDoubt { reason, last: error.code() }
            }
        })
    }
}
