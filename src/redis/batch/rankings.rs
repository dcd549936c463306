//! A batch's reads of rankings: the list of each round, and the timelines of merged ranks.
//!
//! **Order.** The reads of one set in a wave must take effect in the order of their commands. The list has them in that
//! order. Once a read has to wait for a later round, so do all reads behind it; and if one has to read again, so do the
//! later ones of its set.
//!
//! **Memory.** A list has a limited number of rows. Its long reads follow the oldest command without a gap, so their
//! replies are usually written at once. While one is held, only the oldest command may read further rows.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Answer, Attachment, Batch, Entry, ListState, Request};
use crate::node::{Node, period_start};
use crate::reply::{Failure, Outcome};
use crate::request::{Call, RequestScratch};
use crate::sorted_set::list::QueryList;
use crate::sorted_set::timeline::{Moment, Timeline};
use crate::task::Listing;
use crate::work::Work;
use dkc_mutant::mutant;
use dkc_types::error::ErrorCode;
use dkc_types::ids::Micros;
use dkc_types::limits::RANKING_QUERIES_MAX;
use dkc_types::namespace::Scope;
use dkc_types::operation::Operations;
use dkc_wire::calls::rankings::RankingList;

impl Batch {
    /// `None` if the command is finished.
    pub(super) fn listing(&self, position: usize) -> Option<Listing> {
        if let Entry::Unfinished(command) = &self.entries[position] { Some(command.task.listing) } else { None }
    }

    /// The memory of its rows: in replies that wait or will be copied, and for a trim, which runs when it is the oldest.
    pub(super) fn rows_bytes(&self) -> usize {
        let mut held = if self.oldest < self.held_rows_until { self.held_rows_bytes } else { 0 };
        if self.has_lists {
            for attachment in self.sent.values().chain(&self.unsent).filter_map(|request| request.attachment.as_deref())
            {
                held += if let Attachment::List(list) = attachment { list.copied_bytes() } else { 0 };
            }
        }
        match self.entries.get(self.oldest) {
            Some(Entry::Unfinished(oldest)) if let Work::Trim(trim) = &oldest.task.work => held + trim.memory_bytes(),
            _ => held,
        }
    }

    /// Notes that a long listed read has its reply.
    fn hold_rows(&mut self, position: usize) {
        if self.oldest >= self.held_rows_until {
            self.held_rows_bytes = 0;
        }
        if let Entry::Finished(reply) = &self.entries[position] {
            self.held_rows_bytes += reply.capacity();
        }
        self.held_rows_until = self.held_rows_until.max(position + 1);
    }

    /// The long listed reads that may run in this round.
    pub(super) fn long_reads(&self) -> impl Iterator<Item = u32> {
        let end = if self.oldest < self.held_rows_until { self.oldest } else { self.entries.len() };
        let unfinished = (self.oldest..end).filter_map(|position| match &self.entries[position] {
            Entry::Unfinished(command) => Some((position, command)),
            Entry::Finished(_) => None,
        });
        unfinished
            .take_while(|(position, command)| {
                let waits = command.task.listing == Listing::Alone && command.task.has_long_reply();
                command.wave == self.wave && (*position == self.oldest || !waits)
            })
            .filter(|(_, command)| command.task.listing == Listing::Long)
            .map(|(position, _)| position as u32)
            .take(RANKING_QUERIES_MAX)
    }

    /// Adds a query to the round's list, or leaves it for the next round. Returns false for any other call.
    pub(super) fn enlist(&mut self, position: u32, call: &Call, state: &mut ListState) -> bool {
        let Entry::Unfinished(command) = &self.entries[position as usize] else { return false };
        let &Call::Query(namespace, period, query) = call else {
            state.is_closed |= *call == Call::Lookup && command.task.listing != Listing::Alone;
            return false;
        };

        let member = command.arguments(&self.words, None).keys().next().unwrap_or_default();
        let add = |list: &mut QueryList| list.add((namespace, period), query, member, command.task.moment.as_deref());
        match state.request.map(|at| &mut self.unsent[at]) {
            _ if state.is_closed => {}
            Some(Request { commands, attachment: Some(attachment), .. }) => {
                let Attachment::List(list) = &mut **attachment else { unreachable!("the request has the list") };
                state.is_closed = !add(list);
                commands.extend((!state.is_closed).then_some(position));
            }
            _ => {
                let mut list = QueryList::new(state.may_copy);
                assert!(add(&mut list), "the limits of a command are within those of a list");
                state.request = Some(self.unsent.len());
                let attachment = Some(Box::new(Attachment::List(list)));
                self.unsent.push_back(Request { attachment, ..Request::new(call.clone(), position) });
            }
        }
        self.continuing.extend(state.is_closed.then_some(position));
        true
    }

    /// Adds what the keys of a request's commands do not provide. Returns false if there is nothing to send.
    pub(super) fn complete_request(
        &mut self,
        request: &mut Request,
        (now, node): (Micros, &dyn Node),
        scratch: &mut RequestScratch,
        out: &mut Vec<u8>,
    ) -> bool {
        let mut commands = request.commands.iter().filter_map(|position| match &self.entries[*position as usize] {
            Entry::Unfinished(command) => Some(command),
            Entry::Finished(_) => None,
        });
        match request.call {
            Call::Remove(..) if let Some(Work::Trim(trim)) = commands.next().map(|command| &command.task.work) => {
                trim.push_operations(&mut scratch.operations);
            }
            Call::Operate(namespace) if let Some(rank) = commands.find(|command| command.task.is_merged_rank()) => {
                // The writes were refused before they were sent, and only sizes are left.
                if scratch.operations.is_empty() {
                    self.deliver(request, &Err(Failure::Late), out);
                    return false;
                }

                // The ranks have to read the period of the writes, so the gateway must not choose it.
                let name = rank.arguments(&self.words, None).set.and_then(|name| std::str::from_utf8(name).ok());
                let set =
                    name.and_then(|name| node.namespace(name)).filter(|_| !mutant!("merged-ranks-choose-a-period"));
                let at = set.zip(node.time(now)).and_then(|(set, time)| period_start(node, set, time));
                request.attachment =
                    Some(Box::new(Attachment::Writes(Scope { namespace, at }, scratch.operations.clone())));
            }
            _ => {}
        }
        true
    }

    /// Gives each merged rank of a request its point among the operations.
    pub(super) fn note_moments(
        &mut self,
        request: &Request,
        (scope, operations): (Scope, &Operations),
        answer: &Result<Answer<'_>, Failure>,
    ) {
        let Ok(Answer::Written(reply)) = answer else { return };
        let timeline = Arc::new(Timeline::new(operations, reply, scope));
        let mut operations = 0;
        for position in &request.commands {
            let Entry::Unfinished(command) = &mut self.entries[*position as usize] else { continue };
            if command.task.is_merged_rank() {
                command.task.moment = Some(Box::new(Moment { timeline: Arc::clone(&timeline), operations }));
            }
            operations +=
                command.arguments(&self.words, None).valid_keys().count() * command.task.work.results_per_key();
        }
    }

    /// Gives each command of a list its share of the answer.
    pub(super) fn deliver_list(
        &mut self,
        request: &Request,
        list: &QueryList,
        answer: &Result<Answer<'_>, Failure>,
        out: &mut Vec<u8>,
    ) {
        let unknown = Failure::Code(ErrorCode::Unknown);
        let answers = match answer {
            Ok(Answer::Rankings(RankingList(answers))) => &answers[..],
            _ => &[],
        };

        let (mut division, mut repeated) = (list.divide(), BTreeSet::new());
        for (nth, position) in request.commands.iter().copied().enumerate() {
            let (namespace, number) = list.query_of(nth);
            let found = match answers.get(number) {
                Some(Ok(_)) if repeated.contains(&namespace) && !mutant!("reads-pass-a-wider-range") => {
                    self.continuing.push(position);
                    continue;
                }
                Some(Ok(ranking)) => division.share_of(nth, ranking).ok_or_else(|| unknown.clone()),
                Some(Err(code)) => Err(Failure::Code(*code)),
                None => Err(answer.as_ref().err().unwrap_or(&unknown).clone()),
            };
            let outcome = found.as_ref().map_or_else(Outcome::Failed, Outcome::Found);

            // A task looks only at the kind and the namespace of the call.
            let call = match request.call {
                Call::Query(_, period, query) => Call::Query(namespace, period, query),
                ref other => other.clone(),
            };
            let is_long = self.listing(position as usize) == Some(Listing::Long);
            let continues = self.step(position, out, |task, arguments, replies, load| {
                let continues = task.take(&call, outcome, &arguments, replies).is_continue();
                if !continues {
                    task.count_refusals(outcome, &arguments, load);
                }
                continues.then_some(position)
            });
            match continues {
                Some(_) => _ = repeated.insert(namespace),
                None if is_long => self.hold_rows(position as usize),
                None => {}
            }
            self.continuing.extend(continues);
        }
    }
}
