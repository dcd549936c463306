//! The admin port: `/metrics`, `/livez`, `/readyz`, `/status` and the [`console`], by HTTP or HTTPS. [`access`] says
//! who may use it.
//!
//! It runs as tasks on the [background executor](tasks). They ask the stores for reports ([`Mailbox::ask_status`]),
//! each for a limited time. A store that does not answer is missing from the result, and makes `/livez` fail.

pub mod access;
mod connections;
pub mod console;
mod exposition;
mod health;
mod http;
#[cfg(test)]
mod tests;

use std::net::TcpListener;
use std::rc::Rc;
use std::sync::Arc;

use tokio::sync::oneshot;

use crate::gateway::NodeLoad;
use crate::runtime::net::Security;
use crate::runtime::os::clock::Clock;
use crate::runtime::os::disk_space::DiskWatch;
use crate::runtime::os::process_usage::ProcessUsage;
use crate::runtime::os::tasks;
use crate::runtime::reactor::lifecycle::{Lifecycle, Phase, SERVING_CHECK_MICROS};
use crate::runtime::reactor::mailbox::Mailbox;
use crate::runtime::reactor::metrics::StoreReport;
use crate::types::disk_io::DiskIo;
use crate::types::ids::{ClusterId, FormatLevel, NodeId};
use crate::types::limits::ADMIN_ANSWER_MICROS_MAX;
use crate::wire::client::Status;
use access::{AccessControl, Grant, Logins, needs_tls};
use connections::{Client, TIMEOUTS};
use console::{Console, OwnCluster};
use health::HealthChecks;
use http::{HttpRequest, Response};

const PATHS: &str = "/metrics\n/livez\n/readyz?verbose\n/readyz?balancer\n/status\n/console\n";

/// How long after its start a node first logs that it is not ready, and how often it checks again until it is.
const READY_CHECK_MICROS: u64 = 5_000_000;

/// What the admin port needs to know.
#[derive(Debug)]
pub struct Admin {
    /// The cluster.
    pub cluster: ClusterId,
    /// The node.
    pub node: NodeId,
    /// Shows the time since the start.
    pub clock: Clock,
    /// The phase of the server.
    pub lifecycle: Arc<Lifecycle>,
    /// The node's certificates, and which of its ports are secure.
    pub security: Arc<Security>,
    /// The users.
    pub logins: Arc<Logins>,
    /// What each user has sent to this node.
    pub user_load: Arc<NodeLoad>,
    /// The space of the data directory's file system.
    pub disk: DiskWatch,
    /// The back end of the disks.
    pub disk_io: DiskIo,
    /// How to ask each store.
    pub stores: Vec<Arc<Mailbox>>,
}

impl Admin {
    /// Starts its tasks on the background executor: one that serves the port, if there is one, and one that logs why
    /// the node is not ready.
    pub fn spawn(self, listener: Option<TcpListener>, own: OwnCluster) {
        let admin = Rc::new(self);
        if let Some(listener) = listener {
            let admin = Rc::clone(&admin);
            let client_port = admin.security.client_port;
            let needs_tls = listener.local_addr().map_or(true, |address| needs_tls(client_port, address));
            let access = AccessControl::new(needs_tls, Arc::clone(&admin.logins), Arc::clone(&admin.security));
            let acceptor = admin.security.tls.client_acceptor().clone();
            let is_on_loopback = listener.local_addr().is_ok_and(|address| address.ip().is_loopback());
            let console = Console::new(own, Arc::clone(&admin.lifecycle), admin.clock, is_on_loopback);
            let answer = async move |request: &HttpRequest, client: &Client| {
                admin.route(&console, &access, request, client).await
            };
            tasks::spawn(connections::serve(listener, acceptor, TIMEOUTS, Rc::new(answer)));
        }
        tasks::spawn(async move { admin.log_readiness().await });
    }

    /// Answers or refuses a request for any path.
    async fn route(
        &self,
        console: &Console,
        access: &AccessControl,
        request: &HttpRequest,
        client: &Client,
    ) -> Response {
        if let Some(response) = console.answer(access, request, client) {
            return response;
        }
        match access.check(self.clock.now(), request, client) {
            Ok(grant) => self.answer(request, grant).await,
            Err(refusal) => refusal,
        }
    }

    async fn answer(&self, request: &HttpRequest, grant: Grant) -> Response {
        let phase = self.lifecycle.phase();
        let reports = self.reports();
        let respond = |checks: HealthChecks| match grant {
            Grant::Monitor => checks.response(request.is_verbose),
            Grant::Probe => checks.bare_response(),
        };
        match &request.path[..] {
            "/" => Response::text(200, PATHS.into()),
            "/metrics" => {
                Response { kind: exposition::CONTENT_TYPE, ..Response::text(200, self.metrics(reports.await)) }
            }
            "/livez" => respond(health::live(phase, &reports.await)),
            "/readyz" if request.has_flag("balancer") => respond(health::serving(phase, &reports.await)),
            "/readyz" => respond(health::ready(phase, &reports.await)),
            "/status" => Response::json(self.status(reports.await)),
            _ => Response::text(404, format!("not found; there are\n{PATHS}")),
        }
    }

    /// Logs what is missing until the node is ready for the first time: the ports listen from the start, even if no
    /// majority of the nodes runs, and the operator may think that all is well.
    async fn log_readiness(&self) {
        while self.lifecycle.phase() < Phase::Serving {
            tasks::sleep(SERVING_CHECK_MICROS).await;
        }
        let mut was_logged = false;
        loop {
            tasks::sleep(READY_CHECK_MICROS).await;
            match health::ready(Phase::Serving, &self.reports().await).wrong() {
                // It is stopping.
                _ if self.lifecycle.phase() != Phase::Serving => return,
                None => {
                    if was_logged {
                        tracing::info!("ready: all shards on this node have a leader and are caught up");
                    }
                    return;
                }
                Some(wrong) if !std::mem::replace(&mut was_logged, true) => {
                    tracing::warn!(wrong, "not ready yet; check that the other nodes run and accept this node");
                }
                Some(_) => {}
            }
        }
    }

    fn metrics(&self, reports: Vec<Option<StoreReport>>) -> String {
        let reports: Vec<StoreReport> = reports.into_iter().flatten().collect();
        let node = exposition::NodeMetrics {
            node: self.node,
            cluster: self.cluster,
            uptime: self.clock.now(),
            stores: self.stores.len(),
            disk: self.disk.space(),
            uses_uring: self.disk_io == DiskIo::Uring,
            process: ProcessUsage::read(),
            users: self.user_load.totals(),
        };
        exposition::write(&node, &reports)
    }

    fn status(&self, reports: Vec<Option<StoreReport>>) -> String {
        let status = Status {
            server_version: env!("CARGO_PKG_VERSION").into(),
            cluster_id: self.cluster,
            node: self.node,
            uptime_micros: self.clock.now().0,
            map_epoch: reports.iter().flatten().map(|report| report.map_epoch).max().unwrap_or(1),
            level_newest: FormatLevel::NEWEST,
            stores: reports.into_iter().flatten().map(|report| report.status).collect(),
        };
        serde_json::to_string(&status).expect("numbers and text are always JSON") + "\n"
    }

    /// The reports of all stores, in order; `None` for a store that does not answer in time.
    async fn reports(&self) -> Vec<Option<StoreReport>> {
        // A store that is still opening does not answer, and that may take minutes.
        if self.lifecycle.phase() < Phase::Serving {
            return self.stores.iter().map(|_| None).collect();
        }
        let request = |store: &Arc<Mailbox>| {
            let (reply_to, reply) = oneshot::channel();
            store.ask_status(reply_to);
            async { reply.await.ok() }
        };
        let pending: Vec<_> = self.stores.iter().map(request).collect();
        let until = self.clock.now().plus(ADMIN_ANSWER_MICROS_MAX);
        let mut reports = Vec::with_capacity(pending.len());
        for reply in pending {
            reports.push(tasks::timeout(until.0.saturating_sub(self.clock.now().0), reply).await);
        }
        reports
    }
}
