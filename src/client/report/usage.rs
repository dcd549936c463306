//! Lists the keys of a metered namespace with their limits. It lists the keys that have a count, a stored limit or a
//! top-up, and looks them up, so each row is from one moment.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use super::items::KeyWalk;
use super::{Report, ShardStarts, refused};
use crate::core::{Answer, AnyOp, Op};
use crate::{ClientError, Lookup, LookupBatch, Metering, Scope};
use dkc_types::error::ErrorCode;
use dkc_types::metering::{is_default_limit, is_group};
use dkc_wire::client::{GetReply, NamespacesRequest};

/// Which keys [`usage`](crate::blocking::Client::usage) lists. By default, all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UsageFilter {
    /// Only keys that begin with these bytes.
    pub prefix: Vec<u8>,
    /// Only keys whose count and held amount together reach this percentage of their limit. It is refused in a period
    /// that has ended, because limits have no history.
    pub above_percent: Option<u32>,
    /// Only keys without a `/`.
    pub groups_only: bool,
}

/// A key of a metered namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Usage {
    /// The key.
    pub key: Vec<u8>,
    /// Its count.
    pub count: i64,
    /// The sum of its holds.
    pub held: i64,
    /// As [`Lookup::limit`].
    pub limit: Option<i64>,
}

impl Usage {
    /// The share of the limit that is counted or held. A limit below 1 is used up.
    fn share(&self) -> Option<f64> {
        let used = self.count as f64 + self.held as f64;
        self.limit.map(|limit| if limit > 0 { used / limit as f64 } else { f64::INFINITY })
    }

    fn reaches(&self, percent: u32) -> bool {
        let used = i128::from(self.count) + i128::from(self.held);
        self.limit.is_some_and(|limit| used * 100 >= i128::from(limit) * i128::from(percent))
    }
}

#[derive(Debug)]
enum Stage {
    /// Checks that the namespace is metered.
    Namespaces,
    /// Fixes the period.
    Period,
    /// Lists the keys of the namespace with this role.
    Keys(Metering, Box<KeyWalk>),
}

/// Reads the [`Usage`] of keys.
#[derive(Debug)]
pub struct UsageReport {
    scope: Scope,
    filter: UsageFilter,
    stage: Stage,
    /// The keys to look up before the listing continues.
    lookups: LookupBatch,
    rows: BTreeMap<Vec<u8>, Usage>,
}

impl UsageReport {
    /// For the period of `scope`.
    #[must_use]
    pub fn new(scope: Scope, filter: UsageFilter) -> UsageReport {
        UsageReport { scope, filter, stage: Stage::Namespaces, lookups: LookupBatch::new(), rows: BTreeMap::new() }
    }

    fn list(&mut self, role: Metering) -> Result<(), ClientError> {
        let scope = Scope { namespace: role.id(self.scope.namespace), ..self.scope };
        self.stage = Stage::Keys(role, KeyWalk::new(scope, &self.filter.prefix)?);
        Ok(())
    }

    /// The reply to a lookup. Fails if the filter needs limits, and the period has ended.
    fn checked(&self, answer: Answer) -> Result<GetReply, ClientError> {
        let reply = answer.into_counts()?;
        if self.filter.above_percent.is_some() && reply.extra().limits.is_empty() {
            let text = "the period has ended, and limits have no history, so usage cannot be compared with them; \
                        list it without a percentage, or select the current period";
            return Err(refused(ErrorCode::Refused, text));
        }
        Ok(reply)
    }

    fn add_rows(&mut self, answer: Answer) -> Result<(), ClientError> {
        let (batch, reply) = (std::mem::take(&mut self.lookups), self.checked(answer)?);
        for (key, Lookup { count, held, limit, .. }) in batch.keys().iter().zip(Lookup::all_of(&reply)?) {
            let row = Usage { key: key.to_vec(), count, held, limit };
            if self.filter.above_percent.is_none_or(|percent| row.reaches(percent)) {
                self.rows.insert(key.to_vec(), row);
            }
        }
        Ok(())
    }

    fn sorted_rows(&mut self) -> Vec<Usage> {
        let mut rows = Vec::from_iter(std::mem::take(&mut self.rows).into_values());
        rows.sort_by(|a, b| b.share().partial_cmp(&a.share()).unwrap_or(Ordering::Equal));
        rows
    }
}

impl Report for UsageReport {
    type Output = Vec<Usage>;

    fn request(&self) -> (Scope, AnyOp) {
        let op = match &self.stage {
            Stage::Namespaces => Op::Namespaces(NamespacesRequest::List),
            Stage::Period => Op::Lookup(LookupBatch::single(b"?", None).expect("a valid key")),
            Stage::Keys(_, walk) if let Some(request) = walk.request() => return request,
            Stage::Keys(..) => Op::Lookup(self.lookups.clone()),
        };
        (self.scope, op.into())
    }

    fn step(
        &mut self,
        result: Result<Answer, ClientError>,
        shards: &ShardStarts,
    ) -> Result<Option<Vec<Usage>>, ClientError> {
        match &mut self.stage {
            Stage::Namespaces => {
                let wanted = (self.scope.namespace, Metering::Usage);
                if !result?.into_namespaces()?.iter().any(|one| (one.id, one.metering) == wanted) {
                    let text = "only a metered namespace has limits; create one with `dkc namespace create --metered`";
                    return Err(refused(ErrorCode::Refused, text));
                }
                self.stage = Stage::Period;
            }
            Stage::Period => {
                self.scope.at = self.checked(result?)?.period;
                self.list(Metering::Usage)?;
            }
            Stage::Keys(_, walk) if self.lookups.is_empty() => walk.step(result, shards)?,
            Stage::Keys(..) => self.add_rows(result?)?,
        }

        let Stage::Keys(role, walk) = &mut self.stage else { return Ok(None) };
        let is_pattern = |key: &[u8]| *role == Metering::Limits && is_default_limit(key);
        for key in walk.next_portion(|key| (!self.filter.groups_only || is_group(key)) && !is_pattern(key))? {
            self.lookups.push(&key, None)?;
        }
        match role {
            _ if !self.lookups.is_empty() || walk.request().is_some() => Ok(None),
            Metering::Usage => self.list(Metering::Limits).map(|()| None),
            Metering::Limits => self.list(Metering::TopUps).map(|()| None),
            _ => Ok(Some(self.sorted_rows())),
        }
    }
}
