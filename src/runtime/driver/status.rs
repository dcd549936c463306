//! The status and the metrics of a store, for operators.

use tokio::sync::oneshot;

use super::Driver;
use crate::runtime::reactor::metrics::StoreReport;
use crate::turn::Core;
use crate::types::status::StoreStatus;
use crate::types::viewer::Viewer;

impl Driver {
    /// Answers all status requests.
    pub(super) fn report_status(&self, askers: Vec<oneshot::Sender<StoreReport>>, core: &Core) {
        let status = core.store.status();
        let namespaces = core.store.namespace_sizes();

        // The engine keeps its own counts. They are read only when somebody asks.
        let mut metrics = self.state.metrics.clone();
        metrics.expiring_keys = core.store.expiring_keys();
        metrics.swept_keys = core.store.swept_keys();
        metrics.sweep_scanned_keys = core.store.sweep_scanned_keys();
        metrics.top_rounds = core.gateway.top_rounds();
        metrics.metering = core.gateway.metering_counts();
        metrics.top_scanned_keys = core.store.top_scanned_keys();
        metrics.indexes = core.store.index_totals();
        metrics.held_back_bytes = core.store.held_back_bytes();
        (metrics.event_ids, metrics.event_id_bytes) = core.store.event_ids();
        (metrics.holds, metrics.hold_bytes) = core.store.holds();
        metrics.hold_counts = core.store.hold_counts();
        metrics.session_bytes = core.store.session_bytes();
        metrics.compression_saved_bytes = core.store.compression_saved_bytes();
        metrics.timeout_elections = core.store.timeout_elections();
        metrics.election_micros = core.store.latencies().timing().election_micros;
        metrics.round_trip_micros = core.store.latencies().round_trips().collect();

        let mut report = StoreReport {
            status,
            metrics,
            namespaces,
            quotas: core.store.quota_uses(),
            node_numbers: core.store.node_numbers(),
            clock_offset_micros: core.store.clock_offset_micros(),
            scrub: core.store.scrub_status(),
            map_epoch: core.gateway.map_epoch(),
            reaches_leader: self.clients.reaches_leader() && !self.links.awaits_acceptance(),
        };

        // The engine does no I/O, so it knows nothing of disks and sockets.
        self.add_runtime_status(&mut report.status, &Viewer::Operator);
        report.metrics.log_writes = self.disk.append_times().clone();
        let calls = self.inbox.epoll().calls();
        report.metrics.waits = calls.waits.get();
        report.metrics.receives = calls.receives.get();
        report.metrics.sends = calls.sends.get();
        report.metrics.submissions = self.disk.submissions();
        report.metrics.relayed_peers = self.links.relayed_peers() as u64;
        report.metrics.refused_connections = self.clients.refused_connections();
        report.metrics.failed_handshakes = self.clients.failed_handshakes();
        report.metrics.anonymous_connections = self.clients.anonymous(&core.gateway) as u64;
        report.metrics.anonymous_connections_closed = self.security.anonymous_connections();
        report.metrics.certificate_seconds_left = self.security.certificate_seconds_left();
        report.metrics.chain_seconds_left = self.security.chain_seconds_left();
        report.metrics.wakeups = self.mailbox.wakeups();
        report.metrics.refused_commands = self.clients.refused_commands();

        // An asker may have stopped waiting.
        askers.into_iter().for_each(|reply_to| drop(reply_to.send(report.clone())));
    }

    /// Adds what only the runtime knows.
    pub(super) fn add_runtime_status(&self, status: &mut StoreStatus, viewer: &Viewer) {
        self.state.metrics.add_load(status);
        status.log_write_latency = self.disk.append_times().coarse();
        status.connections = self.clients.count() as u32;
        status.ports = self.security.status();
        status.warnings.extend(self.runtime_warnings(viewer));
        status.secret_fingerprints = self.security.tls.fingerprints().iter().map(ToString::to_string).collect();
        status.direct_io = self.disk.direct_io();
        status.log_in_memory = self.disk.is_in_memory();
        if let Some(space) = self.disk_watch.space() {
            status.disk_free_bytes = space.free_bytes;
            status.disk_total_bytes = space.total_bytes;
        }
    }
}
