//! The connection and the client for requests before and after a run.

use crate::plan::Plan;
use dkc::client::blocking::{Client, Connection, Survey, survey_with};
use dkc::client::{ClientError, Options};
use dkc::wire::client::Welcome;
use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

const RECONNECT_PAUSE: Duration = Duration::from_millis(50);

/// Connects to the first endpoint of `options` that replies. Each has the plan's timeout for connecting.
///
/// # Errors
/// No server could be reached, or it refused the connection.
pub(crate) fn connect(plan: &Plan, options: &Options) -> Result<Connection, ClientError> {
    let mut connection =
        Connection::open(&options.clone().timeout(plan.dial_timeout * options.endpoints().len() as u32))?;
    connection.set_timeout(plan.timeout);
    Ok(connection)
}

/// Reads the status of all nodes, beginning at the node of a connection.
///
/// # Errors
/// That node does not reply any more.
pub(crate) fn survey(plan: &Plan, connection: &Connection) -> Result<Survey, ClientError> {
    survey_with(&plan.options.clone().with_endpoints(&[connection.endpoint().to_owned()]).timeout(plan.dial_timeout))
}

/// The map of a welcome, with the leaders that the nodes report. A welcome has only hints: a store without a replica of
/// a shard learns of its new leader when it forwards a request, so on an idle cluster it may never learn.
pub(crate) fn with_present_leaders(welcome: &Welcome, survey: &Survey) -> Welcome {
    let (mut map, mut leaders) = (welcome.clone(), BTreeMap::new());
    for status in survey.statuses() {
        for store in &status.stores {
            for replica in store.shards.iter().filter(|replica| replica.role == "leader") {
                // A deposed leader may not know that yet, so the highest term wins.
                let leader = (replica.term, status.node, store.store);
                let known = leaders.entry(replica.shard).or_insert(leader);
                *known = leader.max(*known);
            }
        }
    }
    for range in &mut map.shards {
        if let Some(&(_, node, store)) = leaders.get(&range.shard) {
            (range.node, range.store) = (node, store);
        }
    }
    map
}

/// A client for the plan's namespace. Unlike a connection, it retries until the plan's timeout.
pub(crate) fn client(plan: &Plan) -> Client {
    let mut client = Client::with_options(&plan.options.clone().timeout(plan.timeout));
    client.select(plan.namespace.scope());
    client
}

/// Connects again. The server may be restarting, so this retries for as long as it would wait for a reply.
///
/// # Errors
/// The error of the last attempt.
pub(crate) fn reconnect(plan: &Plan) -> Result<Connection, ClientError> {
    let deadline = Instant::now() + plan.timeout;
    loop {
        match connect(plan, &plan.options) {
            // There is no notification when a server begins to listen.
            Err(ClientError::Unreachable { .. }) if Instant::now() < deadline => thread::sleep(RECONNECT_PAUSE),
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dkc::client::blocking::NodeReport;
    use dkc::types::ids::{NodeId, NodeNumber, ShardId, StoreId, Term};
    use dkc::types::status::{ShardStatus, StoreStatus};
    use dkc::wire::client::Status;

    #[test]
    fn reported_leaders_replace_the_hints_of_a_welcome() {
        let store = |(store, shard, role, term): (u16, u32, &str, u64)| {
            let (shard, role, term) = (ShardId(shard), role.to_owned(), Term(term));
            let shards = vec![ShardStatus { shard, role, term, ..ShardStatus::default() }];
            StoreStatus { store: StoreId(store), shards, ..StoreStatus::default() }
        };
        let stores = [(1, 1, "leader", 5), (2, 1, "leader", 4), (3, 2, "follower", 9)].map(store).into();
        let status = Ok(Status { node: NodeId(1), stores, ..Status::default() });
        let node = NodeReport { number: NodeNumber(1), node: NodeId(1), address: String::new(), status };
        let survey = Survey { nodes: vec![node], shards: Vec::new(), status: None };
        let welcome = crate::load::owners::tests::welcome;
        assert_eq!(with_present_leaders(&welcome(&[0, 0], 4), &survey), welcome(&[1, 0], 4));
    }
}
