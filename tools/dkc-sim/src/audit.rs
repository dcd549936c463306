//! Checks what clients of real processes were told against the logs on disk, by the same rules as the simulator.
//!
//! Call [`Audit::ask`] before each request is sent and [`Audit::answer`] when it has ended, in the order in which that
//! happens; threads share one audit behind a lock. At the end let all replicas catch up, stop the processes, and give
//! the logs of all stores to [`Audit::check`].

use std::collections::BTreeMap;
use std::rc::Rc;

use super::lineage::is_split_entry;
use super::model::Model;
pub use super::workload::{ClientRequest, Workload};
use super::workload::{CountersAsked, reply_of};
use dkc_client::ClientError;
use dkc_client::core::Answer;
use dkc_cluster::FoundingMap;
use dkc_engine::store::command::{self, Command};
use dkc_raft::configuration::SPLIT;
use dkc_types::ids::{EntryId, Index, Micros, ShardId, Term};
use dkc_types::namespace::Namespace;
use dkc_wal::Record;

/// The requests and answers of all clients.
#[derive(Debug, Default)]
pub struct Audit {
    model: Model,
}

/// Term and payload of an entry.
type AuditedEntry = (Term, Rc<Vec<u8>>);

/// The entries of one replica.
#[derive(Debug, Default)]
struct AuditedLog {
    entries: BTreeMap<Index, AuditedEntry>,
    commit: Index,
    /// It was removed from its group. What it has committed is still true.
    is_removed: bool,
    /// It has split its shard, at its last entry.
    is_split: bool,
}

impl Audit {
    /// A request is about to be sent. Returns its number. `now` must never go back from one call to the next.
    pub fn ask(&mut self, now: Micros, ask: ClientRequest) -> usize {
        self.model.set_time(now);
        self.model.ask(ask)
    }

    /// As [`Audit::ask`], for a request about the present period of a namespace.
    pub fn ask_in(&mut self, now: Micros, namespace: &Namespace, ask: ClientRequest) -> usize {
        self.model.set_time(now);
        self.model.ask_within(CountersAsked { namespace: namespace.id, period: None, scope: namespace.scope() }, ask)
    }

    /// A request has ended. One whose outcome is unknown may have been applied or not.
    ///
    /// # Errors
    /// The answer is impossible.
    pub fn answer(&mut self, now: Micros, number: usize, result: Result<Answer, ClientError>) -> Result<(), String> {
        self.model.set_time(now);
        match result {
            Err(error) if error.may_be_done() => Ok(()),
            Err(ClientError::Protocol { reason }) => Err(format!("a server broke the protocol: {reason}")),
            result => self.model.answer(number, reply_of(result)),
        }
    }

    /// Checks every answer against the logs of all stores. Together the logs must have all entries, and the replicas
    /// must have caught up, except those that were removed. Returns the number of entries.
    ///
    /// # Errors
    /// The first contradiction.
    pub fn check(&mut self, stores: &[Vec<Record>]) -> Result<usize, String> {
        let committed = committed_entries(stores)?;
        self.model.check(&founding_map(&committed)?, &committed)?;
        Ok(committed.len())
    }
}

/// The committed entries of all shards. Parents come before their children.
fn committed_entries(stores: &[Vec<Record>]) -> Result<Vec<Record>, String> {
    let mut logs: BTreeMap<ShardId, Vec<AuditedLog>> = BTreeMap::new();
    let mut origins = BTreeMap::new();
    for records in stores {
        for (shard, replicas) in read(records) {
            logs.entry(shard).or_default().extend(replicas);
        }
        for record in records {
            if let Record::Split { entry, children, .. } = record {
                origins.extend(children.map(|child| (child, entry.index)));
            }
        }
    }
    let mut committed = Vec::new();
    for (shard, replicas) in &logs {
        committed.extend(agreed(*shard, origins.get(shard).copied().unwrap_or_default(), replicas)?);
    }
    Ok(committed)
}

/// The map in the meta shard's log.
fn founding_map(committed: &[Record]) -> Result<FoundingMap, String> {
    let map = committed.iter().find_map(|record| match record {
        Record::Entry { payload, .. } if let Ok(Command::Map(encoded)) = command::decode(payload) => Some(encoded),
        _ => None,
    });
    Ok(FoundingMap::decode(map.ok_or("the logs lack the cluster map")?)?)
}

/// The logs of a store: one for each replica that it has had. A replica that is added starts with an empty log, and its
/// predecessor may have committed entries that nobody else still has.
fn read(records: &[Record]) -> BTreeMap<ShardId, Vec<AuditedLog>> {
    let mut logs: BTreeMap<ShardId, Vec<AuditedLog>> = BTreeMap::new();
    for record in records {
        let replicas = logs.entry(record.shard()).or_insert_with(|| vec![AuditedLog::default()]);
        let log = replicas.last_mut().expect("there is at least one");
        match record {
            Record::Entry { term, index, commit, payload, .. } => {
                log.entries.split_off(index);
                log.entries.insert(*index, (*term, payload.clone()));
                log.commit = log.commit.max(*commit);
            }
            Record::HardState { commit, .. } => log.commit = log.commit.max(*commit),
            Record::Truncate { last, .. } => drop(log.entries.split_off(&last.index.next())),
            // The whole log is replaced. Other replicas have the same committed entries.
            Record::ReceivedCheckpoint { .. } => drop(log.entries.split_off(&log.commit.next())),
            Record::ReplicaAdded { .. } | Record::ReplicaRemoved { .. } => {
                log.entries.split_off(&log.commit.next());
                log.is_removed = true;
                replicas.extend(matches!(record, Record::ReplicaAdded { .. }).then(AuditedLog::default));
            }
            Record::Split { entry: EntryId { index, term }, .. } => {
                log.entries.split_off(index);
                log.entries.insert(*index, (*term, Rc::new(SPLIT.to_vec())));
                (log.commit, log.is_split) = (*index, true);
            }
            Record::Checkpoint { .. } => {}
        }
    }
    logs
}

/// The committed entries: those up to the last one that a majority of the present replicas holds. It is an error if a
/// replica has committed more, or other entries. They follow entry `origin` of the parent, and a split entry is the last.
fn agreed(shard: ShardId, origin: Index, replicas: &[AuditedLog]) -> Result<Vec<Record>, String> {
    let present = || replicas.iter().filter(|log| !log.is_removed);
    let majority = present().count() / 2 + 1;
    let holds = |index: Index, term: Term| {
        present().filter(|log| log.entries.get(&index).is_some_and(|(own, _)| *own == term)).count()
    };
    let lasts = present().filter_map(|log| log.entries.last_key_value()).map(|(&index, (term, _))| (*term, index));
    let split = replicas.iter().find(|log| log.is_split).map(|log| log.commit);
    let held = lasts.filter(|&(term, index)| holds(index, term) >= majority).max().map(|(_, index)| index);
    let Some(end) = split.or(held) else {
        return Err(format!("shard {shard}: no majority agrees about the end of the log"));
    };
    if let Some(beyond) = replicas.iter().map(|log| log.commit).find(|commit| *commit > end && split.is_none()) {
        return Err(format!("shard {shard}: entry {beyond} was committed, and the log ends at {end}"));
    }
    let mut records = Vec::new();
    for index in (origin.0 + 1..=end.0).map(Index) {
        let mut found = replicas.iter().filter(|log| log.commit >= index || holds(end, log_term(log, end)) >= majority);
        let entry = found.find_map(|log| log.entries.get(&index));
        let (term, payload) = entry.ok_or_else(|| nobody_has(shard, index, replicas))?.clone();
        let differs = |log: &&AuditedLog| {
            log.commit >= index && log.entries.get(&index).is_some_and(|own| *own != (term, payload.clone()))
        };
        if replicas.iter().any(|log| differs(&log)) {
            return Err(format!("shard {shard}: two replicas have committed different entries {index}"));
        }
        records.push(Record::Entry { shard, term, index, commit: Index(0), payload });
        if records.last().is_some_and(is_split_entry) {
            break;
        }
    }
    Ok(records)
}

fn nobody_has(shard: ShardId, index: Index, replicas: &[AuditedLog]) -> String {
    let range = |log: &AuditedLog| {
        let (first, last) = (log.entries.first_key_value(), log.entries.last_key_value());
        let ends = first.zip(last).map(|(first, last)| format!("{} to {}", first.0, last.0));
        ends.unwrap_or_else(|| "nothing".into())
    };
    let held: Vec<_> = replicas.iter().map(range).collect();
    format!("shard {shard}: nobody has entry {index}; the replicas have {}", held.join(", "))
}

fn log_term(log: &AuditedLog, index: Index) -> Term {
    log.entries.get(&index).map_or(Term(0), |(term, _)| *term)
}

#[cfg(test)]
mod tests {
    use crate::audit::*;
    use dkc_types::ids::ReplicaId;

    fn entry(index: u64, term: u64, commit: u64) -> Record {
        let (shard, payload) = (ShardId(1), Rc::new(dkc_engine::store::command::no_op()));
        Record::Entry { shard, term: Term(term), index: Index(index), commit: Index(commit), payload }
    }

    fn check(logs: &[Vec<Record>]) -> Result<usize, String> {
        committed_entries(logs).map(|entries| entries.len())
    }

    #[test]
    fn the_log_of_a_parent_ends_with_the_split_entry_and_those_of_its_children_follow_it() {
        let (shard, replica, children) = (ShardId(1), ReplicaId(1), [ShardId(2), ShardId(3)]);
        let split = Record::Split { shard, replica, entry: EntryId { index: Index(2), term: Term(1) }, children };
        let payload = Rc::new(dkc_engine::store::command::no_op());
        let first = |shard| Record::Entry {
            shard,
            term: Term(2),
            index: Index(3),
            commit: Index(2),
            payload: Rc::clone(&payload),
        };
        let end = [split, first(children[0]), first(children[1]), Record::ReplicaRemoved { shard, replica }];
        let (told, deposed) =
            ([&[entry(1, 1, 0)], &end[..]].concat(), [&[entry(1, 1, 0), entry(2, 9, 1)], &end[..]].concat());
        assert_eq!(check(&[told, deposed]), Ok(4));
    }

    #[test]
    fn logs_that_disagree_about_what_was_committed_are_found_out() {
        let whole = vec![entry(1, 1, 0), entry(2, 1, 1), entry(3, 2, 2)];
        assert_eq!(check(&[whole.clone(), whole.clone(), whole[..2].to_vec()]), Ok(3));
        let rewritten = vec![entry(1, 1, 0), entry(2, 9, 1), entry(2, 1, 1), entry(3, 2, 2)];
        assert_eq!(check(&[whole.clone(), rewritten, vec![]]), Ok(3));
        let lost = check(&[whole[..1].to_vec(), whole[..1].to_vec(), whole.clone()]);
        assert!(lost.is_err_and(|why| why.contains("was committed")));
        let other = vec![entry(1, 5, 0), entry(2, 1, 1), entry(3, 2, 2)];
        assert!(check(&[whole.clone(), whole, other]).is_err_and(|why| why.contains("different")));
    }

    #[test]
    fn a_replica_that_is_added_again_does_not_erase_the_entries_of_its_predecessor() {
        let (shard, replica) = (ShardId(1), ReplicaId(4));
        let first = vec![entry(1, 1, 0), entry(2, 1, 1), entry(3, 1, 3)];
        let removed = Record::ReplicaRemoved { shard, replica: ReplicaId(1) };
        // The second replica starts at index 1, and then gets a checkpoint instead of entries 2 and 3.
        let second = vec![removed, Record::ReplicaAdded { shard, replica }, entry(1, 1, 1), entry(4, 2, 4)];
        assert_eq!(check(&[[first, second].concat()]), Ok(4));
    }

    #[test]
    fn replicas_that_were_removed_have_no_say_about_the_end_of_the_log() {
        let removed = Record::ReplicaRemoved { shard: ShardId(1), replica: ReplicaId(3) };
        let whole = vec![entry(1, 1, 0), entry(2, 1, 1), entry(3, 2, 2)];
        let former = vec![entry(1, 1, 0), entry(2, 1, 1), removed];
        assert_eq!(check(&[whole.clone(), former.clone(), former.clone()]), Ok(3));
        let other = vec![entry(1, 5, 0), entry(2, 5, 1)];
        let differs = check(&[[other, former[2..].to_vec()].concat(), whole]);
        assert!(differs.is_err_and(|why| why.contains("different")), "what they have committed stays true");
    }
}
