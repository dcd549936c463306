//! Whether a cluster is healthy, and what to do if it is not. `dkc status`, `dkc node list` and the console show this.

use std::collections::{BTreeMap, BTreeSet};

use super::survey::{NodeReport, QuotaReport, Survey};
use dkc_types::cluster::{ClusterStatus, NodeState};
use dkc_types::escape::escape;
use dkc_types::ids::{FormatLevel, Index, NodeId, NodeNumber, ShardId};
use dkc_types::limits::DEAD_AFTER_MICROS_MIN;
use dkc_types::status::{PortsStatus, ShardStatus, StoreStatus};
use dkc_types::warning::WarningKind;
use dkc_wire::client::Status;

/// How many nodes a finding names.
const NODES_NAMED_MAX: usize = 5;

/// How many hosts with a shard's majority get a finding.
const HOSTS_NAMED_MAX: usize = 5;

/// What to do about a memory quota that is exhausted, or almost exhausted.
pub const QUOTA_REMEDY: &str =
    "Delete keys, clear a namespace, or have an admin raise the quota: `dkc cluster set --memory-quota PATTERN=SIZE`";

/// How urgent a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(feature = "serde", derive(serde::Serialize), serde(rename_all = "lowercase"))]
pub enum Severity {
    /// The cluster is healthy, but an operator should know.
    Notice,
    /// The cluster needs an operator.
    Warning,
    /// Some keys cannot be counted.
    Critical,
}

/// Something that is wrong. Its texts have no control characters, and commands are in backticks.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
pub struct Finding {
    /// How urgent it is.
    pub severity: Severity,
    /// What is wrong.
    pub text: String,
    /// What to do. Empty if the text says it.
    pub remedy: String,
}

/// The health of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Health {
    /// One sentence about shards and nodes.
    pub summary: String,
    /// The most urgent one comes first.
    pub findings: Vec<Finding>,
}

impl Health {
    /// Judges a survey.
    #[must_use]
    pub fn of(survey: &Survey) -> Health {
        Health::during_elections(survey, &BTreeSet::new())
    }

    /// Like [`Health::of`], but it is no problem that the shards in `electing` have no leader. Each split and each move
    /// of a leader leaves a shard without one for a moment.
    #[must_use]
    pub fn during_elections(survey: &Survey, electing: &BTreeSet<ShardId>) -> Health {
        Health::with_quotas(survey, electing, &[])
    }

    /// Like [`Health::during_elections`], with the [quotas](super::Surveyor::quotas) of that survey. They tell more
    /// than the warnings of the servers: a quota that is only almost exhausted is a notice.
    #[must_use]
    pub fn with_quotas(survey: &Survey, electing: &BTreeSet<ShardId>, quotas: &[QuotaReport]) -> Health {
        let shards = survey.shard_leaders();
        let without_leader = survey.leaderless_shards();
        let only_reported = survey.leaderless_out_of_sight(&without_leader);
        let (electing, leaderless): (Vec<_>, Vec<_>) = without_leader.into_iter().partition(|id| electing.contains(id));
        let leaderless =
            Leaderless { count: leaderless.len() + only_reported, has_meta: leaderless.contains(&ShardId::META) };

        let reachable = survey.statuses().count();
        let nodes = survey.nodes.len();
        let of_shards = match (leaderless.count, electing.len()) {
            (0, 0) => format!("All {} shards have a leader", shards.len()),
            (0, count) => format!("{count} of {} shards {} electing a leader", shards.len(), is(count)),
            (count, _) => format!("{count} of {} shards {} no leader", shards.len(), has(count)),
        };
        let of_nodes = match survey.reached_only_by_cluster().len() {
            0 if (reachable, nodes) == (1, 1) => "the node is reachable".to_owned(),
            0 => format!("{reachable} of {nodes} nodes {} reachable", is(reachable)),
            more => format!(
                "{reachable} of {nodes} nodes {} reachable from here, and the cluster has recently reached {more} more",
                is(reachable)
            ),
        };

        let mut findings = Findings { survey, quotas, all: Vec::new() };
        findings.availability(&shards, leaderless);
        findings.sessions(shards.get(&ShardId::META).copied().flatten());
        findings.disks();
        findings.procedures();
        findings.warnings(&shards, leaderless);
        findings.own_network();
        findings.quotas();
        findings.all.extend(survey.host_majorities());
        findings.all.extend(survey.missing_zones());
        findings.all.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
        Health { summary: format!("{of_shards}; {of_nodes}"), findings: findings.all }
    }

    /// Whether there is nothing but notices.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.findings.iter().all(|finding| finding.severity == Severity::Notice)
    }
}

/// The node that leads a shard, and the status of its replica. `None` if no reachable node leads the shard.
pub type Leader<'a> = Option<(NodeId, &'a ShardStatus)>;

impl Survey {
    /// The status of every reachable node.
    pub fn statuses(&self) -> impl Iterator<Item = &Status> + Clone {
        self.nodes.iter().filter_map(|node| node.status.as_ref().ok())
    }

    /// Every shard with its leader, the meta shard included. A deposed leader may not know that yet, so the highest
    /// term wins.
    #[must_use]
    pub fn shard_leaders(&self) -> BTreeMap<ShardId, Leader<'_>> {
        let meta = self.shards.first().map(|_| ShardId::META);
        let mut shards: BTreeMap<ShardId, Leader<'_>> = self.shards.iter().chain(&meta).map(|id| (*id, None)).collect();
        for status in self.statuses() {
            let replicas = status.stores.iter().flat_map(|store| &store.shards);
            for replica in replicas.filter(|replica| replica.role == "leader") {
                // A replica that lags may belong to a shard that was split. The survey leaves such shards out.
                if replica.shard == ShardId::META || shards.contains_key(&replica.shard) {
                    let leader = shards.entry(replica.shard).or_default();
                    if leader.is_none_or(|(_, known)| known.term < replica.term) {
                        *leader = Some((status.node, replica));
                    }
                }
            }
        }
        shards
    }

    /// The nodes that did not reply to this client, but do reply to the cluster. A tunnel or a load balancer hides
    /// them.
    #[must_use]
    pub fn reached_only_by_cluster(&self) -> BTreeSet<NodeId> {
        let known = self.status.iter().flat_map(|status| &status.nodes);
        let heard = known.filter(|node| node.silent_micros <= DEAD_AFTER_MICROS_MIN);
        let mut heard: BTreeSet<NodeId> = heard.map(|node| node.description.node).collect();

        // Leaders miss a node some seconds before the controller does.
        let peers = self.shard_leaders().into_values().flatten().flat_map(|(_, leader)| &leader.peers);
        for peer in peers.filter(|peer| !peer.is_present()) {
            heard.remove(&peer.place.node);
        }

        let silent = self.nodes.iter().filter(|node| node.status.is_err());
        silent.map(|node| node.node).filter(|node| heard.contains(node)).collect()
    }

    /// The shards that are known to have no leader. Unlike [`Survey::shard_leaders`], this allows for leaders on nodes
    /// that only the cluster reaches.
    #[must_use]
    pub fn leaderless_shards(&self) -> BTreeSet<ShardId> {
        let running = self.reached_only_by_cluster();
        let newest = self.newest_replicas();
        let may_have_leader = |shard: &ShardId| match newest.get(shard) {
            // A follower may name a leader that has stopped.
            Some(replica) => replica.leader.is_some_and(|leader| running.contains(&leader.node)),
            None => !running.is_empty(),
        };

        let unseen = self.shard_leaders().into_iter().filter(|(_, leader)| leader.is_none());
        unseen.map(|(shard, _)| shard).filter(|shard| !may_have_leader(shard)).collect()
    }

    /// How many shards besides the `known` ones have no leader. Only the controller can tell that of shards without a
    /// reachable replica, and it does not name them.
    fn leaderless_out_of_sight(&self, known: &BTreeSet<ShardId>) -> usize {
        let newest = self.newest_replicas();
        let out_of_sight = self.shards.iter().filter(|shard| !newest.contains_key(shard) && !known.contains(shard));
        let reported = self.status.as_ref().map_or(0, |status| status.shards_without_leader as usize);
        reported.saturating_sub(known.len()).min(out_of_sight.count())
    }

    /// For each shard, the reachable replica that knows most about its leader.
    fn newest_replicas(&self) -> BTreeMap<ShardId, &ShardStatus> {
        let mut newest = BTreeMap::new();
        for replica in stores(&self.nodes).flat_map(|(_, store)| &store.shards) {
            let known = newest.entry(replica.shard).or_insert(replica);
            if (known.term, known.leader.is_some()) < (replica.term, replica.leader.is_some()) {
                *known = replica;
            }
        }
        newest
    }

    /// The number of shards whose leader cannot reach a replica. It is the sum of `dkc_shards_under_replicated` over
    /// all nodes.
    #[must_use]
    pub fn shards_under_replicated(&self) -> usize {
        self.shard_leaders().values().flatten().filter(|(_, leader)| leader.is_under_replicated()).count()
    }

    /// How urgent a server's warning is in this cluster. Too few zones are the operator's choice, and no incident.
    #[must_use]
    pub fn severity_of(&self, kind: WarningKind) -> Severity {
        match kind {
            WarningKind::Zones if self.status.as_ref().is_some_and(has_too_few_zones) => Severity::Notice,
            // It lasts for the rest of the cluster's life, and must not block the scripts that wait for health.
            WarningKind::NodeNumbers => Severity::Notice,
            WarningKind::HeldBack => Severity::Notice,
            WarningKind::CommitsStalled => Severity::Critical,
            _ => Severity::Warning,
        }
    }

    /// A notice for each host that has the majority of a shard's replicas, unless the whole cluster is on one host.
    /// Servers do not warn of that, because older clients take every unknown warning for a failure.
    #[must_use]
    pub fn host_majorities(&self) -> Vec<Finding> {
        let present =
            self.status.iter().flat_map(|status| &status.nodes).filter(|node| node.state != NodeState::Removed);
        let hosts: BTreeMap<NodeId, String> =
            present.filter_map(|node| Some((node.description.node, node.description.host()?))).collect();
        if hosts.values().collect::<BTreeSet<_>>().len() < 2 {
            return Vec::new();
        }

        // A single replica is a majority wherever it is.
        let shards = self.shard_leaders();
        let mut majorities = BTreeMap::<&String, usize>::new();
        for (node, leader) in shards.values().flatten() {
            let followers = leader.peers.iter().filter(|peer| peer.is_voter).map(|peer| peer.place.node);
            let voters: Vec<_> = followers.chain([*node]).map(|node| hosts.get(&node)).collect();
            let has_most = |host: &&String| 2 * voters.iter().filter(|one| **one == Some(*host)).count() > voters.len();
            if let Some(host) = voters.iter().copied().flatten().find(has_most).filter(|_| voters.len() >= 3) {
                *majorities.entry(host).or_default() += 1;
            }
        }

        let finding = |(host, count): (&String, usize)| Finding {
            severity: Severity::Notice,
            text: format!(
                "The loss of host {} would stop {count} of {} shards, because it holds a majority of their replicas.",
                escape(host.as_bytes()),
                shards.len()
            ),
            remedy: "Use at least three hosts with enough memory, and keep each host's nodes in one zone.".to_owned(),
        };
        majorities.into_iter().take(HOSTS_NAMED_MAX).map(finding).collect()
    }

    /// A notice that names the nodes without a zone, if other nodes have one. It is no warning, because zones are added
    /// one node at a time.
    #[must_use]
    pub fn missing_zones(&self) -> Option<Finding> {
        let active = self.status.as_ref()?.nodes.iter().filter(|node| node.state == NodeState::Active);
        let (missing, zoned): (Vec<_>, Vec<_>) = active.partition(|node| node.description.zone.is_empty());
        let numbers: BTreeSet<NodeNumber> = missing.iter().map(|node| node.number).collect();
        (!missing.is_empty() && !zoned.is_empty()).then(|| Finding {
            severity: Severity::Notice,
            text: format!(
                "{} {} no zone although other nodes have one, so the loss of a zone may stop shards.",
                name_nodes("Node", &numbers),
                has(numbers.len())
            ),
            remedy: "Give each node a `--zone`, and restart the nodes one at a time.".to_owned(),
        })
    }

    /// The cluster's format level and the newest one that a node supports, if the first is lower.
    #[must_use]
    pub fn unfinished_upgrade(&self) -> Option<(FormatLevel, FormatLevel)> {
        let replicas = stores(&self.nodes).flat_map(|(_, store)| &store.shards);
        // A new cluster writes its level into its log first.
        let known = replicas.filter(|replica| replica.shard == ShardId::META && replica.applied_index > Index(0));
        let level = known.map(|replica| replica.level).max()?;
        let newest = self.statuses().map(|status| status.level_newest).max()?;
        (level < newest).then_some((level, newest))
    }
}

/// Whether no placement of a shard's replicas survives the loss of any one zone.
fn has_too_few_zones(status: &ClusterStatus) -> bool {
    let mut zones = BTreeMap::<&str, usize>::new();
    for node in status.nodes.iter().filter(|node| node.state == NodeState::Active) {
        *zones.entry(&node.description.zone).or_default() += 1;
    }
    let factor = usize::from(status.settings.copies);
    let minority = factor.saturating_sub(1) / 2;
    zones.into_values().map(|nodes| nodes.min(minority)).sum::<usize>() < factor
}

/// Whether the nodes have more than one secret. Until the rotation is finished, the old secret still grants access.
#[must_use]
pub fn is_rotation_unfinished(nodes: &[NodeReport]) -> bool {
    stores(nodes).flat_map(|(_, store)| &store.secret_fingerprints).collect::<BTreeSet<_>>().len() > 1
}

/// Whether open nodes undo a protection that the operator has set up. One open node opens the whole cluster.
#[must_use]
pub fn is_protection_undone(nodes: &[NodeReport]) -> bool {
    let any = |test: fn(&StoreStatus) -> bool| stores(nodes).any(|(_, store)| test(store));
    let has_secure_nodes = any(|store| store.ports == PortsStatus::Secure);
    let has_unprotected_users = any(|store| store.ports == PortsStatus::Insecure) && any(|store| store.has_users);
    any(|store| store.ports != PortsStatus::Secure) && (has_secure_nodes || has_unprotected_users)
}

/// The stores of all reachable nodes.
fn stores(nodes: &[NodeReport]) -> impl Iterator<Item = (NodeNumber, &StoreStatus)> {
    nodes.iter().flat_map(|node| node.status.iter().flat_map(|status| &status.stores).map(|store| (node.number, store)))
}

/// The shards that lack a leader for longer than is normal.
#[derive(Clone, Copy)]
struct Leaderless {
    count: usize,
    has_meta: bool,
}

struct Findings<'a> {
    survey: &'a Survey,
    quotas: &'a [QuotaReport],
    all: Vec<Finding>,
}

impl Findings<'_> {
    fn add(&mut self, severity: Severity, text: String, remedy: &str) {
        self.all.push(Finding { severity, text, remedy: remedy.to_owned() });
    }

    /// Adds the findings about shards without a leader, nodes that are unreachable or have lost data, and shards
    /// that lack replicas.
    fn availability(&mut self, shards: &BTreeMap<ShardId, Leader<'_>>, leaderless: Leaderless) {
        // A node that replies to the cluster is running, even if this client cannot reach it.
        let running = self.survey.reached_only_by_cluster();
        let unreachable = self.survey.nodes.iter().filter(|node| node.status.is_err() && !running.contains(&node.node));
        let unreachable: BTreeSet<NodeNumber> = unreachable.map(|node| node.number).collect();

        if leaderless.count > 0 {
            let text = match leaderless {
                Leaderless { count: 1, has_meta: true } => {
                    "Shard 0 has no leader, so clients cannot open sessions.".to_owned()
                }
                _ => {
                    "Shards without a leader are unavailable until a majority of their replicas elects one.".to_owned()
                }
            };
            let copies =
                self.nodes_where(|store| store.warnings.iter().any(|one| one.kind == WarningKind::UnconfirmedCopy));
            let remedy = match unreachable.is_empty() {
                _ if !copies.is_empty() => "End the wait of the node whose data directory is a copy; see its warning.",
                true => {
                    "If this lasts more than a few seconds, check that the nodes can reach each other's peer ports."
                }
                false => {
                    "Start the unreachable nodes with their existing data. If they are lost, use `dkc-server salvage`."
                }
            };
            self.add(Severity::Critical, text, remedy);
        }

        let secret = if is_rotation_unfinished(&self.survey.nodes) { " --secret new.secret" } else { "" };
        if let Some(first) = unreachable.first() {
            let remedy = match unreachable.len() {
                _ if leaderless.count > 0 => {
                    "Check the processes, their logs, and the client and peer ports.".to_owned()
                }
                1 => format!(
                    "Start it, or check the network. If its disk is lost, replace it: \
                     `dkc-server invite --replaces {first}{secret}`"
                ),
                _ => "Start them, or check the network. `dkc node list` shows when they will be replaced.".to_owned(),
            };
            let text = format!("{} {} unreachable.", name_nodes("Node", &unreachable), is(unreachable.len()));
            self.add(Severity::Warning, text, &remedy);
        }

        // The leaders report which of their followers have lost data.
        let lost = shards.values().flatten().flat_map(|(_, leader)| &leader.peers).filter(|peer| peer.is_lost);
        let lost: BTreeSet<NodeId> = lost.map(|peer| peer.place.node).collect();
        let lost = self.survey.nodes.iter().filter(|node| lost.contains(&node.node));
        let lost: BTreeSet<NodeNumber> = lost.map(|node| node.number).collect();
        if let Some(first) = lost.first() {
            let text = format!("{} {} lost acknowledged data.", name_nodes("Node", &lost), has(lost.len()));
            self.add(
                Severity::Warning,
                text,
                &format!("Stop it, and replace it: `dkc-server invite --replaces {first}{secret}`"),
            );
        }

        self.cut_off(shards);
        let lacking = self.survey.shards_under_replicated();
        if lacking > 0 {
            let text = format!("{lacking} of {} shards {} under-replicated.", shards.len(), is(lacking));
            self.add(
                Severity::Warning,
                text,
                "Do not stop another node. `dkc node list` shows the progress of the repair.",
            );
        }
    }

    /// Nodes that reply to this client, and to no leader. With a wrong MTU, even a TLS handshake may be too large.
    fn cut_off(&mut self, shards: &BTreeMap<ShardId, Leader<'_>>) {
        let peers = shards.values().flatten().flat_map(|(_, leader)| &leader.peers);
        let mut silent: BTreeSet<NodeId> = peers.clone().map(|peer| peer.place.node).collect();
        for peer in peers.filter(|peer| peer.is_present() || peer.is_lost) {
            silent.remove(&peer.place.node);
        }

        let nodes = self.survey.nodes.iter().filter(|node| node.status.is_ok() && silent.contains(&node.node));
        let numbers: BTreeSet<NodeNumber> = nodes.map(|node| node.number).collect();
        if !numbers.is_empty() {
            let text = format!("No leader can reach {}, although this client can.", name_nodes("node", &numbers));
            self.add(
                Severity::Warning,
                text,
                "Do not stop another node. Check the peer ports and the MTU between the nodes.",
            );
        }
    }

    /// Nodes that only this client cannot reach. That is more than a notice: their warnings are unknown, and one of
    /// them may have stopped a moment ago.
    fn own_network(&mut self) {
        let running = self.survey.reached_only_by_cluster();
        let nodes = self.survey.nodes.iter().filter(|node| running.contains(&node.node));
        let numbers: BTreeSet<NodeNumber> = nodes.map(|node| node.number).collect();
        if numbers.is_empty() {
            return;
        }

        let them = if numbers.len() == 1 { "it" } else { "them" };
        let names = name_nodes("Node", &numbers);
        let text = format!("{names} cannot be reached from here; the cluster has recently reached {them}.");
        self.add(
            Severity::Warning,
            text,
            &format!("To check {them}, run `dkc status` on a host that can reach all nodes."),
        );
    }

    fn sessions(&mut self, meta: Leader<'_>) {
        let Some((_, meta)) = meta.filter(|(_, meta)| meta.lacks_sessions_soon()) else { return };
        let (severity, when) = if meta.sessions < meta.sessions_max {
            (Severity::Notice, "will soon be")
        } else {
            (Severity::Warning, "are")
        };
        let text =
            format!("{} of {} sessions are open, so new clients {when} refused.", meta.sessions, meta.sessions_max);
        self.add(severity, text, "Each client should open one session, and close it when done.");
    }

    /// A team may stay near its quota for months. That must not block the scripts that wait for health.
    fn quotas(&mut self) {
        for QuotaReport { node, usage } in self.quotas {
            let name = format!("The memory quota of {}", usage.quota.pattern);
            if usage.is_reached() {
                let text = format!("{name} is exhausted on node {node}, so new keys and event ids are refused.");
                self.add(Severity::Warning, text, QUOTA_REMEDY);
            } else if usage.is_almost_reached() {
                self.add(Severity::Notice, format!("{name} is almost exhausted on node {node}."), QUOTA_REMEDY);
            }
        }
    }

    fn disks(&mut self) {
        let mut check = |severity, test: fn(&StoreStatus) -> bool, what: &str, remedy| {
            let numbers = self.nodes_where(test);
            if !numbers.is_empty() {
                self.add(severity, format!("{}: {what}.", name_nodes("Node", &numbers)), remedy);
            }
        };
        check(Severity::Warning, |store| store.disk_full, "the disk is full", "Free or add space.");
        check(Severity::Warning, StoreStatus::is_log_stalled, "log writes have stalled", "Check the disk.");
        let has_failed = |store: &StoreStatus| !store.checkpoints.last_failure.is_empty();
        check(Severity::Notice, has_failed, "the last checkpoint failed", "`dkc status` shows the cause.");
        let remedy = "Move the data directory to a disk.";
        check(Severity::Notice, |store| store.log_in_memory, "the log is in memory, so a reboot loses it", remedy);
    }

    /// Changes of the whole cluster that an operator has begun and not finished.
    fn procedures(&mut self) {
        if is_protection_undone(&self.survey.nodes) {
            let open = self.nodes_where(|store| store.ports != PortsStatus::Secure);
            let text = format!("Anyone who can connect to {} can change the whole cluster.", name_nodes("node", &open));
            self.add(Severity::Warning, text, "Restart without `--insecure`, or with `--tls always` on loopback.");
        }
        if is_rotation_unfinished(&self.survey.nodes) {
            let remedy = match self.survey.nodes.iter().all(|node| node.status.is_ok()) {
                true => "Complete the add, use and prune steps of `dkc-server secret` on all nodes.",
                false => "Start or replace the unreachable nodes before you stop a node for the next step.",
            };
            self.add(Severity::Warning, "The secret rotation is not finished.".into(), remedy);
        }
        if let Some((level, newest)) = self.survey.unfinished_upgrade() {
            let text = format!("The upgrade is not finished: the format level is {level} of {newest}.");
            self.add(Severity::Notice, text, "Once all nodes run the new version, run `dkc cluster finalize`.");
        }
    }

    /// The warnings of the stores. Equal ones of several nodes are one finding.
    fn warnings(&mut self, shards: &BTreeMap<ShardId, Leader<'_>>, leaderless: Leaderless) {
        let is_known = |kind| match kind {
            WarningKind::Leaderless => leaderless.count > 0,
            WarningKind::UnderReplicated => shards.values().flatten().any(|(_, leader)| leader.is_under_replicated()),
            // The node that warns may have refused to give its figures.
            WarningKind::MemoryQuota => self.quotas.iter().any(|report| report.usage.is_almost_reached()),
            _ => false,
        };
        let mut warned = BTreeMap::<(WarningKind, &str), BTreeSet<NodeNumber>>::new();
        for (number, store) in stores(&self.survey.nodes) {
            for warning in store.warnings.iter().filter(|warning| !is_known(warning.kind)) {
                warned.entry((warning.kind, &warning.text)).or_default().insert(number);
            }
        }
        for ((kind, text), numbers) in warned {
            let text = format!("{}: {}", name_nodes("Node", &numbers), escape(text.as_bytes()));
            self.add(self.survey.severity_of(kind), text, "");
        }
    }

    fn nodes_where(&self, test: fn(&StoreStatus) -> bool) -> BTreeSet<NodeNumber> {
        stores(&self.survey.nodes).filter(|(_, store)| test(store)).map(|(number, _)| number).collect()
    }
}

/// Such as `node 2`, or `nodes 2, 3 and 5`.
fn name_nodes(noun: &str, numbers: &BTreeSet<NodeNumber>) -> String {
    let mut names: Vec<String> = numbers.iter().take(NODES_NAMED_MAX).map(ToString::to_string).collect();
    let last = match numbers.len() - names.len() {
        0 => names.pop().unwrap_or_default(),
        more => format!("{more} more"),
    };
    if names.is_empty() { format!("{noun} {last}") } else { format!("{noun}s {} and {last}", names.join(", ")) }
}

fn is(count: usize) -> &'static str {
    if count == 1 { "is" } else { "are" }
}

fn has(count: usize) -> &'static str {
    if count == 1 { "has" } else { "have" }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ClientError;
    use dkc_types::cluster::{NodeDescription, NodeStatus};
    use dkc_types::ids::StoreId;
    use dkc_types::quota::{QuotaSize, QuotaUse};
    use dkc_types::status::PeerStatus;
    use dkc_types::warning::Warning;

    /// Node 1 of three leads both shards, until `change` says otherwise.
    fn health(unreachable: &[u32], change: impl Fn(&mut StoreStatus)) -> Health {
        Health::of(&survey(unreachable, change))
    }

    fn survey(unreachable: &[u32], change: impl Fn(&mut StoreStatus)) -> Survey {
        let leader = |shard| {
            let peers = vec![PeerStatus::default(); 2];
            ShardStatus { shard: ShardId(shard), role: "leader".into(), peers, ..ShardStatus::default() }
        };
        let node = |number: u32| {
            let mut store = StoreStatus::default();
            if number == 1 {
                store.shards = vec![leader(0), leader(1)];
                change(&mut store);
            }
            let status = match unreachable.contains(&number) {
                true => Err(ClientError::Unreachable { reason: "refused".into() }),
                false => Ok(Status { stores: vec![store], ..Status::default() }),
            };
            NodeReport { number: NodeNumber(number), node: NodeId(number.into()), address: String::new(), status }
        };
        Survey { nodes: (1..=3).map(node).collect(), shards: vec![ShardId(1)], status: None }
    }

    fn texts(health: &Health) -> Vec<&str> {
        health.findings.iter().map(|finding| &finding.text[..]).collect()
    }

    #[test]
    fn a_lost_node_is_a_warning_and_a_lost_majority_is_critical() {
        let healthy = health(&[], |_| {});
        assert_eq!(healthy.summary, "All 2 shards have a leader; 3 of 3 nodes are reachable");
        assert!(healthy.is_healthy() && healthy.findings.is_empty());

        let degraded = health(&[3], |store| {
            store.shards[1].peers[1].silent_micros = u64::MAX;
            store.warnings.push(Warning { kind: WarningKind::UnderReplicated, text: "the same again".into() });
        });
        assert_eq!(texts(&degraded), ["Node 3 is unreachable.", "1 of 2 shards is under-replicated."]);
        assert!(!degraded.is_healthy() && degraded.findings[0].remedy.contains("--replaces 3"));

        let stopped = health(&[2, 3], |store| store.shards.clear());
        assert_eq!(stopped.summary, "2 of 2 shards have no leader; 1 of 3 nodes is reachable");
        assert_eq!(
            (stopped.findings[0].severity, texts(&stopped)[1]),
            (Severity::Critical, "Nodes 2 and 3 are unreachable.")
        );
        assert!(stopped.findings.iter().all(|finding| !finding.remedy.contains("--replaces")), "that needs a majority");
    }

    #[test]
    fn running_nodes_without_leaders_point_to_the_peer_ports() {
        assert!(health(&[], |store| store.shards.clear()).findings[0].remedy.contains("peer ports"));
    }

    #[test]
    fn a_sick_node_is_a_warning_and_stalled_commits_are_critical() {
        let severity =
            |kind| health(&[], |store| store.warnings.push(Warning { kind, text: String::new() })).findings[0].severity;
        assert_eq!(severity(WarningKind::HeldBack), Severity::Notice);
        assert_eq!(severity(WarningKind::SickNode), Severity::Warning);
        assert_eq!(severity(WarningKind::CommitsStalled), Severity::Critical);
    }

    #[test]
    fn a_running_node_is_named_if_no_leader_reaches_it() {
        let is_named = |unreachable: &[u32], silent_shards: usize| {
            let health = health(unreachable, |store| {
                store.shards.iter_mut().for_each(|shard| shard.peers[1].place.node = NodeId(3));
                store.shards[..silent_shards].iter_mut().for_each(|shard| shard.peers[1].silent_micros = u64::MAX);
            });
            texts(&health)[0] == "No leader can reach node 3, although this client can."
        };
        assert_eq!([is_named(&[], 2), is_named(&[], 1), is_named(&[3], 2)], [true, false, false]);
    }

    #[test]
    fn a_quota_is_a_notice_from_seven_eighths_on_and_a_warning_when_it_is_reached() {
        let warning = Warning { kind: WarningKind::MemoryQuota, text: "the same again".into() };
        let survey = survey(&[], |store| store.warnings.push(warning.clone()));
        let health = |used_bytes| {
            let pattern = "ads\u{202e}*".parse().expect("a pattern");
            let usage = QuotaUse::new(pattern, QuotaSize::Bytes(800), StoreId(0), used_bytes, 800);
            Health::with_quotas(&survey, &BTreeSet::new(), &[QuotaReport::new(NodeNumber(2), usage)])
        };
        assert_eq!(texts(&health(699)), ["Node 1: the same again"], "these figures do not explain the warning");
        assert!(health(799).is_healthy() && !health(800).is_healthy());
        assert_eq!(texts(&health(700)), [r#"The memory quota of "ads\u{202e}*" is almost exhausted on node 2."#]);
        assert!(texts(&health(800))[0].ends_with("is exhausted on node 2, so new keys and event ids are refused."));
        assert!(!Health::of(&survey).is_healthy(), "without the figures, the quota may be reached");
    }

    #[test]
    fn a_majority_on_one_of_several_hosts_is_a_notice() {
        // Shard 0 is on nodes 1, 2 and 3, and shard 1 on nodes 1, 3 and 4.
        let health = |hosts: [&str; 4], is_voter: bool| {
            let mut survey = survey(&[], |store| {
                for (shard, followers) in store.shards.iter_mut().zip([[2, 3], [3, 4]]) {
                    for (peer, node) in shard.peers.iter_mut().zip(followers) {
                        (peer.place.node, peer.is_voter) = (NodeId(node), is_voter);
                    }
                }
            });
            survey.nodes[0].status.as_mut().expect("reachable").node = NodeId(1);
            let node = |(node, host): (u64, &str)| {
                let peers = format!("{host}:{}", 8400 + node);
                let description = NodeDescription { node: NodeId(node), peers, ..NodeDescription::default() };
                NodeStatus { description, ..NodeStatus::default() }
            };
            let nodes = (1..).zip(hosts).map(node).collect();
            survey.status = Some(ClusterStatus { nodes, ..ClusterStatus::default() });
            Health::of(&survey)
        };
        let shared = health(["db1", "db2", "db3", "DB1"], true);
        assert!(shared.is_healthy());
        assert_eq!(
            texts(&shared),
            ["The loss of host db1 would stop 1 of 2 shards, because it holds a majority of their replicas."]
        );
        for hosts in [["db1", "db2", "db3", "db2"], ["db1"; 4], ["127.0.0.1", "localhost", "[::1]", "127.0.0.1"]] {
            assert_eq!(health(hosts, true).findings, [], "{hosts:?}");
        }
        assert_eq!(health(["db1", "db2", "db3", "db1"], false).findings, [], "learners are no part of a majority");
    }

    #[test]
    fn nodes_without_a_zone_are_a_notice_if_others_have_one() {
        let health = |zones: [&str; 3], last: NodeState| {
            let node = |(number, zone): (u32, &str)| NodeStatus {
                number: NodeNumber(number),
                description: NodeDescription { zone: zone.into(), ..NodeDescription::default() },
                state: if number == 3 { last } else { NodeState::Active },
                ..NodeStatus::default()
            };
            let status = ClusterStatus { nodes: (1..).zip(zones).map(node).collect(), ..ClusterStatus::default() };
            Health::of(&Survey { status: Some(status), ..survey(&[], |_| {}) })
        };
        let mixed = health(["", "a", ""], NodeState::Active);
        assert!(mixed.is_healthy() && texts(&mixed)[0].starts_with("Nodes 1 and 3 have no zone"), "{mixed:?}");
        assert!(texts(&health(["a", "", "c"], NodeState::Active))[0].starts_with("Node 2 has no zone"));
        for (zones, last) in [
            (["", "", ""], NodeState::Active),
            (["a", "b", "c"], NodeState::Active),
            (["a", "b", ""], NodeState::Leaving),
            (["", "", "c"], NodeState::Removed),
        ] {
            assert_eq!(health(zones, last).findings, [], "{zones:?}");
        }
    }

    #[test]
    fn the_meta_shard_needs_a_leader_too() {
        let health = health(&[], |store| drop(store.shards.remove(0)));
        assert_eq!(texts(&health), ["Shard 0 has no leader, so clients cannot open sessions."]);
    }

    #[test]
    fn notices_come_last_and_texts_of_servers_are_escaped() {
        assert!(health(&[], |store| store.log_in_memory = true).is_healthy());
        let health = health(&[], |store| {
            store.log_in_memory = true;
            store.warnings.push(Warning { kind: WarningKind::MemoryFull, text: "full\u{202e}".into() });
        });
        assert_eq!(
            texts(&health),
            ["Node 1: full\\xe2\\x80\\xae", "Node 1: the log is in memory, so a reboot loses it."]
        );
        assert_eq!(name_nodes("node", &(1..=9).map(NodeNumber).collect()), "nodes 1, 2, 3, 4, 5 and 4 more");
    }

    #[test]
    fn a_node_that_is_lost_during_a_rotation_is_replaced_first() {
        let health = health(&[3], |store| store.secret_fingerprints = vec!["a".into(), "b".into()]);
        assert!(health.findings[0].remedy.contains("--replaces 3 --secret"));
        assert!(health.findings[1].remedy.starts_with("Start or replace"));
    }
}
