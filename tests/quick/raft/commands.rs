//! The commands of the scripts.
//!
//! ```text
//! cluster voters=1-2-3 [learners=4] [batch=1] [term=N] [commit=N] [1=1-1-2 …]   replicas, whose logs have these terms
//! tick ID            advances the clock to the next deadline of this replica, and handles it
//! campaign ID        does that, and expects the replica to ask for votes
//! elect ID           campaign, then settle, and expects it to lead
//! sync ID [records=N]        its log records become durable: all, or the next N
//! deliver [from=ID] [to=ID] [count=N]        messages in transit arrive, oldest first
//! repeat [from=ID] [to=ID]   the oldest message arrives, and stays in transit (a duplicate)
//! lose [from=ID] [to=ID]     messages in transit are lost
//! hold [from=ID] [to=ID], release    delays the oldest message / puts delayed messages back, after all others
//! settle             everything becomes durable and arrives, until nothing is left to do
//! cut ID … / heal    cuts these replicas off from the others / repairs all links
//! propose ID TEXT, read ID NUMBER, transfer ID TO
//! stall ID, goes-on ID       its disk stalls / works again
//! fill ID, empty ID          its disk is full / has room again
//! wait MILLISECONDS  advances the clock, and handles no deadline
//! age ID             how old its state may be, as a local read would be told
//! change ID add=NODE | voters=1-2 | remove=ID | follow=REVISION      a membership change
//! crash ID [keep=N]  stops its process; of the records that are not durable only the first N survive
//! start ID           starts it again
//! wipe ID            crash, and its disk is replaced by an empty one
//! forget ID          removes all applied entries from its memory
//! status, config ID, waiting         the state of all replicas / a configuration / the messages in transit
//! ```

use std::error::Error;
use std::fmt::Write as _;

use dkc::raft::Envelope;
use dkc::raft::configuration::Change;
use dkc::types::ids::{Micros, ReplicaId, Revision};
use goldenscript::{Command, Context, Runner};

use super::cluster::{Cluster, Node, configuration, configuration_text, envelope_text, location};

type Outcome<T> = Result<T, Box<dyn Error>>;

/// Rounds after which `settle` gives up.
const ROUNDS_MAX: usize = 200;

#[derive(Default)]
pub(crate) struct Script {
    cluster: Cluster,
    /// Messages that are delayed by `hold`.
    held: Vec<Envelope>,
}

impl Runner for Script {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Outcome<String> {
        self.cluster.out.clear();
        self.act(command)?;
        Ok(std::mem::take(&mut self.cluster.out))
    }
}

fn numbers(list: &str) -> Outcome<Vec<u64>> {
    let numbers: Result<Vec<u64>, _> = list.split('-').filter(|one| !one.is_empty()).map(str::parse).collect();
    Ok(numbers?)
}

/// How old the state of a replica may be.
fn age_text(cluster: &mut Cluster, id: u64) -> String {
    let (now, applied) = (cluster.now, cluster.group(id).applied());
    match cluster.group(id).caught_up_at(now) {
        Some(at) => format!("{id} has {applied}, which was all {} ms ago\n", (now.0 - at.0) / 1_000),
        None => format!("{id} has {applied}, and does not know how old that is\n"),
    }
}

impl Script {
    fn act(&mut self, command: &Command) -> Outcome<()> {
        let mut args = command.consume_args();
        let from: Option<u64> = args.take_key("from").map(str::parse).transpose()?;
        let to: Option<u64> = args.take_key("to").map(str::parse).transpose()?;
        let count: usize = args.take_key("count").map_or(Ok(usize::MAX), str::parse)?;
        let records: usize = args.take_key("records").map_or(Ok(usize::MAX), str::parse)?;
        let keep: usize = args.take_key("keep").map_or(Ok(0), str::parse)?;
        let is_it = |envelope: &Envelope| {
            from.is_none_or(|from| envelope.from.0 == from) && to.is_none_or(|to| envelope.to.0 == to)
        };
        let cluster = &mut self.cluster;
        match command.name.as_str() {
            "cluster" => return self.begin(command),
            "settle" => return self.settle(),
            "deliver" => {
                for _ in 0..count.min(cluster.network.iter().filter(|envelope| is_it(envelope)).count()) {
                    let position = cluster.network.iter().position(is_it).ok_or("nothing to deliver")?;
                    let envelope = cluster.network.remove(position).ok_or("nothing to deliver")?;
                    cluster.deliver(envelope);
                }
                return Ok(());
            }
            "repeat" => {
                let envelope =
                    cluster.network.iter().find(|envelope| is_it(envelope)).ok_or("nothing to repeat")?.clone();
                cluster.deliver(envelope);
                return Ok(());
            }
            "lose" => {
                cluster.network.retain(|envelope| !is_it(envelope));
                return Ok(());
            }
            "hold" => {
                let position = cluster.network.iter().position(is_it).ok_or("nothing to hold")?;
                self.held.extend(cluster.network.remove(position));
                return Ok(());
            }
            "release" => {
                cluster.network.extend(self.held.drain(..));
                return Ok(());
            }
            "waiting" => {
                for envelope in &cluster.network {
                    writeln!(cluster.out, "{}", envelope_text(envelope))?;
                }
                return Ok(());
            }
            "heal" => {
                cluster.cut.clear();
                return Ok(());
            }
            "status" => {
                cluster.out = cluster.status();
                return Ok(());
            }
            "cut" => {
                let mut apart = Vec::new();
                while let Some(id) = args.next_pos() {
                    apart.push(id.parse::<u64>()?);
                }
                let all: Vec<u64> = cluster.nodes.keys().copied().collect();
                for &one in &apart {
                    for &other in all.iter().filter(|other| !apart.contains(other)) {
                        cluster.cut.extend([(one, other), (other, one)]);
                    }
                }
                return Ok(());
            }
            _ => {}
        }
        let id: u64 = args.next_pos().ok_or("which replica?")?.parse()?;
        let rest = args.next_pos().map(str::to_owned);
        match command.name.as_str() {
            "tick" => self.tick(id),
            "campaign" => self.campaign(id)?,
            "elect" => {
                self.campaign(id)?;
                self.settle()?;
                if !self.cluster.group(id).is_leader() {
                    return Err("it does not lead".into());
                }
            }
            "sync" => cluster.sync(id, records),
            "propose" => {
                let payload = rest.ok_or("what?")?.into_bytes();
                cluster.with(id, |group, effects| group.propose(payload, effects))?;
            }
            "read" => cluster.read(id, rest.ok_or("under what number?")?.parse()?)?,
            "transfer" => {
                let (now, to) = (cluster.now, ReplicaId(rest.ok_or("to whom?")?.parse()?));
                cluster.with(id, |group, _| group.transfer(now, to))?;
            }
            "stall" => cluster.nodes.get_mut(&id).ok_or("no such node")?.conditions.log_stalled = true,
            "goes-on" => cluster.nodes.get_mut(&id).ok_or("no such node")?.conditions.log_stalled = false,
            "fill" => cluster.nodes.get_mut(&id).ok_or("no such node")?.conditions.leads_last = true,
            "empty" => cluster.nodes.get_mut(&id).ok_or("no such node")?.conditions.leads_last = false,
            "wait" => cluster.now = cluster.now.plus(id * 1_000),
            "age" => cluster.out = age_text(cluster, id),
            "change" => {
                let change = if let Some(node) = args.take_key("add") {
                    Change::Add(location(node.parse()?))
                } else if let Some(voters) = args.take_key("voters") {
                    Change::Voters(numbers(voters)?.into_iter().map(ReplicaId).collect())
                } else if let Some(revision) = args.take_key("follow") {
                    Change::Follow(Revision(revision.parse()?))
                } else {
                    Change::Remove(ReplicaId(args.take_key("remove").ok_or("what?")?.parse()?))
                };
                cluster.change(id, &change)?;
            }
            "crash" => cluster.crash(id, keep),
            "start" => cluster.start(id, 0),
            "wipe" => cluster.wipe(id),
            "forget" => cluster.group(id).forget(0),
            "config" => cluster.out = configuration_text(cluster.group(id).current_configuration()) + "\n",
            other => return Err(format!("unknown command {other}").into()),
        }
        args.reject_next()
    }

    fn begin(&mut self, command: &Command) -> Outcome<()> {
        let mut args = command.consume_args();
        let voters = numbers(args.take_key("voters").ok_or("whose?")?)?;
        let learners = numbers(args.take_key("learners").unwrap_or_default())?;
        self.cluster = Cluster { now: Micros(1_000_000), batch: 64, ..Cluster::default() };
        if let Some(batch) = args.take_key("batch") {
            self.cluster.batch = batch.parse()?;
        }
        let term = args.take_key("term").map_or(Ok(0), str::parse)?;
        let commit = args.take_key("commit").map_or(Ok(0), str::parse)?;
        let configuration = configuration(&voters, &learners);
        for id in voters.iter().chain(&learners) {
            let terms = numbers(args.take_key(&id.to_string()).unwrap_or_default())?;
            self.cluster.add(*id, &configuration, &terms, (term, commit));
        }
        args.reject_next()
    }

    fn tick(&mut self, id: u64) {
        let cluster = &mut self.cluster;
        if let Some(deadline) = cluster.group(id).deadline() {
            cluster.now = cluster.now.max(deadline);
        }
        let (now, conditions) = (cluster.now, cluster.nodes[&id].conditions);
        cluster.with(id, |group, effects| group.tick(now, conditions, effects));
    }

    /// Advances the clock until the replica asks for votes. The other replicas do not handle their deadlines meanwhile.
    fn campaign(&mut self, id: u64) -> Outcome<()> {
        self.tick(id);
        if self.cluster.group(id).campaigns() { Ok(()) } else { Err("it does not campaign".into()) }
    }

    /// Everything becomes durable and arrives, until nothing is left to do.
    fn settle(&mut self) -> Outcome<()> {
        let cluster = &mut self.cluster;
        for _ in 0..ROUNDS_MAX {
            let ids: Vec<u64> =
                cluster.nodes.iter().filter(|(_, node)| node.group.is_some()).map(|(id, _)| *id).collect();
            ids.iter().for_each(|id| cluster.sync(*id, usize::MAX));
            let arriving: Vec<Envelope> = cluster.network.drain(..).collect();
            if arriving.is_empty() && !cluster.nodes.values().any(Node::has_unwritten) {
                return Ok(());
            }
            for envelope in arriving {
                cluster.deliver(envelope);
            }
        }
        Err("it never settles".into())
    }
}
