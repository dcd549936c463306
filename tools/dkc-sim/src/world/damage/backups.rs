//! The calls of backup and restore, which applications send among their other requests.
//!
//! Each application walks over all keys and event ids repeatedly. The model checks every reply. Some applications restore session
//! names, and then take one of them for their own job. Resets of time windows are checked by the answers about windows.

use std::collections::BTreeMap;

use crate::deadlines::ClockMark;
use crate::lineage::of_relatives;
use crate::ranges::RangeAnswer;
use crate::world::World;
use dkc_client::ClientError;
use dkc_client::core::{Answer, AnyOp, Named};
use dkc_engine::backup::{IdWalk, IdsLeftOut, Row, Walk};
use dkc_types::ids::{Index, NamespaceId, Sequence, SessionId, ShardId};
use dkc_types::session::{ClosedSession, SavedName};
use dkc_wire::calls::Payload;
use dkc_wire::calls::backups::{RangeReply, ResetWindows, RestoreNames};
use dkc_wire::calls::event_ids::EventIdsReply;

/// Which call an application has sent.
#[derive(Clone, Copy, Debug)]
pub(in crate::world) enum BackupCall {
    /// A read of keys, or of their event ids.
    Range,
    /// The number of the name.
    Name(usize),
    Reset,
}

/// What all applications know of their backups and restores.
#[derive(Default)]
pub(in crate::world) struct Backups {
    /// The walk of each application, when it sent its last read, and what had been acknowledged by then.
    walks: BTreeMap<usize, (Walk, ClockMark, BTreeMap<ShardId, Index>)>,
    /// The range read whose event ids an application is reading.
    id_walks: BTreeMap<usize, (IdWalk, RangeAnswer)>,
    /// The names that were sent to be restored, and whether that was acknowledged.
    names: Vec<(SavedName, bool)>,
}

impl World {
    /// Sometimes chooses a call for an application. `session` is its named session. `is_reading` says whether it waits for
    /// a range read.
    pub(in crate::world) fn choose_backup_call(
        &mut self,
        position: usize,
        session: Option<SessionId>,
        is_reading: bool,
    ) -> Option<(AnyOp, BackupCall)> {
        // During faults, named sessions are rarely open.
        if !self.prng.chance(1, if session.is_some() { 2 } else { 4 }) {
            return None;
        }
        match (self.prng.below(12), session) {
            (0, _) => {
                let known = self.namespaces.iter().map(|namespace| namespace.id);
                let mut namespaces: Vec<_> = known.chain([NamespaceId::DEFAULT]).collect();
                namespaces.retain(|_| self.prng.chance(1, 2));
                Some((ResetWindows { namespaces }.into(), BackupCall::Reset))
            }
            (1..=9, Some(session)) => {
                let number = self.backups.names.len();
                let closed = ClosedSession { progress: Sequence(self.prng.below(4)), input: None };
                let name = format!("restored {number}").into_bytes();
                let saved = SavedName { name, session, closed: self.prng.chance(2, 3).then_some(closed) };
                // The second name may exist already.
                let earlier = self.backups.names.last().map(|(earlier, _)| earlier.clone());
                let names = [saved.clone()].into_iter().chain(earlier).collect();
                self.backups.names.push((saved, false));
                Some((RestoreNames { session, names }.into(), BackupCall::Name(number)))
            }
            _ if is_reading => None,
            _ if let Some((ids, _)) = self.backups.id_walks.get(&position) => {
                Some((ids.request()?.into(), BackupCall::Range))
            }
            _ => {
                let walk = self.backups.walks.remove(&position).map(|(walk, ..)| walk);
                let walk = walk.filter(|walk| walk.request().is_some()).unwrap_or_else(Walk::everything);
                let request = walk.request()?.clone();
                self.backups.walks.insert(position, (walk, self.model.clocks.mark(), self.model.last_seen()));
                Some((request.into(), BackupCall::Range))
            }
        }
    }

    /// A call has ended. Returns a name that was restored.
    pub(in crate::world) fn backup_call_ended(
        &mut self,
        position: usize,
        call: BackupCall,
        result: Result<Answer, ClientError>,
    ) -> Result<Option<Vec<u8>>, String> {
        let Ok(Answer::Called(reply)) = result else { return Ok(None) };
        match call {
            BackupCall::Range if let Some((mut ids, mut answer)) = self.backups.id_walks.remove(&position) => {
                let reply = EventIdsReply::decode(&reply).map_err(|error| error.to_string())?;
                let rows =
                    ids.advance(&reply, &mut IdsLeftOut::default()).map_err(|error| format!("{error}: {reply:?}"))?;
                answer.rows.get_or_insert_default().extend(rows);
                self.report.ids_backed_up += reply.ids.len() as u64;
                match ids.request() {
                    Some(_) => _ = self.backups.id_walks.insert(position, (ids, answer)),
                    None => self.model.range_answered(answer),
                }
            }
            BackupCall::Range => {
                let reply = RangeReply::decode(&reply).map_err(|error| error.to_string())?;
                let (walk, mark, seen) = self.backups.walks.get_mut(&position).ok_or("a reply without a walk")?;
                let request = walk.request().ok_or("a reply after the end of a walk")?.clone();
                let ids = IdWalk::after(self.config.founding_map.routing_seed, &request, &reply);
                walk.advance(reply.clone()).map_err(|error| format!("{error}: {request:?}, {reply:?}"))?;
                let seen = of_relatives(&self.config.founding_map, reply.shard, seen);
                let seen_before = seen.copied().max().unwrap_or_default();
                let clocks = self.model.clocks.since(*mark);
                let rows = ids.is_none().then(|| (0..reply.keys.len()).map(Row::Key).collect());
                let answer = RangeAnswer { request, reply, seen_before, clocks, rows };
                self.backups.id_walks.extend(ids.map(|ids| (position, (ids, answer.clone()))));
                self.model.range_answered(answer);
                self.report.range_reads += 1;
            }
            BackupCall::Name(number) => {
                self.backups.names[number].1 = true;
                self.report.names_restored += 1;
                return Ok(Some(self.backups.names[number].0.name.clone()));
            }
            BackupCall::Reset => self.report.windows_reset += 1,
        }
        Ok(None)
    }

    /// A restored name continues after its progress, and one in doubt is refused.
    pub(in crate::world) fn check_opening(&self, name: &[u8], named: &Named) -> Result<(), String> {
        let restored = self.backups.names.iter().find(|(saved, is_restored)| *is_restored && saved.name == name);
        match restored.map(|(saved, _)| saved.closed) {
            Some(None) => Err(format!("a name that is in doubt was opened: {named:?}")),
            Some(Some(closed)) if named.settled < closed.progress => {
                Err(format!("a name that was restored as {closed:?} was opened as {named:?}"))
            }
            _ => Ok(()),
        }
    }
}
