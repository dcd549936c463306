//! A dkc cluster or a Redis, with the connections to it. Both make a write durable before they reply.

use super::CommandsArgs;
use crate::args::options_for;
use crate::compare::pipeline::Pipeline;
use crate::compare::redis::product_of;
use crate::local_cluster::LocalCluster;
use crate::process::{Folder, Process, dkc_server, start_durable_redis};
use crate::reserved_address::ReservedAddress;
use crate::results::processor;
use anyhow::ensure;
use dkc::client::blocking::Client;
use dkc::client::{Credentials, Namespace};
use dkc::types::plural::counted;
use std::collections::BTreeSet;
use std::fmt::{self, Display, Formatter};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);

/// The shape of a dkc cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Setup {
    pub(super) nodes: u8,
    /// `None` for the server's default.
    pub(super) shards: Option<u32>,
    pub(super) has_one_shard_sets: bool,
}

impl Display for Setup {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        let sets = if self.has_one_shard_sets { "one shard" } else { "spread" };
        write!(out, "{}, {sets}", counted(u64::from(self.nodes), "node"))
    }
}

enum Running {
    Dkc {
        cluster: LocalCluster,
        program: PathBuf,
        has_one_shard_sets: bool,
    },
    /// The folder is removed after the process has ended.
    Redis {
        process: Process,
        _folder: Folder,
    },
}

pub(super) struct Server {
    pub(super) name: String,
    pub(super) pipeline: Pipeline,
    /// `None` for Redis.
    pub(super) client: Option<Client>,
    /// The names of the data that it has already.
    pub(super) loaded: BTreeSet<&'static str>,
    running: Running,
}

impl Server {
    pub(super) fn start_dkc(args: &CommandsArgs, setup: Setup) -> anyhow::Result<Server> {
        let Setup { nodes, shards, has_one_shard_sets } = setup;
        let flags = [&args.server_flags[..], shards.map(|shards| format!("--shards={shards}")).as_slice()].concat();
        let program = dkc_server(args.server.clone())?;
        let cluster = LocalCluster::start(Command::new(&program), Folder::create(&args.dir)?, nodes, &flags)?;
        let options = options_for(std::slice::from_ref(&cluster.endpoint), None).timeout(TIMEOUT);
        args.warm_up.prepare(&options)?;
        Ok(Server {
            name: "dkc".to_owned(),
            pipeline: Pipeline::connect(&options, &cluster.endpoint, TIMEOUT)?,
            client: Some(Client::with_options(&options)),
            loaded: BTreeSet::new(),
            running: Running::Dkc { cluster, program, has_one_shard_sets },
        })
    }

    pub(super) fn start_redis(args: &CommandsArgs, program: &Path) -> anyhow::Result<Server> {
        let (folder, reserved) = (Folder::create(&args.dir)?, ReservedAddress::new()?);
        let process = start_durable_redis(program, &folder, reserved.address)?;
        let mut pipeline = Pipeline::connect(&options_for(&[], None), &reserved.address.to_string(), TIMEOUT)?;
        let info = pipeline.call(&["INFO", "server"])?;
        let (product, version) = product_of(&info);
        let running = Running::Redis { process, _folder: folder };
        Ok(Server { name: format!("{product} {version}"), pipeline, client: None, loaded: BTreeSet::new(), running })
    }

    /// Creates a sorted set, if its first write would create it with another layout.
    pub(super) fn prepare_set(&mut self, name: &str) -> anyhow::Result<()> {
        if let (Some(client), Running::Dkc { has_one_shard_sets: true, .. }) = (&mut self.client, &self.running) {
            client.create_namespace(Namespace { name: name.to_owned(), is_one_shard: true, ..Namespace::default() })?;
        }
        Ok(())
    }

    /// A client that has logged in as the operator. `None` for Redis.
    pub(super) fn operator(&self) -> anyhow::Result<Option<Client>> {
        let Running::Dkc { cluster, program, .. } = &self.running else { return Ok(None) };
        let output =
            Command::new(program).args(["credentials", "--data-dir"]).arg(cluster.folder.0.join("node-1")).output()?;
        ensure!(output.status.success(), "no credentials: {}", String::from_utf8_lossy(&output.stderr));
        let credentials = Credentials::parse(str::from_utf8(&output.stdout)?)?;
        let options = options_for(&[], None).credentials(&credentials)?;
        let options = options_for(std::slice::from_ref(&cluster.endpoint), Some(&options));
        Ok(Some(Client::with_options(&options.timeout(TIMEOUT))))
    }

    /// The CPU time that its processes and this one have used so far.
    pub(super) fn cpu_time(&self) -> anyhow::Result<Duration> {
        let own = processor::time_of(&[std::process::id()])?;
        Ok(own
            + match &self.running {
                Running::Dkc { cluster, .. } => processor::time_of(&cluster.nodes)?,
                Running::Redis { process, .. } => process.cost()?.cpu,
            })
    }
}
