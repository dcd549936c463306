//! The admin port: `/metrics`, `/livez`, `/readyz` and `/status`, by HTTP.
//!
//! It has threads of its own, which ask the stores for reports ([`Mailbox::ask_status`]), each for a limited
//! time. A store that does not answer is missing from the result, and makes `/livez` fail.

mod exposition;
mod health;
mod http;

use std::io;
use std::net::TcpListener;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use crate::runtime::os::clock::Clock;
use crate::runtime::reactor::lifecycle::{Lifecycle, Phase};
use crate::runtime::reactor::mailbox::Mailbox;
use crate::runtime::reactor::metrics::StoreReport;
use crate::types::ids::{ClusterId, FormatLevel, NodeId};
use crate::types::limits::{ACCEPT_RETRY_MICROS, ADMIN_ANSWER_MICROS_MAX, ADMIN_CONNECTIONS_MAX};
use crate::wire::client::Status;
use http::{HttpRequest, Response};

const PATHS: &str = "/metrics\n/livez\n/readyz?verbose\n/status\n";

/// How long after its start a node first logs that it is not ready, and how often it checks again until it is.
const READY_CHECK_MICROS: u64 = 5_000_000;

/// What the admin port needs to know.
#[derive(Debug)]
pub struct Admin {
    /// The cluster.
    pub cluster: ClusterId,
    /// The node.
    pub node: NodeId,
    /// Epoch of its map.
    pub map_epoch: u64,
    /// Shows the time since the start.
    pub clock: Clock,
    /// The phase of the server.
    pub lifecycle: Arc<Lifecycle>,
    /// How to ask each store.
    pub stores: Vec<Arc<Mailbox>>,
}

impl Admin {
    /// Serves until the process ends.
    ///
    /// # Errors
    /// If its thread cannot be started.
    pub fn serve(self, listener: TcpListener) -> io::Result<()> {
        let admin = Arc::new(self);
        std::thread::Builder::new().name("admin".into()).spawn(move || {
            // Each thread that serves a connection holds a copy of this, which counts them.
            let seats = Arc::new(());
            loop {
                let Ok((mut stream, _)) = listener.accept() else {
                    std::thread::sleep(Duration::from_micros(ACCEPT_RETRY_MICROS));
                    continue;
                };
                if Arc::strong_count(&seats) > ADMIN_CONNECTIONS_MAX {
                    continue;
                }
                let (admin, seat) = (Arc::clone(&admin), Arc::clone(&seats));
                // If the thread cannot be started, the connection is closed, and the client can try
                // again.
                let _ = std::thread::Builder::new().name("admin".into()).spawn(move || {
                    http::serve(&mut stream, |request| admin.answer(request));
                    drop(seat);
                });
            }
        })?;
        Ok(())
    }

    fn answer(&self, request: &HttpRequest) -> Response {
        match &request.path[..] {
            "/" => Response::text(200, PATHS.into()),
            "/metrics" => Response { kind: exposition::CONTENT_TYPE, ..Response::text(200, self.metrics()) },
            "/livez" => health::live(self.lifecycle.phase(), &self.reports()).response(request.is_verbose),
            "/readyz" => health::ready(self.lifecycle.phase(), &self.reports()).response(request.is_verbose),
            "/status" => Response { kind: "application/json", ..Response::text(200, self.status()) },
            _ => Response::text(404, format!("not found; there are\n{PATHS}")),
        }
    }

    /// Logs what is missing until the node is ready for the first time: the ports listen from the start, even if no
    /// majority of the nodes runs, and the operator may think that all is well. On a thread of its own, because a store
    /// that hangs is waited for.
    ///
    /// # Errors
    /// If the thread cannot be started.
    pub fn log_readiness(self) -> io::Result<()> {
        let watch = move || {
            let mut was_logged = false;
            loop {
                std::thread::sleep(Duration::from_micros(READY_CHECK_MICROS));
                let wrong = health::ready(self.lifecycle.phase(), &self.reports()).wrong();
                match wrong {
                    // It is stopping.
                    _ if self.lifecycle.phase() != Phase::Serving => return,
                    None => {
                        if was_logged {
                            tracing::info!("ready: all shards on this node have a leader and are caught up");
                        }
                        return;
                    }
                    Some(wrong) if !std::mem::replace(&mut was_logged, true) => {
                        tracing::warn!(wrong, "not ready yet; check that the other nodes run and accept this one");
                    }
                    Some(_) => {}
                }
            }
        };
        std::thread::Builder::new().name("readiness".into()).spawn(watch).map(drop)
    }

    fn metrics(&self) -> String {
        let reports: Vec<StoreReport> = self.reports().into_iter().flatten().collect();
        exposition::write(self.node, self.cluster, self.clock.now(), self.stores.len(), &reports)
    }

    fn status(&self) -> String {
        let status = Status {
            server_version: env!("CARGO_PKG_VERSION").into(),
            cluster_id: self.cluster,
            node: self.node,
            uptime_micros: self.clock.now().0,
            map_epoch: self.map_epoch,
            level_newest: FormatLevel::NEWEST,
            stores: self.reports().into_iter().flatten().map(|report| report.status).collect(),
        };
        serde_json::to_string(&status).expect("numbers and text are always JSON") + "\n"
    }

    /// The reports of all stores, in order; `None` for a store that does not answer in time.
    fn reports(&self) -> Vec<Option<StoreReport>> {
        // A store that is still opening does not answer, and that may take minutes.
        if self.lifecycle.phase() < Phase::Serving {
            return self.stores.iter().map(|_| None).collect();
        }
        let ask = |store: &Arc<Mailbox>| {
            let (tell, told) = mpsc::channel();
            store.ask_status(tell);
            told
        };
        let asked: Vec<_> = self.stores.iter().map(ask).collect();
        let until = self.clock.now().plus(ADMIN_ANSWER_MICROS_MAX);
        let answer = |told: mpsc::Receiver<StoreReport>| {
            let left = until.0.saturating_sub(self.clock.now().0);
            told.recv_timeout(Duration::from_micros(left)).ok()
        };
        asked.into_iter().map(answer).collect()
    }
}
