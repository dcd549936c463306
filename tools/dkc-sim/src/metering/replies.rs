//! Checks replies against the model.

use super::logs::Logs;
use super::model::{Expected, State};
use super::requests::{Action, Id, Key, Write};
use crate::report::Report;
use dkc_types::error::ErrorCode;
use dkc_types::ids::Index;
use dkc_types::metering::Metering;
use dkc_types::reservation::IdState;
use dkc_wire::calls::holds::HoldList;
use dkc_wire::client::{GetReply, IncrementReply, Reply};

/// A linearizable read of keys of one group.
#[derive(Clone, Debug)]
pub(super) struct Read {
    pub(super) period: u64,
    pub(super) keys: Vec<Key>,
    pub(super) id: Id,
    /// The last entry that had changed the group's shard when the read was sent.
    pub(super) sent_after: Index,
}

/// Whether a retry may succeed. A gateway's clock may not have reached a period that has just begun.
pub(super) fn may_pass(code: ErrorCode) -> bool {
    code.is_transient() || code == ErrorCode::NoPeriod
}

/// Whether a write was refused for lack of memory, at least in part.
pub(super) fn lacks_memory(reply: &Reply) -> bool {
    match reply {
        Reply::Increment(reply) => (0..reply.len()).any(|position| reply.outcome(position) == ErrorCode::MemoryFull),
        _ => matches!(reply, Reply::Error { code: ErrorCode::MemoryFull, .. }),
    }
}

/// Checks the reply to an attempt of a write. Returns whether it is final.
pub(super) fn check_write(logs: &Logs, number: usize, reply: &Reply, report: &mut Report) -> Result<bool, String> {
    let write = &logs.writes[number];
    let is_forbidden = write.user < write.needs();
    match reply {
        _ if lacks_memory(reply) && matches!(write.action, Action::Delete | Action::Erase | Action::Release) => {
            Err("it needs no memory".to_owned())
        }
        Reply::Error { code, .. } if may_pass(*code) => Ok(false),
        Reply::Error { code: ErrorCode::Forbidden, .. } if is_forbidden => {
            report.billing_forbidden += 1;
            Ok(true)
        }
        Reply::Error { code: ErrorCode::Refused, .. } if write.is_invalid() && !is_forbidden => Ok(true),
        Reply::Error { code: ErrorCode::PeriodClosed, .. }
            if logs.too_late.range((number, 0)..(number + 1, 0)).next().is_some() =>
        {
            Ok(true)
        }
        Reply::Increment(reply) if reply.len() == write.keys().count() => {
            let mut is_final = true;
            for (position, index) in reply.applied_indexes().into_iter().enumerate() {
                let (written, code) = ((number, position as u32), reply.outcome(position));
                let expected = logs.results.get(&written);
                match expected.filter(|_| index > Index(0)) {
                    Some(expected) if agrees(write.action, reply, position, *expected) => {
                        report.limit_refusals += u64::from(expected.limit.is_some());
                        report.omissions += u64::from(matches!(code, ErrorCode::OmitsGroup | ErrorCode::OmitsHeldKey));
                    }
                    Some(expected) if may_differ_in_reason(logs, write, position, [code, expected.code]) => {}
                    None if index == Index(0) && may_pass(code) => is_final = false,
                    None if code == ErrorCode::PeriodClosed && logs.too_late.contains(&written) => {}
                    _ => return Err(format!("key {position} must get {expected:?}")),
                }
            }
            if is_final { check_verdicts(logs, number, reply).map(|()| true) } else { Ok(false) }
        }
        _ => Err("no rule allows for that".to_owned()),
    }
}

/// A shard saves only that it has refused an increment whose count is not wanted. So during an upgrade, the gateway of a
/// retry gives the reason of its own format level.
fn may_differ_in_reason(logs: &Logs, write: &Write, position: usize, codes: [ErrorCode; 2]) -> bool {
    logs.levels.start() < logs.levels.end()
        && write.action == Action::Add { wants_values: false }
        && write.keys().nth(position).is_some_and(|(key, call)| key.member > 0 && call.amount > 0)
        && codes.iter().all(|code| matches!(code, ErrorCode::OutOfBounds | ErrorCode::OmitsGroup))
}

/// Clients explain a refused call by its verdict, which must name the first key without room and the limit that applied.
fn check_verdicts(logs: &Logs, number: usize, reply: &IncrementReply) -> Result<(), String> {
    let (write, mut keys) = (&logs.writes[number], 0..0);
    for call in write.calls.iter().filter(|_| write.action.on_ids().is_some()) {
        keys = keys.end..keys.end + call.keys.len();
        let limit = |position: usize| Some((position, logs.results.get(&(number, position as u32))?.limit?));
        let (expected, verdict) = (keys.clone().find_map(limit), reply.verdict(&keys, write.update()));
        if verdict.limit.map(|limit| (verdict.position, limit.bounds.maximum)) != expected {
            return Err(format!("{verdict:?} must have the position and the limit {expected:?}"));
        }
    }
    Ok(())
}

fn agrees(action: Action, reply: &IncrementReply, position: usize, expected: Expected) -> bool {
    let code = match (action, reply.outcome(position)) {
        // The model does not tell a missing key from a count of 0.
        (Action::Delete | Action::Erase, ErrorCode::NoKey) => ErrorCode::Ok,
        (_, code) => code,
    };
    let count = match action {
        Action::Add { wants_values: false } => return code == expected.code,
        // The outcome of an operation has the count before it.
        Action::Operate | Action::Set => expected.count,
        Action::Cap if code == ErrorCode::OutOfBounds => Some(reply.capped_counts.get(position).copied().unwrap_or(0)),
        _ => reply.values.get(position).copied(),
    };
    let names_key = code == ErrorCode::OutOfBounds && reply.lacks_room(position);
    let limit = reply.limit_at(position).filter(|_| names_key).map(|limit| limit.bounds.maximum);
    let held = expected.held.map(|_| reply.held(position));
    Expected { code, count: expected.count.and(count), held, limit } == expected
}

pub(super) fn check_lookup(logs: &Logs, read: &Read, reply: &GetReply) -> Result<(), String> {
    let [part] = reply.parts[..] else { return Err("a group is in several shards".to_owned()) };
    let state = logs.state_at(part.shard, part.applied_index).filter(|_| part.applied_index >= read.sent_after);
    let state = state.ok_or("it is stale, or ahead of the log")?;
    let table = state.table((Metering::Usage, read.period));

    for (position, &key) in read.keys.iter().enumerate() {
        let id_state = match table.ids.get(&(key, read.id)) {
            Some(known) if known.is_counted => IdState::Counted,
            Some(_) => IdState::Refused,
            None if table.holds.contains_key(&(key, read.id)) => IdState::Held,
            None => IdState::Unknown,
        };
        let expected = (table.count(key), Some((table.held(key), id_state)));
        // Only the current period shows limits. The gateway supplies them until the shard knows the namespace.
        let limit = reply.extra().limits.get(position).filter(|_| state.settings.is_some());
        let limits = [logs.levels.start(), logs.levels.end()].map(|level| state.limit(read.period, key, *level));
        if (reply.counts[position], reply.lookup(position)) != expected
            || limit.is_some_and(|one| !limits.contains(one))
        {
            return Err(format!("key {position} must have {expected:?}, and one of the limits {limits:?}"));
        }
    }
    Ok(())
}

/// A list has no log index, so it must show one of the states since it was sent.
pub(super) fn check_holds(logs: &Logs, read: &Read, list: &HoldList) -> Result<(), String> {
    let key = read.keys[0];
    let found = Vec::from_iter(list.holds.iter().map(|hold| (hold.handle, hold.amount, hold.deadline.0)));
    let holds_in = |state: &State| {
        let table = state.table((Metering::Usage, read.period));
        let mut all =
            Vec::from_iter(table.holds_of(key).map(|(id, one)| (id.handle(key.group), one.amount, one.deadline)));
        all.sort_unstable();
        all
    };
    let mut states = logs.history_of(key.group).iter().filter(|(index, _)| *index >= read.sent_after);
    match states.any(|(_, state)| holds_in(state) == found) {
        true => Ok(()),
        false => Err("the key has had other holds all the time".to_owned()),
    }
}
