//! Which errors count as refused commands. An alert fires for those.

use super::login_namespace::{LIMITER, logged_in};
use super::*;
use crate::types::namespace::Periods;
use crate::types::update::Bounds;

impl Server {
    /// Runs commands, of which at least one must fail. Checks the names that are counted, separated by spaces.
    #[track_caller]
    fn assert_refusals(&mut self, commands: &str, expected: &str) {
        let replies = self.text(commands);
        assert!(replies.lines().any(|line| line.starts_with('-')), "{commands}: {replies}");
        self.front.take_refused(&mut self.session);
        let counts = std::mem::take(&mut *self.front.shared.refused());
        let names: Vec<&str> = counts.into_iter().flat_map(|(name, count)| vec![name; count as usize]).collect();
        assert_eq!(names.join(" "), expected, "{commands}: {replies}");
    }
}

#[test]
fn permanent_errors_are_counted_once_under_the_name_of_their_command() {
    let mut server = Server::start(false, Rights::of(Right::Count));
    for (commands, expected) in [
        ("SELECT 1,SELECT 0", "select"),
        ("EXPIRE own 1,INCR a,TTL own,expire own 1", "expire expire ttl"),
        ("MULTI,EXPIRE own 1,TTL own,EXEC", "exec"),
        ("MULTI,INCRBY k 1.5,EXEC", "exec"),
        ("MULTI,HINCRBY h f 1,EXEC", "hincrby"),
        ("ZCARD own AT 1800000000,ZCARD missing AT 1800000000", "zcard zcard"),
        ("DKC.INCR k 1 ID x IN missing,DKC.INCR k 1 ID x IN own AT 1800000000", "dkc.incr dkc.incr"),
        ("CL.THROTTLE k 4 1 60", "cl.throttle"),
        (r#"EVAL "return redis.call('expire'\x2c KEYS[1]\x2c 'soon')" 1 k"#, "eval"),
    ] {
        server.assert_refusals(commands, expected);
    }
}

#[test]
fn commands_that_cannot_work_with_periods_are_counted() {
    let periods = Some(Periods { seconds: 86_400, kept: 1 });
    let mut server = logged_in(Right::Manage, Namespace { periods, ..Namespace::default() });
    server.assert_refusals("INCR a,EXPIRE a 60,CL.THROTTLE b 4 1 60", "cl.throttle expire");
    server.assert_refusals(&format!("{LIMITER} a,DKC.TOP 1 LAST 60"), "dkc.top eval");
    server.assert_refusals("DKC.INCR a 1 ID x,DEL api", "del dkc.incr");
    server.assert_refusals("DKC.INCR a 1 ID x AT 1800000000000", "dkc.incr");
    server.assert_refusals("DKC.INCR a 1 ID x AT 1000000000", "");
}

#[test]
fn a_missing_permission_is_counted_and_a_missing_login_is_not() {
    let mut server = Server::start(true, Rights::of(Right::Read));
    server.assert_refusals(&format!("INFO,SELECT 1,AUTH {WEB}"), "");
    server.assert_refusals("INCRBY a 1,INCRBY b 1", "incrby incrby");
    server.assert_refusals("GET a,DEL a,ZINCRBY own 1 m", "del zincrby");
}

#[test]
fn the_read_in_the_handshake_of_stackexchange_redis_is_not_counted() {
    let mut server = Server::start(true, limited(Right::Count, false));
    assert_eq!(server.run(&format!("AUTH {WEB}")), "+OK");
    assert_eq!(server.text("GET __Booksleeve_TieBreak"), server.text("GET other"));
    server.assert_refusals("GET other", "get get");

    // Alone, among reads, and among other commands.
    server.assert_refusals("GET __Booksleeve_TieBreak", "");
    server.assert_refusals("GET app:__Booksleeve_TieBreak,GET other", "get");
    server.assert_refusals("ECHO x,GET __Booksleeve_TieBreak,ZCARD own", "");
    server.assert_refusals(
        "GET __Booksleeve_TieBreak:1,MGET __Booksleeve_TieBreak,DEL __Booksleeve_TieBreak",
        "del get mget",
    );
}

#[test]
fn the_probe_of_a_move_from_redis_is_not_counted() {
    let periods = Some(Periods { seconds: 86_400, kept: 1 });
    for (periods, unsuitable) in [(None, " AT 1800000000"), (periods, "")] {
        let mut server = logged_in(Right::Count, Namespace { periods, ..Namespace::default() });
        for scope in ["", " IN api"] {
            let event = |delta, id| format!("DKC.INCR k {delta} ID {id} IDTTL 1 LBOUND 1 UBOUND 1{scope}{unsuitable}");
            server.assert_refusals(&event(0, "probe"), "");
            server.assert_refusals(&event(1, "probe"), "dkc.incr");
            server.assert_refusals(&event(0, "other"), "dkc.incr");
        }
    }
}

#[test]
fn exceeded_bounds_and_expected_errors_are_not_counted() {
    let bounds = Bounds { maximum: 5, ..Bounds::NONE };
    let mut server = logged_in(Right::Count, Namespace { bounds, ..Namespace::default() });
    for commands in ["INCRBY a 6", "SET a 6", "ZINCRBY api 6 a", "ZADD api 6 a", "DKC.INCR a 6 ID x", "DISCARD"] {
        server.assert_refusals(commands, "");
    }

    let mut server = Server::start(false, Rights::of(Right::Count));
    server.assert_refusals(&format!("SET k {},INCR k,{LIMITER} k", i64::MAX), "");
    server.assert_refusals("INCR k", "");
    server.assert_refusals("EVALSHA x 0,MULTI,EVALSHA x 0,EXEC", "");
    server.assert_refusals(r#"EVAL "return redis.error_reply('over the limit')" 0"#, "");
}

#[test]
fn the_cause_of_a_script_error_decides_whether_it_is_counted_whatever_its_text() {
    let mut server = Server::start(false, Rights::of(Right::Count));
    server.assert_refusals(r#"EVAL "return redis.error_reply('failed on @user_script:1')" 0"#, "");
    server.assert_refusals(r#"EVAL "return redis.pcall('expire'\x2c KEYS[1]\x2c 'soon')" 1 k"#, "");
    server.assert_refusals(r#"EVAL "return redis.call('expire'\x2c KEYS[1]\x2c 1\x2c 'would overflow')" 1 k"#, "eval");
}
