//! Warns before a run about what it leaves behind: its keys stay in the server, which may already contain counts that
//! somebody needs.

use crate::control;
use crate::load::mix::Operation;
use crate::plan::Plan;
use dkc::client::blocking::{Survey, survey_with};
use std::collections::BTreeMap;
use std::io::{self, BufRead, IsTerminal, Write};

/// Prints how many keys the run may add. If the server already has keys and a person is at the terminal, asks for
/// confirmation. Scripts are not asked. Returns whether the run may start.
///
/// # Errors
/// The server cannot be reached, or does not report its status.
pub(crate) fn ask(plan: &Plan, is_given: bool) -> anyhow::Result<bool> {
    if !plan.mix.has(Operation::Increment) {
        return Ok(true);
    }
    let endpoint = control::connect(plan, &plan.options)?.endpoint().to_owned();
    let options = plan.options.clone().with_endpoints(std::slice::from_ref(&endpoint)).timeout(plan.dial_timeout);
    let keys = keys_of(&survey_with(&options)?);
    let is_asked = !is_given && io::stdin().is_terminal() && io::stderr().is_terminal();
    let answers = is_asked.then(|| io::stdin().lock());
    Ok(decide(&endpoint, keys, plan.keys, answers, &mut io::stderr())?)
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

fn decide(
    endpoint: &str,
    there: u64,
    added: u64,
    answers: Option<impl BufRead>,
    out: &mut impl Write,
) -> io::Result<bool> {
    writeln!(out, "dkc-bench: up to {added} keys of this run stay in {endpoint}, which has {there} keys now")?;
    let Some(mut answers) = answers.filter(|_| there > 0) else { return Ok(true) };
    write!(out, "The server already has keys. Add test data to it anyway, and go on? [y/N]: ")?;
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
    fn who_has_counted_something_is_asked_and_scripts_are_not() {
        let decided = |there, answer: Option<&str>| {
            let mut out = Vec::new();
            let goes_on =
                decide("a:1", there, 1_000, answer.map(str::as_bytes), &mut out).expect("a Vec takes everything");
            let text = String::from_utf8(out).expect("text");
            assert!(text.contains("up to 1000 keys of this run stay in a:1"), "{text}");
            (goes_on, text.contains("go on"))
        };
        assert_eq!(decided(7, None), (true, false), "a script");
        assert_eq!(decided(0, Some("")), (true, false), "a new server");
        assert_eq!(decided(7, Some("y\n")), (true, true));
        for answer in ["n\n", "\n", ""] {
            assert_eq!(decided(7, Some(answer)), (false, true), "{answer:?}");
        }
    }
}
