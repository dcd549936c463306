//! An admin creates, changes and drops users during the faults, at any gateway. Its requests may be repeated much later.
//!
//! The laws, for every token:
//! - Until an admin tries to drop its user, no node calls it wrong, and the nodes that have confirmed the creation accept it.
//! - Once a drop is answered, the nodes that have confirmed it never accept the token again, also not after a crash, and
//!   none of their connections belongs to the user.
//! - A connection has the permissions that a new login at its gateway would get.

mod increment_only;

use std::collections::{BTreeMap, BTreeSet};

use increment_only::IncrementUsers;

use super::node::{Event, OwnedFrame};
use super::{CLUSTER, World};
use dkc_engine::gateway::ConnectionId;
use dkc_engine::sessions::token::SessionSecret;
use dkc_types::cluster::NodeState;
use dkc_types::ids::{NodeId, NodeNumber, Revision};
use dkc_types::prng::{Prng, mix};
use dkc_types::user::{LoginError, Right, Rights, Token, User};
use dkc_wire::calls::users::{CreateUser, DropUser, SetUser, UsersChanged};
use dkc_wire::calls::{AnyControl, Payload};
use dkc_wire::client::{Encoder, Hello, Reply, decode_reply};
use dkc_wire::frame::Frame;

/// The secret of every simulated cluster.
pub(super) const SECRET: SessionSecret = SessionSecret([7; 16]);
/// The connections of admins and users have numbers from here on.
const FIRST_CONNECTION: u64 = 1 << 40;
/// Few names, so that they are used again.
const NAMES: [&str; 2] = ["web", "app"];

/// What admins and users have done. It has random numbers of its own, so it does not change the worlds without users.
pub(super) struct Admins {
    prng: Prng,
    is_active: bool,
    last_connection: u64,
    /// Every change that was sent.
    sent: Vec<Change>,
    /// The changes without a reply, as positions in `sent`.
    waiting: BTreeMap<ConnectionId, usize>,
    /// The users whose creation was answered, by their revision.
    created: BTreeMap<Revision, Created>,
    /// The revisions of the users that an admin has tried to drop.
    doomed: BTreeSet<Revision>,
    /// Only some of the worlds with users have these.
    increment_users: Option<IncrementUsers>,
}

#[derive(Clone)]
struct Change {
    call: AnyControl,
    secret: u128,
    /// The members of the cluster when it was first sent.
    members: Vec<(NodeNumber, NodeId)>,
}

struct Created {
    token: Token,
    /// The nodes that have confirmed the creation, and those that have confirmed the drop.
    known_at: BTreeSet<NodeId>,
    dropped_at: BTreeSet<NodeId>,
    /// Sites and connections at which it has tried to log in.
    logins: Vec<(usize, ConnectionId)>,
}

impl Admins {
    /// A third of the worlds have users, if they `may_have` any.
    pub(super) fn new(seed: u64) -> Admins {
        let mut prng = Prng::new(mix(seed ^ 0xad31));
        let is_active = prng.chance(1, 3);
        let increment_users = IncrementUsers::new(seed).filter(|_| is_active);
        let (sent, waiting, created, doomed) = Default::default();
        Admins { prng, is_active, last_connection: FIRST_CONNECTION, sent, waiting, created, doomed, increment_users }
    }
}

impl World {
    /// Sometimes an admin or a user acts at this site.
    pub(super) fn users_event(&mut self, site: usize) -> Result<(), String> {
        // A node that starts from an old image has old users. The others refuse it, but its clients cannot know that.
        if !self.admins.is_active || self.mistakes_disks || self.roster.is_empty() {
            return Ok(());
        }
        match self.admins.prng.below(128) {
            0 if !self.is_healed => {
                let change = self.choose_change_of_users();
                self.admins.sent.push(change);
                self.send_change_of_users(site, self.admins.sent.len() - 1);
            }
            1 if !self.is_healed && !self.admins.sent.is_empty() => {
                let position = self.admins.prng.below(self.admins.sent.len() as u64) as usize;
                self.send_change_of_users(site, position);
            }
            2 | 3 if !self.is_healed => {
                let Some((&revision, user)) = self.admins.created.last_key_value() else { return Ok(()) };
                let connection = self.send_as(site, user.token, None);
                self.admins.created.entry(revision).and_modify(|user| user.logins.push((site, connection)));
            }
            4..=19 => return self.check_tokens(site),
            20..=23 if !self.is_healed => self.try_to_lower(site),
            _ => {}
        }
        Ok(())
    }

    /// Creates a user if its name is free. Otherwise changes or drops it.
    fn choose_change_of_users(&mut self) -> Change {
        let (name, users) = (NAMES[self.admins.prng.below(NAMES.len() as u64) as usize], self.roster.users());
        let secret = u128::from(self.admins.prng.bits());
        let right = self.admins.increment_users.as_mut().map_or(Right::Read, IncrementUsers::choose_right);
        let call = match users.list().named(name) {
            Some(user) if self.admins.increment_users.is_some() && self.admins.prng.chance(3, 4) => {
                SetUser { user: User { rights: Rights::of(right), ..user.clone() }, revision: users.revision() }.into()
            }
            Some(&User { revision, .. }) => {
                self.admins.doomed.insert(revision);
                DropUser { name: name.into(), revision }.into()
            }
            None => {
                let (hash, rights) = (Token { revision: Revision(0), secret }.hash(), Rights::of(right));
                let user = User { name: name.into(), hash, rights, revision: Revision(0), chosen_home: None };
                CreateUser { user, last_drop: users.list().last_drop }.into()
            }
        };
        let members = self.roster.nodes().filter(|(_, node)| node.state != NodeState::Removed);
        Change { call, secret, members: members.map(|(number, node)| (number, node.description.node)).collect() }
    }

    fn send_change_of_users(&mut self, site: usize, position: usize) {
        let call = self.admins.sent[position].call.clone();
        self.note(&format!("an admin sends change {position} of the users to store {site}: {}", call.name()));
        let connection = self.send_as(site, SECRET.operator_key().into(), Some(&call));
        self.admins.waiting.insert(connection, position);
    }

    /// Logs in on a new connection, and may send a call.
    pub(super) fn send_as(&mut self, site: usize, token: Token, call: Option<&AnyControl>) -> ConnectionId {
        let mut request = Vec::new();
        call.into_iter().for_each(|call| Encoder::new().control(&mut request, 1, call));
        self.send_frame_as(site, token, request)
    }

    /// Logs in on a new connection, and sends `request` unless it is empty.
    fn send_frame_as(&mut self, site: usize, token: Token, request: Vec<u8>) -> ConnectionId {
        self.admins.last_connection += 1;
        let connection = ConnectionId(self.admins.last_connection);
        let hello = Hello { cluster_id: Some(CLUSTER), ..Hello::new("sim") };
        let mut frames = [Vec::new(), request];
        Encoder::new().login(&mut frames[0], 0, &hello, Some(token));
        if let Some(core) = self.core(site) {
            let frames = frames.iter().filter(|frame| !frame.is_empty());
            core.inbox.extend(frames.map(|frame| Event::Frame(connection, OwnedFrame::of_bytes(frame))));
        }
        connection
    }

    /// A gateway sends a frame. Returns whether it is for an admin or a user.
    pub(super) fn answer_admin(&mut self, connection: ConnectionId, frame: Frame<'_>) -> Result<bool, String> {
        if connection.0 < FIRST_CONNECTION {
            return Ok(false);
        }
        // The stores show what has become of a change of the quotas.
        if self.quota_admin.owns(connection) {
            return Ok(true);
        }
        self.check_lowering(connection, frame)?;
        let Ok(Reply::Call(reply)) = decode_reply(frame.kind, frame.payload) else { return Ok(true) };
        let position = self.admins.waiting.remove(&connection).ok_or("a change of the users is answered twice")?;
        let changed = UsersChanged::decode(&reply).map_err(|error| error.text)?;
        self.note(&format!("change {position} of the users is answered: {changed:?}"));
        self.report.users_unconfirmed += u64::from(!changed.unconfirmed.is_empty());
        let Change { call, secret, members } = &self.admins.sent[position];
        let confirmed = members.iter().filter(|(number, _)| !changed.unconfirmed.contains(number)).map(|(_, id)| *id);
        // A node that was removed meanwhile is not asked.
        let is_member = |id: &NodeId| self.roster.find(*id).is_some_and(|(_, node)| node.state != NodeState::Removed);
        let confirmed = confirmed.filter(is_member);
        if let AnyControl::DropUser(DropUser { revision, .. }) = call {
            self.report.users_dropped += 1;
            self.admins.created.entry(*revision).and_modify(|user| user.dropped_at.extend(confirmed));
        } else if matches!(call, AnyControl::CreateUser(_)) {
            let (token, (known_at, dropped_at, logins)) =
                (Token { revision: changed.revision, secret: *secret }, Default::default());
            let user =
                self.admins.created.entry(changed.revision).or_insert(Created { token, known_at, dropped_at, logins });
            user.known_at.extend(confirmed);
        }
        Ok(true)
    }

    /// Checks the laws at the gateway of a site.
    fn check_tokens(&self, site: usize) -> Result<(), String> {
        let node = &self.nodes[site / self.stores];
        let Some(process) = &node.process else { return Ok(()) };
        let gateway = &process.stores[site % self.stores].gateway;
        // The reply to a creation may be on its way as soon as one node has the user.
        for Change { secret, .. } in &self.admins.sent {
            let user = self.roster.users().with_hash(Token { revision: Revision(0), secret: *secret }.hash());
            let revision = user.map(|user| user.revision).filter(|revision| !self.admins.doomed.contains(revision));
            if revision.is_some_and(|revision| {
                gateway.authenticate(Token { revision, secret: *secret }).err() == Some(LoginError::Wrong)
            }) {
                return Err(format!("store {site} calls the new token of revision {revision:?} wrong"));
            }
        }
        for (revision, user) in &self.admins.created {
            let result = gateway.authenticate(user.token).map(drop);
            let is_connected =
                user.logins.iter().any(|(at, connection)| *at == site && gateway.is_logged_in(*connection));
            let is_outdated = |(at, connection): &(usize, ConnectionId)| {
                let login = gateway.user_of(*connection).filter(|_| *at == site);
                login.is_some_and(|login| gateway.authenticate(user.token).is_ok_and(|new| *login != new))
            };
            if user.logins.iter().any(is_outdated) {
                return Err(format!(
                    "a connection to store {site} has old permissions of the user of revision {revision}"
                ));
            }
            let is_right = match (self.admins.doomed.contains(revision), user.dropped_at.contains(&node.id)) {
                (_, true) => result == Err(LoginError::Wrong) && !is_connected,
                (true, false) => true,
                (false, false) if user.known_at.contains(&node.id) => result.is_ok(),
                (false, false) => result != Err(LoginError::Wrong),
            };
            if !is_right {
                let Created { known_at, dropped_at, .. } = user;
                return Err(format!(
                    "store {site} answers the token of revision {revision} with {result:?}, connected: {is_connected}; nodes \
                     {known_at:?} have confirmed its creation, and {dropped_at:?} its drop"
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use crate::world::users::*;
    use crate::{Sabotage, run};
    use dkc_testkit::mutant;

    /// Clusters that have users from their beginning.
    fn seeds() -> impl Iterator<Item = u64> {
        (0..).filter(|seed| {
            let world = World::new(*seed, Sabotage::None, None);
            world.admins.is_active
                && !world.is_slow()
                && world.is_cluster()
                && !world.mistakes_disks
                && !world.levels.is_upgrading()
        })
    }

    #[test]
    fn users_are_dropped_during_faults() {
        let drops = |seed| run(seed).unwrap_or_else(|violation| panic!("{violation}")).users_dropped;
        assert!(seeds().take(20).any(|seed| drops(seed) > 0));
    }

    #[test]
    fn bugs_of_revocation_are_caught() {
        for name in [
            "only-own-node-confirms-users",
            "unsaved-users-confirmed",
            "dropped-users-stay-connected",
            "new-tokens-called-wrong",
        ] {
            let mutant = mutant::caught_here(name);
            let search = mutant::search(mutant, mutant.stored_seed().into_iter().chain(seeds().take(200)), |seed| {
                (0, run(seed).err().map(|violation| violation.what))
            });
            assert!(search.found.is_some(), "{name}");
        }
    }
}
