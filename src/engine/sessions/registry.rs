//! The meta shard's session registry: which session ids are in use, which sessions are open and since when, and their
//! names.
//!
//! It is part of the replicated state: only log entries change it, and they also carry the time. *Log time* is the sum
//! of what leaders have measured between their entries, with a limit for each step. It stands still while there is no
//! leader. So when a cluster has been switched off, its sessions do not age.
//!
//! Only open sessions are stored. Every other id up to the last one has ended and is refused for ever: because it
//! expired, because its client closed it, because its slot was needed, or because its name was forgotten. The last
//! three need format level 1. Below that level a closed session keeps its slot until it expires, as in the first
//! release. From level 7 on, the clear of a namespace ends its named sessions, too. From level 8 on, so does a drop.
//!
//! A named session remembers a digest of its input if its client tracks it ([`InputProgress`]). So other input under
//! the same name is detected.

mod checkpoint;
mod clear;
mod saved;

use dkc_types::session::NamedSession;
use dkc_types::session::NamedState;
use std::collections::VecDeque;

use super::chunked_map::ChunkedMap;
use super::ended::SessionRange;
use dkc_mutant::mutant;
use dkc_types::ids::{FormatLevel, Micros, NameVersion, OpeningId, Sequence, SessionEpoch, SessionId};
use dkc_types::limits::LOG_TIME_STEP_MICROS_MAX;
use dkc_types::prng::mix;
use dkc_types::session::InputProgress;

/// How many open sessions one call looks at, when it searches for old sessions or lists ended ones.
const SESSIONS_AT_ONCE: usize = 1 << 16;

/// The result of a request to the registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Registered {
    /// A session was opened.
    Opened {
        /// Its id.
        session: SessionId,
        /// Its epoch: how many times it was opened.
        epoch: SessionEpoch,
        /// The client continues after this sequence number.
        progress: Sequence,
        /// Whether it was open already.
        resumed: bool,
        /// The input up to `progress`, if the session tracks it.
        input: Option<InputProgress>,
    },
    /// The whole input of this name has been counted, so no session was opened.
    Complete {
        /// The sequence number of its last request.
        progress: Sequence,
        /// Digest of the whole input.
        digest: u64,
    },
    /// The session was closed.
    Closed,
    /// The session with this name expired while it was open. The outcome of its last requests is unknown.
    Expired,
    /// The session has been opened again since.
    Taken,
    /// The session tracks its input, but this client does not.
    InputTracked,
    /// The name does not exist, or no longer.
    Forgotten {
        /// Whether it existed until now.
        was_known: bool,
    },
    /// The version of the name. To forget the name, this version has to be given.
    NameVersion(NameVersion),
    /// The name has another version than the one that was to be forgotten, so it stays.
    NameChanged,
}

/// How many openings are remembered for a name.
const OPENINGS_KEPT: usize = 4;

/// How many openings are remembered after that, in the whole cluster: earlier ones, and those of names that do not
/// exist any more. A copy of an opening that came before all of these is taken for a new one.
const FORMER_OPENINGS_MAX: usize = 1 << 14;

/// What is stored for a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct NameRecord {
    session: SessionId,
    epoch: SessionEpoch,
    /// The last sequence number that was acknowledged when the session was last closed.
    progress: Sequence,
    /// Whether the session was closed. Then it has sent no request after `progress`.
    closed: bool,
    /// The ids of the last openings, the newest first.
    openings: [OpeningId; OPENINGS_KEPT],
    /// The input up to `progress`. `None` if the session does not track it.
    input: Option<InputProgress>,
}

impl NameRecord {
    /// The answer to a copy of an opening that was applied before. `None` if this opening is new.
    fn repeated_answer(&self, opening: OpeningId) -> Option<Registered> {
        if opening == OpeningId(0) || mutant!("openings-not-told-apart") {
            return None;
        }
        let NameRecord { session, epoch, progress, closed, input, .. } = *self;
        let position = self.openings.iter().position(|known| *known == opening)?;
        let resumed = epoch > SessionEpoch(1);
        let is_current = position == 0 && !closed;
        let opened = Registered::Opened { session, epoch, progress, resumed, input };
        Some(if is_current { opened } else { Registered::Taken })
    }

    /// The answer to every opening if the whole input has been counted.
    fn complete_answer(&self) -> Option<Registered> {
        let input = self.input.filter(|input| self.closed && input.is_complete)?;
        Some(Registered::Complete { progress: self.progress, digest: input.digest })
    }

    /// Notes an opening, and returns the one that it replaces.
    fn note_opening(&mut self, opening: OpeningId) -> OpeningId {
        self.openings.rotate_right(1);
        std::mem::replace(&mut self.openings[0], opening)
    }

    fn version(&self) -> NameVersion {
        name_version((self.session, self.epoch), self.closed, self.openings[0])
    }
}

/// The version of a name, from its last session, whether that is closed, and the last opening. Each opening and each
/// closing changes these, and no session has the same epoch twice, so a version never comes back.
#[must_use]
pub fn name_version(
    (session, epoch): (SessionId, SessionEpoch),
    closed: bool,
    OpeningId(opening): OpeningId,
) -> NameVersion {
    let state = u64::from(epoch.0) << 1 | u64::from(closed);
    NameVersion(mix(session.0 ^ mix(state ^ mix(opening))).max(1))
}

/// The sessions of a cluster. A clone is cheap: it shares the sessions and names, and copies them on write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SessionRegistry {
    level: FormatLevel,
    last: SessionId,
    expired_up_to: SessionId,
    log_time: Micros,
    /// When each open session was opened, in log time. All ids are above the expired ones.
    opened: ChunkedMap<SessionId, Micros>,
    names: ChunkedMap<Vec<u8>, NameRecord>,
    /// The names of sessions. At format level 0: of every session that has not expired. From level 1 on: of the last
    /// session of each name.
    named: ChunkedMap<SessionId, Vec<u8>>,
    /// Number of open sessions with a name.
    named_open: usize,
    /// The last openings that no name remembers, the newest last. Empty at format level 0.
    former_openings: VecDeque<OpeningId>,
}

impl SessionRegistry {
    /// Advances log time by what a leader has measured since its last entry.
    pub fn advance(&mut self, elapsed_micros: u64) {
        self.log_time = self.log_time.plus(elapsed_micros.min(LOG_TIME_STEP_MICROS_MAX));
    }

    /// The format level of the cluster.
    #[must_use]
    pub fn level(&self) -> FormatLevel {
        self.level
    }

    /// Raises the format level. It never goes down.
    pub fn raise_level(&mut self, level: FormatLevel) {
        if self.level == FormatLevel::FIRST && level > FormatLevel::FIRST {
            self.named = self.names.iter().map(|(name, named)| (named.session, name.clone())).collect();
            self.count_named();
        }
        self.level = self.level.max(level);
    }

    /// Opens a session without a name.
    pub fn open(&mut self) -> Registered {
        let session = self.allocate_id();
        Registered::Opened { session, epoch: SessionEpoch(1), progress: Sequence(0), resumed: false, input: None }
    }

    /// Opens the session with this name. If the last one was closed, or there is none, this is a new session. Otherwise
    /// it is the same session with the next epoch. A copy of an earlier opening changes nothing: it gets the same
    /// answer again, or `Taken` if the session was opened or closed since. Whether a name tracks its input is decided
    /// by its first opening.
    pub fn open_named(&mut self, name: &[u8], opening: OpeningId, tracks_input: bool) -> Registered {
        let is_former = self.former_openings.contains(&opening) && !mutant!("openings-not-told-apart");
        match self.names.get_mut(name) {
            Some(NameRecord { input: Some(_), .. }) if !tracks_input => Registered::InputTracked,
            Some(named) if !named.closed && !self.opened.contains_key(&named.session) => Registered::Expired,
            Some(named) if let Some(answer) = named.complete_answer() => {
                // The client now relies on the name, so a request to forget it that came before must not end it.
                if !is_former && !named.openings.contains(&opening) {
                    let replaced = named.note_opening(opening);
                    self.note_former_opening(replaced);
                }
                answer
            }
            Some(named) if let Some(answer) = named.repeated_answer(opening) => answer,
            _ if is_former => Registered::Taken,
            Some(named) if !named.closed => {
                named.epoch.0 += 1;
                let replaced = named.note_opening(opening);
                let NameRecord { session, epoch, progress, input, .. } = *named;
                self.note_former_opening(replaced);
                Registered::Opened { session, epoch, progress, resumed: true, input }
            }
            before => {
                // A known name continues where its last session was closed.
                let before = before.as_deref();
                let former = before.map(|named| named.session);
                let progress = before.map_or(Sequence(0), |named| named.progress);
                let openings = before.map(|named| named.openings).unwrap_or_default();
                let input = before.map_or(tracks_input.then(InputProgress::default), |named| named.input);

                let session = self.allocate_id();
                let epoch = SessionEpoch(1);
                let mut named = NameRecord { session, epoch, progress, closed: false, openings, input };
                let replaced = named.note_opening(opening);
                self.note_former_opening(replaced);
                self.names.insert(name.to_vec(), named);

                // At format level 0, the former session keeps its slot and its name until it expires.
                if let Some(former) = former
                    && self.level > FormatLevel::FIRST
                {
                    self.end(former);
                    self.named.remove(&former);
                }
                self.named.insert(session, name.to_vec());
                self.named_open += 1;
                Registered::Opened { session, epoch, progress, resumed: false, input }
            }
        }
    }

    /// Closes a named session at format level 0. It keeps its slot until it expires. Closing it again changes nothing.
    /// If the level was raised after this was proposed, the session ends.
    pub fn close_keeping_slot(&mut self, session: SessionId, epoch: SessionEpoch, progress: Sequence) -> Registered {
        if self.level > FormatLevel::FIRST {
            return self.close_and_free_slot(session, epoch, progress, None);
        }
        let Some(named) = self.named.get(&session).and_then(|name| self.names.get_mut(name)) else {
            return if session <= self.expired_up_to { Registered::Expired } else { Registered::Closed };
        };
        if (named.session, named.epoch) != (session, epoch) {
            return Registered::Taken;
        }
        named.progress = named.progress.max(progress);
        named.closed = true;
        Registered::Closed
    }

    /// Ends any session and frees its slot (from format level 1 on). Its name keeps the progress and the digest of the
    /// input. If the whole input had no requests, the name is free again. Repeating this changes nothing.
    pub fn close_and_free_slot(
        &mut self,
        session: SessionId,
        epoch: SessionEpoch,
        progress: Sequence,
        input: Option<InputProgress>,
    ) -> Registered {
        let name = self.named.get(&session).cloned().unwrap_or_default();
        let Some(&NameRecord { epoch: newest, closed, .. }) = self.names.get(&name) else {
            self.end(session);
            return Registered::Closed;
        };
        if newest != epoch {
            return Registered::Taken;
        }
        if !closed && !self.end(session) {
            return Registered::Expired;
        }

        let Some(named) = self.names.get_mut(&name).filter(|named| !named.closed) else { return Registered::Closed };
        named.closed = true;
        if progress >= named.progress {
            named.progress = progress;
            named.input = named.input.map(|known| input.unwrap_or(known));
        }
        if named.progress == Sequence(0) && named.input.is_some_and(|input| input.is_complete) {
            self.remove_name(&name);
        }
        Registered::Closed
    }

    /// Ends a session to free its slot, unless it has a name.
    pub fn evict(&mut self, session: SessionId) {
        if !self.named.contains_key(&session) {
            self.end(session);
        }
    }

    /// Ends the session with this name and forgets the name, if the name still has this version. If its input is sent
    /// again, it counts again. So a late copy of this request must not end a later run: that one has changed the
    /// version. Version 0 asks for the version.
    pub fn forget(&mut self, name: &[u8], version: NameVersion) -> Registered {
        let Some(named) = self.names.get(name) else { return Registered::Forgotten { was_known: false } };
        let session = named.session;
        let present = named.version();
        if version == NameVersion(0) {
            return Registered::NameVersion(present);
        }
        if version != present && !mutant!("late-copies-forget-names") {
            return Registered::NameChanged;
        }
        self.end(session);
        self.remove_name(name);
        Registered::Forgotten { was_known: true }
    }

    /// Removes a name whose session has ended.
    fn remove_name(&mut self, name: &[u8]) {
        let Some(named) = self.names.remove(name) else { return };
        self.named.remove(&named.session);
        named.openings.iter().rev().for_each(|opening| self.note_former_opening(*opening));
    }

    /// Remembers an opening that its name does not remember any more, so that a late copy of it opens nothing.
    fn note_former_opening(&mut self, opening: OpeningId) {
        if self.level == FormatLevel::FIRST || opening == OpeningId(0) {
            return;
        }
        if self.former_openings.len() == FORMER_OPENINGS_MAX {
            self.former_openings.pop_front();
        }
        self.former_openings.push_back(opening);
    }

    /// Expires all sessions up to this id, as far as their ids are in use. Expired sessions never come back.
    pub fn expire(&mut self, up_to: SessionId) {
        self.expired_up_to = up_to.min(self.last).max(self.expired_up_to);
        while let Some((&first, _)) = self.opened.first_key_value().filter(|(first, _)| **first <= self.expired_up_to) {
            self.end(first);
        }
        if self.level == FormatLevel::FIRST {
            while let Some((&first, _)) =
                self.named.first_key_value().filter(|(first, _)| **first <= self.expired_up_to)
            {
                self.named.remove(&first);
            }
        }
    }

    /// All sessions up to this id have expired or ended.
    #[must_use]
    pub fn expired_up_to(&self) -> SessionId {
        self.expired_up_to
    }

    /// Number of open sessions.
    #[must_use]
    pub fn len(&self) -> usize {
        self.opened.len()
    }

    /// Whether no session is open.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.opened.is_empty()
    }

    /// Number of open sessions with a name.
    #[must_use]
    pub fn named_open(&self) -> usize {
        self.named_open
    }

    /// Number of names.
    #[must_use]
    pub fn names(&self) -> usize {
        self.names.len()
    }

    /// Whether a name exists.
    #[must_use]
    pub fn knows(&self, name: &[u8]) -> bool {
        self.names.contains_key(name)
    }

    /// Up to `most` names after this name, in order. The second value says whether these are the last ones.
    #[must_use]
    pub fn names_after(&self, after: &[u8], most: usize) -> (Vec<NamedSession>, bool) {
        let mut rest = self.names.after(after);
        let listed = rest.by_ref().take(most).map(|(name, named)| {
            let opened = self.opened.get(&named.session);
            let state = match (named.closed, named.input) {
                (true, Some(InputProgress { is_complete: true, .. })) => NamedState::Complete,
                (true, _) => NamedState::Closed,
                (false, _) if opened.is_none() => NamedState::Expired,
                (false, _) => NamedState::Open,
            };
            let age_micros = opened.map_or(0, |opened| self.log_time.0.saturating_sub(opened.0));
            NamedSession { name: name.clone(), progress: named.progress, state, age_micros }
        });
        (listed.collect(), rest.next().is_none())
    }

    /// The oldest sessions after `after` that have no name and are older than `age_micros`, at most `most`. Ending them
    /// frees slots. The second value is where to continue, because one call looks at a limited number of sessions. It
    /// is `after` if none is old enough.
    #[must_use]
    pub fn evictable(
        &self,
        after: SessionId,
        elapsed_micros: u64,
        age_micros: u64,
        most: usize,
    ) -> (Vec<SessionId>, SessionId) {
        let now = self.log_time.plus(elapsed_micros.min(LOG_TIME_STEP_MICROS_MAX));
        let mut found = Vec::new();
        let mut last = after;
        for (&session, opened) in self.opened.after(&after).take(SESSIONS_AT_ONCE) {
            if found.len() == most || opened.plus(age_micros) > now {
                break;
            }
            if !self.named.contains_key(&session) {
                found.push(session);
            }
            last = session;
        }
        (found, last)
    }

    /// Whether a session is open, has no name, and is older than `age_micros` once `elapsed_micros` more have passed.
    #[must_use]
    pub fn is_evictable(&self, session: SessionId, elapsed_micros: u64, age_micros: u64) -> bool {
        let now = self.log_time.plus(elapsed_micros.min(LOG_TIME_STEP_MICROS_MAX));
        self.opened.get(&session).is_some_and(|opened| opened.plus(age_micros) <= now)
            && !self.named.contains_key(&session)
    }

    /// Up to which session all can be expired: each of them has ended, or is older than `age_micros` once
    /// `elapsed_micros` more have passed. `None` if they have expired already. If there are many, one call returns only
    /// some of them.
    #[must_use]
    pub fn due(&self, elapsed_micros: u64, age_micros: u64) -> Option<SessionId> {
        let now = self.log_time.plus(elapsed_micros.min(LOG_TIME_STEP_MICROS_MAX));
        let mut old = self.opened.iter().enumerate();
        let left = old.find(|(position, (_, opened))| *position == SESSIONS_AT_ONCE || opened.plus(age_micros) > now);
        let due = left.map_or(self.last, |(_, (session, _))| SessionId(session.0 - 1));
        (due > self.expired_up_to).then_some(due)
    }

    /// Microseconds of log time until the oldest session reaches this age, but no more than one entry can advance log
    /// time. `None` if no session is open.
    #[must_use]
    pub fn micros_until_due(&self, age_micros: u64) -> Option<u64> {
        let (_, oldest) = self.opened.first_key_value()?;
        Some(oldest.plus(age_micros).0.saturating_sub(self.log_time.0).min(LOG_TIME_STEP_MICROS_MAX))
    }

    /// Whether the first session that has not expired has ended. Then it can be expired at any age.
    #[must_use]
    pub fn can_expire_ended(&self) -> bool {
        let first_open = self.opened.first_key_value().map_or(self.last.0 + 1, |(session, _)| session.0);
        first_open > self.expired_up_to.0 + 1
    }

    /// Up to `most` ranges of ended sessions that have not expired, from the first one that ends after `after`. The
    /// second value is where to continue; `None` if these are the last ones.
    #[must_use]
    pub fn ended_after(&self, after: SessionId, most: usize) -> (Vec<SessionRange>, Option<SessionId>) {
        let mut ranges = Vec::new();
        let mut previous = after.max(self.expired_up_to);
        for (position, (&session, _)) in self.opened.after(&previous).enumerate() {
            if ranges.len() == most || position == SESSIONS_AT_ONCE {
                return (ranges, Some(previous));
            }
            if session.0 > previous.0 + 1 {
                ranges.push((SessionId(previous.0 + 1), SessionId(session.0 - 1)));
            }
            previous = session;
        }
        if self.last > previous {
            ranges.push((SessionId(previous.0 + 1), self.last));
        }
        (ranges, None)
    }

    /// Ends a session, and returns whether it was open.
    fn end(&mut self, session: SessionId) -> bool {
        let was_open = self.opened.remove(&session).is_some();
        self.named_open -= usize::from(was_open && self.named.contains_key(&session));
        was_open
    }

    fn count_named(&mut self) {
        self.named_open = self.named.iter().filter(|&(session, _)| self.opened.contains_key(session)).count();
    }

    fn allocate_id(&mut self) -> SessionId {
        self.last.0 += 1;
        self.opened.insert(self.last, self.log_time);
        self.last
    }
}

#[cfg(test)]
mod tests {
    use crate::sessions::registry::*;

    fn opened(registered: Registered) -> (u64, u32, u64, bool) {
        match registered {
            Registered::Opened { session, epoch, progress, resumed, .. } => (session.0, epoch.0, progress.0, resumed),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn sessions_expire_by_age_in_the_order_of_their_ids() {
        let mut registry = SessionRegistry::default();
        assert_eq!(opened(registry.open()), (1, 1, 0, false));
        registry.advance(10);
        assert_eq!(opened(registry.open()), (2, 1, 0, false));
        assert_eq!(registry.due(89, 100), None);
        assert_eq!(registry.due(90, 100), Some(SessionId(1)));
        assert_eq!(registry.due(100, 100), Some(SessionId(2)));
        assert_eq!(registry.micros_until_due(100), Some(90));
        registry.advance(90);
        registry.expire(SessionId(1));
        assert_eq!((registry.expired_up_to(), registry.len()), (SessionId(1), 1));
        registry.expire(SessionId(1));
        registry.expire(SessionId(99));
        assert_eq!((registry.expired_up_to(), registry.len()), (SessionId(2), 0), "only what was handed out expires");
        assert_eq!(registry.micros_until_due(100), None);
    }

    /// S1: if a leader's clock jumps, sessions age by no more than the limit for one entry.
    #[test]
    fn one_entry_advances_log_time_by_a_limited_amount() {
        let mut registry = SessionRegistry::default();
        registry.open();
        assert_eq!(registry.due(u64::MAX, LOG_TIME_STEP_MICROS_MAX + 1), None);
        registry.advance(u64::MAX);
        assert_eq!(registry.due(0, LOG_TIME_STEP_MICROS_MAX + 1), None);
        assert_eq!(registry.due(1, LOG_TIME_STEP_MICROS_MAX + 1), Some(SessionId(1)));
    }

    #[test]
    fn a_named_session_is_taken_over_while_open_and_resumes_after_it_was_closed() {
        let mut registry = SessionRegistry::default();
        assert_eq!(opened(registry.open_named(b"job", OpeningId(0), false)), (1, 1, 0, false));
        assert_eq!(opened(registry.open_named(b"job", OpeningId(0), false)), (1, 2, 0, true));
        assert_eq!(registry.close_keeping_slot(SessionId(1), SessionEpoch(1), Sequence(7)), Registered::Taken);
        assert_eq!(registry.close_keeping_slot(SessionId(1), SessionEpoch(2), Sequence(7)), Registered::Closed);
        assert_eq!(registry.close_keeping_slot(SessionId(1), SessionEpoch(2), Sequence(7)), Registered::Closed);
        assert_eq!(opened(registry.open_named(b"job", OpeningId(0), false)), (2, 1, 7, false));
        assert_eq!(registry.close_keeping_slot(SessionId(1), SessionEpoch(2), Sequence(9)), Registered::Taken);
        assert_eq!(registry.names(), 1);
    }

    #[test]
    fn a_name_that_expired_while_open_is_refused_and_one_that_was_closed_goes_on() {
        let mut registry = SessionRegistry::default();
        registry.open_named(b"open", OpeningId(0), false);
        registry.open_named(b"closed", OpeningId(0), false);
        registry.close_keeping_slot(SessionId(2), SessionEpoch(1), Sequence(5));
        registry.expire(SessionId(2));
        assert_eq!(registry.open_named(b"open", OpeningId(0), false), Registered::Expired);
        assert_eq!(opened(registry.open_named(b"closed", OpeningId(0), false)), (3, 1, 5, false));
        assert_eq!(registry.close_keeping_slot(SessionId(1), SessionEpoch(1), Sequence(5)), Registered::Expired);
    }

    /// A late copy of an opening must not take the session from its owner, or open it again after it was closed.
    #[test]
    fn a_duplicate_open_request_has_no_effect() {
        let (mut registry, first, second) = (SessionRegistry::default(), OpeningId(7), OpeningId(8));
        for _ in 0..2 {
            assert_eq!(opened(registry.open_named(b"job", first, false)), (1, 1, 0, false));
        }
        for _ in 0..2 {
            assert_eq!(opened(registry.open_named(b"job", second, false)), (1, 2, 0, true));
        }
        assert_eq!(registry.open_named(b"job", first, false), Registered::Taken);
        assert_eq!(registry.close_keeping_slot(SessionId(1), SessionEpoch(2), Sequence(7)), Registered::Closed);
        assert_eq!(registry.open_named(b"job", second, false), Registered::Taken, "it is over");
        assert_eq!(opened(registry.open_named(b"job", OpeningId(9), false)), (2, 1, 7, false));
        assert_eq!(registry.open_named(b"job", second, false), Registered::Taken);
    }

    fn newest() -> SessionRegistry {
        let mut registry = SessionRegistry::default();
        registry.raise_level(FormatLevel::NEWEST);
        registry
    }

    /// A closed session frees its slot, and its id is never open again.
    #[test]
    fn leaving_a_session_ends_it() {
        let mut registry = newest();
        for _ in 0..4 {
            registry.open();
        }
        for _ in 0..2 {
            assert_eq!(
                registry.close_and_free_slot(SessionId(2), SessionEpoch(1), Sequence(9), None),
                Registered::Closed
            );
        }
        assert_eq!((registry.len(), registry.can_expire_ended()), (3, false));
        assert_eq!(registry.ended_after(SessionId::NONE, 9), (vec![(SessionId(2), SessionId(2))], None));
        registry.close_and_free_slot(SessionId(1), SessionEpoch(1), Sequence(0), None);
        assert!(registry.can_expire_ended());
        assert_eq!(registry.due(0, u64::MAX), Some(SessionId(2)), "nobody waits for the age of those that have ended");
        registry.expire(SessionId(2));
        assert_eq!((registry.expired_up_to(), registry.len()), (SessionId(2), 2));
        registry.close_and_free_slot(SessionId(4), SessionEpoch(1), Sequence(0), None);
        assert_eq!(registry.ended_after(SessionId::NONE, 9), (vec![(SessionId(4), SessionId(4))], None));
        assert_eq!(opened(registry.open()).0, 5, "ids are not used again");
    }

    fn version(registry: &mut SessionRegistry, name: &[u8]) -> NameVersion {
        match registry.forget(name, NameVersion(0)) {
            Registered::NameVersion(version) => version,
            other => panic!("{other:?}"),
        }
    }

    fn forget(registry: &mut SessionRegistry, name: &[u8]) -> NameVersion {
        let version = version(registry, name);
        assert_eq!(registry.forget(name, version), Registered::Forgotten { was_known: true });
        version
    }

    /// Otherwise the run after it would count its input again.
    #[test]
    fn a_late_copy_of_a_request_to_forget_a_name_does_not_end_a_later_run() {
        let mut registry = newest();
        registry.open_named(b"job", OpeningId(1), false);
        let mut late = vec![version(&mut registry, b"job")];
        // Each of these makes earlier copies void: a takeover, a closing, another run, and one after the name was
        // forgotten.
        registry.open_named(b"job", OpeningId(2), false);
        late.push(version(&mut registry, b"job"));
        registry.close_and_free_slot(SessionId(1), SessionEpoch(2), Sequence(3), None);
        late.push(version(&mut registry, b"job"));
        registry.open_named(b"job", OpeningId(3), false);
        late.push(forget(&mut registry, b"job"));
        assert_eq!(opened(registry.open_named(b"job", OpeningId(4), false)), (3, 1, 0, false));
        for version in late {
            assert_eq!(registry.forget(b"job", version), Registered::NameChanged);
        }
        assert_eq!((registry.len(), registry.names()), (1, 1));
    }

    /// Nobody would own the session that it opens, and once that expired, the name would refuse every run.
    #[test]
    fn a_late_copy_of_an_opening_does_not_bring_a_forgotten_name_back() {
        let mut registry = newest();
        for opening in 1..=9 {
            registry.open_named(b"forgotten", OpeningId(opening), false);
        }
        forget(&mut registry, b"forgotten");
        registry.open_named(b"empty", OpeningId(10), true);
        let input = Some(InputProgress { digest: 0, is_complete: true });
        registry.close_and_free_slot(SessionId(2), SessionEpoch(1), Sequence(0), input);
        for opening in 1..=10 {
            let name: &[u8] = if opening < 10 { b"forgotten" } else { b"empty" };
            assert_eq!(registry.open_named(name, OpeningId(opening), true), Registered::Taken, "{opening}");
        }
        assert_eq!((registry.len(), registry.names()), (0, 0));
    }

    /// The last node may still have proposed the closing at level 0.
    #[test]
    fn a_closing_that_was_proposed_before_the_level_was_raised_frees_its_slot() {
        let mut registry = SessionRegistry::default();
        registry.open_named(b"job", OpeningId(1), false);
        registry.raise_level(FormatLevel::NEWEST);
        assert_eq!(registry.close_keeping_slot(SessionId(1), SessionEpoch(1), Sequence(5)), Registered::Closed);
        assert_eq!((registry.len(), registry.named_open()), (0, 0));
        assert_eq!(opened(registry.open_named(b"job", OpeningId(2), false)), (2, 1, 5, false));
    }

    #[test]
    fn a_name_remembers_its_input() {
        let mut registry = newest();
        let open = |registry: &mut SessionRegistry, opening| registry.open_named(b"job", OpeningId(opening), true);
        let input = |digest, is_complete| Some(InputProgress { digest, is_complete });
        assert_eq!(opened(open(&mut registry, 1)), (1, 1, 0, false));
        assert_eq!(registry.open_named(b"job", OpeningId(2), false), Registered::InputTracked);
        assert_eq!(
            registry.close_and_free_slot(SessionId(1), SessionEpoch(1), Sequence(7), input(77, false)),
            Registered::Closed
        );
        let again = open(&mut registry, 3);
        assert!(matches!(again, Registered::Opened { progress: Sequence(7), resumed: false, .. }));
        assert!(matches!(again, Registered::Opened { input: Some(InputProgress { digest: 77, .. }), .. }));
        assert_eq!(registry.len(), 1, "the one before has ended");
        for _ in 0..2 {
            assert_eq!(
                registry.close_and_free_slot(SessionId(2), SessionEpoch(1), Sequence(9), input(99, true)),
                Registered::Closed
            );
        }
        assert_eq!(open(&mut registry, 4), Registered::Complete { progress: Sequence(9), digest: 99 });
        assert_eq!((registry.len(), registry.named_open()), (0, 0), "all is counted: no session is needed");
        forget(&mut registry, b"job");
        assert_eq!(registry.forget(b"job", NameVersion(0)), Registered::Forgotten { was_known: false });
        assert_eq!(opened(open(&mut registry, 5)), (3, 1, 0, false), "its input counts again");
    }

    #[test]
    fn a_run_without_keys_leaves_its_name_free() {
        let mut registry = newest();
        registry.open_named(b"job", OpeningId(1), true);
        let input = Some(InputProgress { digest: 0, is_complete: true });
        for _ in 0..2 {
            assert_eq!(
                registry.close_and_free_slot(SessionId(1), SessionEpoch(1), Sequence(0), input),
                Registered::Closed
            );
        }
        assert_eq!((registry.names(), registry.len()), (0, 0));
    }

    /// If the answer to a close is lost, the retry may arrive after the session has expired.
    #[test]
    fn closing_again_is_no_error_however_late() {
        let mut registry = newest();
        registry.open_named(b"closed", OpeningId(1), false);
        registry.open_named(b"open", OpeningId(1), false);
        registry.close_and_free_slot(SessionId(1), SessionEpoch(1), Sequence(5), None);
        registry.expire(SessionId(2));
        assert_eq!(registry.close_and_free_slot(SessionId(1), SessionEpoch(1), Sequence(5), None), Registered::Closed);
        assert_eq!(registry.close_and_free_slot(SessionId(2), SessionEpoch(1), Sequence(5), None), Registered::Expired);
    }

    #[test]
    fn the_oldest_sessions_without_a_name_make_room() {
        let mut registry = newest();
        registry.open();
        registry.open_named(b"job", OpeningId(1), false);
        registry.open();
        registry.advance(10);
        registry.open();
        let evictable = |registry: &SessionRegistry, after, most| registry.evictable(SessionId(after), 0, 10, most);
        assert_eq!(evictable(&registry, 0, 9), (vec![SessionId(1), SessionId(3)], SessionId(3)));
        assert_eq!(evictable(&registry, 1, 9), (vec![SessionId(3)], SessionId(3)));
        assert_eq!(evictable(&registry, 0, 1), (vec![SessionId(1)], SessionId(1)));
        assert_eq!(evictable(&registry, 3, 9), (vec![], SessionId(3)), "the next one is too young");
        (1..=2).for_each(|session| registry.evict(SessionId(session)));
        assert_eq!((registry.len(), registry.named_open()), (3, 1), "names stay");
    }

    #[test]
    fn sessions_make_room_behind_any_number_of_names() {
        let mut registry = newest();
        let names = 2 * SESSIONS_AT_ONCE as u64 + 1;
        for name in 0..names {
            registry.open_named(&name.to_le_bytes(), OpeningId(1 + name), false);
        }
        registry.open();
        let (mut found, mut after) = (Vec::new(), SessionId::NONE);
        for _ in 0..3 {
            (found, after) = registry.evictable(after, 0, 0, 9);
        }
        assert_eq!((found, after), (vec![SessionId(names + 1)], SessionId(names + 1)));
    }

    #[test]
    fn names_are_listed_in_order() {
        let mut registry = newest();
        for name in [b"c", b"a", b"b"] {
            registry.open_named(name, OpeningId(1), true);
        }
        registry.advance(5);
        let input = |is_complete| Some(InputProgress { digest: 1, is_complete });
        registry.close_and_free_slot(SessionId(1), SessionEpoch(1), Sequence(1), input(true));
        registry.close_and_free_slot(SessionId(2), SessionEpoch(1), Sequence(2), input(false));
        let (names, last) = registry.names_after(b"", 2);
        let found: Vec<_> = names.iter().map(|one| (&one.name[..], one.state, one.age_micros)).collect();
        assert_eq!(found, [(&b"a"[..], NamedState::Closed, 0), (b"b", NamedState::Open, 5)]);
        assert!(!last);
        let (names, last) = registry.names_after(b"b", 2);
        assert_eq!((names.len(), names[0].state, last), (1, NamedState::Complete, true));
    }
}
