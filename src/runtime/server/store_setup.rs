//! What the thread of a store does first: it recovers the store, and connects it to its disk, its links and its
//! clients.

use std::net::TcpListener;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::mpsc::Sender;

use crate::cluster::latest::LatestState;
use crate::gateway::{Gateway, GatewayConfig, NodeLoad};
use crate::runtime::config::{ClientLimits, LogFormat};
use crate::runtime::data_dir::clock_file::{self, ClockFile};
use crate::runtime::data_dir::node::AdoptedLevel;
use crate::runtime::disk::Disk;
use crate::runtime::disk::advice;
use crate::runtime::disk::back_end::BackEnd;
use crate::runtime::disk::checkpoint_dir::StoreDirectory;
use crate::runtime::disk::fill_pace::{FillPace, NodeFillPace};
use crate::runtime::disk::recovery_progress::{self, RecoveryProgress};
use crate::runtime::driver::handover::{Handover, NodeHandover};
use crate::runtime::driver::{Driver, LoopState};
use crate::runtime::links::starts_file;
use crate::runtime::links::{Greeter, Links, PeerAddresses, PeerIdentities};
use crate::runtime::net::{Clients, MemoryAccount, RedisShared, Security};
use crate::runtime::os::clock::Clock;
use crate::runtime::os::disk_space::DiskWatch;
use crate::runtime::os::memory;
use crate::runtime::reactor::inbox::Inbox;
use crate::runtime::reactor::lifecycle::{Lifecycle, ServerEvent};
use crate::runtime::reactor::mailbox::Mailbox;
use crate::runtime::reactor::mesh::Mesh;
use crate::runtime::reactor::places::ClientPlaces;
use crate::sessions::secrets::Secrets;
use crate::store::peer::handshake::{Handshake, PeerHello, PortSecurity};
use crate::store::peer::starts::StartHistory;
use crate::store::{Store, StoreConfig};
use crate::turn::Core;
use crate::types::limits::TOP_FIRST_MARGIN;
use crate::types::location::{StoreAddress, StoreLocation};

/// What the thread of a store needs to open the store and run it.
pub(super) struct StoreSetup {
    pub(super) store: StoreConfig,
    pub(super) secrets: Secrets,
    pub(super) first_generation: u64,
    /// By which other nodes know this start of the store.
    pub(super) start_id: u64,
    pub(super) addresses: Vec<StoreAddress>,
    pub(super) data_dir: PathBuf,
    pub(super) opened_before: bool,
    pub(super) clock: Clock,
    pub(super) lifecycle: Arc<Lifecycle>,
    pub(super) events: Sender<ServerEvent>,
    pub(super) log_format: LogFormat,
    pub(super) disk_watch: DiskWatch,
    pub(super) back_end: BackEnd,
    pub(super) fill_pace: Arc<NodeFillPace>,
    pub(super) handover: Arc<NodeHandover>,
    pub(super) slow_request_micros: u64,
    pub(super) huge_pages: bool,
    pub(super) clients: ClientLimits,
    pub(super) places: Arc<ClientPlaces>,
    pub(super) account: Arc<MemoryAccount>,
    /// What the store's scans may take of the account.
    pub(super) scan_bytes_max: usize,
    pub(super) redis_shared: Arc<RedisShared>,
    pub(super) user_load: Arc<NodeLoad>,
    pub(super) latest_state: Arc<LatestState>,
    pub(super) mailboxes: Vec<Arc<Mailbox>>,
    pub(super) listener: TcpListener,
    pub(super) peer_listener: Option<TcpListener>,
    pub(super) hello: PeerHello,
    pub(super) security: Arc<Security>,
    pub(super) peer_addresses: Arc<PeerAddresses>,
    pub(super) peer_identities: Arc<PeerIdentities>,
    pub(super) adopted: Arc<AdoptedLevel>,
}

impl StoreSetup {
    /// Returns when the store has stopped. The error is one line for people.
    pub(super) fn open_and_run(self) -> Result<(), String> {
        let id = self.store.store;
        let mut directory = StoreDirectory::open(&self.data_dir, id).map_err(|error| error.to_string())?;
        recovery_progress::warn_about_file_system(id, &directory.log);

        let here = StoreLocation { node: self.store.node, store: id };
        let gateway_config = GatewayConfig {
            cluster: self.store.cluster,
            node: self.store.node,
            store: id,
            founding_map: self.store.founding_map.clone(),
            addresses: self.addresses,
            operator_secrets: self.secrets.accepted().cloned().collect(),
            requires_login: self.security.client_port == PortSecurity::Secure,
            session_secret: self.secrets.session().clone(),
            session_age_micros: self.store.session_age_micros,
            top_margin: TOP_FIRST_MARGIN,
            level: self.store.level,
            first_generation: self.first_generation,
        };

        let started = self.clock.now();
        let mut progress = RecoveryProgress::new(id, self.clock);
        let opened = Store::open(
            self.store.clone(),
            memory::pool(self.huge_pages),
            &mut directory,
            self.opened_before,
            started,
            &mut |at| progress.update(at),
        );
        let (mut store, found) = opened.map_err(|error| {
            let text = advice::refusal(&error, &self.data_dir, &self.store);
            if error.is_damage() {
                // It arrives before the failure of this thread. The receiver ends only with the process.
                let _ = self.events.send(ServerEvent::Damaged(id, text.clone()));
            }
            text
        })?;
        progress.log_result(&found);
        store.limit_charged_scan_bytes(self.scan_bytes_max);
        if let Some(record) = clock_file::read(&self.data_dir) {
            store.restore_clock(record);
        }

        // Other nodes use the history of starts to detect an old copy of this data directory.
        let mut hello = self.hello;
        let mut starts = StartHistory::default();
        if self.peer_listener.is_some() {
            // Must be durable before other nodes learn of this start.
            (starts, hello.start) = starts_file::begin(&self.data_dir, id, self.start_id, found.log.lsn)?;
            self.peer_identities.note_members(id, store.group_members());
        }

        let disk_io = self.back_end.disk_io();
        let no_handle = |error| format!("cannot duplicate the descriptor of a directory: {error}");
        let mut disk =
            Disk::open(&directory.log, self.back_end, FillPace::new(self.fill_pace, id)).map_err(no_handle)?;
        disk.attach(&directory.checkpoints).map_err(no_handle)?;
        // Closes the files that recovery read last. While they are open, deleting them frees no disk space.
        drop(directory);

        let no_epoll = |error| format!("cannot set up epoll: {error}");
        let inbox = Rc::new(Inbox::new().map_err(no_epoll)?);
        let greeter = Greeter {
            handshake: Handshake::new(hello, starts),
            identities: self.peer_identities,
            security: self.security.clone(),
            events: self.events.clone(),
        };
        let links = Links::new(greeter, self.store.description.clone(), self.peer_addresses, inbox.clone());

        let mut gateway = Gateway::new(gateway_config, self.clock.now());
        gateway.disk_io = Some(disk_io);
        gateway.share_load(self.user_load);
        gateway.share_latest_state(&mut store, self.latest_state);
        gateway.cluster_changed(&self.store.cluster_state);
        let mut core = Core::new(store, gateway, self.clock.now());

        let driver = Driver {
            id,
            here,
            founding_map: self.store.founding_map.clone(),
            clock: self.clock,
            clock_file: (id.0 == 0).then(|| ClockFile::new(&self.data_dir)),
            lifecycle: self.lifecycle,
            events: self.events,
            log_format: self.log_format,
            slow_request_micros: self.slow_request_micros,
            disk,
            disk_watch: self.disk_watch,
            mailbox: self.mailboxes[usize::from(id.0)].clone(),
            mesh: Mesh::new(id, self.mailboxes),
            links,
            clients: Clients::new(
                inbox.clone(),
                self.clients,
                self.places,
                self.account,
                id,
                self.redis_shared,
                self.security.clone(),
            ),
            inbox,
            security: self.security,
            adopted: self.adopted,
            handover: Handover::new(self.handover),
            listener: Some(self.listener),
            peer_listener: self.peer_listener,
            state: LoopState::default(),
        };
        driver.run(&mut core).map_err(no_epoll)
    }
}
