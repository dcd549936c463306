//! Moves a ledger of awkward keys from real databases: with the manual's commands, and with their default output.

use super::servers::Database;
use super::{Counts, advised_options, counts_in};
use crate::files::Site;
use std::fs;
use std::process::Command;

const MANUAL: &str = include_str!("../../../../../docs/import-export.md");

/// A key and its count. Either may be null.
type Row = (Option<&'static str>, Option<i64>);

/// Left out, because no reader could tell: the text `NULL`, and `lib\x86` in a file without a header.
const AWKWARD: [Row; 27] = [
    (Some("pipe 3/4\""), Some(9)),
    (Some("5\" nail"), Some(10)),
    (Some("\"Til dawn"), Some(11)),
    (Some("\"Low\" remastered"), Some(12)),
    (Some("D'Arcy"), Some(13)),
    (Some("blue\tsmall"), Some(14)),
    (Some("two\nlines"), Some(15)),
    (Some("carriage\rreturn"), Some(16)),
    (Some("Flat 4, 12 Main St\r\nBerlin, DE"), Some(17)),
    (Some(r"SALES\kim"), Some(18)),
    (Some(r"SALES\tom"), Some(19)),
    (Some(r"C:\new\table"), Some(20)),
    (Some(r"C:\temp\"), Some(21)),
    (Some(r"\\server"), Some(22)),
    (Some(r"out\x64"), Some(23)),
    (Some(r"\N"), Some(24)),
    (Some("a,b;c|d"), Some(25)),
    (Some("Größe 北京 \u{1f600}"), Some(26)),
    (Some(" padded "), Some(27)),
    (Some("007"), Some(28)),
    (Some("=1+1"), Some(29)),
    (Some("# remark"), Some(30)),
    (Some("bell\x07\x08\x0b\x0c\x1a"), Some(31)),
    (Some("highest"), Some(i64::MAX)),
    (Some("lowest"), Some(-i64::MAX)),
    (None, Some(32)),
    (Some("uncounted"), None),
];

/// How a program treats backslashes. Its user knows that, and follows only the advice that applies.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Backslashes {
    Escape,
    ArePlain,
}

/// A database, and how to use it.
struct Source {
    database: Database,
    /// The command that runs the SQL on its input.
    client: &'static str,
    /// An SQL expression for the text with these hexadecimal digits.
    text: fn(&str) -> String,
    /// How its command in the manual begins.
    recipe: &'static str,
}

impl Source {
    fn fill(&self, rows: &[Row]) {
        let values = rows.iter().map(|(key, count)| {
            let key = key.map(|key| (self.text)(&key.bytes().map(|byte| format!("{byte:02x}")).collect::<String>()));
            let [key, count] = [key, count.map(|count| count.to_string())].map(|it| it.unwrap_or("null".to_owned()));
            format!("({key}, {count})")
        });
        let values = values.collect::<Vec<_>>().join(", ");
        let table = "drop table if exists ledger; create table ledger (item text, n bigint)";
        self.database.run(self.client, &format!("{table}; insert into ledger values {values};"));
    }

    /// Imports the ledger with the manual's commands.
    fn import_as_the_manual_says(&self) -> Site {
        self.database.run(command_in_manual(self.recipe), "");
        let json = fs::read(self.database.path("counts.json")).expect("the command writes it");
        let site = Site::with_files(&[("counts.json", &json)]);
        site.pipe("", 0, &command_in_manual("dkc import --key-column key")["dkc ".len()..]);
        site
    }

    /// Checks the manual's commands and each of `outputs`: with each awkward row alone, and with all of them.
    fn check(&self, outputs: &[(&str, &str, Backslashes)]) {
        for awkward in AWKWARD.chunks(1).chain([AWKWARD.as_slice()]) {
            let rows =
                [&[(Some("bolt"), Some(4))], awkward, &[(Some("nut"), Some(1)), (Some("washer"), Some(2))]].concat();
            self.fill(&rows);
            assert_eq!(imported(&self.import_as_the_manual_says()), ledger(&rows));

            for (file, command, backslashes) in outputs {
                let text = self.database.run(command, "");
                let mut expected = ledger(&rows);
                // `mysql` prints a null key as this text, and nothing tells the two apart.
                if command.starts_with("mysql -B") {
                    expected.extend(
                        rows.iter()
                            .filter(|(key, _)| key.is_none())
                            .map(|(_, count)| ("NULL".to_owned(), count.unwrap_or(0))),
                    );
                }
                let site = Site::with_files(&[(file, &text)]);
                let options = follow_advice(&site, file, *backslashes);
                println!("{command}: {}: {options:?}", format!("{awkward:?}").chars().take(50).collect::<String>());
                let Some(options) = options else { continue };
                site.pipe("", 0, &format!("import {options}{file}"));
                assert_eq!(imported(&site), expected, "{command}: {options}: {}", text.escape_ascii());
            }
        }
    }
}

/// The options that the errors of dry runs lead to. `None` if they advise the manual's export as JSON.
fn follow_advice(site: &Site, file: &str, backslashes: Backslashes) -> Option<String> {
    let mut options = String::new();
    loop {
        let mut command = Command::new(env!("CARGO_BIN_EXE_dkc"));
        command.args(format!("import --dry-run {options}{file}").split(' ')).current_dir(&site.folder);
        let output = command.env("DKC_ENDPOINTS", site.server.endpoint()).output().expect("dkc runs");
        let said = String::from_utf8_lossy(&output.stderr);

        let for_backslashes = match backslashes {
            Backslashes::Escape => advised_options(&said).filter(|options| *options != "--plain"),
            Backslashes::ArePlain if said.contains("escapes nothing") => return None,
            Backslashes::ArePlain => said.contains("use --plain").then_some("--plain"),
        };
        let for_nulls = [("with --key-column", "--key-column 1"), ("with --count-column", "--count-column 2")];
        let for_nulls = for_nulls.into_iter().find(|(words, _)| said.contains(&format!("{words}, such rows")));
        let for_spaces = said.contains("use --no-trim").then_some("--no-trim");
        let quoting = if file == "t.csv" { "--format csv" } else { "--no-quotes" };
        let for_quotes = said.contains(&format!("use {quoting}")).then_some(quoting);
        match for_backslashes.or(for_nulls.map(|(_, option)| option)).or(for_spaces).or(for_quotes) {
            Some(option) => {
                assert!(!options.contains(option), "{option} is advised again: {said}");
                options += &format!("{option} ");
            }
            None => {
                assert!(output.status.success(), "no advice applies: {said}");
                return Some(options);
            }
        }
    }
}

fn command_in_manual(start: &str) -> &'static str {
    let section = MANUAL.split_once("## Databases").expect("the manual has this section").1;
    let lines = &section[section.find(&format!("\n{start}")).expect(start) + 1..];
    let mut ends = lines.match_indices('\n').map(|(end, _)| &lines[..end]);
    ends.find(|command| !command.ends_with('\\')).expect("the command ends")
}

fn ledger(rows: &[Row]) -> Counts {
    rows.iter().filter_map(|&(key, count)| Some((key?.to_owned(), count?))).collect()
}

fn imported(site: &Site) -> Counts {
    counts_in(&site.pipe("", 0, "list -o json"))
}

#[test]
#[ignore = "it needs PostgreSQL: cargo xtask long databases::real::"]
fn counts_move_exactly_from_and_to_postgres() {
    let source = Source {
        database: Database::postgres(),
        client: "psql -v ON_ERROR_STOP=1 shop",
        text: |hex| format!("convert_from(decode('{hex}', 'hex'), 'UTF8')"),
        recipe: "psql -XAt",
    };
    source.check(&[
        ("t.txt", "psql -c 'copy ledger to stdout' shop", Backslashes::Escape),
        ("t.csv", "psql -c 'copy ledger to stdout (format csv)' shop", Backslashes::ArePlain),
        ("t.csv", "psql --csv -c 'table ledger' shop", Backslashes::ArePlain),
        ("t.txt", "psql -At -c 'table ledger' shop", Backslashes::ArePlain),
    ]);

    let site = source.import_as_the_manual_says();
    site.pipe("", 0, &command_in_manual("dkc export")["dkc ".len()..]);
    fs::copy(site.folder.path().join("export.json"), source.database.path("export.json")).expect("copied");
    source.database.run(command_in_manual("psql shop"), "");
    let loaded = source.database.run("psql -At -c 'select row_to_json(counts) from counts' shop", "");
    assert_eq!(counts_in(str::from_utf8(&loaded).expect("JSON")), imported(&site));
}

#[test]
#[ignore = "it needs MariaDB: cargo xtask long databases::real::"]
fn counts_move_exactly_from_mariadb() {
    let source = Source {
        database: Database::mariadb(),
        client: "mysql shop",
        text: |hex| format!("_utf8mb4 x'{hex}'"),
        recipe: "mysql",
    };
    let outfile = |options: &str| {
        format!("rm -f out; mysql -e \"select * from ledger into outfile '$HOME/out' {options}\" shop && cat out")
    };
    let csv = "fields terminated by ',' optionally enclosed by '\\\"'";
    source.check(&[
        ("t.txt", "mysql -B --default-character-set=utf8mb4 -e 'select * from ledger' shop", Backslashes::Escape),
        ("t.txt", &outfile(""), Backslashes::Escape),
        ("t.csv", &outfile(csv), Backslashes::Escape),
    ]);
}

#[test]
#[ignore = "it needs SQLite: cargo xtask long databases::real::"]
fn counts_move_exactly_from_sqlite() {
    let source = Source {
        database: Database::sqlite(),
        client: "sqlite3 -bail shop.db",
        text: |hex| format!("cast(x'{hex}' as text)"),
        recipe: "sqlite3",
    };
    source.check(&[
        ("t.txt", "sqlite3 shop.db 'select * from ledger'", Backslashes::ArePlain),
        ("t.csv", "sqlite3 -csv shop.db 'select * from ledger'", Backslashes::ArePlain),
        ("t.csv", "sqlite3 -csv -header shop.db 'select * from ledger'", Backslashes::ArePlain),
    ]);
}
