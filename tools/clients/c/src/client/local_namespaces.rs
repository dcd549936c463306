//! Finds the namespace of a local read without the meta shard, in one node's copy of the cluster state.
//!
//! That copy may be out of date. So no other request uses what it has, and only a lookup says that a name is missing.

use super::namespaces::{Named, Retry, scope_in};
use super::{Client, Pending};
use crate::outcome::Failure;
use crate::work::Start;
use dkc::client::core::{Answer, OpId};
use dkc::client::report::found_locally;
use dkc::client::{ClientError, ReadLocalState, Scope};

impl Client {
    /// Begins to find the namespace of a request that the cache cannot serve.
    pub(super) fn find_namespace(&mut self, mut pending: Box<Pending>, named: Named) {
        if !named.work.is_local_read() {
            return self.defer(pending, named);
        }
        let call = ReadLocalState::Namespace(named.name.clone()).into();
        let sent = self.send(call, Scope::default(), pending.deadline);
        pending.unsent_read = Some(Box::new(named));
        self.await_operation(sent, pending);
    }

    /// Sends a local read whose namespace the node has named. Otherwise the read waits for a lookup.
    pub(super) fn continue_local_read(&mut self, id: OpId, result: Result<Answer, ClientError>) {
        // The request stays in the map for now, so that a panic cannot lose it.
        let pending = self.in_flight.get_mut(&id).expect("it was found");
        let deadline = pending.deadline;
        let named = *pending.unsent_read.take().expect("it has its request");

        let sent = match found_locally(result) {
            Ok(Some(info)) if let Ok(scope) = scope_in(&info, named.at) => {
                let start = named.work.clone().start(&info, scope);
                self.local_namespaces.insert(info.namespace.name.clone(), self.just_read(info));
                Some(start.and_then(|Start { op, scope, .. }| self.send(op, scope, deadline)))
            }
            Ok(_) => None,
            Err(error) => Some(Err(error.into())),
        };

        let mut pending = self.in_flight.remove(&id).expect("it was found");
        if let Some(sent) = sent {
            // The node may have named a namespace that was dropped since.
            pending.retry = Some(Retry::new(&named.work, named.name.into(), named.at));
            self.await_operation(sent, pending);
        } else {
            self.defer(pending, named);
        }
    }

    /// Keeps a request until its operation ends, or ends it if that was not sent.
    fn await_operation(&mut self, sent: Result<OpId, Failure>, pending: Box<Pending>) {
        match sent {
            Ok(id) => self.keep_in_flight(id, pending),
            Err(failure) => {
                self.finish(&pending, failure.into());
                self.wake = true;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::abi::{LOCAL, Status};
    use crate::request::{Columns, Parameters, Request};
    use dkc::client::Options;
    use dkc::host::Server;
    use std::time::Duration;

    const KEY: Columns<'_> = Columns { keys: b"a", ends: &[1], deltas: None };

    /// Runs a request. Returns its status, and whether the meta shard was asked for its namespace.
    fn run(client: &mut Client, request: Result<Request<'_>, Failure>) -> (Status, bool) {
        let mut has_looked_up = false;
        client.enter(|client| {
            assert!(client.submit(request, 0).is_ok());
            while client.ready.is_empty() {
                has_looked_up |= client.lookup.is_some();
                client.polled.turn(None);
                client.collect();
            }
        });
        (client.take_result().expect("it has ended").status, has_looked_up)
    }

    #[test]
    fn a_local_read_needs_no_lookup_and_saves_none_for_a_write() {
        let server = Server::start();
        let open = || Client::new(&Options::new(&[server.endpoint()]).timeout(Duration::from_secs(60)), None);
        let within = |name| Parameters { namespace: Some(name), ..Parameters::default() };
        let local = |name| Parameters { flags: LOCAL, ..within(name) }.get(&KEY);
        let mut admin = open();
        run(&mut admin, within("usage").create_namespace(0, 0));

        let client = &mut open();
        assert_eq!(run(client, local("usage")), (Status::Ok, false));
        assert!(client.namespaces.is_empty() && client.local_namespaces.contains_key("usage"));
        assert_eq!(run(client, within("usage").increment(&KEY)), (Status::Ok, true));
        assert_eq!(run(client, local("missing")), (Status::Refused, true), "only the meta shard may say so");
        assert_eq!(client.bytes, 0);
    }
}
