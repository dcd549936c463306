//! Checks that changes of namespaces take effect in all shards, whichever node is asked:
//!
//! 1. once a change of the bounds was answered, no later increment is applied with the bounds from before;
//! 2. once an answer has shown a namespace after a clear, no later request sees it before that clear.

use std::collections::BTreeMap;

use super::model::ModelRequest;
use super::replay::{LoggedChange, Replay};
use super::workload::ClientRequest;
use dkc_types::ids::{Index, NamespaceId, Revision, ShardId};
use dkc_types::update::Update;
use dkc_wire::client::{NamespacesRequest, Part, Reply};

/// The order of requests and answers. Requests are numbered as they are sent.
#[derive(Debug, Default)]
pub(super) struct NamespaceChanges {
    /// The requests about namespaces, in the order of their answers, each with the number of the first request after that.
    answers: Vec<(usize, usize)>,
}

/// The parts that shards have answered. None of a local read, which may be old.
fn parts(request: &ModelRequest) -> impl Iterator<Item = &Part> {
    let parts = match (&request.ask, &request.reply) {
        (_, Some(Reply::Increment(reply))) => &reply.parts[..],
        (ClientRequest::Get { local: false, .. } | ClientRequest::Lookup { .. }, Some(Reply::Get(reply))) => {
            &reply.parts
        }
        (ClientRequest::TopK { local: false, .. }, Some(Reply::TopK(reply))) => &reply.parts,
        _ => &[],
    };
    parts.iter().filter(|part| part.applied_index > Index(0))
}

impl NamespaceChanges {
    /// A request is answered.
    pub(super) fn answered(&mut self, number: usize, requests: &[ModelRequest], reply: &Reply) {
        if requests[number].counters.namespace != NamespaceId::DEFAULT || matches!(reply, Reply::Namespaces(_)) {
            self.answers.push((number, requests.len()));
        }
    }

    /// Checks all answers against the logs.
    pub(super) fn check(&self, requests: &[ModelRequest], found: &BTreeMap<ShardId, Replay>) -> Result<(), String> {
        self.check_bounds(requests, found)?;
        self.check_clears(requests, found)
    }

    /// Each change has a maximum of its own, so an increment shows which one applied to it.
    fn check_bounds(&self, requests: &[ModelRequest], found: &BTreeMap<ShardId, Replay>) -> Result<(), String> {
        let change = |&(sent, answered): &(usize, usize)| match requests[sent].ask {
            ClientRequest::Namespaces(NamespacesRequest::Set { id, change, .. }) => {
                Some((id, change.maximum?, sent, answered))
            }
            _ => None,
        };
        let changes: Vec<_> = self.answers.iter().filter_map(change).collect();
        let is_plain =
            |request: &ModelRequest| matches!(request.ask, ClientRequest::Increment { update: Update::Add, .. });
        for (number, request) in requests.iter().enumerate().filter(|(_, one)| !one.checked && is_plain(one)) {
            let own = || changes.iter().filter(|(id, ..)| *id == request.counters.namespace);
            let before = own().filter(|(.., answered)| *answered <= number);
            let Some(last_sent) = before.map(|(_, _, sent, _)| *sent).max() else { continue };
            for part in parts(request) {
                let entries = found.get(&part.shard).map_or(&[][..], |replay| &replay.entries);
                let Ok(at) = entries.binary_search_by_key(&part.applied_index, |(index, _)| *index) else { continue };
                let mut applied = entries[at].1.iter().filter_map(LoggedChange::applied);
                let Some(first) = applied.find(|one| one.position == part.first_position) else { continue };
                let maximum = first.bounds.maximum;
                if maximum == i64::MAX || own().any(|(_, one, _, answered)| *one == maximum && *answered <= last_sent) {
                    let (shard, index) = (part.shard, part.applied_index);
                    return Err(format!(
                        "shard {shard} at {index}: the maximum {maximum} applies after it was changed"
                    ));
                }
            }
        }
        Ok(())
    }

    fn check_clears(&self, requests: &[ModelRequest], found: &BTreeMap<ShardId, Replay>) -> Result<(), String> {
        // Below format level 4, each shard clears by itself.
        let lists = found.values().flat_map(|replay| replay.namespaces.values());
        let Some(upgrade) = lists.filter(|list| list.settings.is_some()).map(|list| list.revision).min() else {
            return Ok(());
        };
        // For each namespace: from which request on a clear has been seen.
        let mut seen: BTreeMap<NamespaceId, Vec<(usize, Revision)>> = BTreeMap::new();
        for &(number, next) in &self.answers {
            let id = requests[number].counters.namespace;
            let seen = seen.entry(id).or_default();
            let known = seen.iter().rfind(|(from, _)| *from <= number).map_or(Revision(0), |(_, cleared)| *cleared);
            for part in parts(&requests[number]) {
                let lists = found.get(&part.shard).map(|replay| &replay.namespaces);
                // A list later in the same entry may not have applied to the part yet.
                let cleared = |up_to: Index| lists?.range(..=up_to).next_back()?.1.cleared(id);
                let (earliest, latest) = (cleared(Index(part.applied_index.0 - 1)), cleared(part.applied_index));
                if earliest.max(latest).unwrap_or_default() < known {
                    let (shard, index) = (part.shard, part.applied_index);
                    return Err(format!(
                        "shard {shard} at {index}: namespace {id} lacks clear {known}, which was seen"
                    ));
                }
                let newest = seen.last().map_or(upgrade, |(_, cleared)| *cleared);
                let is_read = requests[number].ask.writes().is_none();
                let shown = if is_read { latest } else { earliest };
                seen.extend(shown.filter(|shown| *shown > newest).map(|shown| (next, shown)));
            }
        }
        Ok(())
    }
}
