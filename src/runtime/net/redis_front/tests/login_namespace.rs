//! A user has its counters in its home namespace.

use super::*;
use crate::types::namespace::Periods;
use crate::types::update::Bounds;

fn only(right: Right, namespace: &str) -> Rights {
    let filter = NamespaceFilter { patterns: vec![namespace.into()], has_default: false };
    Rights { may: vec![right], namespaces: Some(filter) }
}

/// A connection of a user who has only the namespace `api`, which is empty and has these settings.
pub(super) fn logged_in(right: Right, settings: Namespace) -> Server {
    let mut server = Server::start(true, only(right, "api"));
    server.create_api(settings);
    assert_eq!(server.run(&format!("AUTH {WEB}")), "+OK");
    server
}

impl Server {
    fn create_api(&mut self, mut settings: Namespace) {
        settings.name = "api".into();
        self.change(ClusterChange::CreateNamespace(settings));
    }

    /// Opens a session, and returns its token.
    fn open_session(&mut self) -> String {
        self.text("DKC.SESSION").lines().nth(1).expect("a token").to_owned()
    }
}

/// A fixed window. `\x2c` is a comma.
pub(super) const LIMITER: &str =
    r#"EVAL "local n = redis.call('incr'\x2c KEYS[1]) redis.call('expire'\x2c KEYS[1]\x2c 9) return n" 1"#;

#[test]
fn each_command_on_counters_does_there_what_it_does_in_the_default_namespace() {
    let listed = OF_COUNTERS.iter().rev().flat_map(|&(_, list)| list.split(',')).filter(|one| *one != "SCRIPT FLUSH");
    let more =
        ["INCR a,GET a,INCR a,DEL a b,EXISTS a", "MULTI,INCR k,EXPIRE k 9,EXEC", "DKC.TOP 1 LAST 60", "INFO keyspace"];
    // The exact times differ.
    let listed = listed.filter(|one| !one.starts_with("PTTL") && !one.contains("EXPIRETIME"));
    let mut commands: Vec<String> = listed.chain(more).map(|one| format!("SET k 5,{one},GET k,TTL k")).collect();
    commands.push(format!("{LIMITER} a,{LIMITER} a,TTL a"));

    let mut team = logged_in(Right::Count, Namespace::default());
    let mut usual = Server::start(true, Rights::of(Right::Count));
    usual.run(&format!("AUTH {WEB}"));
    for command in commands {
        assert_eq!(team.text(&command), usual.text(&command), "{command}");
    }
    let session = team.open_session();
    let numbered = format!("INCRBY n 2 IDMP {session} 1");
    assert_eq!(team.run(&format!("{numbered},{numbered},ZSCORE api n,DKC.RESOLVE {session} 1")), ":2 :2 $1 2 +applied");

    let operator = format!("AUTH {},DBSIZE,GET k,ZSCORE api k", SECRET.operator_key());
    assert_eq!(team.run(&operator), "+OK :1 $1 1 $1 5", "the default namespace is as it was");
}

#[test]
fn a_user_with_a_chosen_home_counts_there_and_keeps_its_other_sets() {
    let mut server = Server::start(true, Rights::of(Right::Read));
    server.create_api(Namespace::default());
    let token = Token { revision: Revision(2), secret: 78 };
    let (rights, chosen_home) = (Rights::of(Right::Manage), Some("api".into()));
    let user = User { name: "app".into(), hash: token.hash(), rights, chosen_home, ..User::default() };
    server.change_users(CreateUser { user, last_drop: Revision(0) }.into());
    server.run(&format!("AUTH {},INCR api", SECRET.operator_key()));

    assert_eq!(server.run(&format!("AUTH {token},EXISTS api,GET k,INCRBY k 7,ZSCORE api k")), "+OK :0 $-1 :7 $1 7");
    assert_eq!(server.run("EXISTS own x,DEL own,EXISTS own,DBSIZE"), ":1 :1 :0 :1");
    assert_eq!(server.run(&format!("AUTH {WEB},GET k,GET api")), "+OK $1 1 $1 1");
}

#[test]
fn rights_hold_in_the_login_namespace() {
    for held in [Right::Read, Right::Increment, Right::Count] {
        let mut server = logged_in(held, Namespace::default());
        for (right, list) in OF_COUNTERS {
            for command in list.split(',') {
                let is_allowed = held.includes(right) && command != "SCRIPT FLUSH";
                assert_eq!(server.run(command) != "-NOPERM", is_allowed, "{held:?}: {command}");
            }
        }
        assert_eq!(server.run("ZCARD own,EXISTS own,DEL api"), "-NOPERM :0 -NOPERM");
    }
}

#[test]
fn counters_and_members_are_the_same_keys_and_keep_their_order_in_a_pipeline() {
    let mut server = logged_in(Right::Count, Namespace::default());
    let pipeline = "SET a 1,ZINCRBY api 1 a,GET a,ZCARD api,INCR b,ZSCORE api b,DBSIZE,ZREM api a,EXISTS a,DBSIZE";
    assert_eq!(server.run(pipeline), "+OK $1 2 $1 2 :1 :1 $1 1 :2 :1 :0 :1");
}

#[test]
fn the_namespace_follows_the_login_within_a_pipeline() {
    let mut server = logged_in(Right::Count, Namespace::default());
    let operator = SECRET.operator_key();
    let pipeline = format!("INCRBY k 10,AUTH {operator},INCR k,HELLO 2 AUTH web dkc_1_x,INCR k,AUTH {WEB},INCR k");
    assert_eq!(server.run(&pipeline), ":10 +OK :2 -WRONGPASS :3 +OK :11");
    assert_eq!(server.run("AUTH web dkc_1_x,INCR k"), "-WRONGPASS :12");

    // On an open port, a password that is no token changes no login, and `RESET` ends it.
    let mut server = Server::start(false, only(Right::Count, "own"));
    assert_eq!(
        server.run(&format!("AUTH {WEB},AUTH default x,GET m,RESET,GET m,GET k")),
        "+OK +OK $1 1 +RESET $-1 $1 1"
    );
}

#[test]
fn a_user_that_replaces_another_has_its_own_namespace() {
    let mut server = logged_in(Right::Count, Namespace::default());
    assert_eq!(server.run("INCRBY m 10"), ":10");
    server.change_users(DropUser { name: "web".into(), revision: WEB.revision }.into());
    assert!(server.is_closed);

    let token = Token { revision: Revision(3), secret: 78 };
    let user = User {
        name: "web".into(),
        hash: token.hash(),
        rights: only(Right::Count, "own"),
        revision: Revision(0),
        chosen_home: None,
    };
    server.change_users(CreateUser { user, last_drop: Revision(2) }.into());
    server.reconnect();
    assert_eq!(server.run(&format!("AUTH web {token},INCR m")), "+OK :2");
}

#[test]
fn after_a_drop_commands_fail_until_the_namespace_is_created_again() {
    let mut server = logged_in(Right::Manage, Namespace::default());
    assert_eq!(server.run("INCR a,EXISTS api"), ":1 :1");
    server.change(ClusterChange::DropNamespace(server.namespace("api").expect("it exists").id));
    server.await_that(|server| server.namespace("api").is_none());
    for command in
        ["INCR a", "GET a", "DEL a", "EXISTS a api", "TTL a", "DBSIZE", "CL.THROTTLE b 4 1 60", "DKC.INCR a 1 ID x"]
    {
        assert!(
            server.text(command).starts_with("-ERR the namespace of this login does not exist: 'api'"),
            "{command}"
        );
    }

    // These need no namespace.
    assert_eq!(server.run("EXISTS api,ZCARD api,MULTI,PING,EXEC"), ":0 :0 +OK +QUEUED *1 +PONG");
    assert!(server.text("INFO").contains("redis_version") && server.open_session().contains('-'));

    server.create_api(Namespace::default());
    assert_eq!(server.run("INCR a,ZCARD api"), ":1 :1");
}

#[test]
fn del_takes_the_name_of_the_home_only_for_a_counter() {
    let mut server = logged_in(Right::Manage, Namespace::default());
    assert_eq!(server.run("INCR a,INCR api,DEL api,GET a"), ":1 :1 :1 $1 1");
    for command in ["DEL api", "UNLINK api", "DEL a api"] {
        assert!(server.text(command).starts_with("-ERR there is no such counter, and DEL does not"), "{command}");
    }
    assert_eq!(server.run("GET a,INCR api,DEL a api,DBSIZE"), "$1 1 :1 :2 :0");
}

#[test]
fn what_cannot_work_with_periods_fails_alone() {
    let periods = Some(Periods { seconds: 86_400, kept: 1 });
    let mut server = logged_in(Right::Count, Namespace { periods, ..Namespace::default() });
    for command in ["EXPIRE a 9", "SET a 1 EX 9", "CL.THROTTLE b 4 1 60", "DKC.TOP 1 LAST 60", &format!("{LIMITER} a")]
    {
        let replies = server.text(&format!("SET a 5,{command},INCR a"));
        assert!(replies.starts_with("+OK\r\n-ERR the namespace of this login has periods"), "{command}: {replies}");
        assert!(replies.ends_with("\r\n:6\r\n"), "{command}: {replies}");
    }
    assert_eq!(server.run("GET a,TTL a,DBSIZE,DKC.INCR a 1 ID x,DEL a"), "$1 6 :-1 :1 -ERR :1");
    let now = (1_u64 << 50) / 1_000_000;
    assert_eq!(server.run(&format!("DKC.INCR a 3 ID x AT {now},GET a")), "*2 :3 :1 $1 3");
}

#[test]
fn bounds_refuse_single_commands_also_in_a_transaction() {
    let mut server = logged_in(Right::Count, Namespace { bounds: Bounds::from(..=3), ..Namespace::default() });
    assert_eq!(server.run("INCRBY a 3"), ":3");
    assert_eq!(server.text("INCR a"), "-ERR the count would leave its bounds: adding 1 to 3 would exceed 3\r\n");
    let no_ttl = "; the key has no TTL, and a refused increment sets none; set one with EXPIRE";
    for (command, advice) in [("SET a 4", ""), ("INCREX a UBOUND 9", ""), (&format!("{LIMITER} a"), no_ttl)] {
        let refusal =
            format!("-ERR the count would leave its bounds: the count is 3, and may not go above 3{advice}\r\n");
        assert_eq!(server.text(command), refusal, "{command}");
    }
    assert_eq!(server.run("TTL a"), ":-1", "a refused script changes nothing");
    assert!(server.run("MULTI,DECR a,INCRBY a 5,EXPIRE a 9,EXEC,GET a").ends_with("*3 :2 -ERR :1 $1 2"));
    assert!(server.run("CL.THROTTLE bucket 99 1 60").starts_with("*5 :0 :100 :99"));
}

#[test]
fn counters_and_buckets_survive_a_split() {
    let mut server = logged_in(Right::Count, Namespace::default());
    let pipeline = "INCR a,INCR b,INCR c,INCR d,CL.THROTTLE bucket 0 1 600";
    assert!(server.run(pipeline).starts_with(":1 :1 :1 :1 *5 :0"));
    server.cluster.split_all();
    assert!(server.run(pipeline).starts_with(":2 :2 :2 :2 *5 :1"));
}
