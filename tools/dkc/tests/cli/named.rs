//! Tests runs under a named session: the same input counts once, and other input is refused before any of it counts.

use dkc::client::blocking::Client;
use dkc::client::core::{Delivery, Op};
use dkc::client::request_id::RequestId;
use dkc::host::Server;
use dkc::wire::frame::FrameKind;
use std::fs;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(60);

struct Setup {
    server: Server,
    folder: tempfile::TempDir,
}

impl Setup {
    fn new() -> Setup {
        Setup { server: Server::start(), folder: tempfile::tempdir().expect("a directory") }
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_dkc"));
        command.args(args).stdin(Stdio::null()).current_dir(self.folder.path());
        command.env("DKC_ENDPOINTS", self.server.endpoint()).env("DKC_TIMEOUT", PATIENCE.as_secs().to_string());
        command
    }

    #[track_caller]
    fn run(&self, args: &[&str]) -> (Option<i32>, String) {
        let Output { status, stdout, stderr } = self.command(args).output().expect("it runs");
        (status.code(), [stdout, stderr].map(|text| String::from_utf8(text).expect("text")).concat())
    }

    /// Counts a text under a named session.
    #[track_caller]
    fn count(&self, session: &str, text: &str) -> (Option<i32>, String) {
        fs::write(self.folder.path().join("input.txt"), text).expect("a file");
        self.run(&["count", "--session", session, "input.txt"])
    }

    /// Kills a run after its first requests were counted, and before any of them was answered.
    fn count_and_kill(&self, session: &str, text: &str, first: &str) {
        fs::write(self.folder.path().join("input.txt"), text).expect("a file");
        self.server.hold_answers(true);
        let mut run = self.command(&["count", "--session", session, "input.txt"]).spawn().expect("it runs");
        let mut client = self.client();
        while client.get(&[first]).expect("an answer") == [None] {}
        run.kill().expect("it waits");
        run.wait().expect("it is dead");
        self.server.hold_answers(false);
    }

    fn client(&self) -> Client {
        Client::connect(&[self.server.endpoint()], PATIENCE).expect("it runs")
    }

    /// The number of keys, and the sum of their counts.
    fn counted(&self) -> (usize, i64) {
        let top = self.client().top_k(10_000).expect("an answer");
        (top.counts.len(), top.counts.iter().sum())
    }
}

/// Distinct lines, except that numbers repeat after 9,000.
fn lines(numbers: std::ops::Range<u32>) -> String {
    numbers.map(|number| format!("line {}\n", number % 9_000)).collect()
}

#[track_caller]
fn assert_said((code, said): &(Option<i32>, String), expected_code: i32, expected: &[&str]) {
    assert_eq!(*code, Some(expected_code), "{said}");
    for expected in expected {
        assert!(said.contains(expected), "{expected:?} is not in: {said}");
    }
}

#[test]
fn the_same_input_counts_once_and_another_one_is_refused() {
    let setup = Setup::new();
    let text = lines(0..10_000);
    assert_said(&setup.count("job", &text), 0, &["10,000 lines counted"]);
    let again = setup.count("job", &text);
    assert_said(
        &again,
        0,
        &[
            "0 lines counted",
            "10,000 lines were counted before",
            "nothing was counted: session job has counted all of this",
        ],
    );
    let changed = text.replacen("line 17\n", "line 18\n", 1);
    let refused = ["session job has counted another input", "line 10,000 of input.txt", "dkc session forget job"];
    assert_said(&setup.count("job", &changed), 4, &refused);
    assert_said(&setup.count("job", &lines(0..9_999)), 4, &["another input than this one", "line 9,999 of input.txt"]);
    assert_said(&setup.count("job", &lines(0..8_192)), 4, &["another input than this one: that was longer"]);
    assert_said(&setup.count("job", ""), 4, &["that was longer"]);
    assert_eq!(setup.counted(), (9_000, 10_000));
}

#[test]
fn a_killed_run_is_resumed_after_a_split_and_counts_once() {
    let (setup, text) = (Setup::new(), lines(0..5_000));
    setup.count_and_kill("job", &text, "line 0");
    setup.server.split_after(FrameKind::AttachSession, 0);
    assert_said(&setup.count("job", &text), 0, &[]);
    assert_eq!((setup.counted(), setup.server.shards()), ((5_000, 5_000), 2));
}

/// Inputs that are shorter than a request must be compared, too.
#[test]
fn short_inputs_are_compared_too() {
    let setup = Setup::new();
    assert_said(&setup.count("job", "a"), 0, &["1 line counted"]);
    assert_said(&setup.count("job", "b"), 4, &["session job has counted another input", "line 1 of input.txt"]);
    assert_said(&setup.run(&["session", "forget", "job"]), 0, &[]);
    assert_said(&setup.count("job", "b"), 0, &["1 line counted"]);
    assert_eq!(setup.counted(), (2, 2));
    assert_said(&setup.count("empty", ""), 0, &["0 lines counted"]);
    assert_said(&setup.count("empty", "c"), 0, &["1 line counted"]);
}

#[test]
fn input_that_has_grown_is_counted_to_its_former_end_and_the_rest_can_be_counted() {
    let setup = Setup::new();
    for (session, before, after) in [("cut", 10_000, 20_000), ("at a request's end", 8_192, 8_193)] {
        let counted = setup.counted().1;
        assert_said(&setup.count(session, &lines(0..before)), 0, &[]);
        let grown = setup.count(session, &lines(0..after));
        let from = format!("line {},{:03} of input.txt", (before + 1) / 1_000, (before + 1) % 1_000);
        assert_said(&grown, 4, &["the input has grown since", &from, "0 lines counted"]);
        let command = grown.1.lines().find_map(|line| line.split_once(": dkc count ")).expect("a command").1;
        assert_eq!(command, format!("--skip-lines {before} input.txt"));
        let args: Vec<&str> = ["count"].into_iter().chain(command.split(' ')).collect();
        assert_said(&setup.run(&args), 0, &[]);
        assert_eq!(setup.counted().1 - counted, i64::from(after));
    }
}

#[test]
fn a_run_that_was_killed_goes_on_with_its_own_input_only() {
    let setup = Setup::new();
    let text = lines(0..100_000);
    setup.count_and_kill("job", &text, "line 0");
    // The difference is in the first request, because the number of further requests depends on when the run was
    // killed.
    let other = text.replacen("line 50\n", "another\n", 1);
    for other in [&other, "another\n"] {
        assert_said(&setup.count("job", other), 4, &["session job has counted another input", "0 lines counted"]);
    }
    assert_said(&setup.count("job", &text), 0, &[]);
    assert_eq!(setup.counted(), (9_000, 100_000));
    assert_said(&setup.count("job", &text), 0, &["100,000 lines were counted before"]);
}

#[test]
fn a_killed_run_whose_input_has_grown_counts_only_the_original_input() {
    let setup = Setup::new();
    setup.count_and_kill("job", "a\nb\n", "b");
    assert_said(&setup.count("job", "a\nb\nc\n"), 4, &["the input has grown since", "line 3 of input.txt"]);
    assert_eq!(setup.counted(), (2, 2));
    assert_said(&setup.count("job", "a\nb\n"), 0, &["2 lines were counted before"]);
}

#[test]
fn nothing_is_counted_behind_a_request_that_was_resolved_as_not_applied() {
    let setup = Setup::new();
    let mut client = setup.client();
    let Ok(dkc::client::core::Answer::Opened(named)) = client.call(Op::OpenTracked { name: b"job".to_vec() }) else {
        panic!("it opens");
    };
    let mut batch = dkc::client::batch::Batch::new();
    batch.push(b"first", 1).expect("it has room");
    let delivery = Delivery::Tracked { number: named.settled.next(), input_digest: 1 };
    client.call(Op::Increment { batch, want_values: false, delivery }).expect("it is counted");
    let id = RequestId {
        credentials: setup.server.credentials_of(named.session),
        sequence: named.settled.next().next(),
        increments: 1,
    };
    client.resolve::<&str>(id, &[]).expect("an answer");
    assert_said(&setup.count("job", "a\n"), 5, &["resolved as not applied"]);
    assert_eq!(setup.counted(), (1, 1));
}

#[test]
fn names_are_listed_and_forgotten() {
    let setup = Setup::new();
    setup.count_and_kill("b", "a\n", "a");
    assert_said(&setup.count("a,\u{e4}", "a\n"), 0, &[]);
    let listed = setup.run(&["session", "list"]);
    assert_said(&listed, 0, &["a,\u{e4}\tcomplete\nb\topen, since ", "1 session is open"]);
    assert_said(&setup.run(&["session", "list", "-o", "csv"]), 0, &["\"a,\u{e4}\",complete,1,0\nb,open,0,"]);
    assert_said(&setup.run(&["session", "list", "-o", "json", "--after", "a,\u{e4}"]), 0, &["{\"name\":\"b\","]);
    assert_said(&setup.run(&["session", "forget", "b", "c"]), 1, &["no session has the name c"]);
    assert!(!setup.run(&["session", "list"]).1.contains('b'), "it is forgotten");
    assert_said(&setup.run(&["session", "forget", ""]), 2, &["a session name must have 1 to"]);
}

#[test]
fn an_import_under_a_name_is_compared_too() {
    let setup = Setup::new();
    let import = |text: &str| {
        fs::write(setup.folder.path().join("counts.csv"), text).expect("a file");
        setup.run(&["import", "--session", "job", "counts.csv"])
    };
    assert_said(&import("a,1\nb,2\n"), 0, &["2 rows counted"]);
    assert_said(&import("a,1\nb,3\n"), 4, &["session job has counted another input", "line 2 of counts.csv"]);
    assert_said(&import("a,1\nb,2\nc,3\n"), 4, &["the input has grown since", "line 3 of counts.csv"]);
    assert_said(&import("a,1\nb,2\n"), 0, &["nothing was counted: session job has counted all"]);
    assert_eq!(setup.counted(), (2, 3));
}
