//! The cluster state: which nodes there are, the settings, which shards were split, and where the replicas of each
//! shard should be.
//!
//! It is part of the meta shard, beside the founding map. That map never changes; it says where replicas were
//! *created*. The state only changes by log entries, and each change is checked when it is applied, against this state
//! alone. So if two operators each decommission one of four nodes at the same time, the second one is refused.
//!
//! ```text
//! Active ──decommission──► Leaving ──no placement names it, no replica is left──► Removed, for ever
//!    ▲                        │
//!    └──────recommission──────┘
//! ```
//!
//! Each change has a [`Revision`]. That of a placement also goes into the log of the shard that follows it, so that a
//! late copy of an older placement is recognized there.

mod codec;
mod sets;
mod settings;
mod splits;

pub use settings::AUTOMATIC_FACTOR;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::namespaces::Namespaces;
use super::quotas::{self, QuotasError};
use super::users::Users;
use dkc_mutant::mutant;
use dkc_types::cluster::{ClusterChange, ClusterSettings, NodeDescription, NodeState, Placement, address_of};
use dkc_types::ids::{EntryId, FormatLevel, NamespaceId, NodeId, NodeNumber, Revision, ShardId, StoreId};
use dkc_types::limits::{ADDRESS_BYTES_MAX, DEAD_AFTER_MICROS_MAX, GROUP_VOTERS_MAX, NODES_MAX, STORES_MAX};
use dkc_types::location::StoreLocation;
use dkc_types::quota::QuotaList;
use dkc_wire::calls::quotas::SetQuotas;
use dkc_wire::calls::restores::EventBlock;

/// A node in the cluster state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeRecord {
    /// What it says about itself.
    pub description: NodeDescription,
    /// What operators have decided about it.
    pub state: NodeState,
    /// The invitation with which it joined; 0 for the nodes that the cluster was created with.
    pub invitation: u64,
    /// For how long it is drained, microseconds; 0: it is not.
    pub drain_micros: u64,
    /// The change that drained it.
    pub drained_at: Revision,
}

/// The cluster state. Empty at format level 0.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterState {
    revision: Revision,
    /// The last change other than a placement.
    nodes_revision: Revision,
    settings: ClusterSettings,
    /// Whether the replication factor grows with the cluster. False below [`FormatLevel::CHOSEN_SETTINGS`].
    is_factor_automatic: bool,
    /// Node 1 is the first. Removed nodes stay.
    nodes: Vec<NodeRecord>,
    /// Only present shards that were ever placed, or whose ancestors were. The others are where they were created.
    placements: BTreeMap<ShardId, Placement>,
    /// The cluster's format level, from [`FormatLevel::UPDATES`] on; 0 below that, because older programs could not
    /// read it.
    level: FormatLevel,
    /// Empty below [`FormatLevel::TIMES`].
    namespaces: Arc<Namespaces>,
    /// Empty below [`FormatLevel::CALLS`].
    users: Users,
    /// The invitations with which nodes have repeated their requests after their admission, and those nodes. Empty
    /// below [`FormatLevel::CALLS`].
    further_invitations: Vec<(u64, NodeNumber)>,
    /// Empty below [`FormatLevel::SPLITS`].
    splits: BTreeMap<ShardId, EntryId>,
    /// 0 below [`FormatLevel::SPLITS`].
    min_shards: u32,
    /// Empty below format level 10.
    quotas: Arc<QuotaList>,
    /// The namespaces that only Redis clients have created. Empty below [`FormatLevel::REDIS_SETS`].
    redis_sets: BTreeSet<NamespaceId>,
    /// Empty below format level 13.
    event_blocks: Vec<EventBlock>,
}

/// A change of the cluster state, as the log has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClusterCommand {
    /// An operator's change, or a new node.
    Change(ClusterChange),
    /// The nodes that the cluster was created with, and the number of replicas. Ignored if there are nodes.
    Found(Vec<NodeDescription>, u8),
    /// A node says something else about itself than before.
    Describe(NodeDescription),
    /// The replicas of a shard should be in these stores. `after` is the placement that this one was computed from.
    Place {
        /// The shard.
        shard: ShardId,
        /// The stores. The first one should lead.
        locations: Vec<StoreLocation>,
        /// Revision of the shard's placement before; 0 if there was none.
        after: Revision,
    },
    /// Removes a node that has no replicas left. `after` is the state in which that was found.
    Remove(NodeNumber, Revision),
    /// The time is over for which a node was drained by this change. Ignored if it was drained again since.
    EndDrain(NodeNumber, Revision),
    /// A child has reported that its parent was split. Needs [`FormatLevel::SPLITS`].
    Split {
        /// The shard that was split.
        parent: ShardId,
        /// The split entry in its log.
        entry: EntryId,
        /// Its children. Each gets a copy of its placement.
        children: [ShardId; 2],
    },
    /// Enough nodes have room for more replicas. Ignored unless the replication factor is still automatic.
    RaiseFactor,
}

/// Why a change was refused. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// No such node.
    #[error("there is no node {0}; `dkc node list` shows the numbers")]
    NoSuchNode(NodeNumber),
    /// It was removed.
    #[error(
        "node {0} was permanently removed from the cluster; to add its machine again, use a new invitation and an \
         empty data directory"
    )]
    Removed(NodeNumber),
    /// It is already leaving, or is not leaving.
    #[error("node {0} is not being decommissioned")]
    NotLeaving(NodeNumber),
    /// Its address belongs to its successor.
    #[error("node {0} cannot stay, because node {1} has replaced it and has its address")]
    Replaced(NodeNumber, NodeNumber),
    /// Another node has joined with it.
    #[error("the invitation was used already, by node {0}; make another one with `dkc-server invite`")]
    InvitationUsed(NodeNumber),
    /// Two nodes with one address.
    #[error(
        "node {0} has the address {1}; choose another one, or invite the new node with \
         `dkc-server invite --replaces {0}`"
    )]
    AddressInUse(NodeNumber, String),
    /// A node and its successor both have the address, and an invitation replaces only one node.
    #[error(
        "node {0} and its replacement, node {1}, both have the address {2} until they are removed; join with other \
         addresses (other ports are enough) and an empty data directory. If node {1} is lost, too, invite with \
         `dkc-server invite --replaces {1}`"
    )]
    AddressInUseTwice(NodeNumber, NodeNumber, String),
    /// A node cannot join with this description.
    #[error("{0}")]
    BadDescription(String),
    /// Too few nodes for the number of replicas.
    #[error(
        "each shard has {copies} replicas on nodes of their own, and only {left} nodes would be left; add a node \
         first, or lower `dkc cluster set --replication-factor`"
    )]
    TooFewNodes {
        /// Replicas of each shard.
        copies: u8,
        /// Nodes that would be left.
        left: usize,
    },
    /// A setting is out of range.
    #[error("{0}")]
    BadSetting(String),
    /// There is another namespace with this name.
    #[error(
        "there is a namespace {0:?} with other settings; `dkc namespace set` changes its limits, retention and \
         id TTL. For another length of periods, metering or one shard, choose another name"
    )]
    NamespaceExists(String),
    /// The namespace has settings, which only an explicit drop may discard.
    #[error(
        "namespace {0:?} has periods or limits; `dkc namespace clear` deletes its keys, and `dkc namespace drop` \
         removes it"
    )]
    NamespaceNotPlain(String),
    /// Its name is not free yet.
    #[error("namespace {0:?} is being dropped, which ends when every shard has a leader; try again")]
    NamespaceDropping(String),
    /// No such namespace.
    #[error("the namespace no longer exists; `dkc namespace list` shows the existing ones")]
    NoSuchNamespace,
    /// It was computed from an older state.
    #[error("the cluster state has changed meanwhile; try again")]
    Outdated,
}

impl ClusterState {
    /// Counts the changes.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// The revision of the last change other than a placement. All stores learn these. Placements are only needed
    /// where the meta shard is, and by the leaders of the shards.
    #[must_use]
    pub fn nodes_revision(&self) -> Revision {
        self.nodes_revision
    }

    /// The state as all stores learn it.
    #[must_use]
    pub fn without_placements(&self) -> ClusterState {
        ClusterState {
            placements: BTreeMap::new(),
            nodes: self.nodes.clone(),
            namespaces: Arc::clone(&self.namespaces),
            users: self.users.clone(),
            further_invitations: self.further_invitations.clone(),
            splits: self.splits.clone(),
            quotas: Arc::clone(&self.quotas),
            redis_sets: self.redis_sets.clone(),
            event_blocks: self.event_blocks.clone(),
            ..*self
        }
    }

    /// The cluster's format level, if it is at least [`FormatLevel::UPDATES`].
    #[must_use]
    pub fn level(&self) -> FormatLevel {
        self.level
    }

    /// The cluster's format level was raised.
    pub fn raise_level(&mut self, level: FormatLevel) {
        let before = self.level;
        // Before there are nodes, nobody is told of the state.
        if self.note_level(level) && !self.is_empty() {
            if before < FormatLevel::CHOSEN_SETTINGS {
                self.infer_automatic_factor();
            }
            self.revision = Revision(self.revision.0 + 1);
            self.nodes_revision = self.revision;
        }
    }

    /// Sets the level. Returns whether it has changed.
    pub fn note_level(&mut self, level: FormatLevel) -> bool {
        let is_higher = level >= FormatLevel::UPDATES && level > self.level;
        self.level = if is_higher { level } else { self.level };
        if self.level >= FormatLevel::NAMESPACE_SETTINGS && !self.namespaces.has_settings() {
            Arc::make_mut(&mut self.namespaces).allow_changes();
        }
        is_higher
    }

    /// The namespaces.
    #[must_use]
    pub fn namespaces(&self) -> &Namespaces {
        &self.namespaces
    }

    /// The same, to keep or to pass on without a copy.
    #[must_use]
    pub fn shared_namespaces(&self) -> &Arc<Namespaces> {
        &self.namespaces
    }

    /// Lets a function change the namespaces. If it returns true, all nodes learn the new state.
    ///
    /// # Errors
    /// Why the function has changed nothing.
    pub fn change_namespaces(
        &mut self,
        change: impl FnOnce(&mut Namespaces) -> Result<bool, ChangeError>,
    ) -> Result<(), ChangeError> {
        let namespaces = Arc::make_mut(&mut self.namespaces);
        if change(namespaces)? {
            self.revision = Revision(self.revision.0 + 1);
            self.nodes_revision = self.revision;
            namespaces.revision = self.revision;
        }
        Ok(())
    }

    /// The users.
    #[must_use]
    pub fn users(&self) -> &Users {
        &self.users
    }

    /// Lets a function change the users. If it does, all nodes learn the new state.
    pub fn change_users<T>(&mut self, change: impl FnOnce(&mut Users) -> T) -> T {
        let before = self.users.revision();
        let result = change(&mut self.users);
        if self.users.revision() != before {
            self.revision = Revision(self.revision.0 + 1);
            self.nodes_revision = self.revision;
        }
        result
    }

    /// The memory quotas.
    #[must_use]
    pub fn quotas(&self) -> &QuotaList {
        &self.quotas
    }

    /// Sets and removes memory quotas. If any has changed, all nodes learn the new state.
    ///
    /// # Errors
    /// Why nothing was changed.
    pub fn set_quotas(&mut self, call: &SetQuotas) -> Result<(), QuotasError> {
        let changed = quotas::changed(&self.quotas, call)?;
        if changed != *self.quotas {
            self.quotas = Arc::new(changed);
            self.revision = Revision(self.revision.0 + 1);
            self.nodes_revision = self.revision;
        }
        Ok(())
    }

    /// The restores that block events. Some blocks may have lapsed.
    #[inline]
    #[must_use]
    pub fn event_blocks(&self) -> &[EventBlock] {
        &self.event_blocks
    }

    /// Sets or removes the block of the restore with this number. If that changes anything, all nodes learn the new
    /// state.
    pub fn set_event_block(&mut self, restore: u64, block: Option<EventBlock>) {
        if self.event_blocks.iter().find(|old| old.restore == restore) != block.as_ref() {
            self.event_blocks.retain(|old| old.restore != restore);
            self.event_blocks.extend(block);
            self.revision = Revision(self.revision.0 + 1);
            self.nodes_revision = self.revision;
        }
    }

    /// The settings.
    #[must_use]
    pub fn settings(&self) -> &ClusterSettings {
        &self.settings
    }

    /// All nodes with their numbers, also removed ones.
    pub fn nodes(&self) -> impl DoubleEndedIterator<Item = (NodeNumber, &NodeRecord)> + ExactSizeIterator {
        self.nodes.iter().enumerate().map(|(at, node)| (NodeNumber(at as u32 + 1), node))
    }

    /// Whether no nodes are recorded, as at format level 0.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// The node with this number.
    #[must_use]
    pub fn node(&self, number: NodeNumber) -> Option<&NodeRecord> {
        self.nodes.get((number.0 as usize).checked_sub(1)?)
    }

    /// The node with this id.
    #[must_use]
    pub fn find(&self, node: NodeId) -> Option<(NodeNumber, &NodeRecord)> {
        self.nodes().find(|(_, record)| record.description.node == node)
    }

    /// The stores of all nodes that were not removed, ascending.
    #[must_use]
    pub fn stores(&self) -> Vec<StoreLocation> {
        let present = self.nodes.iter().filter(|node| node.state != NodeState::Removed);
        let mut stores: Vec<StoreLocation> = present.flat_map(|node| node.description.locations()).collect();
        stores.sort_unstable();
        stores
    }

    /// Where the replicas of a shard should be; `None` if it was never placed.
    #[must_use]
    pub fn placement(&self, shard: ShardId) -> Option<&Placement> {
        self.placements.get(&shard)
    }

    /// All shards that were ever placed.
    pub fn placements(&self) -> impl Iterator<Item = (ShardId, &Placement)> {
        self.placements.iter().map(|(shard, placement)| (*shard, placement))
    }

    /// Applies a change. Returns the number of the node that it is about; 0 if it is about none.
    ///
    /// # Errors
    /// Why it was refused.
    pub fn apply(&mut self, command: &ClusterCommand) -> Result<NodeNumber, ChangeError> {
        let before = self.revision;
        self.revision = Revision(before.0 + 1);
        let applied = self.change(command);
        if !matches!(applied, Ok(Applied { has_changed: true, .. })) {
            self.revision = before;
        } else if !matches!(command, ClusterCommand::Place { .. }) {
            self.nodes_revision = self.revision;
        }
        applied.map(|applied| applied.node)
    }

    /// Carries out a command. `apply` has already advanced the revision, and takes that back if nothing changes.
    fn change(&mut self, command: &ClusterCommand) -> Result<Applied, ChangeError> {
        match command {
            // Changes of the nodes.
            ClusterCommand::Change(ClusterChange::Join { invitation, replaces, description }) => {
                self.join(*invitation, *replaces, description)
            }
            ClusterCommand::Change(ClusterChange::Drain { node, micros }) => {
                let micros = (*micros).min(DEAD_AFTER_MICROS_MAX);
                let revision = self.revision;
                let record = self.present(*node)?;
                let changes = record.drain_micros != 0 || micros != 0;
                record.drain_micros = micros;
                record.drained_at = revision;
                Ok(Applied { node: *node, has_changed: changes })
            }
            ClusterCommand::Change(ClusterChange::Decommission(node)) => self.decommission(*node),
            ClusterCommand::Change(ClusterChange::Recommission(node)) => self.recommission(*node),

            // Changes of the settings, the shards and the namespaces.
            ClusterCommand::Change(ClusterChange::Configure(settings)) => {
                // The request has all settings, so only a new replication factor shows a choice.
                self.configure(*settings, settings.copies != self.settings.copies).map(Applied::without_node)
            }
            ClusterCommand::Change(ClusterChange::ChangeSettings(change)) => {
                self.require_level(FormatLevel::CHOSEN_SETTINGS)?;
                self.configure(change.applied_to(self.settings), change.copies.is_some()).map(Applied::without_node)
            }
            ClusterCommand::RaiseFactor => Ok(Applied::without_node(self.raise_factor())),
            ClusterCommand::Change(ClusterChange::SetMinShards(shards)) => {
                self.set_min_shards(*shards).map(Applied::without_node)
            }
            ClusterCommand::Split { parent, entry, children } => {
                self.split(*parent, *entry, *children).map(Applied::without_node)
            }
            ClusterCommand::Change(change) => {
                self.require_level(change.level())?;
                self.change_namespace(change).map(Applied::without_node)
            }

            // What the cluster records by itself.
            ClusterCommand::Found(nodes, copies) => {
                if !self.nodes.is_empty() || nodes.len() > NODES_MAX {
                    return Ok(Applied::without_node(false));
                }
                let record = |description: &NodeDescription| NodeRecord {
                    description: description.clone(),
                    ..NodeRecord::default()
                };
                self.nodes = nodes.iter().map(record).collect();
                self.settings.copies = *copies;
                self.infer_automatic_factor();
                Ok(Applied::without_node(true))
            }
            ClusterCommand::Describe(description) => self.describe(description),
            ClusterCommand::Place { shard, locations, after } => self.place(*shard, locations, *after),
            ClusterCommand::Remove(node, after) => {
                if *after != Revision(self.revision.0 - 1) {
                    return Err(ChangeError::Outdated);
                }
                let id = self.present(*node)?.description.node;
                let is_placed = self.placements.values().flat_map(|one| &one.locations).any(|at| at.node == id);
                let record = self.present(*node)?;
                if record.state != NodeState::Leaving || is_placed {
                    return Err(ChangeError::NotLeaving(*node));
                }
                record.state = NodeState::Removed;
                record.drain_micros = 0;
                Ok(Applied { node: *node, has_changed: true })
            }
            ClusterCommand::EndDrain(node, drained_at) => {
                let record = self.present(*node)?;
                if record.drained_at != *drained_at {
                    return Err(ChangeError::Outdated);
                }
                Ok(Applied { node: *node, has_changed: std::mem::take(&mut record.drain_micros) > 0 })
            }
        }
    }

    fn require_level(&self, level: FormatLevel) -> Result<(), ChangeError> {
        if self.level >= level {
            return Ok(());
        }
        let text = "the cluster's format level is too low for this; finish the upgrade: `dkc cluster finalize`";
        Err(ChangeError::BadSetting(text.into()))
    }

    /// A node that was not removed.
    fn present(&mut self, number: NodeNumber) -> Result<&mut NodeRecord, ChangeError> {
        let record = (number.0 as usize).checked_sub(1).and_then(|at| self.nodes.get_mut(at));
        match record {
            None => Err(ChangeError::NoSuchNode(number)),
            Some(record) if record.state == NodeState::Removed => Err(ChangeError::Removed(number)),
            Some(record) => Ok(record),
        }
    }

    /// Admits a node with an invitation. The node that it `replaces` begins to leave.
    fn join(
        &mut self,
        invitation: u64,
        replaces: Option<NodeNumber>,
        description: &NodeDescription,
    ) -> Result<Applied, ChangeError> {
        // If the first answer was lost, the node may ask again with another invitation.
        let same =
            self.find(description.node).filter(|(_, node)| node.description.incarnation == description.incarnation);
        if let Some((number, node)) = same {
            let is_removed = node.state == NodeState::Removed;
            return if is_removed { Err(ChangeError::Removed(number)) } else { self.join_again(number, invitation) };
        }

        if let Some(number) = self.user_of(invitation)
            && !mutant!("invitations-used-again")
        {
            return Err(ChangeError::InvitationUsed(number));
        }
        check_description(description).map_err(ChangeError::BadDescription)?;
        if self.find(description.node).is_some() {
            return Err(ChangeError::BadDescription("the cluster has such a node".into()));
        }
        if self.nodes.len() >= NODES_MAX {
            return Err(ChangeError::BadDescription(format!(
                "a cluster admits {NODES_MAX} nodes, removed ones included; restore a backup into a new cluster"
            )));
        }

        // A node may share an address only with the node that it replaces.
        if let Some((number, shared)) = self.shared_address(description, replaces) {
            let twin = self.shared_address(description, Some(number)).filter(|(_, address)| *address == shared);
            return Err(match twin {
                Some((twin, _)) => ChangeError::AddressInUseTwice(number.min(twin), number.max(twin), shared),
                None => ChangeError::AddressInUse(number, shared),
            });
        }

        if let Some(replaced) = replaces {
            self.present(replaced)?.state = NodeState::Leaving;
        }
        let description = description.clone();
        self.nodes.push(NodeRecord { description, invitation, ..NodeRecord::default() });
        Ok(Applied { node: NodeNumber(self.nodes.len() as u32), has_changed: true })
    }

    /// A member repeats its request to join. From [`FormatLevel::CALLS`] on the reply has the cluster's secret, so the
    /// invitation must be the node's own, or unused. An unused one is used up.
    fn join_again(&mut self, number: NodeNumber, invitation: u64) -> Result<Applied, ChangeError> {
        if self.level < FormatLevel::CALLS || mutant!("second-invitation-stays-valid") {
            return Ok(Applied { node: number, has_changed: false });
        }
        match self.user_of(invitation) {
            Some(user) if user == number => Ok(Applied { node: number, has_changed: false }),
            Some(user) => Err(ChangeError::InvitationUsed(user)),
            None if self.further_invitations.len() >= NODES_MAX => Err(ChangeError::BadDescription(
                "too many nodes have joined with a second invitation; join with an empty data directory, and \
                 `--replaces`"
                    .into(),
            )),
            None => {
                self.further_invitations.push((invitation, number));
                Ok(Applied { node: number, has_changed: true })
            }
        }
    }

    /// The node that has used an invitation.
    fn user_of(&self, invitation: u64) -> Option<NodeNumber> {
        let first = self.nodes().map(|(number, node)| (node.invitation, number));
        let mut used = first.chain(self.further_invitations.iter().copied());
        used.find(|(used, _)| *used == invitation && invitation != 0).map(|(_, number)| number)
    }

    /// An address of this node that also belongs to a node that was not removed, other than `except`.
    fn shared_address(
        &self,
        description: &NodeDescription,
        except: Option<NodeNumber>,
    ) -> Option<(NodeNumber, String)> {
        let own: BTreeSet<String> = addresses(description).collect();
        let others = self.nodes().filter(|(number, node)| node.state != NodeState::Removed && Some(*number) != except);
        others
            .flat_map(|(number, node)| addresses(&node.description).map(move |address| (number, address)))
            .find(|(_, address)| own.contains(address))
    }

    fn recommission(&mut self, number: NodeNumber) -> Result<Applied, ChangeError> {
        let record = self.present(number)?;
        if record.state != NodeState::Leaving {
            return Err(ChangeError::NotLeaving(number));
        }
        let description = record.description.clone();
        if let Some((successor, _)) = self.shared_address(&description, Some(number)) {
            return Err(ChangeError::Replaced(number, successor));
        }
        self.present(number)?.state = NodeState::Active;
        Ok(Applied { node: number, has_changed: true })
    }

    fn decommission(&mut self, number: NodeNumber) -> Result<Applied, ChangeError> {
        if self.present(number)?.state == NodeState::Leaving {
            return Ok(Applied { node: number, has_changed: false });
        }
        let left = self.active() - 1;
        let copies = self.settings.copies;
        if left < usize::from(copies) {
            return Err(ChangeError::TooFewNodes { copies, left });
        }
        self.present(number)?.state = NodeState::Leaving;
        Ok(Applied { node: number, has_changed: true })
    }

    fn active(&self) -> usize {
        self.nodes.iter().filter(|node| node.state == NodeState::Active).count()
    }

    fn describe(&mut self, description: &NodeDescription) -> Result<Applied, ChangeError> {
        let Some((number, node)) = self.find(description.node) else {
            return Err(ChangeError::BadDescription("the cluster has no such node".into()));
        };
        let known = &node.description;
        let is_same = known.incarnation == 0 || known.incarnation == description.incarnation;
        if !is_same || known.stores != description.stores || check_description(description).is_err() {
            return Err(ChangeError::BadDescription("another node has this id".into()));
        }
        let changes = known != description;
        self.present(number)?.description = description.clone();
        Ok(Applied { node: number, has_changed: changes })
    }

    fn place(&mut self, shard: ShardId, locations: &[StoreLocation], after: Revision) -> Result<Applied, ChangeError> {
        let before = self.placements.get(&shard);
        if before.map_or(Revision(0), |placement| placement.revision) != after || self.splits.contains_key(&shard) {
            return Err(ChangeError::Outdated);
        }
        let kept = before.map_or(&[][..], |placement| &placement.locations);
        let may_have_it = |at: &StoreLocation| {
            let node = self.find(at.node).filter(|(_, node)| at.store.0 < node.description.stores);
            node.is_some_and(|(_, node)| match node.state {
                NodeState::Active => true,
                // A replica that is there already may stay until another one has replaced it. Of a shard that was never
                // placed it is not known here where its replicas are.
                NodeState::Leaving => kept.contains(at) || before.is_none(),
                NodeState::Removed => false,
            })
        };
        let nodes: BTreeSet<NodeId> = locations.iter().map(|at| at.node).collect();
        let is_valid = !locations.is_empty() && locations.len() <= GROUP_VOTERS_MAX && nodes.len() == locations.len();
        if !is_valid || !locations.iter().all(may_have_it) {
            return Err(ChangeError::Outdated);
        }
        self.placements.insert(shard, Placement { revision: self.revision, locations: locations.to_vec() });
        Ok(Applied::without_node(true))
    }
}

/// The result of a command that was not refused.
#[derive(Clone, Copy)]
struct Applied {
    /// The node that the command is about; 0 if it is about no node.
    node: NodeNumber,
    has_changed: bool,
}

impl Applied {
    /// The result of a command that is about no single node.
    fn without_node(has_changed: bool) -> Applied {
        Applied { node: NodeNumber(0), has_changed }
    }
}

/// All addresses of a node's stores.
fn addresses(description: &NodeDescription) -> impl Iterator<Item = String> {
    description.client_addresses().chain(description.peer_addresses()).map(|one| one.address)
}

fn check_description(description: &NodeDescription) -> Result<(), String> {
    let NodeDescription { node, stores, clients, peers, .. } = description;
    if *node == NodeId(0) || !(1..=STORES_MAX).contains(&usize::from(*stores)) {
        return Err(format!("a node has an id, and 1 to {STORES_MAX} stores, not {stores}"));
    }
    if !description.has_valid_zone() {
        return Err("the name of a zone is short, and has no commas".into());
    }
    for address in [clients, peers].into_iter().filter(|address| !address.is_empty()) {
        let last = address_of(address, StoreId(stores - 1));
        if last.is_none() || address.len() > ADDRESS_BYTES_MAX {
            return Err(format!("{address:?} is not a valid HOST:PORT with a port for each of {stores} stores"));
        }
    }
    Ok(())
}

#[cfg(feature = "sim")]
impl ClusterState {
    /// The state of a new cluster of node 1.
    pub fn of_one_node() -> std::sync::Arc<ClusterState> {
        let node = NodeDescription { node: NodeId(1), stores: 1, ..NodeDescription::default() };
        let mut state = ClusterState::default();
        state.apply(&ClusterCommand::Found(vec![node], 1)).expect("the first node");
        std::sync::Arc::new(state)
    }
}

#[cfg(test)]
mod tests;
