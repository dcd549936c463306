//! Warns before a run about what it leaves behind: its keys, event ids and token buckets stay in the server, which may
//! already contain counts that somebody needs.

use crate::control;
use crate::load::mix::Operation;
use crate::plan::{LoopKind, Plan, Until};
use dkc::client::blocking::Survey;
use dkc::types::units::show_micros;
use std::collections::BTreeMap;
use std::io::{self, BufRead, IsTerminal, Write};

/// The memory of an event id on one replica, whatever its length. `dkc-bench events` measures it.
const ID_MEMORY_BYTES: u64 = 39;

/// Prints what the run may add. If the server already has keys and a person is at the terminal, asks for
/// confirmation. Scripts are not asked. Returns whether the run may start.
///
/// # Errors
/// The server cannot be reached, or does not report its status.
pub(crate) fn ask(plan: &Plan, is_given: bool) -> anyhow::Result<bool> {
    if !plan.mix.writes() {
        return Ok(true);
    }
    let connection = control::connect(plan, &plan.options)?;
    let (endpoint, keys) = (connection.endpoint().to_owned(), keys_of(&control::survey(plan, &connection)?));
    drop(connection);
    let is_asked = !is_given && io::stdin().is_terminal() && io::stderr().is_terminal();
    let answers = is_asked.then(|| io::stdin().lock());
    Ok(decide(&notice(plan, &endpoint, keys), keys, answers, &mut io::stderr())?)
}

/// The number of keys in a cluster. Each shard has replicas on some of the nodes; one that lags may have fewer keys.
fn keys_of(cluster: &Survey) -> u64 {
    let mut keys = BTreeMap::new();
    let statuses = cluster.nodes.iter().filter_map(|node| node.status.as_ref().ok());
    for shard in statuses.flat_map(|status| &status.stores).flat_map(|store| &store.shards) {
        let most = keys.entry(shard.shard).or_insert(0);
        *most = shard.keys.max(*most);
    }
    keys.values().sum()
}

/// One line for each kind of data that stays. The cluster at `endpoint` has `there` keys now.
fn notice(plan: &Plan, endpoint: &str, there: u64) -> Vec<String> {
    let place = match plan.namespace.name.as_str() {
        "" => format!("{endpoint}, which has {there} keys now"),
        name => format!("the namespace {name:?} of {endpoint}, which has {there} keys now in all namespaces"),
    };
    let mut lines = Vec::new();
    if plan.mix.counts() {
        let periods = if plan.namespace.periods.is_some() { "in each period, " } else { "" };
        lines.push(format!("{periods}up to {} keys of this run stay in {place}", plan.keys));
    }

    // Ids are not bounded by the keys, so they can take far more memory.
    if plan.mix.has(Operation::Event) {
        let ttl = show_micros(u64::from(plan.event_ids.ttl_seconds) * 1_000_000);
        let total = match ids_kept(plan) {
            Some(ids) => format!("{} MB for this run", (ids * ID_MEMORY_BYTES as f64 / 1e6).ceil()),
            None => format!("{ID_MEMORY_BYTES} MB per million events; --rate limits that"),
        };
        lines.push(format!(
            "each event id takes about {ID_MEMORY_BYTES} bytes of memory on each replica, for {ttl} (--id-ttl): {total}"
        ));
    }

    if plan.mix.has(Operation::Throttle) {
        lines.push(format!("until they are full again, up to {} token buckets stay in {place}", plan.keys));
    }
    lines
}

/// About how many ids servers keep at the same time. `None` if that depends on their speed.
fn ids_kept(plan: &Plan) -> Option<f64> {
    let LoopKind::Open { rate, .. } = plan.loop_kind else { return None };
    let (rate, batch, warmup) = (rate as f64, plan.batch as f64, plan.warmup.as_secs_f64());
    let seconds = match plan.until {
        Until::Elapsed(duration) => warmup + duration.as_secs_f64(),
        Until::Requests(requests) => warmup + requests as f64 / rate,
        Until::Exhausted => plan.keys as f64 / batch / rate,
    };
    Some(rate * batch * plan.mix.share(Operation::Event) * seconds.min(plan.event_ids.ttl_seconds.into()))
}

fn decide(notice: &[String], there: u64, answers: Option<impl BufRead>, out: &mut impl Write) -> io::Result<bool> {
    notice.iter().try_for_each(|line| writeln!(out, "dkc-bench: {line}"))?;
    let Some(mut answers) = answers.filter(|_| there > 0) else { return Ok(true) };
    write!(out, "The server already has keys. Add test data to it anyway, and continue? [y/N]: ")?;
    out.flush()?;
    let mut answer = String::new();
    answers.read_line(&mut answer)?;
    let goes_on = ["y", "yes"].contains(&answer.trim().to_lowercase().as_str());
    if !goes_on {
        writeln!(
            out,
            "dkc-bench: nothing was sent. To start a separate server: dkc-server --listen 127.0.0.1:7500 --data-dir bench-data, and \
             --endpoints 127.0.0.1:7500 here"
        )?;
    }
    Ok(goes_on)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dkc::client::ClientError;
    use dkc::client::blocking::NodeReport;
    use dkc::types::ids::{NodeId, NodeNumber, ShardId};
    use dkc::types::status::{ShardStatus, StoreStatus};
    use dkc::wire::client::Status;

    #[test]
    fn the_keys_of_all_nodes_count_and_those_of_replicas_once() {
        let node = |node, shards: &[(u32, u64)]| {
            let shard = |&(shard, keys)| ShardStatus { shard: ShardId(shard), keys, ..ShardStatus::default() };
            let store = StoreStatus { shards: shards.iter().map(shard).collect(), ..StoreStatus::default() };
            let status = Ok(Status { stores: vec![store], ..Status::default() });
            NodeReport { number: NodeNumber(node as u32), node: NodeId(node), address: String::new(), status }
        };
        let mut nodes = vec![node(1, &[(1, 0)]), node(2, &[(2, 5), (3, 7)]), node(3, &[(3, 6), (2, 5)])];
        let status = Err(ClientError::Unreachable { reason: "stopped".to_owned() });
        nodes.push(NodeReport { number: NodeNumber(4), node: NodeId(4), address: String::new(), status });
        assert_eq!(keys_of(&Survey { nodes, shards: Vec::new(), status: None }), 12);
    }

    #[test]
    fn confirmation_is_needed_only_for_interactive_runs_on_servers_with_data() {
        let decided = |there, answer: Option<&str>| {
            let mut out = Vec::new();
            let notice = notice(&Plan::parse(&["--keys", "1000"]).expect("valid"), "a:1", there);
            let goes_on = decide(&notice, there, answer.map(str::as_bytes), &mut out).expect("a Vec takes everything");
            let text = String::from_utf8(out).expect("text");
            assert!(text.contains("up to 1000 keys of this run stay in a:1"), "{text}");
            (goes_on, text.contains("and continue?"))
        };
        assert_eq!(decided(7, None), (true, false), "a script");
        assert_eq!(decided(0, Some("")), (true, false), "a new server");
        assert_eq!(decided(7, Some("y\n")), (true, true));
        for answer in ["n\n", "\n", ""] {
            assert_eq!(decided(7, Some(answer)), (false, true), "{answer:?}");
        }
    }

    #[test]
    fn the_notice_names_all_that_stays_and_the_memory_of_ids() {
        let notice = |line: &str| notice(&Plan::parse(&line.split(' ').collect::<Vec<_>>()).expect("valid"), "a:1", 7);
        assert_eq!(
            notice("--mix event=1,throttle=1 --keys 5 -n a\u{1b}"),
            [
                "up to 5 keys of this run stay in the namespace \"a\\u{1b}\" of a:1, which has 7 keys now in all \
                 namespaces",
                "each event id takes about 39 bytes of memory on each replica, for 1m (--id-ttl): 39 MB per \
                 million events; --rate limits that",
                "until they are full again, up to 5 token buckets stay in the namespace \"a\\u{1b}\" of a:1, which has \
                 7 keys now in all namespaces",
            ]
        );
        assert_eq!(notice("--op throttle").len(), 1);

        // A million events a second.
        for (flags, total) in [("--seconds 9", 390), ("--requests 2000", 78), ("--seconds 500 --id-ttl 20", 780)] {
            let lines = notice(&format!("--mix event=1,get=1 --rate 2000 --batch 1000 {flags}"));
            assert!(lines[1].ends_with(&format!(": {total} MB for this run")), "{lines:?}");
        }
    }
}
