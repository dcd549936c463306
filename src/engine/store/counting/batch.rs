//! Applies a batch: the entry with the requests of clients to a counting shard.
//!
//! It takes two passes. The first goes through the parts in order: the sessions decide whether a part is applied, and
//! increments go to their table in chunks that may span several parts. The second records the outcomes of single
//! increments, and replies to parts that repeat or resolve other requests, which may be in the same entry. Sessions
//! never depend on counters, and counters depend on sessions only for which parts are applied. That is why a checkpoint
//! can be taken page by page.

use crate::sessions::window::{Decision, PackedResults, RequestOutcome};
use crate::store::command::{Batch, CaseLists, CommandError, CommandPart, Stamped, WriteRule};
use crate::store::counting::CountingShard;
use crate::store::counting::operations::PartHead;
use crate::store::counting::tables::{Table, key_of};
use crate::store::machine::{ApplyError, EntryResults, PartOutcome};
use dkc_cluster::codec::Encode;
use dkc_counters::{Increment, IncrementOutcome};
use dkc_mutant::mutant;
use dkc_types::error::ErrorCode;
use dkc_types::hasher::KeyHasher;
use dkc_types::ids::{FormatLevel, Index, NamespaceId, UnixSeconds};
use dkc_types::limits::APPLY_CHUNK_KEYS;
use dkc_types::namespace::{Limit, NamespaceList, PartScope, TableKey};
use dkc_types::session::RequestSeq;
use dkc_types::update::{Bounds, Update};

/// The work of a part besides its keys: its session, its table and its reply.
const PART_WORK: usize = 2;

/// What the second pass has to do for a part, which is given by its number in the entry.
#[derive(Debug)]
enum DeferredAnswer<'a> {
    /// Record its outcomes.
    Remember(usize, Stamped<'a>),
    /// Give the original answer.
    Repeat(usize, Stamped<'a>),
    /// Say what became of a request.
    Resolve(usize, RequestSeq),
}

/// What the increments of one chunk have in common.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Target {
    table: TableKey,
    update: Update,
    /// Whether the bounds of the namespace apply.
    is_bounded: bool,
}

impl Target {
    /// Plain increments in table 0. Every entry has entered that table already.
    const DEFAULT: Target = Target { table: TableKey::DEFAULT, update: Update::Add, is_bounded: false };
}

/// Increments that are applied to a table together.
struct Chunk<'a> {
    /// The entry.
    index: Index,
    target: Target,
    /// At most [`APPLY_CHUNK_KEYS`].
    increments: Vec<Increment<'a>>,
    /// Increments of the entry so far.
    taken: usize,
}

/// The memory of the lists that borrow from an entry. They are empty between two entries.
#[derive(Debug, Default)]
pub(crate) struct BatchBuffers {
    increments: Vec<Increment<'static>>,
    deferred: Vec<DeferredAnswer<'static>>,
}

/// Empties a list for items with another lifetime. `collect` keeps the memory, because the items have the same layout.
fn reuse<T, U>(mut list: Vec<T>) -> Vec<U> {
    list.clear();
    list.into_iter().filter_map(|_| None).collect()
}

impl<'a> Chunk<'a> {
    /// Takes as many as fit of the increments that are `left` in the batch's current part. Returns whether it is full.
    fn fill(&mut self, batch: &mut Batch<'a>, hasher: KeyHasher, left: &mut usize) -> Result<bool, CommandError> {
        let count = (APPLY_CHUNK_KEYS - self.increments.len()).min(*left);
        batch.next_increments(hasher, count, &mut self.increments)?;
        *left -= count;
        self.taken += count;
        Ok(self.increments.len() == APPLY_CHUNK_KEYS)
    }
}

impl CountingShard {
    /// Applies the batch at `index`, and adds the outcome of each part and increment to `results`. A *part* is what one
    /// request has for this shard. It is *stamped* if the request belongs to a session.
    pub(super) fn apply_batch(
        &mut self,
        routing_seed: u64,
        index: Index,
        mut batch: Batch<'_>,
        results: &mut EntryResults,
    ) -> Result<(), ApplyError> {
        // An entry of another epoch was routed by another hash range: nothing in it is applied, and no request number
        // is used up.
        let epoch_matches = batch.epoch == self.epoch;
        self.tables.begin_entry(index, batch.time);
        self.tables.set_entry_millis(batch.millis);

        // The first pass. Increments gather in a chunk, because a table applies many keys faster than single keys.
        let BatchBuffers { increments, deferred } = std::mem::take(&mut results.buffers);
        let mut chunk = Chunk { index, target: Target::DEFAULT, increments, taken: 0 };
        let mut deferred: Vec<DeferredAnswer<'_>> = deferred;
        let mut position = 0;
        let mut prefetched = 0;
        while let Some(part) = batch.next_part()? {
            let nth = results.part_outcomes.len();
            let part_outcome = match part {
                CommandPart::Increments { scope, rule, count, stamped, cases, events } => {
                    // Decide about the part as a whole. That uses only the entry and the shard's state, so all replicas
                    // agree.
                    let refusal = match cases {
                        // A leader of format level 6 lost the cluster's clock after it had queued the part.
                        Some(_) if !batch.applies_operations => Some(ErrorCode::Unavailable),
                        _ if events.is_some() && batch.time.is_none() => Some(ErrorCode::Unavailable),
                        // Events are judged one by one, because duplicates keep their replies.
                        _ if self.tables.is_closed(scope) && events.is_none() && rule.update != Update::Erase => {
                            self.refusal_in_closed_period(scope, rule.level, batch, count, cases)
                        }
                        _ => self.tables.refusal(scope, rule.level, batch.time),
                    };
                    let decision = if epoch_matches {
                        self.decide_part(stamped.as_ref(), refusal, index, position, count)
                    } else {
                        Decision::Refuse(ErrorCode::WrongShard)
                    };

                    // A part that is not applied keeps its positions in the entry too.
                    let first = chunk.taken;
                    let first_position = position;
                    position += count;
                    let head = move || PartHead { scope, rule, count, stamped, first_position };
                    if events.is_some() && decision != Decision::Apply {
                        self.verdicts.skip(index, count);
                    }

                    // Operations and events read counts, so the increments before them must be applied first.
                    match decision {
                        Decision::Apply if let Some(lists) = cases => {
                            self.end_chunk(&mut chunk, &mut results.outcomes);
                            self.apply_operations(routing_seed, index, &mut batch, &head(), lists)?
                        }
                        Decision::Apply if let Some(events) = events => {
                            self.end_chunk(&mut chunk, &mut results.outcomes);
                            self.apply_events(routing_seed, index, &mut batch, &head(), events, &mut prefetched)
                                .inspect(|outcome| results.holds.note(events.action, outcome))?
                        }
                        Decision::Apply if self.has_bounds_per_key(scope, rule) => {
                            self.end_chunk(&mut chunk, &mut results.outcomes);
                            self.apply_per_key(routing_seed, index, &mut batch, &head(), &mut chunk.increments)?
                        }
                        Decision::Apply => {
                            if rule.update == Update::Erase {
                                let prepared = self.erasure.take_if(|prepared| nth == 0 && prepared.is_for(index));
                                self.end_erased_holds(routing_seed, batch, &head(), prepared)?;
                            }
                            let outcomes = &mut results.outcomes;
                            self.select_table(&mut chunk, scope, rule, batch.time, outcomes);
                            let hasher = scope.hasher(routing_seed);
                            let mut left = count as usize;
                            while chunk.fill(&mut batch, hasher, &mut left)? {
                                self.flush(&mut chunk, &mut results.outcomes);
                            }

                            // The last increments may still be in the chunk, so the session records the outcomes in the
                            // second pass.
                            deferred.extend(stamped.map(|stamped| DeferredAnswer::Remember(nth, stamped)));
                            let outcomes = first..chunk.taken;
                            let limit = self.limit(scope, rule);
                            PartOutcome::Applied { outcomes, first_position, limit, has_no_refusals: false }
                        }
                        Decision::Repeat => {
                            batch.skip_increments(count)?;
                            deferred.extend(stamped.map(|stamped| DeferredAnswer::Repeat(nth, stamped)));
                            // The second pass replaces this, if the session still has the first reply.
                            PartOutcome::Refused(ErrorCode::Forgotten)
                        }
                        Decision::Refuse(code) => {
                            batch.skip_increments(count)?;
                            PartOutcome::Refused(code)
                        }
                    }
                }
                CommandPart::Namespaces(encoded) => {
                    self.end_chunk(&mut chunk, &mut results.outcomes);
                    self.tables.learn(NamespaceList::decode(encoded).map_err(ApplyError::Cluster)?, batch.time);
                    PartOutcome::NamespacesLearned
                }
                CommandPart::Attach { .. } | CommandPart::Resolve(_) | CommandPart::Call(_) if !epoch_matches => {
                    PartOutcome::Refused(ErrorCode::WrongShard)
                }
                CommandPart::Call(encoded) => {
                    self.end_chunk(&mut chunk, &mut results.outcomes);
                    PartOutcome::Called(self.apply_call(index, batch.time, encoded)?)
                }
                CommandPart::Attach { session, epoch } => {
                    self.windows.attach(session, epoch).map_or_else(PartOutcome::Refused, PartOutcome::Attached)
                }
                CommandPart::Resolve(stamp) => {
                    self.windows.resolve(&stamp, index).map_or_else(PartOutcome::Refused, |()| {
                        deferred.push(DeferredAnswer::Resolve(nth, stamp));
                        PartOutcome::Resolved(RequestOutcome::Forgotten)
                    })
                }
            };
            results.part_outcomes.push(part_outcome);
            self.tables.charge(PART_WORK);
        }

        // A duplicate request is not applied, so its prepared erasure is unused.
        if let Some(unused) = self.erasure.take() {
            self.tables.free_holds(unused.holds);
        }

        // The second pass needs the outcome of every increment.
        self.flush(&mut chunk, &mut results.outcomes);
        deferred.iter().try_for_each(|deferred| self.second_pass(deferred, index, results))?;
        results.buffers = BatchBuffers { increments: reuse(chunk.increments), deferred: reuse(deferred) };
        Ok(())
    }

    /// Why the increments or operations that come next in a batch are refused. Only operations that read may pass.
    #[cold]
    fn refusal_in_closed_period(
        &self,
        scope: PartScope,
        level: FormatLevel,
        batch: Batch<'_>,
        count: u32,
        cases: Option<CaseLists<'_>>,
    ) -> Option<ErrorCode> {
        let only_reads =
            cases.is_some_and(|lists| lists.only_read(batch, count) || mutant!("operations-change-closed-periods"));
        self.tables.refusal(scope, level, batch.time).or((!only_reads).then_some(ErrorCode::PeriodClosed))
    }

    /// Whether a part of `count` increments, at `position` in the entry, is applied, repeated or refused. `refusal` is
    /// why its table cannot take it, if it cannot.
    #[inline]
    fn decide_part(
        &mut self,
        stamped: Option<&Stamped<'_>>,
        refusal: Option<ErrorCode>,
        index: Index,
        position: u32,
        count: u32,
    ) -> Decision {
        // A retry gets the reply of the first attempt, even if its period is over by now.
        if let Some(code) = refusal
            && !self.was_applied(stamped)
        {
            return Decision::Refuse(code);
        }
        match stamped {
            None => Decision::Apply,
            Some(stamped) => self.windows.decide(&stamped.stamp, stamped.digest, index, position, count),
        }
    }

    /// Makes the chunk take the increments of a part. If they have another target, it is flushed first.
    #[inline]
    fn select_table(
        &mut self,
        chunk: &mut Chunk<'_>,
        scope: PartScope,
        rule: WriteRule,
        time: Option<UnixSeconds>,
        outcomes: &mut Vec<IncrementOutcome>,
    ) {
        let scope = match scope.periods.zip(time) {
            Some((periods, time)) if mutant!("periods-by-the-leaders-clock") => {
                PartScope { period: periods.number(time), ..scope }
            }
            _ => scope,
        };

        let target = Target { table: key_of(scope), update: rule.update, is_bounded: rule.inherits() };
        if chunk.target != target {
            self.flush(chunk, outcomes);
            self.tables.enter(scope, chunk.index, time);
            chunk.target = target;
        }
    }

    /// To be called before a part that changes tables or settings: the increments before it must not see the change,
    /// and those after it must enter their table again.
    fn end_chunk(&mut self, chunk: &mut Chunk<'_>, outcomes: &mut Vec<IncrementOutcome>) {
        self.flush(chunk, outcomes);
        chunk.target = Target::DEFAULT;
    }

    /// Applies the increments of a chunk, and empties it.
    fn flush(&mut self, chunk: &mut Chunk<'_>, outcomes: &mut Vec<IncrementOutcome>) {
        let Target { table: key, mut update, is_bounded } = chunk.target;
        let mut inherited = self.inherited_bounds(key.namespace, is_bounded);
        if update != Update::Add && mutant!("bounds-not-inherited") {
            inherited = Bounds::NONE;
        }
        if inherited != Bounds::NONE && !update.saturates() && mutant!("steps-towards-bounds-refused") {
            update = Update::AddWithin(update.bounds_in(inherited));
        }

        // After a restart, a page of the checkpoint may contain this entry already. The replay skips such pages.
        let Table { counters, applied, .. } = self.tables.get_mut(key).expect("the table of a chunk was entered");
        let increments = &chunk.increments[..];
        let overflows = |one: &Increment<'_>| {
            counters.count(one.hash, one.key).is_some_and(|count| count.checked_add(one.delta).is_none())
        };
        match (&mut self.replay, &*applied) {
            _ if increments.is_empty() => {}
            _ if mutant!("overflow-refuses-others") && increments.iter().any(overflows) => {
                outcomes.extend(increments.iter().map(|_| IncrementOutcome::Overflow));
            }
            (Some(replay), Some(applied)) => {
                replay.apply(applied, (update, inherited), increments, chunk.index, counters, outcomes);
            }
            _ => counters.update_within(update, inherited, 0, increments, outcomes),
        }

        chunk.increments.clear();
        self.tables.account(key);
    }

    /// Whether a request of a session has been applied.
    pub(crate) fn was_applied(&self, stamped: Option<&Stamped<'_>>) -> bool {
        stamped.is_some_and(|one| self.windows.applied(one.stamp.session, one.stamp.sequence).is_some())
    }

    /// The bounds of a namespace, if they apply. They are those of this place in the log, so all replicas use the same.
    #[inline]
    pub(super) fn inherited_bounds(&self, namespace: NamespaceId, applies: bool) -> Bounds {
        let settings =
            if applies && namespace != NamespaceId::DEFAULT { self.tables.list.settings_of(namespace) } else { None };
        settings.map_or(Bounds::NONE, |settings| settings.bounds)
    }

    /// The bounds of a part's request, and those that it inherits.
    #[inline]
    pub(super) fn bounds_of(&self, scope: PartScope, rule: WriteRule) -> Bounds {
        rule.update.bounds_in(self.inherited_bounds(scope.namespace, rule.inherits()))
    }

    /// The limit that a part reports if one of its keys is refused.
    pub(super) fn limit(&self, scope: PartScope, rule: WriteRule) -> Option<Limit> {
        if rule.level < FormatLevel::NAMESPACE_SETTINGS {
            return None;
        }
        let bounds = self.bounds_of(scope, rule);
        let resets_at = scope.periods.map(|periods| periods.start(scope.period.saturating_add(1)));
        Some(Limit { bounds, resets_at })
    }

    /// The second pass, in the order of the parts. By now every increment of the entry has its outcome.
    fn second_pass(
        &mut self,
        deferred: &DeferredAnswer<'_>,
        index: Index,
        results: &mut EntryResults,
    ) -> Result<(), ApplyError> {
        match *deferred {
            DeferredAnswer::Remember(nth, ref stamped) => {
                let PartOutcome::Applied { outcomes, limit, has_no_refusals, .. } = &mut results.part_outcomes[nth]
                else {
                    return Ok(());
                };
                let outcomes = &results.outcomes[outcomes.clone()];
                let mut refused = refused_positions(outcomes);
                *has_no_refusals = refused.is_empty();

                if mutant!("refusals-decided-again") {
                    refused.retain(|position| outcomes[*position as usize] == IncrementOutcome::Overflow);
                }

                // A retry must get the same reply. Without values and refusals, the window has all that it needs
                // already.
                if stamped.want_values || !refused.is_empty() {
                    let limit = if refused.is_empty() || mutant!("limits-not-recorded") { None } else { *limit };
                    let values = values(if stamped.want_values { outcomes } else { &[] }, limit);
                    let detail = PackedResults::new(stamped.encoded_positions(), &refused, values, limit);
                    self.windows.record(stamped.stamp.session, stamped.stamp.sequence, detail);
                }
            }
            DeferredAnswer::Repeat(nth, ref stamped) => {
                // A later part of the entry may have acknowledged the request. Then its results stay forgotten.
                if let Some(applied) = self.windows.applied(stamped.stamp.session, stamped.stamp.sequence) {
                    let (refused, values) = applied.answer_to(stamped.positions()?.as_deref());
                    let index = if mutant!("retry-answered-from-now") { index } else { applied.index };
                    let first_position = applied.first_position;
                    let limit = applied.detail.as_ref().and_then(|detail| detail.unpack().limit);
                    results.part_outcomes[nth] =
                        PartOutcome::Repeated { index, first_position, refused, values, limit };
                }
            }
            DeferredAnswer::Resolve(nth, stamp) => {
                results.part_outcomes[nth] = PartOutcome::Resolved(self.resolved(stamp));
            }
        }
        Ok(())
    }
}

/// Positions of the increments that were refused.
pub(crate) fn refused_positions(outcomes: &[IncrementOutcome]) -> Vec<u32> {
    // Refusals are rare, so this first pass is branchless.
    if !outcomes.iter().fold(false, |any, outcome| any | outcome.is_refused()) {
        return Vec::new();
    }
    let refused = outcomes.iter().enumerate().filter(|(_, outcome)| outcome.is_refused());
    refused.map(|(nth, _)| nth as u32).collect()
}

/// The reply's value for each outcome. With a limit, a saturating increment that would overflow has its own delta: no
/// other capped increment can have that value.
pub(crate) fn values(outcomes: &[IncrementOutcome], limit: Option<Limit>) -> impl ExactSizeIterator<Item = i64> {
    let value = move |outcome: &IncrementOutcome| match *outcome {
        IncrementOutcome::TooFar(delta) if limit.is_some() => delta,
        outcome => outcome.value(),
    };
    outcomes.iter().map(value)
}
