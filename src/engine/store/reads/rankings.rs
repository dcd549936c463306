//! A long read with many queries. They are answered in their order, so none shows an older state than an earlier one.

use std::mem;
use std::sync::Arc;

use crate::store::Store;
use crate::store::budget::Job;
use crate::store::counting::namespaces::ReadObstacle;
use crate::store::part::{PartBody, PartResult, ShardQueries};
use dkc_counters::{OrderedRead, OrderedStep};
use dkc_types::consistency::ReadConsistency::Linearizable;
use dkc_types::error::ErrorCode;
use dkc_wire::calls::rankings::RankingList;

impl Store {
    /// Answers further queries, until one needs another step or the turn's budget is spent. Returns the reply once it
    /// is complete. The caller charges the last query.
    pub(super) fn answer_queries(
        &mut self,
        position: usize,
        list: &Arc<ShardQueries>,
        answers: &mut RankingList,
        progress: &mut OrderedRead,
    ) -> Option<PartResult> {
        let answered = answers.0.len();
        for (number, (scope, wanted)) in list.queries.iter().enumerate().skip(answered) {
            let replica = &mut self.replicas[position];
            if number > answered {
                self.budget.charge(Job::LongReads, replica.machine.take_work());
                if !self.budget.allows(Job::LongReads) {
                    return None;
                }
            }

            let clock = self.clock.at(self.now, &self.cluster);
            let obstacle = ReadObstacle::find(clock, &replica.machine, *scope, Linearizable);
            let step = match (obstacle, replica.machine.counting_mut()) {
                (Some(ReadObstacle::Wait), _) => return Some(replica.postpone(PartBody::Rankings(Arc::clone(list)))),
                (Some(ReadObstacle::NoPeriod), _) => Err(ErrorCode::NoPeriod),
                (None, None) => Err(ErrorCode::WrongShard),
                (None, Some(shard)) => {
                    shard.read_ranking(*scope, (list.ties, wanted), progress, self.indexes.context(self.now))
                }
            };
            self.note_ordered_read(position, *scope);
            answers.0.push(match step {
                Ok(OrderedStep::Answered(ranking)) => Ok(ranking),
                Ok(OrderedStep::Unfinished) => return None,
                Ok(OrderedStep::Unsettled) => Err(ErrorCode::Overloaded),
                Err(code) => Err(code),
            });
            *progress = OrderedRead::default();
        }
        Some(PartResult::Rankings(mem::take(answers)))
    }
}
