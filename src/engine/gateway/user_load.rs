//! Counts the requests, keys and refusals of each user. It limits and delays nobody.
//!
//! ```text
//! a request ─► LoadMeter: plain counts of its connection ─ every 50 ms ─► NodeLoad: atomic totals of its user
//!              one for each gateway                                       one for the node; /metrics and the console
//! ```
//!
//! So a request takes no lock, and writes no memory that other cores write. Only a login finds a user by its name.
//! And the totals never fall, even if a store does not answer a scrape: Prometheus would take that for a restart.
//!
//! The memory is bounded by the connections of a store, and by the users of the cluster.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::ConnectionId;
use super::access::login::Identity;
use super::hot_keys::NodeSampling;
use dkc_cluster::users::Users;
use dkc_types::ids::{Micros, Revision};
use dkc_types::limits::BUSIEST_USERS_MAX;
use dkc_types::load::{Load, UserLoad};
use dkc_wire::calls::user_load::UserLoadList;

/// The name of the client with which a node's console reads keys. Its requests are left out of the load that it shows.
pub const CONSOLE_CLIENT_NAME: &str = "dkc-console";

/// How long a busy gateway keeps its counts to itself.
const PUBLISH_MICROS: u64 = 50_000;
/// Shortest window of [`NodeLoad::busiest`]. The counts that are not published yet are a small part of it.
const WINDOW_MICROS_MIN: u64 = 2_000_000;

/// The counts of one user on this node, since the start.
#[derive(Debug, Default)]
struct Totals([AtomicU64; Load::COUNTS]);

impl Totals {
    fn add(&self, load: &Load) {
        for (total, count) in self.0.iter().zip(load.counts()).filter(|(_, count)| *count > 0) {
            total.fetch_add(count, Ordering::Relaxed);
        }
    }

    fn read(&self) -> Load {
        Load::of_counts(self.0.each_ref().map(|total| total.load(Ordering::Relaxed)))
    }
}

/// The totals of all users that have logged in at this node, and its sample of keys. Its gateways share them.
#[derive(Debug, Default)]
pub struct NodeLoad {
    accounts: Mutex<Accounts>,
    pub(super) sampling: Arc<NodeSampling>,
}

#[derive(Debug, Default)]
struct Accounts {
    /// The empty name is for all clients without a login.
    by_name: BTreeMap<Arc<str>, Account>,
    /// The users after the latest drop that any gateway of the node knows.
    users: Users,
    /// The latest window, and when it ended.
    window: UserLoadList,
    window_end: Micros,
}

#[derive(Debug, Default)]
struct Account {
    /// Tells the user from earlier ones with its name.
    revision: Revision,
    totals: Arc<Totals>,
    /// The totals at the end of the latest window.
    at_window_end: Load,
}

/// Whether these users prove that a user was dropped. They may be older than the user.
fn was_dropped(users: &Users, name: &str, revision: Revision) -> bool {
    !name.is_empty() && revision <= users.revision() && users.revision_of(name) != Some(revision)
}

impl NodeLoad {
    /// The totals of each user that has sent anything, by name.
    #[must_use]
    pub fn totals(&self) -> Vec<UserLoad> {
        // Logins wait for the lock, so the totals are read and the names are copied without it.
        let share = |(name, account): (&Arc<str>, &Account)| (Arc::clone(name), Arc::clone(&account.totals));
        let all: Vec<_> = self.lock().by_name.iter().map(share).collect();
        let loads = all.iter().map(|(name, totals)| UserLoad::new(name.to_string(), totals.read()));
        loads.filter(|one| one.load.requests > 0).collect()
    }

    /// The busiest users in the latest window. A call ends the present window if that is long enough, so the work does
    /// not grow with the callers.
    fn busiest(&self, now: Micros) -> UserLoadList {
        let accounts = &mut *self.lock();
        let window_micros = now.0.saturating_sub(accounts.window_end.0);
        if window_micros < WINDOW_MICROS_MIN {
            return accounts.window.clone();
        }

        let mut active = Vec::new();
        for (name, account) in &mut accounts.by_name {
            let totals = account.totals.read();
            let before = mem::replace(&mut account.at_window_end, totals);
            if totals != before {
                let [after, before] = [totals.counts(), before.counts()];
                active.push((name, Load::of_counts(std::array::from_fn(|at| after[at].wrapping_sub(before[at])))));
            }
        }

        // Only the listed users are sorted, because a store waits for this.
        let rank = |(_, load): &(&Arc<str>, Load)| Reverse(load.requests.saturating_add(load.keys));
        let omitted = active.len().saturating_sub(BUSIEST_USERS_MAX);
        if omitted > 0 {
            active.select_nth_unstable_by_key(BUSIEST_USERS_MAX, rank);
            active.truncate(BUSIEST_USERS_MAX);
        }
        active.sort_unstable_by_key(rank);

        let users = active.into_iter().map(|(name, load)| UserLoad::new(name.to_string(), load)).collect();
        accounts.window = UserLoadList::new(window_micros, users, omitted as u32);
        accounts.window_end = now;
        accounts.window.clone()
    }

    /// The totals of a user. A gateway that is behind may still admit a dropped user, whose totals nobody reads.
    fn totals_of(&self, name: &str, revision: Revision) -> Arc<Totals> {
        let mut accounts = self.lock();
        if was_dropped(&accounts.users, name, revision) {
            return Arc::default();
        }
        let account = accounts.by_name.entry(name.into()).or_default();
        if account.revision < revision {
            *account = Account { revision, ..Account::default() };
        }
        Arc::clone(&account.totals)
    }

    /// Forgets dropped users. Only the first gateway that learns of a drop has any work.
    fn forget_dropped(&self, users: &Users) {
        let mut accounts = self.lock();
        if users.list().last_drop > accounts.users.list().last_drop {
            accounts.by_name.retain(|name, account| !was_dropped(users, name, account.revision));
            accounts.users = users.clone();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Accounts> {
        self.accounts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The counts of one gateway that are not in the node's totals yet.
pub(crate) struct LoadMeter {
    node: Arc<NodeLoad>,
    anonymous: Arc<Totals>,
    /// Each connection that has sent anything.
    tallies: BTreeMap<ConnectionId, Tally>,
    /// The connections with unpublished counts. Some may have ended.
    unpublished: Vec<ConnectionId>,
    publish_at: Micros,
    /// The connections of the console.
    consoles: BTreeSet<ConnectionId>,
}

struct Tally {
    user: Arc<Totals>,
    load: Load,
    /// Whether its connection is in `LoadMeter::unpublished`.
    is_listed: bool,
}

impl Tally {
    fn of(user: Arc<Totals>) -> Tally {
        Tally { user, load: Load::default(), is_listed: false }
    }

    fn publish(&mut self) {
        self.user.add(&mem::take(&mut self.load));
        self.is_listed = false;
    }

    #[inline]
    fn load_to_change(&mut self, connection: ConnectionId, unpublished: &mut Vec<ConnectionId>) -> &mut Load {
        if !mem::replace(&mut self.is_listed, true) {
            unpublished.push(connection);
        }
        &mut self.load
    }
}

impl LoadMeter {
    pub(crate) fn new(node: Arc<NodeLoad>) -> LoadMeter {
        let anonymous = node.totals_of("", Revision(0));
        let (tallies, unpublished, consoles) = Default::default();
        LoadMeter { node, anonymous, tallies, unpublished, publish_at: Micros(0), consoles }
    }

    /// Marks a connection as the console's, until it logs in again or ends.
    pub(crate) fn add_console(&mut self, connection: ConnectionId) {
        self.consoles.insert(connection);
    }

    /// Whether the requests of a connection come from an application, rather than from the node itself.
    #[inline]
    pub(crate) fn is_application(&self, connection: ConnectionId) -> bool {
        connection != ConnectionId::PROBE && !self.consoles.contains(&connection)
    }

    /// The counts of a connection that is open.
    #[inline]
    pub(crate) fn of_open(&mut self, connection: ConnectionId) -> &mut Load {
        let tally = self.tallies.entry(connection).or_insert_with(|| Tally::of(Arc::clone(&self.anonymous)));
        tally.load_to_change(connection, &mut self.unpublished)
    }

    /// The counts of a connection that has sent a request, unless it has ended since.
    #[inline]
    pub(crate) fn of(&mut self, connection: ConnectionId) -> Option<&mut Load> {
        Some(self.tallies.get_mut(&connection)?.load_to_change(connection, &mut self.unpublished))
    }

    /// From now on, the connection counts for this user.
    pub(crate) fn log_in(&mut self, connection: ConnectionId, user: &Identity) {
        self.log_out(connection);
        self.tallies.insert(connection, Tally::of(self.node.totals_of(&user.name, user.revision)));
    }

    /// The connection has ended, or has become anonymous.
    pub(crate) fn log_out(&mut self, connection: ConnectionId) {
        self.consoles.remove(&connection);
        if let Some(mut tally) = self.tallies.remove(&connection) {
            tally.publish();
        }
    }

    pub(crate) fn forget_dropped(&self, users: &Users) {
        self.node.forget_dropped(users);
    }

    #[inline]
    pub(crate) fn publish_if_due(&mut self, now: Micros) {
        if self.publish_at <= now {
            self.publish_at = now.plus(PUBLISH_MICROS);
            self.publish();
        }
    }

    /// Adds all counts to the node's totals.
    pub(crate) fn publish(&mut self) -> &NodeLoad {
        for connection in self.unpublished.drain(..) {
            if let Some(tally) = self.tallies.get_mut(&connection) {
                tally.publish();
            }
        }
        &self.node
    }

    /// The reply to `ReadUserLoad`.
    pub(crate) fn busiest(&mut self, now: Micros) -> UserLoadList {
        self.publish().busiest(now)
    }
}
