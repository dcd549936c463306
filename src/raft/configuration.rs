//! Membership of a group: configurations, their encoding as log entries, the changes that are allowed, and the
//! configurations in the log.
//!
//! A configuration is in effect as soon as its entry is *appended*, committed or not. If that entry is truncated, the
//! one before it is in effect again. So the configurations of the log are kept beside it, and the last of them is
//! always the one in effect.
//!
//! ```text
//!            add (learner, new id)            voters (both majorities)       leave, done by any leader
//!  stable ──────────────────────────► stable ──────────────────────────► joint ──────────────────────────► stable
//!                                                                          only an old voter ⇒ learner ──► remove
//! ```
//!
//! Only joint changes alter who votes: one at a time, and only when the configuration in effect is committed. These are
//! the rules of Ongaro, "Consensus: Bridging Theory and Practice" (2014), sections 4.1 and 4.3, with the correction of
//! 2015: no change before an entry of the leader's own term is committed.
//!
//! A voter has to become a learner before it can be removed. So a replica that no longer receives the log does not
//! campaign either.
//!
//! The entry that adds a replica also assigns its id. The leader sends nothing to the new replica before that entry is
//! committed: if the entry is lost, its id may be assigned again, and no replica may have it by then.
//!
//! A configuration also names the *placement* that the group follows, by its revision: the cluster's controller decides
//! where the replicas should be, and numbers its decisions. The leader writes that down before it changes any member,
//! so every later leader refuses a late copy of an older placement.
//!
//! ```text
//! u8 2 │ u8 5 │                              u64 next id │ u8 members │ members     the group follows no placement
//! u8 2 │ u8 7 │ u64 revision of a placement │ u64 next id │ u8 members │ members     from format level 1 on
//!
//! member: u64 replica │ u64 node │ u16 store │ u8 flags (1 votes, 2 voted before the joint change)
//! ```
//!
//! The second form needs no check of the format level: placements exist only from level 1 on.

use dkc_mutant::mutant;
use dkc_types::ids::{Index, NodeId, ReplicaId, Revision, StoreId};
use dkc_types::limits::{GROUP_MEMBERS_MAX, GROUP_VOTERS_MAX};
use dkc_types::location::StoreLocation;

/// The first bytes of the payload of a configuration entry. No other command begins with them.
const PREFIX: [u8; 2] = [2, 5];
/// The same if the group follows a placement.
const PLACED_PREFIX: [u8; 2] = [2, 7];
/// The payload of a new leader's first entry (no-op).
pub const NO_OP: [u8; 2] = [2, 0];
/// The payload of the entry that ends the log of a shard that splits.
pub const SPLIT: [u8; 2] = [2, 16];

const FLAG_INCOMING: u8 = 1;
const FLAG_OUTGOING: u8 = 2;
const MEMBER_BYTES: usize = 19;

/// A replica of a group. It is a learner if it is neither an incoming nor an outgoing voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its id.
    pub replica: ReplicaId,
    /// The store in which it is.
    pub location: StoreLocation,
    /// Whether it is a voter; in a joint configuration, one of the new voters.
    pub incoming: bool,
    /// Whether it is one of the old voters of a joint configuration.
    pub outgoing: bool,
}

/// A change of the members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds a learner. The entry assigns its id.
    Add(StoreLocation),
    /// Makes these replicas the voters, and no others. All of them have to be members already.
    Voters(Vec<ReplicaId>),
    /// Removes a learner.
    Remove(ReplicaId),
    /// Keeps the members. From now on the group follows the placement with this revision.
    Follow(Revision),
}

/// Why a configuration is invalid, or a change impossible.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigurationError {
    /// There would be no voter.
    #[error("a group needs a voter")]
    NoVoters,
    /// More voters or members than the limits allow.
    #[error("too many replicas")]
    TooMany,
    /// A replica was named that is not a member.
    #[error("not a member of the group")]
    NotAMember,
    /// A voter has to become a learner first.
    #[error("a voter cannot be removed before it is a learner")]
    StillVotes,
    /// The group already follows this placement or a newer one.
    #[error("the group follows this placement or a newer one")]
    OldPlacement,
    /// Nothing would change.
    #[error("nothing to change")]
    NoChange,
    /// The bytes are not a valid configuration.
    #[error("unreadable configuration")]
    Unreadable,
}

/// The members of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Configuration {
    /// Sorted by id.
    members: Vec<Member>,
    /// The id that the next new replica gets.
    next: ReplicaId,
    /// Revision of the placement that the group follows.
    placement: Revision,
}

impl Configuration {
    /// A configuration with these members.
    ///
    /// # Errors
    /// There is no voter, there are too many members, or the ids do not ascend.
    pub fn new(members: Vec<Member>) -> Result<Configuration, ConfigurationError> {
        let next = members.last().map_or(ReplicaId(1), |member| member.replica.next());
        Configuration { members, next, placement: Revision(0) }.checked()
    }

    /// The first configuration of a group: a voter in each of these stores, with the ids from 1 on.
    ///
    /// # Errors
    /// As [`Configuration::new`].
    pub fn initial(locations: &[StoreLocation]) -> Result<Configuration, ConfigurationError> {
        let members = locations.iter().zip(1..).map(|(&location, id)| Member::voter(ReplicaId(id), location));
        Configuration::new(members.collect())
    }

    fn checked(self) -> Result<Configuration, ConfigurationError> {
        let ascending = self.members.is_sorted_by(|a, b| a.replica < b.replica);
        let ids_fit = self.members.iter().all(|member| ReplicaId::NONE < member.replica && member.replica < self.next);
        if !ascending || !ids_fit {
            return Err(ConfigurationError::Unreadable);
        }
        if self.incoming().next().is_none() {
            return Err(ConfigurationError::NoVoters);
        }
        let most = self.incoming().count().max(self.outgoing().count());
        if self.members.len() > GROUP_MEMBERS_MAX || most > GROUP_VOTERS_MAX {
            return Err(ConfigurationError::TooMany);
        }
        Ok(self)
    }

    /// All members, sorted by id.
    #[must_use]
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// The member in a store, if there is one.
    #[must_use]
    pub fn member_at(&self, location: StoreLocation) -> Option<&Member> {
        self.members.iter().find(|member| member.location == location)
    }

    /// The member with an id, if there is one.
    #[must_use]
    pub fn member(&self, replica: ReplicaId) -> Option<&Member> {
        self.members.iter().find(|member| member.replica == replica)
    }

    /// The id that the next new replica gets.
    #[must_use]
    pub fn next_id(&self) -> ReplicaId {
        self.next
    }

    /// The revision of the placement that the group follows. 0 if it was never placed.
    #[must_use]
    pub fn placement(&self) -> Revision {
        self.placement
    }

    /// The voters; in a joint configuration, the new ones.
    pub fn incoming(&self) -> impl Iterator<Item = ReplicaId> {
        let counts = |member: &&Member| member.incoming || mutant!("learners-are-counted");
        self.members.iter().filter(counts).map(|member| member.replica)
    }

    /// The old voters of a joint configuration; empty for a stable one.
    pub fn outgoing(&self) -> impl Iterator<Item = ReplicaId> {
        self.members.iter().filter(|member| member.outgoing).map(|member| member.replica)
    }

    /// Whether majorities of the old and of the new voters are needed.
    #[must_use]
    pub fn is_joint(&self) -> bool {
        self.members.iter().any(|member| member.outgoing)
    }

    /// Whether a replica is an old or a new voter.
    #[must_use]
    pub fn votes(&self, replica: ReplicaId) -> bool {
        self.member(replica).is_some_and(|member| member.incoming || member.outgoing)
    }

    /// Whether a replica is the only voter, and so a quorum by itself.
    #[must_use]
    pub fn is_sole_voter(&self, replica: ReplicaId) -> bool {
        let votes_alone =
            self.members.iter().all(|member| (member.incoming || member.outgoing) == (member.replica == replica));
        // A new replica that has not received its configuration is not in one, and must not decide anything.
        votes_alone && self.votes(replica)
    }

    /// The configuration after a change.
    ///
    /// # Errors
    /// Why this configuration does not allow the change.
    pub fn changed(&self, change: &Change) -> Result<Configuration, ConfigurationError> {
        let mut to = self.clone();
        match change {
            Change::Add(location) => {
                let free = (1..).map(ReplicaId).find(|id| self.member(*id).is_none());
                let id = if mutant!("replica-ids-reused") { free.unwrap_or(to.next) } else { to.next };
                let member = Member { replica: id, location: *location, incoming: false, outgoing: false };
                to.members.push(member);
                to.members.sort_unstable_by_key(|member| member.replica);
                to.next = to.next.max(id.next());
            }
            Change::Voters(voters) => {
                if voters.iter().any(|voter| self.member(*voter).is_none()) {
                    return Err(ConfigurationError::NotAMember);
                }

                // The result is a joint configuration: the present voters become its outgoing set.
                for member in &mut to.members {
                    member.outgoing = member.incoming;
                    member.incoming = voters.contains(&member.replica);
                }
                if to.members.iter().all(|member| member.incoming == member.outgoing) {
                    return Err(ConfigurationError::NoChange);
                }
                if mutant!("voters-changed-in-one-step") {
                    to = to.leave_joint();
                }
            }
            Change::Remove(replica) => {
                let member = self.member(*replica).ok_or(ConfigurationError::NotAMember)?;
                if member.incoming || member.outgoing {
                    return Err(ConfigurationError::StillVotes);
                }
                to.members.retain(|member| member.replica != *replica);
            }
            Change::Follow(revision) => {
                if *revision <= self.placement && !mutant!("older-placements-followed") {
                    return Err(ConfigurationError::OldPlacement);
                }
                to.placement = *revision;
            }
        }
        to.checked()
    }

    /// The stable configuration that follows a joint one.
    #[must_use]
    pub fn leave_joint(&self) -> Configuration {
        let mut to = self.clone();
        to.members.iter_mut().for_each(|member| member.outgoing = false);
        to
    }

    /// Encodes it as the payload of a log entry.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(19 + self.members.len() * MEMBER_BYTES);
        if self.placement == Revision(0) {
            bytes.extend_from_slice(&PREFIX);
        } else {
            bytes.extend_from_slice(&PLACED_PREFIX);
            bytes.extend_from_slice(&self.placement.0.to_le_bytes());
        }
        bytes.extend_from_slice(&self.next.0.to_le_bytes());
        bytes.push(self.members.len() as u8);
        for member in &self.members {
            bytes.extend_from_slice(&member.replica.0.to_le_bytes());
            bytes.extend_from_slice(&member.location.node.0.to_le_bytes());
            bytes.extend_from_slice(&member.location.store.0.to_le_bytes());
            let incoming = if member.incoming { FLAG_INCOMING } else { 0 };
            bytes.push(incoming | if member.outgoing { FLAG_OUTGOING } else { 0 });
        }
        bytes
    }

    /// Decodes the payload of a log entry; `None` if the entry is of another kind.
    ///
    /// # Errors
    /// It begins like a configuration, and is not a valid one.
    pub fn decode(payload: &[u8]) -> Option<Result<Configuration, ConfigurationError>> {
        if let Some(content) = payload.strip_prefix(&PREFIX) {
            return Some(Configuration::decode_members(Revision(0), content));
        }
        let content = payload.strip_prefix(&PLACED_PREFIX)?;
        let placed = content.split_first_chunk::<8>().map(|(revision, rest)| (u64::from_le_bytes(*revision), rest));
        Some(match placed.filter(|(revision, _)| *revision > 0) {
            Some((revision, members)) => Configuration::decode_members(Revision(revision), members),
            None => Err(ConfigurationError::Unreadable),
        })
    }

    fn decode_members(placement: Revision, content: &[u8]) -> Result<Configuration, ConfigurationError> {
        let unreadable = ConfigurationError::Unreadable;
        let (next, rest) = content.split_first_chunk::<8>().ok_or(unreadable)?;
        let (count, rest) = rest.split_first().ok_or(unreadable)?;
        if usize::from(*count) > GROUP_MEMBERS_MAX || rest.len() != usize::from(*count) * MEMBER_BYTES {
            return Err(unreadable);
        }

        let member = |bytes: &[u8; MEMBER_BYTES]| {
            let (replica, rest) = bytes.split_first_chunk::<8>()?;
            let (node, rest) = rest.split_first_chunk::<8>()?;
            let (store, rest) = rest.split_first_chunk::<2>()?;
            let &[flags @ 0..=3] = rest else { return None };
            Some(Member {
                replica: ReplicaId(u64::from_le_bytes(*replica)),
                location: StoreLocation {
                    node: NodeId(u64::from_le_bytes(*node)),
                    store: StoreId(u16::from_le_bytes(*store)),
                },
                incoming: flags & FLAG_INCOMING != 0,
                outgoing: flags & FLAG_OUTGOING != 0,
            })
        };
        let members: Option<Vec<Member>> = rest.as_chunks::<MEMBER_BYTES>().0.iter().map(member).collect();
        let next = ReplicaId(u64::from_le_bytes(*next));
        Configuration { members: members.ok_or(unreadable)?, next, placement }.checked().map_err(|_| unreadable)
    }
}

impl Member {
    /// A voter of a stable configuration.
    #[must_use]
    pub fn voter(replica: ReplicaId, location: StoreLocation) -> Member {
        Member { replica, location, incoming: true, outgoing: false }
    }
}

/// The configurations of a log and the indexes of their entries. The first is in effect where the log begins.
#[derive(Debug)]
pub(super) struct ConfigurationHistory {
    /// In ascending order, never empty.
    configurations: Vec<(Index, Configuration)>,
}

impl ConfigurationHistory {
    pub(super) fn new(at: Index, configuration: Configuration) -> ConfigurationHistory {
        ConfigurationHistory { configurations: vec![(at, configuration)] }
    }

    /// The configuration in effect.
    pub(super) fn current(&self) -> &Configuration {
        let (_, configuration) = self.latest();
        configuration
    }

    /// The configuration in effect, and the index of its entry.
    pub(super) fn latest(&self) -> (Index, &Configuration) {
        let (index, configuration) = self.configurations.last().expect("a history is never empty");
        (*index, configuration)
    }

    /// The one in effect at an index, and the index of its entry: the last entry up to there.
    pub(super) fn at(&self, index: Index) -> (Index, &Configuration) {
        let found = self.configurations.iter().rfind(|(at, _)| *at <= index);
        let (at, configuration) = found.unwrap_or(&self.configurations[0]);
        (*at, configuration)
    }

    /// The one in effect at an index and all later ones, with the indexes of their entries.
    pub(super) fn since(&self, index: Index) -> impl Iterator<Item = (Index, &Configuration)> {
        let first = self.configurations.iter().rposition(|(at, _)| *at <= index).unwrap_or(0);
        self.configurations[first..].iter().map(|(at, configuration)| (*at, configuration))
    }

    pub(super) fn append(&mut self, index: Index, configuration: Configuration) {
        debug_assert!(self.latest().0 < index, "configurations are appended in the order of the log");
        self.configurations.push((index, configuration));
    }

    /// The entries from an index on have been truncated.
    pub(super) fn truncate(&mut self, from: Index) {
        if mutant!("configuration-not-reverted") {
            return;
        }
        let kept = self.configurations.iter().take_while(|(at, _)| *at < from).count();
        self.configurations.truncate(kept.max(1));
    }

    /// Drops the configurations that are only needed for indexes before this one.
    pub(super) fn forget_before(&mut self, index: Index) {
        let last = self.configurations.iter().rposition(|(at, _)| *at <= index).unwrap_or(0);
        self.configurations.drain(..last);
    }
}

#[cfg(test)]
mod tests {
    use crate::configuration::*;

    fn locations(count: u64) -> Vec<StoreLocation> {
        (1..=count).map(|node| StoreLocation { node: NodeId(node), store: StoreId(0) }).collect()
    }

    fn voters(configuration: &Configuration) -> (Vec<u64>, Vec<u64>) {
        (configuration.incoming().map(|id| id.0).collect(), configuration.outgoing().map(|id| id.0).collect())
    }

    #[test]
    fn voters_change_through_a_joint_configuration() {
        let three = Configuration::initial(&locations(3)).unwrap();
        let four = three.changed(&Change::Add(locations(4)[3])).unwrap();
        assert_eq!((voters(&four), four.next_id()), ((vec![1, 2, 3], vec![]), ReplicaId(5)));
        let joint = four.changed(&Change::Voters(vec![ReplicaId(2), ReplicaId(3), ReplicaId(4)])).unwrap();
        assert_eq!(voters(&joint), (vec![2, 3, 4], vec![1, 2, 3]));
        assert!(joint.is_joint() && joint.votes(ReplicaId(1)));
        let stable = joint.leave_joint();
        assert_eq!(voters(&stable), (vec![2, 3, 4], vec![]));
        assert!(!stable.votes(ReplicaId(1)), "it learns");
        let removed = stable.changed(&Change::Remove(ReplicaId(1))).unwrap();
        let again = removed.changed(&Change::Add(locations(1)[0])).unwrap();
        assert!(again.member(ReplicaId(5)).is_some() && again.member(ReplicaId(1)).is_none(), "ids are not reused");
    }

    #[test]
    fn impossible_changes_are_refused_by_name() {
        let three = Configuration::initial(&locations(3)).unwrap();
        let refused = |change| three.changed(&change).unwrap_err();
        assert_eq!(refused(Change::Remove(ReplicaId(1))), ConfigurationError::StillVotes);
        assert_eq!(refused(Change::Remove(ReplicaId(9))), ConfigurationError::NotAMember);
        assert_eq!(refused(Change::Voters(vec![ReplicaId(4)])), ConfigurationError::NotAMember);
        assert_eq!(refused(Change::Voters(vec![])), ConfigurationError::NoVoters);
        assert_eq!(refused(Change::Voters((1..=3).map(ReplicaId).collect())), ConfigurationError::NoChange);
        assert_eq!(refused(Change::Follow(Revision(0))), ConfigurationError::OldPlacement);
        assert_eq!(Configuration::initial(&locations(8)), Err(ConfigurationError::TooMany));
    }

    #[test]
    fn configurations_round_trip_and_nothing_else_is_one() {
        let three = Configuration::initial(&locations(3)).unwrap();
        let joint = three.changed(&Change::Voters(vec![ReplicaId(1)])).unwrap();
        let placed = three.changed(&Change::Follow(Revision(1 << 40))).unwrap();
        assert_eq!((&joint.encode()[..2], &placed.encode()[..2]), (&[2, 5][..], &[2, 7][..]));
        assert_eq!(Configuration::decode(&NO_OP), None);
        for configuration in [joint, placed] {
            let bytes = configuration.encode();
            assert_eq!(Configuration::decode(&bytes), Some(Ok(configuration)));
            for cut in 2..bytes.len() {
                assert_eq!(Configuration::decode(&bytes[..cut]), Some(Err(ConfigurationError::Unreadable)), "{cut}");
            }
            for at in 2..bytes.len() {
                for bit in 0..8 {
                    let mut flipped = bytes.clone();
                    flipped[at] ^= 1 << bit;
                    let read = Configuration::decode(&flipped).expect("it still claims to be one");
                    assert!(read.is_err() || read.is_ok_and(|other| other.encode() == flipped), "byte {at}, bit {bit}");
                }
            }
        }
        let unplaced = [&[2, 7][..], &[0; 8], &three.encode()[2..]].concat();
        assert_eq!(
            Configuration::decode(&unplaced),
            Some(Err(ConfigurationError::Unreadable)),
            "there are not two forms"
        );
    }

    #[test]
    fn a_group_follows_one_placement_after_another() {
        let three = Configuration::initial(&locations(3)).unwrap();
        let placed = three.changed(&Change::Follow(Revision(7))).unwrap();
        assert_eq!((placed.placement(), placed.members()), (Revision(7), three.members()));
        for old in [3, 7] {
            assert_eq!(placed.changed(&Change::Follow(Revision(old))), Err(ConfigurationError::OldPlacement));
        }
        let added = placed.changed(&Change::Add(locations(4)[3])).unwrap();
        let joint = added.changed(&Change::Voters(vec![ReplicaId(4)])).unwrap();
        let removed = joint.leave_joint().changed(&Change::Remove(ReplicaId(1))).unwrap();
        assert_eq!([joint.placement(), removed.placement()], [Revision(7); 2], "all changes keep it");
    }

    #[test]
    fn the_history_returns_the_configuration_in_effect_at_an_index() {
        let one = Configuration::initial(&locations(1)).unwrap();
        let two = one.changed(&Change::Add(locations(2)[1])).unwrap();
        let three = two.changed(&Change::Add(locations(3)[2])).unwrap();
        let mut history = ConfigurationHistory::new(Index(0), one.clone());
        history.append(Index(4), two.clone());
        history.append(Index(9), three);
        assert_eq!((history.at(Index(3)), history.at(Index(8))), ((Index(0), &one), (Index(4), &two)));
        history.truncate(Index(9));
        assert_eq!(history.latest(), (Index(4), &two));
        history.forget_before(Index(5));
        assert_eq!(history.at(Index(5)), (Index(4), &two));
    }
}
