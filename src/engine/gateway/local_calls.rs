//! Calls that a gateway answers at once, from what it knows itself. They need no shard, and so no majority.

use super::Gateway;
use super::connections::ReplyContext;
use dkc_types::ids::NamespaceId;
use dkc_types::user::Right;
use dkc_wire::calls::hot_keys::{HotKey, HotKeyList, SampleKeys};
use dkc_wire::calls::local_state::{LocalState, ReadLocalState};
use dkc_wire::calls::{AnyControl, Payload};
use dkc_wire::client::Request;

impl Gateway {
    /// Checks a call like any other request, and replies. Returns the size of the reply.
    #[cold]
    pub(super) fn answer_local_call(&mut self, context: &mut ReplyContext, request: &Request<'_>) -> usize {
        let spec = request.spec();
        if !self.check_admission(context, request, &spec, spec.reply_bytes) {
            return 0;
        }
        context.is_read = true;

        let reply = match request {
            Request::Call(AnyControl::ReadLocalState(call)) => self.local_state(context, call).encode(),
            Request::Call(AnyControl::ReadUserLoad(_)) => self.connections.meter.busiest(self.now).encode(),
            Request::Call(AnyControl::SampleKeys(call)) => self.hot_keys(*call).encode(),
            _ => unreachable!("`Gateway::handle` passes only these calls"),
        };
        self.reply_to(context).send(|encoder, out, id| encoder.call_reply(out, id, &reply));
        reply.len()
    }

    fn hot_keys(&self, call: SampleKeys) -> HotKeyList {
        let sampling = self.sampler.node();
        if call.seconds > 0 {
            sampling.begin(self.now, u64::from(call.seconds) * 1_000_000);
        }

        // Requests for a namespace that does not exist reach no shard, and it has no name.
        let map = self.router.routes.map();
        let describe = |id: NamespaceId, key: Vec<u8>, requests| {
            let namespace = match id {
                NamespaceId::DEFAULT => None,
                _ => Some(self.view.namespaces.all().find(id)?.name.clone()),
            };
            let seed = map.founding().routing_seed;
            let hasher = self.view.namespaces.all().find(id).map_or(seed.into(), |one| one.hasher(seed));
            let shard = map.shard_of(hasher.hash(&key));
            Some(HotKey::new(namespace, key, shard, requests))
        };
        sampling.read(self.now, describe)
    }

    fn local_state(&self, context: &ReplyContext, call: &ReadLocalState) -> LocalState {
        match call.namespace() {
            None => {
                let nodes = self.view.state.nodes().map(|(_, record)| record.description.node).collect();
                LocalState::new(nodes, None)
            }
            Some(name) => {
                let namespaces = &self.view.namespaces;
                let may_read = self.may(context.connection, Right::Read, Some(name));
                let found = if may_read { namespaces.named(name) } else { None };
                LocalState::new(Vec::new(), found.and_then(|found| namespaces.all().describe(found.id)))
            }
        }
    }
}
