//! Logins and rights of Redis clients, with a real gateway and a real store.

mod holds;
mod increment_only;
mod leaderboards;
mod login_namespace;
mod refusals;
mod sets;
mod user_load;

use std::collections::BTreeSet;

use super::*;
use crate::gateway::GatewayConfig;
use crate::host::{ClusterHost, SECRET};
use crate::store::part::PartBody;
use crate::types::clock::WallClock;
use crate::types::cluster::ClusterChange;
use crate::types::ids::{Revision, ShardId};
use crate::types::user::{NamespaceFilter, Rights, User};
use crate::wire::calls::AnyControl;
use crate::wire::calls::users::{CreateUser, DropUser};

const WEB: Token = Token { revision: Revision(1), secret: 77 };

/// A node with one store, and the latest connection to it.
struct Server {
    front: RedisFront,
    cluster: ClusterHost,
    connection: ConnectionId,
    session: Session,
    is_closed: bool,
}

impl Server {
    /// It has the counter `k`, the sets `own` and `foreign`, and the user `web` with these rights.
    fn start(requires_login: bool, rights: Rights) -> Server {
        let wall_clock = WallClock::showing(Micros(0), 1 << 50);
        let mut cluster = ClusterHost::found(&["db1:7400".into()], 1, wall_clock, |config| config);
        cluster.hosts[0].restart_gateway(cluster.now, |config| GatewayConfig { requires_login, ..config });
        let mut server = Server {
            front: RedisFront::new(true, StoreId(0), Arc::new(RedisShared::new(1))),
            cluster,
            connection: ConnectionId(0),
            session: Session::new(0),
            is_closed: false,
        };
        let user = User { name: "web".into(), hash: WEB.hash(), rights, revision: Revision(0), chosen_home: None };
        server.change_users(CreateUser { user, last_drop: Revision(0) }.into());
        let commands = format!("AUTH {},INCR k,ZINCRBY own 1 m,ZINCRBY foreign 1 m", SECRET.operator_key());
        assert_eq!(server.run(&commands), "+OK :1 $1 1 $1 1");
        server.reconnect();
        server
    }

    fn reconnect(&mut self) {
        self.connection.0 += 1;
        (self.session, self.is_closed) = (Session::new(self.connection.0), false);
    }

    fn change_users(&mut self, call: AnyControl) {
        self.cluster.ask_shard(0, ShardId::META, PartBody::Call(Arc::new(call)));
        (0..5).for_each(|_| self.turn(&mut Vec::new()));
    }

    fn change(&mut self, change: ClusterChange) {
        self.cluster.ask_shard(0, ShardId::META, PartBody::ChangeCluster(change));
        (0..5).for_each(|_| self.turn(&mut Vec::new()));
    }

    fn namespace(&self, name: &str) -> Option<Namespace> {
        self.cluster.hosts[0].gateway.namespace_named(name).cloned()
    }

    fn await_that(&mut self, holds: impl Fn(&Server) -> bool) {
        for _ in 0..10_000 {
            if holds(self) {
                return;
            }
            self.turn(&mut Vec::new());
        }
        panic!("it does not happen");
    }

    /// A millisecond passes, and gateway and store do their work.
    fn turn(&mut self, out: &mut Vec<u8>) {
        self.cluster.step_by(1_000);
        let (now, mut unencoded) = (self.cluster.now, self.cluster.unencoded.drain(..));
        for (frame, bytes) in self.cluster.frames.drain(..) {
            match frame.unencoded.and_then(|_| unencoded.next()) {
                _ if frame.connection != self.connection => continue,
                Some((id, reply)) => deliver(&mut self.session, now, id, &reply, out),
                None => self.session.answered(now, &bytes, out),
            }
            self.is_closed |= frame.close;
        }
    }

    /// Sends commands, separated by commas, as one pipeline. Returns the first word of each line of the replies.
    fn run(&mut self, commands: &str) -> String {
        let text = self.text(commands);
        text.lines().filter_map(|line| line.split(' ').next()).collect::<Vec<_>>().join(" ")
    }

    fn text(&mut self, commands: &str) -> String {
        let (bytes, mut out, id) = (commands.replace(',', "\r\n") + "\r\n", Vec::new(), self.connection);
        let mut unread = bytes.as_bytes();
        for _ in 0..10_000 {
            let (now, gateway) = (self.cluster.now, &mut self.cluster.hosts[0].gateway);
            let (taken, next) = self.front.next(now, (id, &mut self.session), unread, (gateway, usize::MAX), &mut out);
            unread = &unread[taken..];
            match next {
                Next::Request(frame) => _ = gateway.translated(now, id, frame),
                Next::Increments(request_id, request) => _ = gateway.increment(now, id, request_id, request),
                Next::Namespaces(request_id, request) => _ = gateway.namespaces(now, id, request_id, request),
                Next::Close => self.is_closed = true,
                Next::Again | Next::Bytes | Next::Answer => {}
            }
            self.turn(&mut out);
            if self.is_closed || (unread.is_empty() && !self.session.is_waiting() && !self.session.is_ready()) {
                return String::from_utf8(out).expect("text");
            }
        }
        panic!("{commands} is not answered");
    }
}

fn limited(right: Right, has_default: bool) -> Rights {
    let filter = NamespaceFilter { patterns: vec!["ow*".into()], has_default };
    Rights { may: vec![right], namespaces: (!matches!(right, Right::Monitor | Right::Admin)).then_some(filter) }
}

/// The commands that every user may send, and those about counters and about the set `#`, with the right that they need.
const FOR_ALL: &str = "INFO,CONFIG GET save,COMMAND COUNT,PING,ECHO x,SELECT 0,HELLO,CLIENT ID,READONLY,READWRITE,ASKING,MULTI,\
                       DISCARD,EXEC";
const OF_COUNTERS: [(Right, &str); 3] = [
    (
        Right::Read,
        "GET k,MGET k,EXISTS k,DBSIZE,DKC.TOP 1,TTL k,PTTL k,EXPIRETIME k,PEXPIRETIME k,GETEX k,SCRIPT LOAD return,EVALSHA x 0,\
         EVAL return 0,DKC.LOOKUP k ID x",
    ),
    (
        Right::Increment,
        "INCR k,INCRBY k 2,DECRBY k -2,INCREX k,INCREX k BYINT 2 UBOUND 9,DKC.INCR k 1 ID x,\
         DKC.RESERVE k 2 ID r TTL 9,DKC.RELEASE k ID r,DKC.SETTLE k 1 ID r",
    ),
    (
        Right::Count,
        "INCRBY k -2,DECR k,DECRBY k 2,INCREX k EX 9,INCREX k UBOUND 0 SATURATE,DEL k,UNLINK k,SET k 1,SETNX k 1,SETEX k 9 1,\
         PSETEX k 9000 1,GETSET k 1,GETEX k EX 9,EXPIRE k 9,PEXPIRE k 9000,EXPIREAT k 9,PEXPIREAT k 9,PERSIST k,GETDEL k,\
         SCRIPT FLUSH,DKC.INCR k -1 ID y,CL.THROTTLE bucket 4 1 60",
    ),
];
const OF_SETS: [(Right, &str); 3] = [
    (
        Right::Read,
        "ZSCORE # m,ZMSCORE # m,ZCARD #,ZREVRANGE # 0 1,ZRANGE # 0 1 REV,ZREVRANK # m,ZRANK # m,DKC.LOOKUP m IN #,\
         ZCOUNT # 0 1,ZRANGEBYSCORE # 0 1,ZREVRANGEBYSCORE # 1 0,DKC.AROUND # m 1",
    ),
    (Right::Increment, "DKC.INCR m 1 ID x IN #,ZINCRBY # 1 m,DKC.RESERVE m 1 ID r TTL 9 IN #,DKC.RELEASE m ID r IN #"),
    (
        Right::Count,
        "ZREM # x,DKC.INCR m -1 ID y IN #,ZINCRBY # -1 m,ZADD # 2 m,ZREMRANGEBYSCORE # 8 9,ZREMRANGEBYRANK # 8 9",
    ),
];
const OF_SESSIONS: &str = "DKC.SESSION,DKC.RESOLVE 1-1-0 1";

#[test]
fn the_table_has_every_command() {
    let lists =
        OF_COUNTERS.iter().chain(&OF_SETS).map(|(_, list)| *list).chain([FOR_ALL, OF_SESSIONS, "AUTH,RESET,QUIT"]);
    let name = |command: &str| command.split(' ').next().unwrap_or_default().to_lowercase();
    let tested: BTreeSet<String> = lists.flat_map(|list| list.split(',')).map(name).collect();
    let offered = Server::start(false, Rights::of(Right::Read)).text("COMMAND LIST");
    assert_eq!(tested, offered.lines().filter(|line| !line.starts_with(['*', '$'])).map(name).collect());
}

#[test]
fn scripts_and_transactions_need_the_right_to_count_only_if_they_can_write() {
    let mut server = Server::start(true, Rights::of(Right::Read));
    assert_eq!(server.run(&format!("AUTH {WEB},MULTI,GET k,TTL k,EXEC")), "+OK +OK +QUEUED +QUEUED *2 $1 1 :-1");
    assert_eq!(server.run("MULTI,GET k,EXPIRE k 0,EXEC"), "+OK +QUEUED +QUEUED -NOPERM");
    // `\x2c` is a comma.
    let call = |command| format!(r#"EVAL "return redis.call(ARGV[1]\x2c KEYS[1])" 1 k {command}"#);
    assert_eq!(server.run(&format!("{},{},GET k", call("exists"), call("del"))), ":1 -NOPERM $1 1");
}

#[test]
fn each_command_needs_its_right_in_its_set() {
    for (held, has_default) in Right::ALL.into_iter().flat_map(|right| [(right, false), (right, true)]) {
        let mut server = Server::start(true, limited(held, has_default));
        let mut check = |list: &str, is_allowed: &dyn Fn(&str) -> bool| {
            for command in list.split(',') {
                server.reconnect();
                assert_eq!(server.run(command), "-NOAUTH", "{command}");
                let reply = server.run(&format!("AUTH {WEB},{command}"));
                assert!(reply.starts_with("+OK ") && !reply.contains("UNAVAILABLE"), "{command}: {reply}");
                assert_eq!(reply != "+OK -NOPERM", is_allowed(command), "{held:?}, {has_default}, {command}: {reply}");
            }
        };
        check(FOR_ALL, &|_| true);
        check(OF_SESSIONS, &|_| held.includes(Right::Increment));
        for (right, list) in OF_COUNTERS {
            check(list, &|_| held.includes(right) && (has_default || held == Right::Admin));
        }
        for (set, (right, list)) in
            ["own", "owl", "foreign", "fox"].into_iter().flat_map(|set| OF_SETS.map(|one| (set, one)))
        {
            let creates =
                |command: &str| set == "owl" && (command.starts_with("ZINCRBY") || command.starts_with("ZADD"));
            let is_allowed = |command: &str| held.includes(if creates(command) { Right::Manage } else { right });
            check(&list.replace('#', set), &|command| {
                is_allowed(command) && (set.starts_with("ow") || held == Right::Admin)
            });
        }
    }
}

#[test]
fn forbidden_sets_look_the_same_whether_they_exist_or_not() {
    for has_default in [false, true] {
        let mut server = Server::start(true, limited(Right::Manage, has_default));
        server.run(&format!("AUTH {WEB}"));
        for command in ["EXISTS #", "DEL #", "DEL # #", "ZCARD #", "ZINCRBY # 1 m"] {
            let [exists, missing] = ["foreign", "fox"].map(|set| server.text(&command.replace('#', set)));
            assert_eq!(exists, missing, "{command}");
        }
        assert_eq!(server.run("EXISTS own owl,DEL own owl,EXISTS own"), ":1 :1 :0");
    }
}

#[test]
fn dropping_a_set_needs_the_right_to_manage_it() {
    for has_default in [false, true] {
        let mut server = Server::start(true, limited(Right::Count, has_default));
        assert_eq!(server.run(&format!("AUTH {WEB},DEL own,DEL k own,EXISTS own")), "+OK -NOPERM -NOPERM :1");
        assert_eq!(server.run(&format!("AUTH {},GET k", SECRET.operator_key())), "+OK $1 1", "nothing was deleted");
    }
}

#[test]
fn a_login_holds_from_its_place_in_the_pipeline_until_reset() {
    let mut server = Server::start(true, Rights::of(Right::Read));
    let operator = SECRET.operator_key();
    let pipeline =
        format!("AUTH {operator},INCR k,GET k,INCR k,AUTH web {WEB},INCR k,AUTH web {operator},GET k,RESET,GET k");
    assert_eq!(server.run(&pipeline), "+OK :2 $1 2 :3 +OK -NOPERM -WRONGPASS $1 3 +RESET -NOAUTH");
    for user in ["web", "default", "\"\""] {
        assert!(server.run(&format!("RESET,HELLO 3 AUTH {user} {WEB},GET k")).ends_with("$1 3"), "{user}");
    }
    assert_eq!(
        server.run("RESET,AUTH default anything,HELLO 3 AUTH web dkc_1_x,PING"),
        "+RESET -WRONGPASS -WRONGPASS -NOAUTH"
    );
    assert_eq!(server.run("QUIT"), "+OK");
}

#[test]
fn an_open_port_accepts_any_password_that_is_no_token() {
    let mut server = Server::start(false, Rights::of(Right::Read));
    let pipeline = format!(
        "AUTH default anything,AUTH default {},AUTH anything,AUTH me x,AUTH default dkc_x,INCR k",
        "a".repeat(32)
    );
    assert_eq!(server.run(&pipeline), "+OK +OK -ERR -WRONGPASS -WRONGPASS :2");
    assert_eq!(server.run(&format!("AUTH {WEB},INCR k,RESET,INCR k")), "+OK -NOPERM +RESET :3");
}

#[test]
fn a_token_that_is_too_new_and_a_dropped_user_end_the_connection() {
    let mut server = Server::start(true, Rights::of(Right::Count));
    assert_eq!(server.run(&format!("AUTH {},INCR k", Token { revision: Revision(2), secret: 1 })), "-LOADING");
    assert!(server.is_closed);
    server.reconnect();
    assert_eq!(server.run(&format!("AUTH {WEB},INCR k")), "+OK :2");
    server.change_users(DropUser { name: "web".into(), revision: WEB.revision }.into());
    assert!(server.is_closed);
    server.reconnect();
    assert_eq!(server.run(&format!("AUTH {WEB},INCR k")), "-WRONGPASS -NOAUTH");
}
