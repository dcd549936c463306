//! Tests `dkc backup`, `dkc inspect backup` and `dkc restore`.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;
use std::time::Duration;

use dkc::backup::{Freshness, Header, Range, Table, Writer};
use dkc::client::Options;
use dkc::client::blocking::Client;
use dkc::host::Server;
use dkc::types::ids::{ClusterId, EntryId, Index, KeyHash, NodeId, Revision, SessionId, Term, UnixSeconds};
use dkc::types::operation::KeyState;
use dkc::types::prng::Prng;
use dkc::types::user::{Right, Rights, Token, User};
use dkc::wire::calls::users::{CreateUser, ListUsers};

use super::{DAY, START, Site};
use crate::stalls::with_short_timeout;

impl Site {
    /// Runs a command with these bytes in a pipe. Returns its exit code.
    pub(crate) fn piped(&self, line: &str, input: &[u8]) -> Option<i32> {
        let mut command = self.command(line);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        // It may stop reading at the damage.
        let _ = child.stdin.take().unwrap().write_all(input);
        child.wait().unwrap().code()
    }

    pub(crate) fn run_all(&self, lines: &[&str]) {
        lines.iter().for_each(|line| drop(self.printed(line)));
    }

    pub(crate) fn path(&self, name: &str) -> String {
        self.folder.path().join(name).display().to_string()
    }

    pub(crate) fn client(&self) -> Client {
        Client::connect(self.server.endpoints(), Duration::from_secs(120)).unwrap()
    }

    /// Counts in three namespaces and two periods, and returns the path of a backup. The namespaces have the numbers 2
    /// and 3.
    pub(super) fn fill_and_back_up(&self) -> String {
        fs::write(self.path("lines"), "a\nb\na\n").unwrap();
        fs::write(self.path("counts.csv"), "user:7:x,5\nuser:8:x,6\n").unwrap();
        self.run_all(&[
            "namespace create gone",
            "namespace create shop --min 0",
            "namespace create daily --every 1d --keep 2",
            "-n gone count --session night lines",
            "namespace drop gone",
            "namespace clear shop",
            "count --session night lines",
            "import counts.csv",
            "-n shop count --session night lines",
            "-n shop import counts.csv",
            "-n daily --at 2d incr past 500",
            "-n daily incr present 700",
            "backup night.dkc",
        ]);
        self.path("night.dkc")
    }

    /// Runs a restore in a site from `start`, until it gives up for lack of memory. Also returns its messages.
    #[track_caller]
    pub(super) fn restore_until_full(start: impl Fn() -> Site, restore: &str, seconds: u64) -> (Site, String) {
        let (site, code, said) = with_short_timeout(seconds, |timeout| {
            let site = start();
            let (code, _, said) = site.try_run(&format!("{restore} --timeout {timeout}"));
            // Each text about full memory names the quotas, too.
            if said.contains("memory quota") { Ok((site, code, said)) } else { Err(said) }
        });
        assert!(code == Some(5) && said.contains("the restore is unfinished"), "{code:?}: {said}");
        (site, said)
    }

    /// A site whose memory is full after two blocks of a restore.
    pub(super) fn with_room_for_two_blocks() -> Site {
        let site = Site::start();
        site.server.fill_memory_after(Some(2));
        site
    }

    /// All counts that [`Site::fill_and_back_up`] can have made.
    pub(super) fn counts(&self) -> [String; 4] {
        ["", "-n shop ", "-n daily ", "-n daily --at 2d "].map(|scope| self.printed(&format!("{scope}list --sorted")))
    }
}

#[test]
fn finished_jobs_count_nothing_after_a_restore_and_open_ones_are_refused() {
    let (from, to) = (Site::start(), Site::start());
    from.client().open(b"running").unwrap();
    let backup = from.fill_and_back_up();
    assert_eq!(fs::metadata(&backup).unwrap().permissions().mode() & 0o777, 0o600);
    from.assert_says(1, "backup --strict strict.dkc", "session in doubt: running");
    assert!(!fs::exists(from.path("strict.dkc")).unwrap());
    assert!(from.printed("inspect backup night.dkc").contains("  namespace shop: 4 keys\n"));

    to.assert_says(0, &format!("restore {backup}"), "10 keys and 5 session names restored");
    assert_eq!(to.printed("namespace list"), from.printed("namespace list"));
    let (lines, counts) = (from.path("lines"), from.path("counts.csv"));
    for job in [format!("count --session night {lines}"), format!("import {counts}")] {
        to.assert_says(0, &job, "nothing was counted");
        to.assert_says(0, &format!("-n shop {job}"), "nothing was counted");
    }
    to.assert_says(5, &format!("count --session running {lines}"), "expired");
    to.assert_says(0, &format!("restore {backup}"), "nothing was added");
    assert_eq!(to.counts(), from.counts());
    assert_eq!([to.printed("top --last 5m"), to.printed("-n shop top --last 5m")], ["", ""]);
    to.printed("incr a 3");
    assert!(to.printed("top --last 5m").starts_with("a\t3"));
    // `daily` has the number that `shop` had, and the job has never run there.
    to.printed(&format!("-n daily count --session night {lines}"));
    assert_eq!(to.printed("-n daily get a"), "2\n");
}

#[test]
fn a_part_is_restored_without_a_change_of_other_keys() {
    let site = Site::start();
    site.fill_and_back_up();
    let before = site.counts();
    site.assert_says(4, "restore night.dkc", "the cluster has keys");
    site.assert_says(4, "restore night.dkc -n shop", "namespace shop has keys");
    site.assert_says(4, "restore night.dkc --prefix user:7:", "keys with this prefix exist");
    site.assert_says(1, "restore night.dkc -n gone", "the backup has no namespace gone");
    for mistake in ["namespace drop shop", "namespace clear shop", "namespace drop shop"] {
        site.run_all(&[mistake, "restore night.dkc -n shop", "-n shop import counts.csv"]);
    }
    site.run_all(&["-n daily delete past present --all-periods", "-n daily --at 2d restore night.dkc"]);
    assert_eq!(site.printed("-n daily list"), "");
    site.run_all(&["-n daily restore night.dkc --prefix pre", "delete --prefix user:7:", "incr user:7:x 100"]);
    site.run_all(&["restore night.dkc --prefix user:7: --add", "incr user:7:x -100"]);
    assert_eq!(site.counts(), before);
    site.assert_says(0, "status", "");
}

#[test]
fn another_length_of_period_is_refused_and_other_settings_are_reported() {
    let (from, to) = (Site::start(), Site::start());
    fs::write(from.path("key"), from.server.operator_key().to_string()).unwrap();
    from.printed("cluster set --dead-after 90s --operator-key key");
    let restore = format!("restore {}", from.fill_and_back_up());
    to.run_all(&["namespace create daily", "namespace create shop"]);
    to.assert_says(4, &restore, "`dkc namespace drop daily`");
    to.printed("namespace drop daily");
    to.assert_says(0, &restore, "dkc cluster set --dead-after 90s --balance on");

    let three = Site::of(Server::start_cluster(3, 3));
    three.assert_says(0, &format!("{restore} --operator-key {}", from.path("key")), "settings restored");
    let settings = three.client().cluster_status().unwrap().settings;
    assert_eq!((settings.dead_after_micros, settings.copies), (90_000_000, 3));
}

#[test]
fn only_the_backup_of_an_admin_has_users_and_only_a_full_restore_brings_them_back() {
    let (from, to) = (Site::start(), Site::start());
    let login = |site: &Site, token: Token| Client::with_options(&Options::new(site.server.endpoints()).token(token));
    let mut token = Token { revision: Revision(0), secret: 77 };
    let user = User { name: "web".to_owned(), hash: token.hash(), rights: Rights::of(Right::Read), ..User::default() };
    let mut admin = login(&from, from.server.operator_key().into());
    token.revision = admin.call(CreateUser { user, last_drop: Revision(0) }).unwrap().revision;
    [&from, &to].iter().for_each(|site| fs::write(site.path("key"), site.server.operator_key().to_string()).unwrap());
    from.run_all(&["namespace create shop", "incr a", "backup --operator-key key admin.dkc"]);
    from.assert_says(0, "backup plain.dkc", "the backup has no users");
    assert!(from.printed("inspect backup plain.dkc").contains("no users"));
    assert!(from.printed("-o json inspect backup admin.dkc").contains(r#""users":["web"]"#));

    let restore = format!("restore {}", from.path("admin.dkc"));
    to.assert_says(4, &restore, "the backup has users");
    to.printed(&format!("{restore} --operator-key key -n shop"));
    assert_eq!(login(&to, to.server.operator_key().into()).call(ListUsers::default()).unwrap().users, []);
    let (_, said) = to.run(0, &format!("{restore} --operator-key key"));
    assert!(said.contains("users restored: web") && said.contains("a new CA"), "{said}");
    assert_eq!(login(&to, token).get(&["a"]).unwrap(), [Some(1)]);
}

#[test]
fn an_interrupted_restore_resumes_after_a_period_has_expired() {
    let from = Site::start();
    let restore = format!("restore {}", from.fill_and_back_up());
    // The default namespace and `shop` are applied, and the periods of `daily` are refused.
    let (to, _) = Site::restore_until_full(Site::with_room_for_two_blocks, &restore, 1);
    assert!(to.run(1, "status").0.contains("a restore is unfinished"));
    to.server.fill_memory_after(None);
    to.server.set_time(UnixSeconds(START + DAY));
    to.assert_says(0, &restore, "is no longer kept: 1 key left out");
    assert_eq!(to.counts()[..2], from.counts()[..2]);
    assert_eq!(to.printed("-n daily --at 1d list"), "present\t700\n");
    // The jump of the clock has a warning of its own.
    let (_, status, _) = to.try_run("status");
    assert!(status.contains("health") && !status.contains("a restore is unfinished"), "{status}");
}

#[test]
fn periods_of_the_future_need_partial() {
    let (from, to) = (Site::start(), Site::start());
    from.server.set_time(UnixSeconds(START + DAY));
    let restore = format!("restore {}", from.fill_and_back_up());
    to.assert_says(1, &restore, "has not begun by the cluster's clock");
    assert_eq!(to.printed("list"), "");
    to.assert_says(0, &format!("{restore} --partial"), "has not begun: 1 key left out");
}

fn damaged_backups_are_refused(damages: usize) {
    let (from, to, mut prng) = (Site::start(), Site::start(), Prng::new(4));
    let whole = fs::read(from.fill_and_back_up()).unwrap();
    for number in 0..damages {
        let (mut damaged, at) = (whole.clone(), prng.below(whole.len() as u64) as usize);
        if number % 2 == 0 {
            damaged.truncate(at);
        } else {
            damaged[at] ^= 1 << prng.below(8);
        }
        fs::write(to.path("damaged"), &damaged).unwrap();
        for command in ["inspect backup", "restore"] {
            to.run(1, &format!("{command} damaged"));
            assert_eq!(to.piped(&format!("{command} -"), &damaged), Some(1), "damage {number}");
        }
    }
    assert_eq!(["list", "namespace list", "session list"].map(|line| to.printed(line)), ["", "", ""]);
    assert_eq!([to.piped("inspect backup -", &whole), to.piped("restore -", &whole)], [Some(0); 2]);
    assert_eq!(to.counts(), from.counts());
}

#[test]
fn cut_and_flipped_backups_are_refused_from_files_and_pipes() {
    damaged_backups_are_refused(10);
}

#[test]
#[ignore = "starts 800 processes"]
fn cut_and_flipped_backups_are_refused_at_full_size() {
    damaged_backups_are_refused(200);
}

#[test]
fn a_backup_to_a_closed_pipe_fails() {
    let (site, (reader, writer)) = (Site::start(), std::io::pipe().unwrap());
    drop(reader);
    assert_eq!(site.command("backup -").stdout(writer).output().unwrap().status.code(), Some(1));
}

/// Writes what a salvaged replica of these hashes would have: those of 20 keys that belong there, each with this count.
fn write_salvaged(path: &str, hashes: (u64, u64), term: u64, count: i64) {
    let last_entry = EntryId { term: Term(term), index: Index(9) };
    let freshness = Freshness { entries_lost: 2, ..Freshness::of_applied(last_entry, Some(UnixSeconds(START))) };
    write_replica(path, hashes, freshness, count);
}

fn write_replica(path: &str, (first, last): (u64, u64), freshness: Freshness, count: i64) {
    let header = Header { salvaged: Some(NodeId(freshness.last.term.0)), ..Header::default() };
    let mut writer = Writer::new(File::create(path).unwrap(), &header).unwrap();
    let range =
        Range { first: KeyHash(first), last: KeyHash(last), freshness, last_session: SessionId(1), ..Range::default() };
    writer.begin_range(&range).unwrap();
    for key in (b'a'..b'u').filter(|key| (first..=last).contains(&KeyHash::of(0, &[*key]).0)) {
        writer.add(Table::default(), &[key], KeyState { count, deadline: None }).unwrap();
    }
    writer.finish(None).unwrap();
}

#[test]
fn a_backup_is_replaced_only_by_a_backup_of_its_cluster_or_with_overwrite() {
    let site = Site::start();
    fs::write(site.path("empty"), "").unwrap();
    site.run_all(&["incr a", "backup own", "backup own", "export text", "export text", "backup text", "backup empty"]);
    let header = Header { cluster: ClusterId(77), ..Header::default() };
    Writer::new(File::create(site.path("foreign")).unwrap(), &header).unwrap().finish(None).unwrap();
    write_salvaged(&site.path("salvaged"), (0, u64::MAX), 1, 10);
    fs::write(site.path("newer"), b"DKCBACK\x7f").unwrap();

    for (command, file, why) in [
        ("export", "own", "own is a backup;"),
        ("backup", "foreign", "a backup of another cluster"),
        ("backup", "salvaged", "salvaged data"),
        ("backup", "newer", "may be a backup"),
    ] {
        let before = fs::read(site.path(file)).unwrap();
        site.assert_says(1, &format!("{command} {file}"), why);
        assert_eq!(fs::read(site.path(file)).unwrap(), before);
        site.run_all(&[&format!("{command} {file} --overwrite"), &format!("{command} {file}")]);
        assert_ne!(fs::read(site.path(file)).unwrap(), before);
    }
}

#[test]
fn each_hash_comes_from_its_newest_source_and_a_gap_needs_partial() {
    let (site, half) = (Site::start(), 1 << 63);
    write_salvaged(&site.path("old"), (0, u64::MAX), 1, 10);
    write_salvaged(&site.path("new"), (half, u64::MAX), 2, 20);
    site.assert_says(1, "restore new", "hashes 0000000000000000 to 7fffffffffffffff: NO SOURCE");
    let other = Site::start();
    other.printed("backup other.dkc");
    site.assert_says(1, &format!("restore new {}", other.path("other.dkc")), "different clusters");
    let (_, said) = site.run(0, "restore new old");
    for expected in [
        "from new, term 2, index 9, entries lost: 2",
        "before 2020-06-15 12:10:00 UTC",
        "never got a reply",
        "counted again",
    ] {
        assert!(said.contains(expected), "{said}");
    }
    site.assert_says(0, "restore old new", "nothing was added");
    let is_new = |key: &u8| KeyHash::of(0, &[*key]).0 >= half;
    let line = |key: u8| format!("{}\t{}\n", key as char, if is_new(&key) { 20 } else { 10 });
    assert_eq!(site.printed("list --sorted"), (b'a'..b'u').map(line).collect::<String>());
    other.printed(&format!("restore --partial {}", site.path("new")));
    assert_eq!(other.printed("list --sorted"), (b'a'..b'u').filter(is_new).map(line).collect::<String>());
}

#[test]
fn repeating_a_restore_with_another_prefer_option_does_not_add_twice() {
    // Here `newest` has the session name of release b014d5c, which has no --prefer.
    for (first, second, count, code_without) in [("newest", "complete", 20, 0), ("complete", "newest", 10, 4)] {
        let site = Site::start();
        let complete = Freshness::of_applied(EntryId { term: Term(1), index: Index(5) }, Some(UnixSeconds(START)));
        write_replica(&site.path("old"), (0, u64::MAX), complete, 10);
        write_salvaged(&site.path("new"), (0, u64::MAX), 2, 20);
        site.assert_says(4, "restore new old --add", "the newest source is damaged");
        site.printed(&format!("restore new old --add --prefer {first}"));
        site.run(code_without, "restore new old --add");
        site.assert_says(4, &format!("restore new old --add --prefer {second}"), "--add would count twice");
        let expected: Vec<_> = ('a'..='t').map(|key| format!("{key}\t{count}\n")).collect();
        assert_eq!(site.printed("list --sorted"), expected.concat());
    }
}
