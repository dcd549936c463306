//! Commands and replies of one connection, with a gateway that answers from a map.

use std::collections::BTreeMap;

use crate::counters::simple::updated;
use crate::redis::facts::ServerFacts;
use crate::redis::*;
use crate::types::error::ErrorCode;
use crate::types::ids::{Index, NamespaceId, SessionEpoch, SessionId, SessionToken};
use crate::types::limits::TOP_KEYS_MAX;
use crate::types::session::{Credentials, Opened};
use crate::types::totals::Totals;
use crate::types::update::Update;
use crate::wire::client::{GetReply, IncrementReply, Part, Request, Status, TopKReply, decode_request};

/// A connection, and a gateway that answers its requests from a map.
struct Subject {
    session: Session,
    scratch: Scratch,
    facts: ServerFacts,
    counts: BTreeMap<Vec<u8>, i64>,
    /// The namespaces, and how many of them this node knows.
    sets: Vec<(String, BTreeMap<Vec<u8>, i64>)>,
    known: usize,
    /// Bytes that the session has not taken.
    unread: Vec<u8>,
    /// Frames that were not answered yet.
    requests: VecDeque<Vec<u8>>,
    /// Numbers of the requests so far that had increments or reads, with their keys.
    batches: Vec<usize>,
    now: Micros,
    is_closed: bool,
    out: Vec<u8>,
}

impl Subject {
    fn new() -> Subject {
        Subject {
            session: Session::new(7),
            scratch: Scratch::default(),
            facts: ServerFacts::default(),
            counts: BTreeMap::new(),
            sets: Vec::new(),
            known: 0,
            unread: Vec::new(),
            requests: VecDeque::new(),
            batches: Vec::new(),
            now: Micros(0),
            is_closed: false,
            out: Vec::new(),
        }
    }

    /// The session goes on until it waits for something.
    fn run(&mut self) {
        loop {
            let position = |name: &str| self.sets[..self.known].iter().position(|(known, _)| known == name);
            let find = |name: &str| position(name).map(|at| NamespaceId(at as u32 + 1));
            let (scratch, facts) = (&mut self.scratch, &mut self.facts);
            let (taken, next) = self.session.next(self.now, &self.unread, facts, &find, scratch, &mut self.out);
            self.unread.drain(..taken);
            match next {
                Next::Request(Frame { kind, request_id, payload }) => {
                    let mut frame = vec![0; 24];
                    frame[5] = kind;
                    frame[16..24].copy_from_slice(&request_id.to_le_bytes());
                    frame.extend_from_slice(payload);
                    self.requests.push_back(frame);
                }
                Next::Increments(id, request) => {
                    let request = request.expect("the commands were checked");
                    let (mut keys, mut frame) = (PackedKeys::default(), Vec::new());
                    request.keys.iter().for_each(|key| keys.push(key));
                    let deltas: Vec<i64> = request.deltas().collect();
                    Encoder::new().within(request.scope).increment(&mut frame, id, &keys, &deltas, true, None);
                    self.requests.push_back(frame);
                }
                Next::Bytes | Next::Answer => return,
                Next::Close => {
                    self.is_closed = true;
                    return;
                }
            }
        }
    }

    /// Answers the oldest request, or refuses it.
    fn answer(&mut self, refusal: Option<ErrorCode>) {
        let Some(frame) = self.requests.pop_front() else { return };
        let Frame { kind, request_id: id, payload } = whole(&frame);
        let (mut encoder, mut out) = (Encoder::new(), Vec::new());
        let request = decode_request(kind, payload).expect("a request");
        let counts = match request.scope().namespace {
            NamespaceId::DEFAULT => &mut self.counts,
            NamespaceId(number) => &mut self.sets[number as usize - 1].1,
        };
        match request {
            Request::Hello(_) => return,
            _ if let Some(code) = refusal => encoder.error(&mut out, id, code, ""),
            Request::Increment(request) => {
                self.batches.push(request.keys.len());
                let part = Part { keys: request.keys.len() as u32, applied_index: Index(1), ..Part::default() };
                let mut reply = IncrementReply { parts: vec![part], ..IncrementReply::default() };
                for (key, delta) in request.keys.iter().zip(request.deltas()) {
                    let (after, outcome) = updated(request.update, counts.get(key).copied(), delta);
                    counts.remove(key);
                    counts.extend(after.map(|after| (key.to_vec(), after)));
                    let code = match request.update {
                        _ if !outcome.is_refused() => ErrorCode::Ok,
                        Update::Add => ErrorCode::Overflow,
                        Update::Delete => ErrorCode::NoKey,
                        _ => ErrorCode::OutOfBounds,
                    };
                    reply.outcomes.push(code as u8);
                    reply.values.push(outcome.value());
                }
                if request.update == Update::Add && request.stamp.is_none() {
                    self.session.incremented(id, &reply, &mut self.out);
                    return self.run();
                }
                encoder.increment_reply(&mut out, id, &reply);
            }
            Request::Get(request) => {
                self.batches.push(request.keys.len());
                let found: Vec<Option<i64>> = request.keys.iter().map(|key| counts.get(key).copied()).collect();
                let reply = GetReply {
                    parts: vec![Part { keys: found.len() as u32, ..Part::default() }],
                    found: found.iter().map(|count| u8::from(count.is_some())).collect(),
                    counts: found.iter().map(|count| count.unwrap_or(0)).collect(),
                    ..GetReply::default()
                };
                encoder.get_reply(&mut out, id, &reply);
            }
            Request::TopK { k, .. } => {
                let mut all: Vec<(&Vec<u8>, i64)> = counts.iter().map(|(key, count)| (key, *count)).collect();
                all.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
                let totals = Some(Totals { keys: all.len() as u64, sum: 0 });
                all.truncate(k as usize);
                let parts = vec![Part { keys: all.len() as u32, ..Part::default() }];
                let mut reply = TopKReply { parts, totals, ..TopKReply::default() };
                for (key, count) in all {
                    reply.keys.push(key);
                    reply.counts.push(count);
                }
                encoder.top_k_reply(&mut out, id, &reply);
            }
            Request::OpenSession { .. } => {
                let (session, token) = (SessionId(10), SessionToken(u128::MAX / 3));
                let credentials = Credentials { session, epoch: SessionEpoch(1), token };
                let opened =
                    Opened { credentials, age_micros_max: 1, progress: Sequence(0), resumed: false, input: None };
                encoder.open_session_reply(&mut out, id, &opened);
            }
            Request::Namespaces(request) => {
                if let NamespacesRequest::Create(Namespace { name, .. }) = request {
                    self.sets.push((name, BTreeMap::new()));
                }
                self.known = self.sets.len();
                encoder.namespaces_reply(&mut out, id, &[]);
            }
            Request::Status => encoder.status_reply(&mut out, id, &Status::default()),
            other => panic!("{other:?}"),
        }
        self.session.answered(&out, &mut self.out);
    }

    /// Sends bytes, answers everything, and returns the replies.
    fn ask(&mut self, bytes: &[u8]) -> String {
        self.unread.extend_from_slice(bytes);
        self.run();
        while !self.requests.is_empty() {
            self.answer(None);
            self.run();
        }
        self.take()
    }

    fn take(&mut self) -> String {
        String::from_utf8(std::mem::take(&mut self.out)).expect("text")
    }
}

/// Asks one command after another on one connection, and returns what a person would read.
fn talk(commands: &[&str]) -> Vec<String> {
    let mut subject = Subject::new();
    commands.iter().map(|command| subject.ask(format!("{command}\r\n").as_bytes()).replace("\r\n", " ")).collect()
}

#[test]
fn counts_are_what_redis_would_answer() {
    let said = talk(&[
        "incr hello",
        "INCRBY hello 41",
        "decr hello",
        "decrby hello -2",
        "get hello",
        "get nothing",
        "mget hello nothing hello",
        "exists hello hello nothing",
        "dbsize",
        "incrby hello 9223372036854775807",
        "dkc.top 5",
        "del hello nothing",
        "get hello",
    ]);
    let expected = [
        ":1 ",
        ":42 ",
        ":41 ",
        ":43 ",
        "$2 43 ",
        "$-1 ",
        "*3 $2 43 $-1 $2 43 ",
        ":2 ",
        ":1 ",
        "-ERR increment or decrement would overflow ",
        "*2 $5 hello :43 ",
        ":1 ",
        "$-1 ",
    ];
    assert_eq!(said, expected);
}

/// What `redis-server` 7 answers to the same commands.
#[test]
fn sorted_sets_are_namespaces() {
    let said = talk(&[
        "zscore views a",
        "zrevrange views 0 -1",
        "zincrby views 2 a",
        "zincrby views 3.0 b",
        "zincrby views 2 c",
        "zincrby other -1 a",
        "zscore views a",
        "zmscore views a nothing",
        "zrevrange views 0 9 withscores",
        "zrevrange views 1 1",
        "zrange views -2 -1 rev",
        "zrevrange views 3 9",
        "zcard views",
        "zrem views a nothing",
        "zcard views",
        "zcard nothing",
        "get a",
    ]);
    let expected = [
        "$-1 ",
        "*0 ",
        "$1 2 ",
        "$1 3 ",
        "$1 2 ",
        "$2 -1 ",
        "$1 2 ",
        "*2 $1 2 $-1 ",
        "*6 $1 b $1 3 $1 c $1 2 $1 a $1 2 ",
        "*1 $1 c ",
        "*2 $1 c $1 a ",
        "*0 ",
        ":3 ",
        ":1 ",
        ":2 ",
        ":0 ",
        "$-1 ",
    ];
    assert_eq!(said, expected);
}

#[test]
fn what_sorted_sets_cannot_do_is_said() {
    let mut subject = Subject::new();
    subject.ask(b"zincrby views 1 a\n");
    for (command, refusal) in [
        ("ZINCRBY views 0.5 a", "scores are whole numbers"),
        ("ZINCRBY views 1e300 a", "scores are whole numbers"),
        ("ZINCRBY views nan a", "scores are whole numbers"),
        ("ZINCRBY views one a", "value is not a valid float"),
        ("ZRANGE views 0 1", "members are read from the highest score on"),
        ("ZRANGE views 0 1 BYSCORE", "BYSCORE is not supported"),
        ("ZADD views 1 a", "ZADD is not supported: sorted sets have ZINCRBY"),
        ("ZCARD", "wrong number of arguments"),
        ("DEL views", "this is a sorted set"),
        (&format!("ZINCRBY {} 1 a", "x".repeat(129)), "the name of a sorted set has from 1 to 128 bytes, not 129"),
    ] {
        let words: String = command.split(' ').map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
        let said = subject.ask(format!("*{}\r\n{words}", command.split(' ').count()).as_bytes());
        assert!(said.starts_with(&format!("-ERR {refusal}")), "{command}: {said}");
    }
    assert_eq!(subject.sets[0].1, BTreeMap::from([(b"a".to_vec(), 1)]));
}

#[test]
fn scores_are_floats_in_resp_3() {
    let said =
        talk(&["hello 3", "zincrby views 2 a", "zscore views a", "zrevrange views 0 0 withscores", "zscore b b"]);
    assert_eq!(said[1..], [",2 ", ",2 ", "*1 *2 $1 a ,2 ", "_ "]);
}

#[test]
fn a_pipeline_for_a_new_set_creates_it_once_and_becomes_a_batch() {
    let mut subject = Subject::new();
    let replies = subject.ask(&[&b"incr a\n"[..], &b"zincrby views 1 a\n".repeat(50), b"incr a\n"].concat());
    assert_eq!((replies.lines().count(), subject.sets.len(), subject.sets[0].1[&b"a"[..]]), (102, 1, 50));
    assert_eq!(subject.batches, [1, 50, 1]);
}

/// Another node has created it, and this one has not heard of that yet.
#[test]
fn a_set_that_this_node_does_not_know_is_looked_up() {
    let mut subject = Subject::new();
    subject.sets.push(("views".into(), BTreeMap::from([(b"a".to_vec(), 7)])));
    assert_eq!(subject.ask(b"zscore views a\n"), "$1\r\n7\r\n");
    assert_eq!((subject.sets.len(), subject.known), (1, 1));
}

/// Redis returns equal scores in descending order of the members, so all of them have to be known.
#[test]
fn equal_scores_are_read_to_their_end() {
    let mut subject = Subject::new();
    let member = |number: usize| format!("{number:05}").into_bytes();
    let mut views: BTreeMap<_, _> = (0..500).map(|number| (member(number), 1)).collect();
    views.insert(b"first".to_vec(), 2);
    subject.sets.push(("views".into(), views));
    let said = subject.ask(b"zrevrange views 0 2\n").replace("\r\n", " ");
    assert_eq!(said, "*3 $5 first $5 00499 $5 00498 ");
    subject.sets[0].1.extend((500..TOP_KEYS_MAX).map(|number| (member(number), 1)));
    assert_eq!(subject.ask(b"zrevrange views 0 0\n").replace("\r\n", " "), "*1 $5 first ");
    let said = subject.ask(b"zrevrange views 0 2\n").replace("\r\n", " ");
    assert_eq!(said, "*3 $5 first $5 00000 $5 00001 ", "there are more than can be read");
    assert!(subject.ask(b"zrevrange views 0 -1\n").starts_with("-ERR only the 10,000 highest"));
}

#[test]
fn a_set_that_is_not_found_in_time_counts_nothing() {
    let mut subject = Subject::new();
    subject.unread.extend_from_slice(b"zincrby views 1 a\nincr b\n");
    subject.run();
    let deadline = subject.session.deadline().expect("it waits");
    subject.now = deadline;
    subject.session.time_out(deadline, &mut subject.out);
    assert_eq!(subject.take(), "");
    subject.requests.clear();
    let replies = subject.ask(b"");
    assert!(replies.starts_with("-UNAVAILABLE no answer in time") && replies.ends_with(":1\r\n"), "{replies}");
    assert!(subject.sets.is_empty());
}

#[test]
fn bounds_answer_the_count_and_what_was_added() {
    let said = talk(&[
        "increx stock byint 3 lbound 0",
        "increx stock byint -5 lbound 0",
        "increx stock byint -5 lbound 0 saturate",
        "increx stock",
        "increx stock byint 7 ubound 5 saturate",
    ]);
    assert_eq!(said, ["*2 :3 :3 ", "*2 :3 :0 ", "*2 :0 :-3 ", "*2 :1 :1 ", "*2 :5 :4 "]);
    let mut subject = Subject::new();
    assert!(
        subject
            .ask(b"*4\r\n$6\r\nINCREX\r\n$1\r\na\r\n$2\r\nEX\r\n$2\r\n60\r\n")
            .starts_with("-ERR counts do not expire")
    );
    assert!(subject.counts.is_empty() && !subject.is_closed);
}

#[test]
fn a_pipeline_becomes_batches_in_its_order() {
    let mut subject = Subject::new();
    let replies = subject.ask(b"incr a\nincr b\nincr a\nget a\nexists b c\nincr a\nget a\nping\nincr a\n");
    assert_eq!(replies.replace("\r\n", " "), ":1 :1 :2 $1 2 :1 :3 $1 3 +PONG :4 ");
    assert_eq!(subject.batches, [3, 3, 1, 1, 1]);
}

#[test]
fn a_command_may_come_in_any_pieces() {
    let commands = b"*2\r\n$4\r\nINCR\r\n$1\r\na\r\n*3\r\n$6\r\nINCRBY\r\n$1\r\na\r\n$1\r\n5\r\nget a\r\n";
    for cut in 0..commands.len() {
        let mut subject = Subject::new();
        let replies = subject.ask(&commands[..cut]) + &subject.ask(&commands[cut..]);
        assert_eq!(replies, ":1\r\n:6\r\n$1\r\n6\r\n", "cut at {cut}");
    }
}

#[test]
fn more_keys_than_a_request_has_become_several() {
    let mut subject = Subject::new();
    let replies = subject.ask(&b"incr a\n".repeat(BATCH_KEYS_MAX + 5));
    assert_eq!((replies.lines().count(), subject.counts[&b"a"[..]]), (BATCH_KEYS_MAX + 5, BATCH_KEYS_MAX as i64 + 5));
    assert_eq!(subject.batches, [BATCH_KEYS_MAX, 5]);
    let mget = format!("mget{}\n", " a".repeat(BATCH_KEYS_MAX + 1));
    assert!(subject.ask(mget.as_bytes()).starts_with("-ERR too many keys"));
}

#[test]
fn a_transaction_applies_nothing() {
    let mut subject = Subject::new();
    let array = |command: &str| {
        let mut bytes = format!("*{}\r\n", command.split(' ').count());
        command.split(' ').for_each(|word| bytes += &format!("${}\r\n{word}\r\n", word.len()));
        bytes
    };
    let all: String = ["MULTI", "INCR a", "GET a", "EXEC", "GET a"].map(array).concat();
    let replies = subject.ask(all.as_bytes());
    let starts: Vec<&str> = replies.lines().map(|line| line.split(' ').next().unwrap_or_default()).collect();
    assert_eq!(starts, ["+OK", "-ERR", "-ERR", "-EXECABORT", "$-1"]);
    assert!(replies.matches("pipeline(transaction=False)").count() == 3 && subject.counts.is_empty());
}

#[test]
fn another_database_counts_nothing() {
    let mut subject = Subject::new();
    let array = |words: &[&str]| {
        let words: String = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
        format!("*{}\r\n{words}", words.matches('$').count())
    };
    assert!(subject.ask(array(&["SELECT", "1"]).as_bytes()).starts_with("-ERR DB index"));
    assert!(subject.ask(array(&["INCR", "a"]).as_bytes()).starts_with("-ERR another database"));
    assert_eq!(subject.ask(array(&["SELECT", "0"]).as_bytes()), "+OK\r\n");
    assert_eq!(subject.ask(array(&["INCR", "a"]).as_bytes()), ":1\r\n");
}

#[test]
fn a_web_page_counts_nothing() {
    for post in [
        &b"POST / HTTP/1.1\r\nHost: localhost:7400\r\n\r\nINCR a\r\n"[..],
        b"Host: a\r\nINCR a\r\n",
        b"incr a b\r\nINCR a\r\n",
        b"*1\r\n:5\r\nINCR a\r\n",
    ] {
        let mut subject = Subject::new();
        let reply = subject.ask(post);
        assert!(subject.is_closed && subject.counts.is_empty() && subject.unread.is_empty(), "{reply}");
        assert_eq!(post.starts_with(b"POST"), reply.starts_with("HTTP/1.1 400"), "{reply}");
    }
}

#[test]
fn numbered_increments_go_together_and_are_answered_in_order() {
    let mut subject = Subject::new();
    let session = subject.ask(b"dkc.session\n").lines().nth(1).expect("a word").to_owned();
    let one = |number: u32| format!("incrby a 1 idmp {session} {number}\n");
    subject.unread.extend(one(1).bytes().chain(one(2).bytes()).chain(*b"get a\n"));
    subject.run();
    assert_eq!(subject.requests.len(), 2, "the read waits for them");
    subject.requests.swap(0, 1);
    subject.answer(None);
    assert_eq!(subject.take(), "", "the first one is not answered yet");
    subject.answer(Some(ErrorCode::Unavailable));
    assert_eq!(
        subject.take().replace("\r\n", " "),
        "-LOADING no definite answer yet; send it again with the same number, it counts once :1 "
    );
    subject.run();
    subject.answer(None);
    assert_eq!(subject.take(), "$1\r\n1\r\n");
    assert!(subject.ask(b"incrby a 1 idmp nonsense 1\n").starts_with("-ERR no session"));
}

/// Libraries would send the command again, and it might count twice.
#[test]
fn plain_commands_are_answered_in_time_with_errors_that_no_library_repeats() {
    let mut subject = Subject::new();
    subject.unread.extend_from_slice(b"incr a\nincr b\nget a\n");
    subject.run();
    let deadline = subject.session.deadline().expect("it waits");
    assert_eq!(deadline, Micros(ANSWER_MICROS_MAX));
    subject.session.time_out(deadline, &mut subject.out);
    let said = subject.take();
    assert_eq!(said.lines().filter(|line| line.starts_with("-UNKNOWN it may have been counted")).count(), 2, "{said}");
    // The late answer goes to nobody.
    subject.requests.pop_front();
    subject.answer(None);
    assert_eq!(subject.take(), "");
    subject.run();
    subject.answer(Some(ErrorCode::Unavailable));
    assert!(subject.take().starts_with("-UNAVAILABLE"));
    for code in (0..=u8::MAX).filter_map(ErrorCode::from_u8).filter(|code| *code != ErrorCode::Ok) {
        subject.unread.extend_from_slice(b"incr a\n");
        subject.run();
        subject.answer(Some(code));
        let said = subject.take();
        let is_repeated =
            ["-LOADING", "-TRYAGAIN", "-CLUSTERDOWN", "-MOVED", "-ASK", "-READONLY", "-MASTERDOWN", "-BUSY"];
        assert!(said.starts_with('-') && !is_repeated.iter().any(|word| said.starts_with(word)), "{said}");
    }
}

#[test]
fn what_libraries_say_first_is_answered() {
    let said = talk(&[
        "hello 3 auth default any setname me",
        "client getname",
        "get nothing",
        "client setinfo lib-name redis-py",
        "client id",
        "config get save",
        "command docs nothing",
        "reset",
        "get nothing",
        "info server",
    ]);
    assert!(said[0].starts_with("%7 $6 server $5 redis $7 version $5 7.4.0") && said[0].contains("proto :3 $2 id :7"));
    assert_eq!(said[1..9], ["$2 me ", "_ ", "+OK ", ":7 ", "%1 $4 save $0  ", "%0 ", "+RESET ", "$-1 "]);
    assert!(said[9].contains("redis_version:7.4.0") && !said[9].contains("# Clients"));
    let said = talk(&["hello 4"]);
    assert!(said[0].starts_with("-NOPROTO"));
}

#[test]
fn commands_are_described() {
    let said = talk(&["command count", "command", "command info MGET nothing", "command docs get nothing"]);
    let count = command_table::COMMANDS.len();
    assert_eq!(said[0], format!(":{count} "));
    assert!(said[1].starts_with(&format!("*{count} *10 $4 incr :2 *1 +write :1 :1 :1 ")), "{}", said[1]);
    assert_eq!(said[2], "*2 *10 $4 mget :-2 *1 +readonly :1 :-1 :1 *0 *0 *0 *0 $-1 ");
    let key = "*6 $4 name $3 key $4 type $3 key $5 flags *0";
    assert_eq!(
        said[3],
        format!("*2 $3 get *6 $7 summary $16 Returns a count. $5 group $6 string $9 arguments *1 {key} ")
    );
    assert!(talk(&["hello 3", "command docs"])[1].starts_with(&format!("%{count} $4 incr %3 ")));
    assert!(talk(&["command getkeys get a"])[0].starts_with("-ERR COMMAND has"));
    assert!(talk(&["topk.add views a"])[0].contains("ZINCRBY and ZREVRANGE"));
}

#[test]
fn the_table_of_commands_agrees_with_the_parser() {
    for entry in command_table::COMMANDS {
        let said = |words: u64| talk(&[&format!("{}{}", entry.name, " 1".repeat(words as usize - 1))]).remove(0);
        let (words, wrong) = (entry.arity.unsigned_abs(), "-ERR wrong number");
        assert!(!said(words).starts_with(wrong), "{entry:?}");
        assert!(words == 1 || said(words - 1).starts_with("-ERR"), "{entry:?}");
        assert!(entry.arity < 0 || said(words + 1).starts_with(wrong), "{entry:?}");
    }
}

#[test]
fn long_descriptions_are_written_one_at_a_time() {
    let mut subject = Subject::new();
    let one = subject.ask(b"command docs\r\n");
    subject.unread = b"command docs\r\n".repeat(100);
    subject.run();
    subject.answer(None);
    subject.run();
    assert_eq!(subject.take(), one);
}
