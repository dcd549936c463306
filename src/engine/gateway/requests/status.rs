//! The status of this node, from each of its stores.

use super::refusals::Refusals;
use crate::gateway::GatewayConfig;
use crate::gateway::connections::Responder;
use crate::gateway::routing::PartSender;
use crate::store::part::{PartBody, PartResult};
use dkc_types::ids::FormatLevel;
use dkc_types::status::StoreStatus;
use dkc_types::viewer::Viewer;
use dkc_wire::client::{Status, StatusExtras};

#[derive(Default)]
pub(crate) struct PendingStatus {
    stores: Vec<StoreStatus>,
    pub(super) refused: Refusals,
}

impl PendingStatus {
    pub(crate) fn start(sender: &mut PartSender<'_>, config: &GatewayConfig, viewer: Viewer) -> Self {
        sender.send_to_own_stores(config, &PartBody::Status(viewer));
        Self::default()
    }

    pub(crate) fn merge(&mut self, answer: PartResult) {
        let PartResult::Status(status, _) = answer else { return self.refused.note_answer(&answer) };
        self.stores.push(*status);
    }

    pub(crate) fn reply(
        mut self,
        to: &mut Responder<'_>,
        config: &GatewayConfig,
        uptime_micros: u64,
        map_epoch: u64,
        extras: StatusExtras,
    ) {
        self.stores.sort_by_key(|store| store.store);
        let status = Status {
            server_version: env!("CARGO_PKG_VERSION").to_string(),
            cluster_id: config.cluster,
            node: config.node,
            uptime_micros,
            map_epoch,
            level_newest: FormatLevel::NEWEST,
            stores: self.stores,
        };
        to.send(|encoder, out, id| encoder.status_reply_with(out, id, &status, extras));
    }
}
