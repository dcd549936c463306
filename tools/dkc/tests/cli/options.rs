//! Walks all commands with `-n`, `--at` and `-o`, as arguments and as lines of a script. The prompt runs lines with the
//! same code as a script.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use dkc::client::blocking::Client;
use dkc::client::request_id::RequestId;
use dkc::client::{Namespace, Periods, Scope};
use dkc::host::Server;
use dkc::types::ids::{Sequence, SessionId, UnixSeconds};
use serde_json::Value;
use tempfile::TempDir;

use Effect::{Changes, ChangesAllPeriods, LimitsRights, Reads, Succeeds, Unrelated};
use Prints::{Nothing, Results, Sample, ShellScript};

/// What `-n` and `--at` must do to a command.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Effect {
    /// It prints the count of the selected table.
    Reads,
    /// It changes the selected table, and no other.
    Changes,
    /// It accepts both, and changes no count.
    Succeeds,
    /// `-n` limits the new user, and `--at` is refused.
    LimitsRights,
    /// It names its own namespace, and `--at` is refused.
    ChangesAllPeriods,
    /// `-n` is accepted. So is `--at` in a script, where other lines may need it.
    Unrelated,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Prints {
    /// In the format of `-o`.
    Results,
    /// The same for the requests of other clients. There are no such requests here, so CSV has no line.
    Sample,
    Nothing,
    ShellScript,
}

/// Each command, with arguments that work.
const COMMANDS: &[(&str, &str, Effect, Prints)] = &[
    ("incr", "k", Changes, Results),
    ("get", "k", Reads, Results),
    ("top", "", Reads, Results),
    ("get", "k --periods 2", Reads, Results),
    ("top", "--periods 2", Reads, Results),
    ("rank", "k", Reads, Results),
    ("set", "k 7", Changes, Results),
    ("expire", "k 9d", Changes, Results),
    ("ttl", "k", Reads, Results),
    ("throttle", "k --rate 1/1d --burst 5", Changes, Results),
    ("reserve", "k 5 --id x --ttl 1h", Succeeds, Results),
    ("settle", "k 5 --id x", Changes, Results),
    ("release", "k --id x", Succeeds, Results),
    ("lookup", "k", Reads, Results),
    ("holds", "k", Succeeds, Nothing),
    ("usage", "", Reads, Results),
    ("correct", "k -5 --id x", Changes, Results),
    ("erase", "k", Changes, Results),
    ("delete", "k", Changes, Results),
    ("delete", "--prefix k", Changes, Nothing),
    ("list", "", Reads, Results),
    ("resolve", "ID", Unrelated, Results),
    ("count", "lines", Changes, Nothing),
    ("export", "", Reads, Results),
    ("export", "--all folder", Succeeds, Nothing),
    ("import", "--add counts.csv", Changes, Nothing),
    ("import", "--dry-run counts.csv", Succeeds, Results),
    ("backup", "night.dkc", Succeeds, Nothing),
    ("restore", "--add night.dkc", Changes, Nothing),
    ("namespace create", "new", Unrelated, Results),
    ("namespace set", "spare --max 5", ChangesAllPeriods, Results),
    ("namespace close", "spare --through 1d", ChangesAllPeriods, Results),
    ("namespace reopen", "spare --all", ChangesAllPeriods, Results),
    ("namespace list", "", Unrelated, Results),
    ("namespace clear", "spare", ChangesAllPeriods, Nothing),
    ("namespace drop", "spare", ChangesAllPeriods, Nothing),
    ("user create", "web --may admin", LimitsRights, Nothing),
    ("user set", "app --may admin", LimitsRights, Nothing),
    ("user list", "", Unrelated, Results),
    ("user drop", "web --if-exists", Unrelated, Nothing),
    ("session list", "", Unrelated, Results),
    ("session forget", "job", Succeeds, Nothing),
    ("status", "", Unrelated, Results),
    ("hot", "--seconds 1", Unrelated, Sample),
    ("node list", "", Unrelated, Results),
    ("node drain", "4 --end", Unrelated, Results),
    ("node decommission", "4 --no-wait", Unrelated, Results),
    ("node cancel", "4", Unrelated, Results),
    ("cluster accept-time", "", Unrelated, Nothing),
    ("cluster finalize", "", Unrelated, Results),
    ("cluster set", "--balance off", Unrelated, Results),
    ("cluster plan", "", Unrelated, Results),
    ("inspect wal", "node-1/store-000/wal/0000000000000001.wal", Unrelated, Results),
    ("inspect checkpoint", "node-1/store-000/checkpoint/00000008-000000000000000a.checkpoint", Unrelated, Results),
    ("inspect backup", "night.dkc", Unrelated, Results),
    ("completions", "bash", Unrelated, ShellScript),
];

/// 2020-06-15T12:00:00Z.
const NOON: u64 = 1_592_222_400;
/// The options that select each table, and the count of its key `k`.
const TABLES: [(&str, i64); 4] = [("", 111), ("-n plain", 222), ("-n daily", 333), ("-n daily --at 1d", 444)];
const PLAIN: usize = 1;
const YESTERDAY: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Mode {
    Arguments,
    Script,
}

#[derive(Debug)]
struct Run {
    code: Option<i32>,
    printed: String,
    said: String,
}

/// A cluster with [`TABLES`], and the working directory of `dkc`.
struct Site {
    client: Client,
    server: Server,
    scopes: [Scope; 4],
    folder: TempDir,
}

impl Site {
    fn start(nodes: usize) -> Site {
        // Each node needs a replica, or its decommission would end before `node cancel`.
        let server = Server::start_cluster(nodes, if nodes == 1 { 1 } else { 3 });
        // Several nodes take a while to agree on a clock that has jumped. Their commands do not depend on the day.
        let now = if nodes == 1 {
            server.set_time(UnixSeconds(NOON));
            NOON
        } else {
            UNIX_EPOCH.elapsed().unwrap().as_secs()
        };
        let mut client = Client::connect(server.endpoints(), Duration::from_secs(60)).unwrap();
        let days = Some(Periods { seconds: 86_400, kept: 3 });
        let [plain, daily, _] = [("plain", None), ("daily", days), ("spare", days)].map(|(name, periods)| {
            client.create_namespace(Namespace { name: name.to_owned(), periods, ..Namespace::default() }).unwrap()
        });
        let scopes = [Scope::default(), plain.scope(), daily.at(now), daily.at(now - 86_400)];
        for (scope, (_, count)) in scopes.into_iter().zip(TABLES) {
            client.select(scope);
            client.increment("k", count).unwrap();
        }
        let site = Site { client, server, scopes, folder: tempfile::tempdir().unwrap() };
        site.write("lines", "k\n");
        site.write("counts.csv", "k,5\n");
        site
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.folder.path().join(name), text).unwrap();
    }

    /// The count of `k` in each table, and whether it expires.
    fn state(&mut self) -> [Option<(i64, bool)>; 4] {
        self.scopes.map(|scope| {
            self.client.select(scope);
            self.client.ttl("k").unwrap().map(|key| (key.count, key.time_left.is_some()))
        })
    }

    fn run(&self, mode: Mode, options: &str, line: &str) -> Run {
        let mut command = Command::new(env!("CARGO_BIN_EXE_dkc"));
        command.args(options.split_whitespace()).current_dir(&self.folder).env("DKC_ENDPOINTS", self.server.endpoint());
        if !line.contains("--operator-key") {
            command.env("DKC_OPERATOR_KEY", self.server.operator_key().to_string());
        }
        match mode {
            Mode::Arguments => command.args(line.split_whitespace()),
            Mode::Script => {
                self.write("script", line);
                command.stdin(File::open(self.folder.path().join("script")).unwrap())
            }
        };
        let output = command.output().expect("dkc runs");
        let [printed, said] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).expect("text"));
        Run { code: output.status.code(), printed, said }
    }

    /// Standard output of a script that succeeds.
    #[track_caller]
    fn printed(&self, options: &str, script: &str) -> String {
        let run = self.run(Mode::Script, options, script);
        assert_eq!(run.code, Some(0), "{script}: {run:?}");
        run.printed
    }

    /// Makes what a command needs, and returns its line.
    fn prepare(&self, options: &str, name: &str, arguments: &str) -> String {
        match name {
            "restore" | "inspect backup" => drop(self.printed("", "backup night.dkc")),
            "session list" | "session forget" => drop(self.printed(options, "count --session job lines")),
            "throttle" => drop(self.printed("-n plain", "delete k")),
            "node cancel" => {
                self.server.stop_timers(true);
                self.printed("", "node decommission 4 --no-wait");
            }
            "inspect wal" | "inspect checkpoint" => {
                let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/released/b014d5c/three.tar.gz");
                let mut tar = Command::new("tar");
                assert!(
                    tar.args(["xzf", archive, "--occurrence", arguments])
                        .current_dir(&self.folder)
                        .status()
                        .unwrap()
                        .success()
                );
            }
            "resolve" => {
                let credentials = self.server.credentials_of(SessionId(1));
                return format!("resolve {}", RequestId { credentials, sequence: Sequence(4), increments: 1 });
            }
            _ => {}
        }
        format!("{name} {arguments}")
    }
}

/// Runs each command in a new cluster, with the options of one table.
fn walk(mode: Mode, table: usize, format: &str) {
    let (options, count) = TABLES[table];
    for &(name, arguments, effect, prints) in COMMANDS {
        let mut site = Site::start(if name.starts_with("node") { 4 } else { 1 });
        let line = site.prepare(options, name, arguments);
        let before = site.state();
        let run = site.run(mode, &format!("{options} -o {format}"), &line);
        let after = site.state();
        let changed: Vec<usize> = (0..TABLES.len()).filter(|&table| before[table] != after[table]).collect();
        let context = format!("{line}: {run:?}, {after:?}");
        let refusal = match (effect, table) {
            (LimitsRights | ChangesAllPeriods, YESTERDAY) => Some((2, "--at")),
            (Unrelated, YESTERDAY) if mode == Mode::Arguments => Some((2, "--at")),
            (LimitsRights, _) => Some((2, "can be limited to namespaces")),
            (_, PLAIN) if arguments.contains("--periods") => Some((2, "has no periods")),
            (_, YESTERDAY) if matches!(name, "expire" | "throttle") => Some((4, "namespace with periods")),
            (_, YESTERDAY) if matches!(name, "reserve" | "settle" | "release" | "correct") => {
                Some((2, "must be a fixed time"))
            }
            (_, YESTERDAY) if name == "erase" => Some((2, "covers all periods")),
            _ if name == "usage" => Some((4, "only a metered namespace")),
            _ => None,
        };
        if let Some((code, reason)) = refusal {
            assert!(run.code == Some(code) && run.said.contains(reason) && changed.is_empty(), "{context}");
            continue;
        }
        assert_eq!(run.code, Some(0), "{context}");
        assert_eq!(changed, (effect == Changes).then_some(table).as_slice(), "{context}");
        if effect == Reads && format == "json" {
            assert!(run.printed.contains(&format!("\"count\":{count}")), "{context}");
        }
        assert_eq!(run.printed.is_empty(), prints == Nothing || (prints, format) == (Sample, "csv"), "{context}");
        for line in run.printed.lines().filter(|_| matches!(prints, Results | Sample)) {
            let is_json = serde_json::from_str(line).is_ok_and(|value: Value| value.is_object() || value.is_array());
            let is_csv = !is_json
                && !line.contains('\t')
                && line.split_once(',').is_some_and(|(_, rest)| !rest.starts_with(' '));
            assert!(if format == "json" { is_json } else { is_csv }, "{context}");
        }
    }
}

#[test]
fn the_test_table_lists_every_command() {
    fn names(prefix: &str, command: &clap::Command) -> BTreeSet<String> {
        if !command.has_subcommands() {
            return BTreeSet::from([prefix.trim().to_owned()]);
        }
        command.get_subcommands().flat_map(|inner| names(&format!("{prefix} {}", inner.get_name()), inner)).collect()
    }
    assert_eq!(names("", &dkc_cli::command()), COMMANDS.iter().map(|(name, ..)| (*name).to_owned()).collect());
}

#[test]
fn each_command_honours_the_namespace() {
    walk(Mode::Arguments, PLAIN, "json");
}

#[test]
fn each_command_honours_the_period_or_refuses_it() {
    walk(Mode::Arguments, YESTERDAY, "json");
}

#[test]
fn each_line_of_a_script_honours_the_namespace() {
    walk(Mode::Script, PLAIN, "csv");
}

#[test]
fn each_line_of_a_script_honours_the_period_or_refuses_it() {
    walk(Mode::Script, YESTERDAY, "json");
}

#[test]
fn reports_have_each_format() {
    let site = Site::start(1);
    let printed =
        |format| site.printed(&format!("-n daily -o {format}"), "get k --periods 2\ntop --periods 4\nrank k\nrank x");
    assert_eq!(printed("text"), "2020-06-14T00:00:00Z\t444\n2020-06-15T00:00:00Z\t333\nsum\t777\nk\t777\n1\nmissing\n");
    assert_eq!(printed("csv"), "2020-06-14T00:00:00Z,444\n2020-06-15T00:00:00Z,333\nk,777\nk,333,1\nx,0,missing\n");
    let json: Vec<Value> = printed("json").lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert!(json[0]["sum"] == 777 && json[2]["rank"] == 1 && json[3]["rank"].is_null(), "{json:?}");
    let expired = site.run(Mode::Arguments, "-n daily", "get k --periods 5");
    assert!(expired.code == Some(4) && expired.said.contains("keeps only 4 of these 5"), "{expired:?}");
    assert_eq!(site.run(Mode::Arguments, "-n daily", "get k x --periods 2").code, Some(2));
}

#[test]
fn a_script_keeps_its_namespace_after_dropping_it() {
    let site = Site::start(1);
    assert_eq!(site.printed("-n plain", "backup b\nnamespace drop plain\nrestore --add b\nget k"), "222\n");
    assert_eq!(site.printed("", "get k"), "111\n");
}

#[test]
fn the_operators_key_holds_for_its_line_of_a_script() {
    let site = Site::start(1);
    site.write("key", &site.server.operator_key().to_string());
    site.printed("", "backup --operator-key key first\nbackup second");
    let lacks_users = |file| site.printed("", &format!("inspect backup {file}")).contains("no users");
    assert_eq!(["first", "second"].map(lacks_users), [false, true]);
}

#[test]
fn an_import_of_all_namespaces_adds_nothing_outside_the_selection() {
    let mut site = Site::start(1);
    site.printed("-n plain", "export --all folder\nimport --all --dry-run folder");
    let before = site.state();
    for mode in [Mode::Arguments, Mode::Script] {
        assert_eq!(site.run(mode, "-n plain", "import --all folder").code, Some(2));
    }
    assert_eq!(site.state(), before);
    site.printed("", "delete k\nnamespace clear plain\nexport --all days");
    assert_eq!(site.run(Mode::Arguments, "-n daily --at 1d", "import --all days").code, Some(2));
    assert_eq!(site.printed("-n daily", "import --all --add days\nget k"), "666\n");
}

#[test]
fn an_export_of_all_namespaces_says_that_its_format_is_fixed() {
    let site = Site::start(1);
    for (options, folder) in [("", "first"), ("-o json", "second")] {
        let run = site.run(Mode::Arguments, options, &format!("export --all {folder}"));
        assert_eq!((run.code, run.said.contains("--output has no effect")), (Some(0), !options.is_empty()));
        assert_eq!(fs::read_to_string(site.folder.path().join(folder).join("0.csv")).unwrap(), "k,111\n");
    }
}

#[test]
fn an_export_of_all_namespaces_says_that_it_ignores_the_selection() {
    let site = Site::start(1);
    for (options, folder) in [("", "first"), ("-n plain", "second"), ("-n daily --at 1d", "third")] {
        let run = site.run(Mode::Arguments, options, &format!("export --all {folder}"));
        assert_eq!((run.code, run.said.contains("--at have no effect")), (Some(0), !options.is_empty()));
    }
}

#[test]
fn an_imported_file_does_not_count_again_when_its_quotes_are_read() {
    let site = Site::start(1);
    site.write("notes", "\"my note\" page views\n\"very hot\" k 5\n");
    let import = "import --add --separator space --key-column page --count-column views notes";
    assert_eq!(site.printed("", &format!("{import}\n{import} --format csv\nget k")), "116\n");
}

#[test]
fn an_imported_file_does_not_count_again_with_trim() {
    let site = Site::start(1);
    site.write("padded.csv", "k ,9\n");
    site.printed("", "import --add counts.csv\nimport --trim counts.csv\nimport --no-trim padded.csv");
    assert_eq!(site.run(Mode::Arguments, "", "import --trim padded.csv").code, Some(4));
    assert_eq!(site.printed("", "get k"), "116\n");
}
