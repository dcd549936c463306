//! Limits, timeouts and default values that users, operators or several modules depend on. Asserts at the end of the
//! file check their relations at compile time.
//!
//! Names: the thing, the unit, then `_MAX` or `_MIN`. The default of a setting ends in `_DEFAULT`.

/// Maximum number of nodes that a cluster has had, with those that were removed.
pub const NODES_MAX: usize = 4_096;
/// Maximum size of a node's address and of the name of a zone, bytes.
pub const ADDRESS_BYTES_MAX: usize = 300;
/// See [`ADDRESS_BYTES_MAX`].
pub const ZONE_BYTES_MAX: usize = 64;
/// Maximum size of the encoded cluster state, or of a description of the cluster, bytes.
pub const CLUSTER_STATE_BYTES_MAX: usize = 5 << 20;
/// Maximum number of problems in a description of the cluster.
pub const CLUSTER_PROBLEMS_MAX: usize = 64;
/// Maximum number of nodes that leave, and of those that join, in a plan.
pub const PLANNED_NODES_MAX: usize = 256;
/// For how long an invitation is valid.
pub const INVITATION_SECONDS: u64 = 24 * 3_600;
/// How far ahead of the cluster's time an invitation may expire. The extra hour is for the clock of the inviting node.
pub const INVITATION_SECONDS_MAX: u64 = INVITATION_SECONDS + 3_600;
/// Users of a cluster.
pub const USERS_MAX: usize = 4_096;
/// Bytes of all users together. They are part of the cluster state, and a restore sends them in one request.
pub const USERS_BYTES_MAX: usize = 512 << 10;
/// A node names this many of its busiest users in a reply. `/metrics` has all users.
pub const BUSIEST_USERS_MAX: usize = 64;
/// A node names this many of its most requested keys in a reply.
pub const HOT_KEYS_MAX: usize = 100;
/// For how long one call can make a node sample keys.
pub const HOT_KEYS_SECONDS_MAX: u32 = 60;
/// Bytes of a user's name.
pub const USER_NAME_BYTES_MAX: usize = 64;
/// Names and patterns of namespaces that one user can be limited to.
pub const USER_PATTERNS_MAX: usize = 64;
/// How long a change of the users waits until every node has confirmed it.
pub const USERS_CONFIRM_MICROS_MAX: u64 = 5_000_000;
/// How long a node may be unreachable before its shards are re-replicated, by default.
pub const DEAD_AFTER_MICROS_DEFAULT: u64 = 600_000_000;
/// Shortest time that can be set for that.
pub const DEAD_AFTER_MICROS_MIN: u64 = 5_000_000;
/// Longest time that can be set for that, and for which a node can be drained.
pub const DEAD_AFTER_MICROS_MAX: u64 = 30 * 86_400_000_000;

/// Maximum size of a key, bytes. A key has at least one byte.
pub const KEY_BYTES_MAX: usize = 1_024;
/// Maximum number of keys in one request (increments or gets).
pub const BATCH_KEYS_MAX: usize = 16_384;
/// Maximum length of an event id, bytes.
pub const EVENT_ID_BYTES_MAX: usize = 256;
/// How long an event id is kept at least, unless its request names another TTL.
pub const EVENT_TTL_SECONDS_DEFAULT: u32 = 86_400;
/// Maximum TTL of an event id.
pub const EVENT_TTL_SECONDS_MAX: u32 = 35 * 86_400;
/// Maximum TTL of a hold.
pub const HOLD_TTL_SECONDS_MAX: u32 = 86_400;
/// Keys of one linked call, including its first key.
pub const LINKED_KEYS_MAX: usize = 9;
/// Holds in one reply to a listing.
pub const HOLDS_LISTED_MAX: usize = 4_096;
/// Maximum number of cases of one operation.
pub const OPERATION_CASES_MAX: usize = 64;
/// Size of one case in a request, bytes.
pub const OPERATION_CASE_BYTES: usize = 64;
/// Maximum size of the operations of one request, bytes. The rest of the payload is for the other fields.
pub const OPERATIONS_BYTES_MAX: usize = REQUEST_BYTES_MAX - 256;
/// The latest deadline of a key, in milliseconds since 1970: the year 10889. It has 48 bits.
pub const DEADLINE_MILLIS_MAX: u64 = (1 << 48) - 1;
/// The longest time that a token bucket may take to fill, in milliseconds: over 4,000 years. So its deadline fits.
pub const BUCKET_REFILL_MILLIS_MAX: u64 = DEADLINE_MILLIS_MAX / 2;
/// Maximum `k` of a TopK.
pub const TOP_KEYS_MAX: usize = 10_000;
/// Maximum number of rows that a gateway reads from one shard by rank: a range of [`TOP_KEYS_MAX`] rows, and a margin.
pub const RANK_ROWS_MAX: usize = TOP_KEYS_MAX + TOP_KEYS_MAX / 2;
/// Maximum number of rows on either side of a key, in a read of the rows around it.
pub const AROUND_ROWS_MAX: usize = (TOP_KEYS_MAX - 1) / 2;
/// Maximum number of queries of one `ReadRankings`.
pub const RANKING_QUERIES_MAX: usize = 512;
/// Maximum number of keys of a query for positions. It has at most twice as many places. A shard answers it in one step.
pub const POSITION_KEYS_MAX: usize = 256;
/// Maximum size of the keys of one `ReadRankings`, bytes. Every shard gets a copy.
pub const RANKING_KEY_BYTES_MAX: usize = 32 << 10;
/// The keys with a prefix are read in one request if they take at most this many bytes. Otherwise they are scanned.
pub const PREFIX_REPLY_BYTES: usize = 1 << 20;
/// The same limit for the keys of one shard, which reads them in one step.
pub const PREFIX_SHARD_BYTES: usize = 64 << 10;
/// Maximum length of a namespace's name, bytes.
pub const NAMESPACE_NAME_BYTES_MAX: usize = 128;
/// Maximum number of namespaces, not counting the default one.
pub const NAMESPACES_MAX: usize = 1_024;
/// Maximum number of memory quotas.
pub const QUOTAS_MAX: usize = 256;
/// Maximum size of one encoded quota, with its use.
pub const QUOTA_BYTES_MAX: usize = NAMESPACE_NAME_BYTES_MAX + 128;
/// Near a quota, a store measures its use again when its tables have grown or shrunk by this many bytes.
pub const QUOTA_STEP_BYTES: u64 = 64 << 10;
/// Maximum number of periods that all namespaces together keep, with the current ones.
pub const NAMESPACE_PERIODS_MAX: usize = 4_096;
/// Longest period of a namespace, in seconds.
pub const NAMESPACE_PERIOD_SECONDS_MAX: u32 = 366 * 86_400;
/// Maximum number of namespaces with calendar periods.
pub const CALENDARS_MAX: usize = 256;
/// Maximum length of a time zone's name, bytes.
pub const TIME_ZONE_NAME_BYTES_MAX: usize = 64;
/// How often the UTC offset of a calendar can change. A century of daylight saving time has 200 changes.
pub const TIME_ZONE_CHANGES_MAX: usize = 360;
/// Maximum size of an encoded calendar, bytes.
pub const CALENDAR_BYTES_MAX: usize = TIME_ZONE_NAME_BYTES_MAX + 5 * TIME_ZONE_CHANGES_MAX + 96;
/// Longest window of time for which clients can ask what rose most, in seconds: 30 days.
pub const TOP_RECENT_SECONDS_MAX: u32 = 30 * 86_400;

/// The time slices of trending keys: the seconds in a minute, an hour and a day, and how many of each a shard keeps.
///
/// Changing this needs a new format level. Checkpoints store the slices, all replicas must compute the same ones, and
/// gateways round the start of a window to them.
pub const TREND_SPANS: [(u64, usize); 3] = [(60, 60), (3_600, 24), (86_400, 30)];

/// Size of a frame's header, bytes.
pub const FRAME_HEADER_BYTES: usize = 24;
/// Maximum payload of a frame to a server, bytes.
pub const REQUEST_BYTES_MAX: usize = 1 << 20;
/// Maximum payload of a frame from a server, bytes.
pub const REPLY_BYTES_MAX: usize = 16 << 20;
/// Maximum payload of a frame between stores, bytes: a reply to a part can be as large as one to a client.
pub const PEER_FRAME_BYTES_MAX: usize = REPLY_BYTES_MAX;
/// Terms, indexes, request numbers and other numbers from outside must be below this, so that adding to them cannot
/// overflow.
pub const NUMBER_MAX: u64 = 1 << 62;
/// Timeout for connecting to another store, and for each side's first message.
pub const LINK_HANDSHAKE_MICROS_MAX: u64 = 2_000_000;
/// A store closes its connection to another store when it has had nothing to send for this long.
pub const LINK_IDLE_MICROS_MAX: u64 = 60_000_000;
/// Each store sends its parts directly while the stores of its node and those of all other nodes form at most this many
/// pairs, as in 3 nodes of 5 stores. In larger clusters one store of the node forwards all parts for a remote store.
pub const DIRECT_PAIRS_MAX: usize = 64;
/// First pause before a store reconnects to another one that it could not reach. It doubles with each failure.
pub const LINK_BACK_OFF_MICROS_MIN: u64 = 10_000;
/// Longest pause before a store reconnects to another one.
pub const LINK_BACK_OFF_MICROS_MAX: u64 = 320_000;
/// How many of its starts a store's directory lists. What other nodes remember of an older start is accepted unchecked.
pub const STARTS_MAX: usize = 1_000;
/// Maximum number of tables in a flatbuffer. A status reply has one for each store and shard.
pub const FLATBUFFER_TABLES_MAX: usize = 8_192;
/// How many bytes larger than it is a flatbuffer may seem to the verifier, for each table. The verifier counts a shared
/// vtable once for every table that uses it, and reads its entries twice.
pub const FLATBUFFER_TABLE_OVERHEAD_BYTES: usize = 256;
/// Maximum size of a client's name for itself, bytes.
pub const CLIENT_NAME_BYTES_MAX: usize = 64;
/// Maximum size of the text in an error reply, bytes.
pub const ERROR_TEXT_BYTES_MAX: usize = 512;

/// Backpressure: when this many requests of a connection wait for replies, the server stops reading from it.
pub const CONNECTION_REQUESTS_MAX: usize = 1_024;
/// Backpressure: when the waiting requests of a connection and the largest replies that they may get have this many
/// bytes, the server stops reading from it. One request may exceed the limit; otherwise a large one could never be
/// accepted.
pub const CONNECTION_REQUEST_BYTES_MAX: usize = 32 << 20;
/// Backpressure: when this many bytes of replies are queued for a connection, the server stops reading from it.
/// Requests that it has already read still get their replies.
pub const CONNECTION_REPLY_BYTES_MAX: usize = 1 << 20;
/// Maximum size of the replies that a Redis client has not read, bytes.
pub const REDIS_REPLY_BYTES_MAX: usize = 64 << 20;
/// A partial frame of at most this many bytes is copied to a small buffer until the rest arrives. A larger one may
/// keep its receive buffer.
pub const PARTIAL_FRAME_BYTES_COPIED: usize = 4 << 10;
/// While a node is short of memory, a client waits this long for room. Then its request is refused.
pub const MEMORY_WAIT_MICROS_MAX: u64 = 1_500_000;
/// While a node is short of memory, it disconnects a client that neither sends nor reads its replies for this long.
pub const MEMORY_STALL_MICROS: u64 = 5_000_000;
/// Maximum size of a request that a secure port buffers before the client has logged in, bytes.
pub const BEFORE_LOGIN_BYTES_MAX: usize = 4 << 10;
/// Maximum number of bytes that one system call receives from a connection.
pub const CONNECTION_RECEIVE_BYTES: usize = 64 << 10;
/// How many bytes of replies are sent to a connection before others get their turn.
pub const CONNECTION_SEND_BYTES_MAX: usize = 256 << 10;
/// What a store adds to its node's memory account for unread replies, bytes. A node with little memory has less.
pub const STORE_REPLY_BYTES_MAX: usize = 512 << 20;
/// Pause after accepting a connection failed, because there were no file descriptors or no memory.
pub const ACCEPT_RETRY_MICROS: u64 = 100_000;
/// How many closed connections of a store may wait for the client to read the last reply. When there are more, one is
/// cut off, except during a stop.
pub const LINGERING_CONNECTIONS_MAX: usize = 256;
/// Default limit of the requests in flight of a client.
pub const CLIENT_REQUESTS_DEFAULT: usize = 1_024;
/// With that default, a client with many callers takes this many more requests that wait for a lost shard or a quota.
pub const CLIENT_WAITING_REQUESTS_DEFAULT: usize = 16_384;
/// This long before its deadline, a request that would wait stops letting others pass.
pub const CLIENT_LAST_CHANCE_MICROS: u64 = 500_000;
/// Maximum number of sessions that a client uses concurrently.
pub const CLIENT_SESSIONS_MAX: usize = 64;
/// Default limit of the bytes in flight of a client.
pub const CLIENT_REQUEST_BYTES_DEFAULT: usize = 64 << 20;
/// Maximum number of connections of a client.
pub const CLIENT_LINKS_MAX: usize = 64;
/// How many endpoints a client can be configured with.
pub const CLIENT_SEEDS_MAX: usize = 64;
/// How many requests for a store a client sends through other stores before it connects to that store directly.
pub const CLIENT_DIAL_AFTER: u32 = 4;
/// Timeout of a client for connecting and for the server's `Welcome`.
pub const CLIENT_DIAL_MICROS_MAX: u64 = 4_000_000;
/// How long a client without a connection waits for one server before it tries the next one in parallel. With a
/// short timeout, it waits a quarter of that.
pub const CLIENT_DIAL_STAGGER_MICROS: u64 = 250_000;
/// First pause before a client reconnects to a server that failed. It doubles with each failure.
pub const CLIENT_DIAL_BACK_OFF_MICROS_MIN: u64 = 25_000;
/// Longest pause before a client reconnects to a server that failed.
pub const CLIENT_DIAL_BACK_OFF_MICROS_MAX: u64 = 2_000_000;
/// How long a client waits for a reply before it retries: an eighth of the request's timeout, but at least this. It
/// doubles with each retry.
pub const CLIENT_RETRY_MICROS_MIN: u64 = 20_000;
/// How long a client waits for a reply before the first retry, at most. See [`CLIENT_RETRY_MICROS_MIN`].
pub const CLIENT_RETRY_MICROS_MAX: u64 = 1_000_000;
/// How often the time between two retries of a client doubles.
pub const CLIENT_RETRY_DOUBLINGS_MAX: u32 = 3;
/// A client sends a hedged request, to another server, when a reply takes much longer than usual, but never sooner
/// than this.
pub const CLIENT_HEDGE_MICROS_MIN: u64 = 100_000;
/// Budget for hedged requests: a client may send one for this many replies.
pub const CLIENT_ANSWERS_PER_HEDGE: u32 = 16;
/// Budget for hedged requests: how many a client may send in a row.
pub const CLIENT_HEDGES_MAX: u32 = 16;
/// When requests wait and a server sends nothing at all for this long, a client closes the connection. A healthy server
/// replies to every request sooner, if only with an error.
pub const CLIENT_SILENCE_MICROS_MAX: u64 = REQUEST_WAIT_MICROS_MAX + 2_000_000;
/// When a client avoids all nodes that it is connected to, it connects to further ones until it has this many.
pub const CLIENT_AVOIDED_NODES_MAX: usize = 8;
/// How long a client avoids a server that was slow or could not serve a request. It doubles each time the server fails
/// again.
pub const CLIENT_AVOID_MICROS_MIN: u64 = 1_000_000;
/// How often the time doubles for which a client avoids a server.
pub const CLIENT_AVOID_DOUBLINGS_MAX: u32 = 4;
/// First pause before a client retries a request that was refused for the moment. It doubles with each retry.
pub const CLIENT_BACK_OFF_MICROS_MIN: u64 = 5_000;
/// Longest pause before a client retries a request that was refused for the moment.
pub const CLIENT_BACK_OFF_MICROS_MAX: u64 = 500_000;
/// How long a client uses a session before it opens the next one, at least, whatever lifetime the server grants.
pub const CLIENT_SESSION_MICROS_MIN: u64 = 1_000_000;
/// How long a client uses a session before it opens the next one, at most. When a server has no room for sessions, it
/// ends those that are more than twice as old.
pub const CLIENT_SESSION_MICROS_MAX: u64 = 60_000_000;
/// How long increments wait for a new session when the server may have ended the old one to make room.
pub const CLIENT_SESSION_WAIT_MICROS: u64 = 1_000_000;
/// How many bytes of outcomes a client lets a shard keep for one session, by its own estimate. The shard allows more.
pub const CLIENT_WINDOW_BYTES_MAX: usize = SESSION_WINDOW_BYTES_MAX / 2;
/// How many bytes of outcomes a client with many callers pins behind partly applied batches that wait for memory or
/// disk space, over all its sessions. Beyond that, such a batch ends with its partial result.
pub const CLIENT_PINNED_BYTES_MAX: usize = 2 * CLIENT_WINDOW_BYTES_MAX;
/// Default limit of a store's client connections. A further one gets `Overloaded` and is closed.
pub const STORE_CONNECTIONS_MAX: usize = 16_384;
/// Shortest timeout of client connections that can be configured.
pub const CONNECTION_TIMEOUT_MICROS_MIN: u64 = 1_000;
/// Longest timeout of client connections that can be configured.
pub const CONNECTION_TIMEOUT_MICROS_MAX: u64 = 30 * 24 * 3_600_000_000;
/// Shortest lifetime of sessions that can be configured.
pub const SESSION_AGE_MICROS_MIN: u64 = 1_000_000;
/// Longest lifetime of sessions that can be configured.
pub const SESSION_AGE_MICROS_MAX: u64 = 366 * 24 * 3_600_000_000;
/// Maximum number of requests in flight in one store's gateway, over all connections.
pub const STORE_REQUESTS_MAX: usize = 65_536;
/// Maximum size of the requests in flight in one store's gateway, with the largest replies that they may get, bytes.
pub const STORE_REQUEST_BYTES_MAX: usize = 256 << 20;
/// Backpressure: while the Redis pipelines of a store have this many commands under way, a new batch gets only its share
/// of them. A longer queue makes commands exceed [`REDIS_REPLY_MICROS_MAX`], and smaller batches take more CPU time.
pub const STORE_REDIS_COMMANDS: usize = 65_536;
/// The longest stall of all disks that causes no error. It causes no election either, unless it delays a leadership
/// transfer: then a voter with a fast disk and a fast network may start a second election.
pub const DISK_STALL_MICROS_MAX: u64 = 1_500_000;
/// How long a write waits in the queue of a gateway, before it is refused.
pub const WRITE_QUEUE_MICROS_MAX: u64 = 1_800_000;
/// How long a shard may leave a write without a reply, besides round trips, before its gateway counts it as stalled.
pub const SHARD_STALL_MICROS: u64 = 1_900_000;
/// How long a request waits in a gateway while its shard has no leader, before it is refused. A failover takes
/// less, also that of an idle group. A store holds the bulk write of a Redis client no longer than that either.
pub const LEADER_WAIT_MICROS_MAX: u64 = 2_000_000;
/// How long a Redis client waits for its next reply. Then the unfinished commands get errors. It does not grow on slow
/// networks, and leaves two round trips of 300 ms, or two slow syncs, after the longest wait for a leader.
pub const REDIS_REPLY_MICROS_MAX: u64 = 2_600_000;
/// Clients expect an overloaded server to apply or refuse a write within this time. Some Redis libraries then send the
/// command again, and it would count twice.
pub const OVERLOADED_REPLY_MICROS: u64 = 3_000_000;
/// How long a part of a native request waits at most, for a leader or in a store, where elections are slow.
pub const PART_WAIT_MICROS_MAX: u64 = 8_000_000;
/// Timeout of a request in a gateway. After that it fails with `Unknown`, and a read with `Unavailable`.
pub const REQUEST_WAIT_MICROS_MAX: u64 = 10_000_000;
// Each wait outlasts the one before it. So a disk stall causes no error, and a refusal arrives before a timeout leaves
// the outcome of a write unknown.
const _: () = assert!(
    DISK_STALL_MICROS_MAX < WRITE_QUEUE_MICROS_MAX
        && WRITE_QUEUE_MICROS_MAX < SHARD_STALL_MICROS
        && SHARD_STALL_MICROS < LEADER_WAIT_MICROS_MAX
        && LEADER_WAIT_MICROS_MAX < REDIS_REPLY_MICROS_MAX
        && REDIS_REPLY_MICROS_MAX < OVERLOADED_REPLY_MICROS
        && OVERLOADED_REPLY_MICROS < PART_WAIT_MICROS_MAX
        && PART_WAIT_MICROS_MAX < REQUEST_WAIT_MICROS_MAX
);
/// A node's clock that differs from the cluster's by more than this gets a warning. A store takes a first time only if
/// it is known this exactly.
pub const CLOCK_SKEW_MICROS_MAX: u64 = 1_000_000;
/// After a restart or a step of the clock, no period is deleted until the new time has held for this long.
pub const CLOCK_STEADY_MICROS: u64 = 15 * 60 * 1_000_000;
/// When a leader has replied to none of a gateway's parts for this long, the gateway asks another replica who leads.
pub const LEADER_SILENCE_MICROS_MAX: u64 = 1_000_000;
/// Fairness: for how long after a light request a store limits heavy clients.
pub const LIGHT_CLIENT_MICROS: u64 = 20_000;
/// The most keys that a connection can have in flight and be light (`gateway/classes.rs`).
pub const LIGHT_KEYS_MAX: u32 = 512;
/// The same among many busy connections. A smaller request is bulk only as part of a pipeline.
pub const LIGHT_KEYS_MIN: u32 = 32;
/// The work budget of a turn, in keys touched: about a millisecond (`store/budget.rs`).
pub const TURN_WORK_MAX: usize = 4_096;
/// The work budget of a turn while a store has light clients.
pub const SHORT_TURN_WORK_MAX: usize = TURN_WORK_MAX / 4;
/// Keys in one request of `dkc delete --prefix`. If they are all of one shard, applying them is one step.
pub const DELETE_REQUEST_KEYS: usize = TURN_WORK_MAX;
/// How many small requests a backup, a restore or a scan of `dkc` sends together, as one *round*.
pub const ROUND_REQUESTS_MAX: usize = 64;
/// The expected size of the replies of a round, bytes. The slowest supported link carries that in a quarter of a
/// second.
pub const ROUND_REPLY_BYTES_TARGET: usize = 640 << 10;
/// The time for a graceful shutdown. The server waits slightly less for requests, and for clients to read.
pub const SHUTDOWN_MICROS_MAX: u64 = 5_000_000;

/// Signals within this time of the first one are a single request to stop, and do not force an immediate exit.
/// `timeout` signals its child and then the whole process group, and may be preempted in between.
pub const SIGNAL_REPEAT_MICROS_MAX: u64 = 250_000;

/// Log writes can be made durable in two ways; the slower one is tried again from time to time. This is the first
/// number of appends between two trials. It grows each time the slower one loses.
pub const APPEND_TRIAL_EVERY_MIN: u32 = 256;
/// Largest number of appends between two trials of the slower way to make log writes durable.
pub const APPEND_TRIAL_EVERY_MAX: u32 = 1 << 16;
/// How many appends one trial of the slower way lasts.
pub const APPEND_TRIAL_LENGTH: u32 = 16;
/// If more time than this passes between two loop iterations, the process was suspended, because a store never sleeps
/// so long. For as long again, its gateway lets no request time out.
pub const SUSPENDED_MICROS_MIN: u64 = 2 * DRIVER_SLEEP_MICROS_MAX;
/// Longest time that a store sleeps.
pub const DRIVER_SLEEP_MICROS_MAX: u64 = 256_000;
/// Memory that each store registers with io_uring for its executor, three times. The executor accepts no less.
pub const EXECUTOR_IO_BYTES: usize = 64 << 10;
/// How much locked memory (`ulimit -l`) an executor requires.
pub const EXECUTOR_MEMLOCK_BYTES_MIN: u64 = 512 << 10;

/// Default port of a node's store 0 for clients. `dkc` connects to it if no endpoint is given.
pub const CLIENT_PORT_DEFAULT: u16 = 7_400;
/// By default, the ports for other nodes are the client ports plus this number.
pub const PEER_PORTS_ABOVE: u16 = 1_000;
/// By default, the admin port (`/metrics` and others) is the first client port plus this number.
pub const ADMIN_PORTS_ABOVE: u16 = 2_000;
/// How many connections to the admin port are served at a time.
pub const ADMIN_CONNECTIONS_MAX: usize = 16;
/// How long a store may take to report its state; after that `/livez` fails.
pub const ADMIN_ANSWER_MICROS_MAX: u64 = 2_000_000;
/// While a server starts, it asks the service manager to extend the start timeout by this much, again and again.
pub const SERVICE_START_MICROS_MAX: u64 = 30_000_000;
/// If a replica had no contact with its leader for this long, its node is not ready (`/readyz`).
pub const READY_LEADER_CONTACT_MICROS_MAX: u64 = 2_000_000;
/// A replica has caught up if it had everything that was committed within this time. Under load it has that at most
/// heartbeats, but not at every moment.
pub const CAUGHT_UP_MICROS_MAX: u64 = 5_000_000;
/// Maximum number of nodes of a local cluster.
pub const LOCAL_NODES_MAX: u8 = 100;
/// Smallest memory limit for counters, over all stores of a node, bytes.
pub const MEMORY_BYTES_MIN: u64 = 1 << 20;
/// Maximum number of stores of a node.
pub const STORES_MAX: usize = 256;
/// Maximum number of stores of a cluster.
pub const CLUSTER_STORES_MAX: usize = 4_096;
/// Maximum number of shards of a cluster.
pub const SHARDS_MAX: usize = 4_096;

/// Group commit: when its payload has this many bytes, a log entry takes no further requests.
pub const ENTRY_BYTES_TARGET: usize = 256 << 10;
/// Applying pauses only between entries. So an entry takes no further requests beyond this many keys.
pub const ENTRY_KEYS_TARGET: usize = TURN_WORK_MAX / 4;
/// Nor beyond this many tables besides the default table. Entering a table may close a slice of its trends.
pub const ENTRY_TABLES_MAX: usize = 8;
/// Maximum size of a session's name, bytes.
pub const SESSION_NAME_BYTES_MAX: usize = 255;
/// By how much a request's number may exceed the last one that the client has acknowledged. This limits how many
/// outcomes a shard keeps for a session.
pub const SESSION_SPAN_MAX: u64 = 4_096;
/// How many bytes of outcomes a shard keeps for one session. When there are more, it accepts only the oldest request
/// that is not acknowledged.
pub const SESSION_WINDOW_BYTES_MAX: usize = 4 << 20;
/// The same limit while a store must not grow, because its memory is full or its disk has no space for another
/// checkpoint. It is enough for [`SESSION_SPAN_MAX`] requests that do not ask for the new counts.
pub const SESSION_WINDOW_BYTES_REDUCED: usize = 512 << 10;
/// While a store must not grow, its shards still accept new sessions, because clients open one every minute. They do so
/// until the sessions use this fraction of the store's memory limit, and at least [`SESSION_RESERVE_BYTES_MIN`].
pub const SESSION_RESERVE_DIVISOR: u64 = 8;
/// See [`SESSION_RESERVE_DIVISOR`].
pub const SESSION_RESERVE_BYTES_MIN: u64 = 16 << 20;
/// Maximum number of open sessions of a cluster. When there are more, new ones are refused with `Overloaded` until the
/// oldest expire.
pub const SESSIONS_MAX: usize = 1 << 20;
/// Maximum number of session names that a cluster remembers. Further ones are refused with `Overloaded`.
pub const SESSION_NAMES_MAX: usize = 1 << 20;
/// Maximum size of the records of all restores, when encoded.
pub const RESTORE_RECORDS_BYTES_MAX: usize = 32 << 20;
/// Default age at which sessions expire. Native clients open a new one each minute.
pub const SESSION_AGE_MICROS_DEFAULT: u64 = 24 * 3_600 * 1_000_000;
/// Age from which a session without a name may be ended to make room for others. Clients open the next one sooner. To
/// be ended for its memory, it must also have been idle for this time.
pub const SESSION_EVICTABLE_MICROS: u64 = 120_000_000;
/// How many sessions a connection may open within [`SESSION_EVICTABLE_MICROS`] without closing them.
pub const CONNECTION_SESSIONS_MAX: u32 = 4_096;
/// Maximum number of sessions in a shard's deduplication table. Sessions that have ended may stay there until the
/// shard's leader learns of it.
pub const SHARD_SESSIONS_MAX: usize = 2 * SESSIONS_MAX;
/// Maximum number of session names in one reply.
pub const SESSIONS_LISTED_MAX: usize = 1_000;
/// Maximum number of ranges of ended sessions in one message between stores.
pub const SESSION_RANGES_MAX: usize = 4_096;
/// Sessions may live longer than their age by this fraction of it, so that many expire together; but by no more than
/// [`SESSION_EXPIRY_MICROS`].
pub const SESSION_SLACK_DIVISOR: u64 = 64;
/// By how much one log entry may advance the meta shard's clock, at most. If a leader's clock jumps, sessions age by no
/// more than this.
pub const LOG_TIME_STEP_MICROS_MAX: u64 = 300_000_000;

/// How many increments are hashed and passed to the table together. The first lookups of a chunk wait for memory,
/// because there is nothing to do meanwhile.
pub const APPLY_CHUNK_KEYS: usize = 512;
/// Maximum payload of a log entry, bytes. The largest request fits in one entry.
pub const ENTRY_BYTES_MAX: usize = 3 << 19;
/// How many bytes one shard may have proposed and not yet committed. When there are more, requests are refused with
/// `Overloaded`.
pub const SHARD_UNCOMMITTED_BYTES_MAX: usize = 64 << 20;
/// Limit of a Raft group's entries that are not committed, or that are committed but not yet durable at the leader,
/// bytes. Above it the leader proposes nothing. Waiting requests are limited before that, so only entries of an earlier
/// leader can reach this limit.
pub const GROUP_UNCOMMITTED_BYTES_MAX: usize = 2 * SHARD_UNCOMMITTED_BYTES_MAX;

/// Maximum number of voters of a group, in each half of a joint configuration.
pub const GROUP_VOTERS_MAX: usize = 7;
/// Maximum number of replicas of a group: voters, outgoing voters and learners.
pub const GROUP_MEMBERS_MAX: usize = 16;
/// Default heartbeat interval of a leader.
pub const RAFT_HEARTBEAT_MICROS: u64 = 50_000;
/// Election timeout on a local network; two round trips are added. A follower without contact to a leader campaigns
/// after this time, or after up to almost twice as long, drawn at random.
pub const RAFT_ELECTION_MICROS: u64 = 400_000;
/// A Raft group is idle after this time without work.
pub const RAFT_IDLE_AFTER_MICROS: u64 = 2_000_000;
/// In an idle group, the heartbeat interval is longer by this factor.
pub const RAFT_IDLE_FACTOR: u64 = 10;
/// Size of the entries in one append message, bytes, give or take one entry.
pub const APPEND_BYTES_TARGET: usize = 256 << 10;
/// Maximum number of entries in one append message.
pub const APPEND_ENTRIES_MAX: usize = 1_024;
/// Flow control: how many append messages to one replica may be in flight on a local network. More would only make the
/// queues longer.
pub const APPEND_WINDOW_MESSAGES_MIN: usize = 8;
/// The same limit for the longest round trips.
pub const APPEND_WINDOW_MESSAGES_MAX: usize = 128;
/// Flow control: how many bytes of entries may be in flight from one store to another, over the slowest link.
pub const LINK_WINDOW_BYTES_MIN: usize = 512 << 10;
/// The same limit over the fastest link.
pub const LINK_WINDOW_BYTES_MAX: usize = 8 << 20;
/// Flow control: how many bytes of entries to one replica may be in flight, give or take one message.
pub const APPEND_WINDOW_BYTES_MAX: usize = 4 << 20;
/// How many bytes of applied entries a replica keeps in memory for followers that lag. A follower further behind gets a
/// checkpoint.
pub const RAFT_CACHE_BYTES_MAX: usize = 8 << 20;
/// The same limit while a checkpoint is being sent to a follower, which will need the entries after it.
pub const RAFT_CACHE_PINNED_BYTES_MAX: usize = 256 << 20;
/// Memory that an entry takes besides its payload, approximately, bytes.
pub const RAFT_ENTRY_OVERHEAD_BYTES: usize = 128;
/// Maximum size of the chunk of a checkpoint in one message, bytes.
pub const CHECKPOINT_CHUNK_BYTES_MAX: usize = 256 << 10;
/// Timeout of a snapshot transfer that makes no progress. It outlasts a stalled disk, and a chunk on a crowded link.
pub const TRANSFER_IDLE_MICROS_MAX: u64 = 5_000_000;
/// How long a checkpoint that is being sent to a follower is kept although there are newer ones.
pub const TRANSFER_PIN_MICROS_MAX: u64 = 600_000_000;
/// How many bytes of applied entries a store keeps in memory for followers that lag, shared evenly by its replicas.
pub const STORE_CACHE_BYTES_MAX: usize = 64 << 20;
/// By which factor that limit grows while checkpoints are being sent to followers, which will need the entries after
/// them.
pub const STORE_CACHE_PINNED_FACTOR: usize = 8;
/// The smallest share of a replica in that memory, however many replicas there are, bytes.
pub const REPLICA_CACHE_BYTES_MIN: usize = 256 << 10;
/// If something waits for a store's log and the log makes no progress for this long, the store's replicas stop
/// campaigning, and its leaders try to transfer leadership.
pub const LOG_STALL_MICROS_MAX: u64 = 1_000_000;
/// Interval of a replica's maintenance: whether it still belongs to its group, whether another replica should lead,
/// whether the group's replicas are in the correct stores.
pub const MAINTENANCE_MICROS: u64 = 500_000;
/// How often the meta shard's leader repeats to other nodes which sessions have expired.
pub const SESSION_EXPIRY_MICROS: u64 = 10_000_000;
/// Maximum number of groups whose heartbeats share a frame.
pub const HEARTBEATS_FRAME_MAX: usize = 1_024;

/// The unit of log writes, bytes: every write starts and ends at a multiple of it.
pub const WAL_BLOCK_BYTES: usize = 4_096;
/// The unit that a disk writes completely or not at all, bytes. Each sector has a stamp.
pub const WAL_SECTOR_BYTES: usize = 512;
/// Maximum size of one log write on disk, bytes.
pub const WAL_WRITE_BYTES_MAX: usize = 2 << 20;
/// Default size of a log segment, bytes.
pub const WAL_SEGMENT_BYTES_DEFAULT: u64 = 64 << 20;
/// Smallest size of a log segment that can be configured, bytes.
pub const WAL_SEGMENT_BYTES_MIN: u64 = 16 << 20;
/// Largest size of a log segment that can be configured, bytes.
pub const WAL_SEGMENT_BYTES_MAX: u64 = 256 << 20;
/// The log segments that each store creates when it first starts.
pub const WAL_SEGMENTS_MIN: u64 = 3;
/// How many segments are prepared before they are needed: zeroed, synced and named. The last one is reserved for
/// entries that must be logged even if the disk is full (terms, votes, no-ops, configurations). Increments that would
/// open it are refused with `DiskFull`.
pub const WAL_SEGMENTS_AHEAD: usize = 2;
/// Pause before a log segment that could not be prepared, because the disk was full, is tried again.
pub const WAL_PREPARE_RETRY_MICROS: u64 = 1_000_000;
/// After a store has lacked disk space, all logs of its node keep only [`WAL_SEGMENTS_AHEAD`] files for reuse for this
/// long. It outlasts the backoff of the operation that has failed.
pub const WAL_POOL_SHRUNK_MICROS: u64 = 2 * CHECKPOINT_RETRY_MICROS_MAX;
/// How many bytes are zero-filled at a time while a segment is prepared, so that a log write never waits for much more.
pub const WAL_ZERO_BYTES_MAX: usize = 1 << 20;
/// How many disk operations of a store may be in flight. The log needs two, one write and one step of preparing a
/// segment; checkpoints need one.
pub const DISK_OPERATIONS_MAX: usize = 4;

/// How many bytes of old counts a shard saves for a scan, for keys that change before the scan reaches them. When there
/// are more, the scan is lost.
pub const SCAN_CHANGES_BYTES_MAX: usize = 64 << 20;
/// How many scans of a shard can be in progress.
pub const SHARD_SCANS_MAX: usize = 8;
/// Maximum memory of a store for its scans: saved counts, and the last reply of each. When it is used up, the scan
/// that was idle longest is lost.
pub const STORE_SCANS_BYTES_MAX: usize = 4 * SCAN_CHANGES_BYTES_MAX;
/// How many table pages one piece of a scan covers, at most.
pub const SCAN_PAGES_MAX: usize = 4;
/// How many table pages one piece of a scan with a prefix covers, at most. It visits them one per step.
pub const PREFIX_SCAN_PAGES_MAX: usize = 64;
/// Maximum number of keys that a shard returns for a prefix without a scan. Looking them up is one step.
pub const PREFIX_KEYS_MAX: usize = TURN_WORK_MAX;
/// A table builds an ordered index after this many reads by rank, or by prefix, that had to scan it.
pub const SCANS_BEFORE_INDEX: u32 = 4;
/// An ordered index is dropped when it has not been read for this long.
pub const INDEX_IDLE_MICROS_MAX: u64 = 600_000_000;
/// Maximum number of keys in one piece of a scan.
pub const SCAN_PIECE_KEYS_MAX: usize = SCAN_PAGES_MAX * PAGE_KEYS_MAX;
/// Size from which on a piece of a scan is complete, bytes. It may be larger by one page.
pub const SCAN_PIECE_BYTES: usize = 256 << 10;
/// Maximum size of the reply with a piece of a scan, bytes.
pub const SCAN_REPLY_BYTES_MAX: usize =
    SCAN_PIECE_BYTES + PAGE_KEYS_MAX * (KEY_BYTES_MAX + 12) + SCAN_PIECE_KEYS_MAX * 8 + 4_096;
/// Size from which on a client returns the listed keys, although their shard has more, bytes.
pub const LIST_PAGE_BYTES: usize = 16 << 20;
/// Idle timeout of a scan: how long its client may take to ask for the next piece.
pub const SCAN_IDLE_MICROS_MAX: u64 = 30_000_000;
/// Idle timeout of a scan whose connection has ended. A living client continues it on another connection.
pub const SCAN_ABANDONED_MICROS_MAX: u64 = 5_000_000;
/// How long a scan must have been idle before a new one may take its slot.
pub const SCAN_REPLACED_MICROS_MIN: u64 = 2_000_000;
/// Maximum size of one archive in a checkpoint, bytes. A page of the longest keys fits.
pub const ARCHIVE_BYTES_MAX: usize = 8 << 20;
/// Size of the sessions or names in one archive of a checkpoint, bytes, give or take one record.
pub const ARCHIVE_PIECE_BYTES: usize = 1 << 20;
/// Usual size of a write to a checkpoint's file, bytes.
pub const CHECKPOINT_WRITE_BYTES: usize = 256 << 10;
/// How many bytes of a checkpoint are read at a time.
pub const CHECKPOINT_READ_BYTES: usize = 1 << 20;
/// Default log growth between two checkpoints of a shard, bytes. It is more if the shard's last checkpoint was larger.
pub const CHECKPOINT_LOG_BYTES_DEFAULT: u64 = 256 << 20;
/// Smallest log growth between checkpoints that can be configured, bytes.
pub const CHECKPOINT_LOG_BYTES_MIN: u64 = 16 << 20;
/// Default rate limit of a store's checkpoints, bytes per second.
pub const CHECKPOINT_RATE_DEFAULT: u64 = 64 << 20;
/// The checkpoint rate that the stores of a node share by default, bytes per second. A store exceeds its share only to
/// keep up with its log, or on a full disk.
pub const NODE_CHECKPOINT_RATE_DEFAULT: u64 = 512 << 20;
/// Lowest rate limit of checkpoints that can be configured, bytes per second.
pub const CHECKPOINT_RATE_MIN: u64 = 1 << 20;
/// Write amplification: for each byte of the log, checkpoints write at most this many bytes, even if shards are large.
pub const CHECKPOINTS_PER_LOG: u64 = 2;
/// After most keys of a store were deleted, new checkpoints remove them from the disk once the state has kept its size
/// for this time.
pub const PURGE_WAIT_MICROS: u64 = 60_000_000;
/// The time between the purges of two stores of a node. A purge zero-fills up to four segments, which a disk of
/// 60 MB/s does in this time.
pub const PURGE_TURN_MICROS: u64 = 5_000_000;
/// All stores of a node have had their turn after this time. With many stores, the turns are closer together.
pub const PURGE_TURNS_MICROS_MAX: u64 = 300_000_000;
/// First pause before a failed checkpoint is tried again. It doubles with each failure.
pub const CHECKPOINT_RETRY_MICROS_MIN: u64 = 1_000_000;
/// Longest pause before a failed checkpoint is tried again.
pub const CHECKPOINT_RETRY_MICROS_MAX: u64 = 64_000_000;

/// The unit in which a pool allocates memory for counters, bytes.
pub const BLOCK_BYTES: usize = 1_024;
/// Maximum number of blocks of a table page: offsets into them have 16 bits.
pub const PAGE_BLOCKS_MAX: usize = 64;
/// Maximum size of a key that is stored in its page's blocks, bytes. A longer one is stored out of line.
pub const KEY_INLINE_BYTES_MAX: usize = 126;
/// Maximum number of counters in a table page; a page splits in two by then. It is what an index of 4,096 buckets holds
/// at hashbrown's load limit of 7/8. One more would double the index.
pub const PAGE_KEYS_MAX: usize = 3_584;
/// By how many bits the depth of a table's directory may exceed log2(keys / `PAGE_KEYS_MAX`). So the directory has at
/// most 64 slots for as many keys as fill a page, even if the keys were chosen for their hashes.
pub const DIRECTORY_DEPTH_SLACK: u32 = 6;
/// A TopK first asks each shard for its even share of the keys, and for a margin of this many standard deviations. A
/// shard that may have more is asked again.
pub const TOP_FIRST_MARGIN: usize = 4;
/// How many candidates the top-k set of a small table certifies in a cluster's only shard. With more shards, each
/// certifies fewer. A set holds up to twice as many before it is compacted.
pub const TOP_CANDIDATES: usize = 2_048;
/// How many candidates the top-k set of a shard certifies, at least, if there are many shards.
pub const TOP_CANDIDATES_MIN: usize = 128;
/// How many members of a top-k set one step of background work covers. Only a set of up to four times as many
/// may be compacted at once.
pub const TOP_SLICE_MEMBERS: usize = TOP_CANDIDATES / 2;
/// Maximum number of candidates of a shard's top-k set, however often falling counts force it to scan the table.
pub const TOP_CANDIDATES_MAX: usize = 1 << 16;
/// For how many increments the top-k set stays enlarged after a read of more keys than it certifies.
pub const TOP_LARGER_INCREMENTS: u64 = 1 << 20;

const _: () = {
    // All nodes with the longest names, the placements of all shards, and all calendars, users, namespaces and quotas.
    // A restore may block events in each namespace.
    assert!(
        NODES_MAX * (2 * ADDRESS_BYTES_MAX + ZONE_BYTES_MAX + 128)
            + SHARDS_MAX * (GROUP_VOTERS_MAX * 13 + 16)
            + CALENDARS_MAX * CALENDAR_BYTES_MAX
            + USERS_BYTES_MAX
            + NAMESPACES_MAX * (NAMESPACE_NAME_BYTES_MAX + 96)
            + (NAMESPACES_MAX + 1) * (NAMESPACE_NAME_BYTES_MAX + 72)
            + QUOTAS_MAX * QUOTA_BYTES_MAX
            <= CLUSTER_STATE_BYTES_MAX
    );
    assert!(CLUSTER_STATE_BYTES_MAX + 4_096 <= PEER_FRAME_BYTES_MAX);
    assert!(WAL_BLOCK_BYTES.is_multiple_of(WAL_SECTOR_BYTES));
    assert!(WAL_WRITE_BYTES_MAX.is_multiple_of(WAL_BLOCK_BYTES));
    // Even with sector stamps and headers an entry fits in one log write.
    assert!(ENTRY_BYTES_MAX + ENTRY_BYTES_MAX / 64 + 2 * WAL_BLOCK_BYTES <= WAL_WRITE_BYTES_MAX);
    // A whole request fits in one entry: keys, key lengths and deltas as varints, and the digests of event ids.
    assert!(REQUEST_BYTES_MAX + BATCH_KEYS_MAX * (12 + 12) + 64 <= ENTRY_BYTES_MAX);
    assert!(ENTRY_BYTES_TARGET <= ENTRY_BYTES_MAX);
    // An entry of any size can be proposed and sent, and the flow control window holds as many bytes as its messages
    // may have.
    assert!(GROUP_UNCOMMITTED_BYTES_MAX >= SHARD_UNCOMMITTED_BYTES_MAX + ENTRY_BYTES_MAX);
    assert!(APPEND_BYTES_TARGET * APPEND_WINDOW_MESSAGES_MIN <= APPEND_WINDOW_BYTES_MAX);
    assert!(2 * GROUP_VOTERS_MAX <= GROUP_MEMBERS_MAX);
    // Two heartbeats in a row may be lost before a follower campaigns.
    assert!(3 * RAFT_HEARTBEAT_MICROS <= RAFT_ELECTION_MICROS);
    // Waits for a leader outlast the failover of an idle group: the long timeout, its random part, and an election.
    assert!(2 * (RAFT_IDLE_FACTOR * RAFT_HEARTBEAT_MICROS + RAFT_ELECTION_MICROS) < LEADER_WAIT_MICROS_MAX);
    assert!(2 * (RAFT_IDLE_FACTOR * RAFT_HEARTBEAT_MICROS + RAFT_ELECTION_MICROS) < READY_LEADER_CONTACT_MICROS_MAX);
    // A follower learns the age of its state with every second heartbeat.
    assert!(4 * RAFT_IDLE_FACTOR * RAFT_HEARTBEAT_MICROS < CAUGHT_UP_MICROS_MAX);
    assert!(RAFT_CACHE_BYTES_MAX < RAFT_CACHE_PINNED_BYTES_MAX);
    // A few connections alone cannot use up the limits of a whole store: requests in flight, and queued replies.
    assert!(4 * (CONNECTION_REQUEST_BYTES_MAX + REQUEST_BYTES_MAX + REPLY_BYTES_MAX) <= STORE_REQUEST_BYTES_MAX);
    assert!(
        4 * (CONNECTION_REQUEST_BYTES_MAX + CONNECTION_REPLY_BYTES_MAX + REQUEST_BYTES_MAX + REPLY_BYTES_MAX)
            <= STORE_REPLY_BYTES_MAX
    );
    assert!(MEMORY_WAIT_MICROS_MAX < REDIS_REPLY_MICROS_MAX);
    assert!(PARTIAL_FRAME_BYTES_COPIED <= CONNECTION_RECEIVE_BYTES);
    assert!(CONNECTION_TIMEOUT_MICROS_MIN < CONNECTION_TIMEOUT_MICROS_MAX);
    assert!(SESSION_AGE_MICROS_MIN < SESSION_AGE_MICROS_MAX);
    assert!(2 * CLIENT_SESSION_MICROS_MAX <= SESSION_EVICTABLE_MICROS);
    // The largest answers fit in a frame.
    assert!(RANK_ROWS_MAX * (KEY_BYTES_MAX + 12) + 4_096 <= REPLY_BYTES_MAX);
    assert!(SCAN_REPLY_BYTES_MAX <= REPLY_BYTES_MAX);
    assert!(SHARD_SCANS_MAX * SCAN_REPLY_BYTES_MAX <= STORE_SCANS_BYTES_MAX);
    // The largest answers to parts and the largest Raft messages fit in a frame, too.
    assert!(APPEND_BYTES_TARGET + ENTRY_BYTES_MAX + APPEND_ENTRIES_MAX * 12 + 4_096 <= PEER_FRAME_BYTES_MAX);
    assert!(CHECKPOINT_CHUNK_BYTES_MAX + 4_096 <= PEER_FRAME_BYTES_MAX);
    assert!(NODE_CHECKPOINT_RATE_DEFAULT / STORES_MAX as u64 >= CHECKPOINT_RATE_MIN);
    // At the lowest rate limit, the chunks for several followers still arrive before the transfers time out.
    assert!(4 * CHECKPOINT_CHUNK_BYTES_MAX as u64 * 1_000_000 / CHECKPOINT_RATE_MIN <= TRANSFER_IDLE_MICROS_MAX);
    assert!(PAGE_BLOCKS_MAX * BLOCK_BYTES == 1 << 16);
    // The top-k set of a small table is compacted at once.
    assert!(2 * TOP_CANDIDATES <= 4 * TOP_SLICE_MEMBERS);
    assert!(
        TOP_CANDIDATES_MIN <= TOP_CANDIDATES
            && TOP_CANDIDATES <= TOP_CANDIDATES_MAX
            && TOP_KEYS_MAX + TOP_KEYS_MAX / 4 <= TOP_CANDIDATES_MAX
    );
    assert!(BATCH_KEYS_MAX * 40 + SHARDS_MAX * 32 + 4_096 <= REPLY_BYTES_MAX);
    assert!(SHARDS_MAX + STORES_MAX + 16 <= FLATBUFFER_TABLES_MAX && CLUSTER_STORES_MAX < FLATBUFFER_TABLES_MAX);
    assert!(WAL_SEGMENT_BYTES_MIN <= WAL_SEGMENT_BYTES_DEFAULT && WAL_SEGMENT_BYTES_DEFAULT <= WAL_SEGMENT_BYTES_MAX);
    // The table of groups in a segment's header fits in one write. It also has all shards that were split.
    assert!(2 * SHARDS_MAX * 192 + WAL_BLOCK_BYTES <= WAL_WRITE_BYTES_MAX);
    // Up to two writes' worth of space is wasted at the end of a segment; most of the segment must remain usable.
    assert!(8 * WAL_WRITE_BYTES_MAX as u64 <= WAL_SEGMENT_BYTES_MIN);
    assert!(WAL_SEGMENTS_AHEAD >= 2);
    assert!(WAL_ZERO_BYTES_MAX.is_multiple_of(WAL_BLOCK_BYTES));
    // A page's keys, lengths and counts fit in an archive. So does a piece of sessions with its last record, which may
    // have a position, a refusal and three numbers for each operation of a request.
    assert!(PAGE_KEYS_MAX * (KEY_BYTES_MAX + 2 + 8) + 1_024 <= ARCHIVE_BYTES_MAX);
    assert!(ARCHIVE_PIECE_BYTES + BATCH_KEYS_MAX * (4 + 4 + 24) + 1_024 <= ARCHIVE_BYTES_MAX);
    assert!(CHECKPOINT_WRITE_BYTES.is_multiple_of(WAL_BLOCK_BYTES) && CHECKPOINT_WRITE_BYTES <= WAL_WRITE_BYTES_MAX);
    assert!(CHECKPOINT_READ_BYTES.is_multiple_of(WAL_BLOCK_BYTES));
    assert!(
        CHECKPOINT_LOG_BYTES_MIN >= WAL_SEGMENT_BYTES_MIN && CHECKPOINT_LOG_BYTES_MIN <= CHECKPOINT_LOG_BYTES_DEFAULT
    );
};
