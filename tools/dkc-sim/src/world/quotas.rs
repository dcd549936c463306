//! An admin sets, changes and removes memory quotas during the faults, at any gateway, also before an upgrade has ended.
//! Its requests may be repeated much later. Most quotas are tiny, so clients reach them.
//!
//! The laws:
//! - Unless a node has little memory, only namespaces with a quota are refused for memory.
//! - Each quota that a store knows was set by a request for the list right before it. So a late attempt undoes nothing.
//! - The healed world can remove its quotas. All its later checks then expect that new keys count.

use std::collections::{BTreeMap, BTreeSet};

use super::node::SimNode;
use super::users::SECRET;
use super::{AMPLE_MEMORY_BYTES, World};
use dkc_engine::gateway::ConnectionId;
use dkc_engine::store::command;
use dkc_engine::store::part::{PartBody, PartReply, PartRequest, PartResult, Ticket};
use dkc_types::error::ErrorCode;
use dkc_types::ids::{NamespaceId, ShardId};
use dkc_types::prng::Prng;
use dkc_types::quota::{Quota, QuotaChange, QuotaList, QuotaPattern, QuotaSize};
use dkc_wire::calls::quotas::SetQuotas;

/// Each matches some of the namespaces of `namespaces.rs`.
const PATTERNS: [&str; 5] = ["", "", "plain", "by the *", "by the hour"];
/// The pattern of the last quota. No namespace has this name.
const LAST_PATTERN: &str = "nobody";
/// The healed world repeats the removal after this time.
const REMOVAL_MICROS: u64 = 2_000_000;
/// It fails after this many attempts.
const REMOVALS_MAX: usize = 100;

/// What the admin has done. It has random numbers of its own, so it does not change the worlds without quotas.
pub(super) struct QuotaAdmin {
    prng: Prng,
    /// The patterns that get quotas in this world. Empty in most worlds.
    patterns: BTreeSet<QuotaPattern>,
    /// Whether a node has had so little memory that any namespace may be refused.
    has_short_nodes: bool,
    /// Every change that was sent.
    sent: Vec<SetQuotas>,
    /// The connections on which they were sent.
    connections: BTreeSet<ConnectionId>,
    /// The namespaces of the increments that stores have not answered.
    asked: BTreeMap<(Ticket, ShardId), NamespaceId>,
}

impl QuotaAdmin {
    /// A quarter of the worlds have quotas, if they `may_have` any.
    pub(super) fn new(mut prng: Prng, nodes: &[SimNode]) -> QuotaAdmin {
        let is_short = |node: &SimNode| node.memory_bytes_max.is_some_and(|bytes| bytes < AMPLE_MEMORY_BYTES);
        let count = if prng.chance(1, 4) { 2 } else { 0 };
        let choose = |_| PATTERNS[prng.below(PATTERNS.len() as u64) as usize].parse().expect("a pattern");
        QuotaAdmin {
            patterns: (0..count).map(choose).collect(),
            prng,
            has_short_nodes: nodes.iter().any(is_short),
            sent: Vec::new(),
            connections: BTreeSet::new(),
            asked: BTreeMap::new(),
        }
    }

    /// Whether a connection is one of the admin's.
    pub(super) fn owns(&self, connection: ConnectionId) -> bool {
        self.connections.contains(&connection)
    }

    fn choose_changes(&mut self) -> Vec<QuotaChange> {
        let mut changes = Vec::new();
        for pattern in &self.patterns {
            let size = match self.prng.below(8) {
                0 | 1 => continue,
                2 | 3 => None,
                4 => Some(QuotaSize::Share(1 + self.prng.below(10_000) as u16)),
                _ => Some(QuotaSize::Bytes(1 << self.prng.below(17))),
            };
            changes.push(QuotaChange::new(pattern.clone(), size));
        }
        changes
    }

    /// Whether a request has set a quota that was based on the list before it.
    fn explains(&self, quota: &Quota) -> bool {
        let change = QuotaChange::new(quota.pattern.clone(), Some(quota.size));
        let revisions = |call: &SetQuotas| call.revision.0 + 1..=call.revision.0 + call.changes.len() as u64;
        self.sent.iter().any(|call| call.changes.contains(&change) && revisions(call).contains(&quota.revision.0))
    }
}

impl World {
    fn has_quota_admin(&self) -> bool {
        // A node that starts from an old image has old quotas.
        !self.quota_admin.patterns.is_empty() && !self.mistakes_disks && !self.is_slow()
    }

    /// Sometimes the admin acts at this site.
    pub(super) fn quotas_event(&mut self, site: usize) -> Result<(), String> {
        if !self.has_quota_admin() {
            return Ok(());
        }
        let admin = &mut self.quota_admin;
        let may_act = !self.is_healed && !self.roster.is_empty();
        match admin.prng.below(256) {
            0 | 1 if may_act => {
                let call = SetQuotas::new(admin.choose_changes(), self.roster.quotas().revision);
                self.send_quotas(site, call);
            }
            2 if may_act && !admin.sent.is_empty() => {
                let call = admin.sent[admin.prng.below(admin.sent.len() as u64) as usize].clone();
                self.send_quotas(site, call);
            }
            3..=19 => return self.check_quotas(site),
            _ => {}
        }
        Ok(())
    }

    /// Whether the admin of this world may give the default namespace a quota.
    pub(super) fn may_limit_default_namespace(&self) -> bool {
        self.has_quota_admin() && self.quota_admin.patterns.iter().any(|pattern| pattern.matches(None))
    }

    /// The admin gives all its patterns this quota, or none. The request may be lost.
    pub(super) fn set_all_quotas(&mut self, size: Option<QuotaSize>) {
        let Some(site) = self.present_stores().map(|(site, _)| site).next() else { return };
        let changes = self.quota_admin.patterns.iter().map(|pattern| QuotaChange::new(pattern.clone(), size));
        self.send_quotas(site, SetQuotas::new(changes.collect(), self.roster.quotas().revision));
    }

    fn send_quotas(&mut self, site: usize, call: SetQuotas) {
        self.note(&format!("an admin sends store {site} {call:?}"));
        let connection = self.send_as(site, SECRET.operator_key().into(), Some(&call.clone().into()));
        self.quota_admin.connections.insert(connection);
        self.quota_admin.sent.push(call);
    }

    /// The quotas that a store knows, if it runs.
    fn quotas_at(&self, site: usize) -> Option<&QuotaList> {
        let process = self.nodes[site / self.stores].process.as_ref()?;
        Some(process.stores[site % self.stores].store.known_cluster().quotas())
    }

    fn check_quotas(&self, site: usize) -> Result<(), String> {
        let mut quotas = self.quotas_at(site).into_iter().flat_map(|list| &list.quotas);
        match quotas.find(|quota| !self.quota_admin.explains(quota)) {
            Some(quota) => Err(format!("store {site} has {quota:?}, which no request has set for the list before it")),
            None => Ok(()),
        }
    }

    /// A store has got a part.
    pub(super) fn note_part_for_quotas(&mut self, part: &PartRequest) {
        if let PartBody::Increment { encoded, .. } = &part.body
            && self.has_quota_admin()
        {
            let namespace = command::scope_of_part(encoded).map_or(NamespaceId::DEFAULT, |(scope, _)| scope.namespace);
            self.quota_admin.asked.insert((part.ticket, part.shard), namespace);
        }
    }

    /// A store has answered a part.
    pub(super) fn check_refusal_for_quota(&mut self, reply: &PartReply) -> Result<(), String> {
        let admin = &mut self.quota_admin;
        let Some(id) = admin.asked.remove(&(reply.ticket, reply.shard)) else { return Ok(()) };
        if admin.has_short_nodes || !matches!(reply.body, PartResult::Refused { code: ErrorCode::MemoryFull }) {
            return Ok(());
        }
        self.report.quota_refusals += 1;

        // The name of a dropped namespace is not known any more.
        let name = self.roster.namespaces().find(id).map(|namespace| namespace.name.as_str());
        let is_unknown = name.is_none() && id != NamespaceId::DEFAULT;
        if is_unknown || admin.patterns.iter().any(|pattern| pattern.matches(name)) {
            return Ok(());
        }
        Err(format!("namespace {name:?} is refused for memory, although only {:?} have had quotas", admin.patterns))
    }

    /// The admin removes its quotas, and waits until all running stores know it. The same request sets a last quota. So it
    /// raises the revision in any case, and no earlier request can be applied afterwards.
    pub(super) fn remove_quotas(&mut self) -> Result<(), String> {
        if self.quota_admin.sent.is_empty() {
            return Ok(());
        }
        let last: QuotaPattern = LAST_PATTERN.parse()?;
        let removals = self.quota_admin.patterns.iter().map(|pattern| QuotaChange::new(pattern.clone(), None));
        let changes: Vec<_> = removals.chain([QuotaChange::new(last.clone(), Some(QuotaSize::Bytes(1)))]).collect();
        let is_done = |world: &World| {
            let is_member = |site: usize| world.roster.find(world.location(site).node).is_some();
            let members = world.present_stores().filter(|(site, _)| is_member(*site));
            let mut lists = members.map(|(_, store)| store.known_cluster().quotas());
            lists.all(|list| matches!(&list.quotas[..], [only] if only.pattern == last))
        };

        self.report.quota_changes += self.roster.quotas().revision.0;
        for site in (0..self.sites()).cycle().take(REMOVALS_MAX) {
            if self.quotas_at(site).is_some() {
                self.send_quotas(site, SetQuotas::new(changes.clone(), self.roster.quotas().revision));
                let until = self.now.plus(REMOVAL_MICROS);
                self.fast_forward("time does not pass", |world| is_done(world) || world.now >= until)?;
            }
            if is_done(self) {
                return Ok(());
            }
        }
        Err(format!("the healed world does not remove its quotas: {:?}", self.roster.quotas()))
    }
}

#[cfg(test)]
mod tests {
    use crate::world::quotas::*;
    use crate::{Sabotage, run};
    use dkc_testkit::mutant;

    /// Worlds that can have quotas from their beginning.
    fn seeds() -> impl Iterator<Item = u64> {
        (0..).filter(|seed| {
            let world = World::new(*seed, Sabotage::None, None);
            world.has_quota_admin() && !world.levels.is_upgrading()
        })
    }

    #[test]
    fn quotas_are_set_and_reached_during_faults() {
        let refusals = |seed| run(seed).unwrap_or_else(|violation| panic!("{violation}")).quota_refusals;
        assert!(seeds().take(20).any(|seed| refusals(seed) > 0));
    }

    #[test]
    fn a_node_with_little_memory_may_refuse_the_first_write_of_a_world() {
        let world = World::new(183_296_628, Sabotage::None, None);
        assert!(world.has_quota_admin() && world.nodes[0].memory_bytes_max.is_some_and(|bytes| bytes < 1 << 18));
        assert_eq!(world.run().err().map(|violation| violation.what), None);
    }

    #[test]
    fn bugs_of_quotas_are_caught() {
        for name in ["late-changes-undo-quotas", "one-quota-stops-all-namespaces"] {
            let mutant = mutant::caught_here(name);
            let search = mutant::search(mutant, mutant.stored_seed().into_iter().chain(seeds().take(200)), |seed| {
                (0, run(seed).err().map(|violation| violation.what))
            });
            println!("{name}: {} runs, seed {}", search.runs, search.seed);
            assert!(search.found.is_some(), "{name}");
        }
    }
}
