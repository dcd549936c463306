//! Erases a key and its sub-keys, in every period of a namespace and of its companions.
//!
//! For each period it looks the key up, which also names the period, and lists the keys below `KEY/`. It sends erasures
//! only for what exists, because each is a line of the audit log. Nothing depends on an earlier run, so it can be repeated.
//!
//! Holds cannot be listed by key. So in a metered namespace it also looks up the sub-keys that have a stored limit, which
//! may have holds and no count yet. Top-ups go first and limits last, so that a customer whose erasure stops halfway
//! neither gets its credit back nor is unblocked.

use super::items::KeyWalk;
use super::{Report, ShardStarts};
use crate::batch::Batch;
use crate::core::{Answer, AnyOp, Delivery, Op};
use crate::{ClientError, Lookup, LookupBatch, Metering, Scope};
use dkc_types::error::ErrorCode;
use dkc_types::ids::{NamespaceId, UnixSeconds};
use dkc_types::limits::KEY_BYTES_MAX;
use dkc_types::metering::{GROUP_SEPARATOR, is_default_limit};
use dkc_types::plural::counted;
use dkc_types::update::Update;
use dkc_wire::client::NamespacesRequest;

#[derive(Debug)]
enum Stage {
    /// Finds the companions.
    Namespaces,
    /// Lists the sub-keys that have a stored limit.
    Limited(Box<KeyWalk>),
    /// Looks up the key in the next period.
    Key,
    /// Erases what the period has.
    Period(Box<KeyWalk>),
    /// Erases the keys that have holds in the period, from this portion of `limited` on.
    Held(usize),
}

/// Erases keys, and returns how many counts it has removed.
#[derive(Debug)]
pub struct EraseReport {
    key: LookupBatch,
    scope: Scope,
    /// The namespace that the caller has named.
    namespace: NamespaceId,
    /// The namespaces that follow that of `scope`, last first.
    remaining: Vec<NamespaceId>,
    /// The sub-keys that have a stored limit, in portions.
    limited: Vec<LookupBatch>,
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
            namespace,
            remaining: Vec::new(),
            limited: Vec::new(),
            stage: Stage::Namespaces,
            batch: Batch::of(Update::Erase),
            removed: 0,
        })
    }

    /// Lists the sub-keys in a scope.
    fn sub_keys(&self, scope: Scope) -> Result<Box<KeyWalk>, ClientError> {
        // A key of the greatest length has no sub-keys, and is its own prefix.
        let mut prefix = [self.key.keys().key(0), &[GROUP_SEPARATOR]].concat();
        prefix.truncate(KEY_BYTES_MAX);
        KeyWalk::new(scope, &prefix)
    }

    fn find_companions(&mut self, answer: Answer) -> Result<(), ClientError> {
        let id = self.namespace;
        self.stage = Stage::Key;
        if answer.into_namespaces()?.iter().any(|one| (one.id, one.metering) == (id, Metering::Usage)) {
            self.scope.namespace = Metering::TopUps.id(id);
            self.remaining = vec![Metering::Limits.id(id), id];
            self.stage = Stage::Limited(self.sub_keys(Scope { namespace: Metering::Limits.id(id), at: None })?);
        }
        Ok(())
    }

    fn begin_period(&mut self, answer: Answer) -> Result<(), ClientError> {
        let (reply, key) = (answer.into_counts()?, self.key.keys().key(0));
        self.scope.at = reply.period;
        if reply.found.contains(&1) || reply.lookup(0).is_some_and(|(held, _)| held > 0) {
            self.batch.push(key, 0)?;
        }
        self.stage = Stage::Period(self.sub_keys(self.scope)?);
        Ok(())
    }

    /// Takes the lookup of a portion of `limited`.
    fn find_held(&mut self, portion: usize, answer: Answer) -> Result<(), ClientError> {
        let found = self.limited[portion].keys().iter().zip(Lookup::all_of(&answer.into_counts()?)?);
        found.filter(|(_, found)| found.held > 0).try_for_each(|(key, _)| self.batch.push(key, 0))?;
        self.stage = Stage::Held(portion + 1);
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

    /// Selects what to erase next: the previous period, or else the next namespace. Returns the number of
    /// deleted counts once nothing is left.
    fn move_on(&mut self, may_have_earlier: bool) -> Option<u64> {
        let earlier = self.scope.at.and_then(|start| start.0.checked_sub(1)).filter(|_| may_have_earlier);
        self.stage = Stage::Key;
        self.batch.clear();
        self.scope.at = earlier.map(UnixSeconds);
        if earlier.is_none() {
            let Some(next) = self.remaining.pop() else { return Some(self.removed) };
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
            Stage::Namespaces => self.find_companions(result?)?,
            Stage::Key => self.begin_period(result?)?,
            Stage::Limited(walk) | Stage::Period(walk) if walk.request().is_some() => walk.step(result, shards)?,
            &mut Stage::Held(portion) if self.batch.is_empty() => self.find_held(portion, result?)?,
            _ => self.count_removed(result?)?,
        }
        self.prepare_request()
    }

    /// Moves on until there is something to send. Returns the number of deleted counts once nothing is left.
    fn prepare_request(&mut self) -> Result<Option<u64>, ClientError> {
        if let Stage::Limited(walk) = &mut self.stage {
            while let keys @ [_, ..] = &walk.next_portion(|key| !is_default_limit(key))?[..] {
                let mut portion = LookupBatch::new();
                keys.iter().try_for_each(|key| portion.push(key, None))?;
                self.limited.push(portion);
            }
            if walk.request().is_none() {
                self.stage = Stage::Key;
            }
        }
        if let Stage::Period(walk) = &mut self.stage {
            walk.next_portion(|_| true)?.iter().try_for_each(|key| self.batch.push(key, 0))?;
            if self.batch.is_empty() && walk.request().is_none() {
                // Companions have no holds.
                self.stage = Stage::Held(if self.scope.namespace == self.namespace { 0 } else { self.limited.len() });
            }
        }
        let is_done = matches!(self.stage, Stage::Held(next) if next == self.limited.len()) && self.batch.is_empty();
        Ok(if is_done { self.move_on(true) } else { None })
    }
}

impl Report for EraseReport {
    type Output = u64;

    fn request(&self) -> (Scope, AnyOp) {
        let op = match &self.stage {
            Stage::Namespaces => Op::Namespaces(NamespacesRequest::List),
            Stage::Key => Op::Lookup(self.key.clone()),
            Stage::Limited(walk) | Stage::Period(walk) if let Some(request) = walk.request() => return request,
            Stage::Held(portion) if self.batch.is_empty() => Op::Lookup(self.limited[*portion].clone()),
            _ => Op::Increment { batch: self.batch.clone(), want_values: true, delivery: Delivery::ExactlyOnce },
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
