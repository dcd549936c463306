//! The starts of a store, by which an old copy of its directory is recognized, such as a restored backup.
//!
//! A store that is started from yesterday's backup has lost entries that it acknowledged and votes that it cast since
//! then, and counts would vanish. The store itself cannot notice that, but the other stores remember its starts.
//!
//! ```text
//! store, at each start    number, random id, where its log ended  ──► its own list, durable before it sends anything
//! store, while it runs    this start, how far its log is durable  ──► the other stores, which remember the latest
//! others, at each hello   what they remember of the store         ──► the store, which looks it up in its list
//! ```
//!
//! A directory is an old copy if the remembered start is not in its list, or if the start after that one found a
//! shorter log than the store had reported. What the next start found is compared, and not the present log: otherwise
//! an old copy would only have to be started again and again until its log has grown past the reported position.
//!
//! Only durable positions are reported, or a power failure would make a healthy store look like an old copy. A new
//! start is remembered only when that store goes on after it was told what is remembered. Otherwise the first attempt
//! of an old copy would replace the memory that has to refuse the second.

use std::collections::{BTreeMap, VecDeque};

use dkc_mutant::mutant;
use dkc_types::ids::Lsn;
use dkc_types::limits::STARTS_MAX;
use dkc_types::location::StoreLocation;

/// A start of a store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Start {
    /// Its number, from 1 on. 0: none is known.
    pub number: u64,
    /// Random, because two copies of a directory give their next starts the same number.
    pub id: u64,
    /// In the store's own list: where it found the end of its log. As others remember it: the last position up to which
    /// the log was reported as durable.
    pub position: Lsn,
}

/// The latest starts of a store, as its directory lists them. If another store remembers one that is older than the
/// list, nothing can be compared, and the directory is accepted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StartHistory {
    listed: VecDeque<Start>,
}

/// Why a directory is an old copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OldCopy {
    /// The store was started since, from another copy.
    #[error("the node has been started since this copy was made, and start {0} is not in its list")]
    UnknownStart(u64),
    /// Its log had been longer.
    #[error("its log had reached position {told}, but start {number} found only {found}")]
    ShorterLog {
        /// The first start after the log had reached that position.
        number: u64,
        /// Where it found the end of the log.
        found: Lsn,
        /// The position that the log had reached.
        told: Lsn,
    },
}

impl StartHistory {
    /// A list that was saved. `None` if it is invalid.
    #[must_use]
    pub fn of(listed: impl IntoIterator<Item = Start>) -> Option<StartHistory> {
        let listed: VecDeque<Start> = listed.into_iter().collect();
        let follows = |(one, next): (&Start, &Start)| one.number.checked_add(1) == Some(next.number);
        let is_list = listed.iter().zip(listed.iter().skip(1)).all(follows) && listed.iter().all(|one| one.number > 0);
        (is_list && listed.len() <= STARTS_MAX).then_some(StartHistory { listed })
    }

    /// Oldest first.
    pub fn iter(&self) -> impl Iterator<Item = &Start> {
        self.listed.iter()
    }

    /// The store starts, and has found the end of its log here. The list has to be durable before the store sends
    /// anything to others.
    pub fn begin(&mut self, id: u64, found: Lsn) -> Start {
        let start = Start { number: self.current().number + 1, id, position: found };
        if self.listed.len() == STARTS_MAX {
            self.listed.pop_front();
        }
        self.listed.push_back(start);
        start
    }

    /// The latest start.
    #[must_use]
    pub fn current(&self) -> Start {
        self.listed.back().copied().unwrap_or_default()
    }

    /// Whether [`StartHistory::check`] can judge by this remembered start, if there is one.
    #[must_use]
    pub fn reaches_back_to(&self, remembered: Start) -> bool {
        remembered.number == 0 || self.listed.front().is_none_or(|first| first.number <= remembered.number)
    }

    /// Compares the list with what another store remembers of this one.
    ///
    /// # Errors
    /// This is an old copy.
    pub fn check(&self, remembered: Start) -> Result<(), OldCopy> {
        let Some(first) = self.listed.front().filter(|first| remembered.number >= first.number) else { return Ok(()) };
        let offset = usize::try_from(remembered.number - first.number).unwrap_or(usize::MAX);
        if self.listed.get(offset).is_none_or(|start| start.id != remembered.id) {
            return Err(OldCopy::UnknownStart(remembered.number));
        }
        let next =
            if mutant!("positions-compared-as-they-are") { self.listed.back() } else { self.listed.get(offset + 1) };
        match next {
            Some(next) if next.position < remembered.position => {
                Err(OldCopy::ShorterLog { number: next.number, found: next.position, told: remembered.position })
            }
            _ => Ok(()),
        }
    }
}

/// What a node remembers of the stores of other nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KnownStarts {
    stores: BTreeMap<StoreLocation, Start>,
}

impl KnownStarts {
    /// A memory that was saved.
    #[must_use]
    pub fn of(stores: impl IntoIterator<Item = (StoreLocation, Start)>) -> KnownStarts {
        KnownStarts { stores: stores.into_iter().collect() }
    }

    /// All stores, and what is remembered of each.
    pub fn iter(&self) -> impl Iterator<Item = (StoreLocation, Start)> {
        self.stores.iter().map(|(location, start)| (*location, *start))
    }

    /// What a store has to be told about its last known start.
    #[must_use]
    pub fn last_start(&self, location: StoreLocation) -> Start {
        self.stores.get(&location).copied().unwrap_or_default()
    }

    /// A store connects. Returns what it has to be told about its last known start. `None` if it has to wait, because
    /// the process of that start still `answers`: then this is a second copy, or a successor that tries again in a
    /// moment.
    pub fn on_hello(
        &mut self,
        location: StoreLocation,
        start: Start,
        answers: impl FnOnce(Start) -> bool,
    ) -> Option<Start> {
        let known = self.last_start(location);
        if known.id != start.id && known.number > 0 && answers(known) && !mutant!("copies-run-beside-the-original") {
            return None;
        }
        if mutant!("starts-remembered-at-once") {
            self.start_confirmed(location, start);
        }
        Some(known)
    }

    /// A store goes on after it was told what is remembered: this is its latest start now. Returns whether that is new
    /// and has to be saved.
    pub fn start_confirmed(&mut self, location: StoreLocation, start: Start) -> bool {
        // A late message on an older connection changes nothing.
        let is_news = start.number > self.last_start(location).number;
        if is_news {
            self.stores.insert(location, start);
        }
        is_news
    }

    /// The log of this start is durable up to here.
    pub fn note_durable(&mut self, location: StoreLocation, id: u64, durable: Lsn) {
        if let Some(known) = self.stores.get_mut(&location).filter(|known| known.id == id) {
            known.position = known.position.max(durable);
        }
    }
}

#[cfg(test)]
mod tests;
