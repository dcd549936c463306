//! Tests `dkc import` and `dkc count` with options that select columns and fields, and their messages.

use dkc::host::Server;
use std::fs;
use std::io::Write;
use std::process::{Command, Stdio};
use tempfile::TempDir;
use xxhash_rust::xxh3::xxh3_128;

const TABLE: &str = "tea,cups,mugs,grams\nsencha,14,14,250\nassam,6,6,80\n";

/// A server, and the working directory of `dkc`.
pub(crate) struct Site {
    pub(crate) server: Server,
    pub(crate) folder: TempDir,
}

impl Site {
    pub(crate) fn with_files(files: &[(&str, &[u8])]) -> Site {
        let site = Site { server: Server::start(), folder: tempfile::tempdir().expect("a directory") };
        files.iter().for_each(|(name, content)| fs::write(site.folder.path().join(name), content).expect("written"));
        site
    }

    /// Runs a command line, which must end with `code`. Returns standard output and standard error, in one text.
    #[track_caller]
    pub(crate) fn pipe(&self, input: &str, code: i32, line: &str) -> String {
        let mut command = Command::new(env!("CARGO_BIN_EXE_dkc"));
        command.args(line.split(' ')).env("DKC_ENDPOINTS", self.server.endpoint()).current_dir(&self.folder);
        command.env("DKC_TIMEOUT", "120");
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("dkc runs");
        child.stdin.take().expect("piped").write_all(input.as_bytes()).expect("dkc reads its input");
        let output = child.wait_with_output().expect("dkc ends");
        let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("text");
        assert_eq!(output.status.code(), Some(code), "{line}: {text}");
        text
    }

    #[track_caller]
    pub(crate) fn assert_says(&self, code: i32, line: &str, expected: &str) {
        let said = self.pipe("", code, line);
        assert!(said.contains(expected), "{line}: {said}");
    }

    #[track_caller]
    pub(crate) fn assert_counts(&self, expected: &str) {
        assert_eq!(self.pipe("", 0, "top -o csv"), expected);
    }

    /// Undoes the `earlier` import, with the commands that a refusal has printed.
    #[track_caller]
    pub(crate) fn undo(&self, earlier: &str, said: &str) {
        let step = |start: &str| said.lines().find_map(|line| line.split_once(start)).expect(start).1;
        self.assert_says(0, earlier, "has counted all of this");
        let commands = [
            format!("{earlier} {}", step("at its end: ")),
            step("same period: dkc ").to_owned(),
            step("free the name: dkc ").to_owned(),
            step("of step 3: dkc ").to_owned(),
        ];
        for command in commands {
            let mut shell = Command::new("sh");
            shell.args(["-c", &format!("\"$0\" {command}"), env!("CARGO_BIN_EXE_dkc")]).current_dir(&self.folder);
            let output = shell.env("DKC_ENDPOINTS", self.server.endpoint()).output().expect("sh runs");
            assert!(output.status.success(), "{command}: {output:?}");
        }
    }
}

#[test]
fn each_column_of_a_file_is_imported_once() {
    let site = Site::with_files(&[("t.csv", TABLE.as_bytes())]);
    site.assert_says(
        1,
        "import t.csv",
        r#"1 "tea", 2 "cups", 3 "mugs", 4 "grams"; choose the columns with --key-column"#,
    );
    site.assert_counts("");
    site.assert_says(0, "import --key-column tea --count-column cups t.csv", "2 rows counted");
    site.assert_says(0, "import --key-column 1 --count-column 2 t.csv", "nothing was counted");
    site.assert_says(0, "import --add --key-column tea --count-column grams t.csv", "2 rows counted");
    site.assert_counts("sencha,264\nassam,86\n");
}

#[test]
fn rows_without_a_count_are_reported_once_for_any_source() {
    let text = format!("{TABLE}Only two teas are shown,,,\n");
    let site = Site::with_files(&[("t.csv", text.as_bytes())]);
    let import = "import --key-column tea --count-column cups";
    let from_file = site.pipe("", 0, &format!("{import} t.csv"));
    let from_pipe = site.pipe(&text, 0, &format!("{import} --session piped -"));

    let mut command = Command::new(env!("CARGO_BIN_EXE_dkc"));
    command.args(import.split(' ')).args(["--session", "redirected", "-"]).env("DKC_ENDPOINTS", site.server.endpoint());
    let redirected = command.stdin(fs::File::open(site.folder.path().join("t.csv")).expect("written")).output();
    let redirected = String::from_utf8(redirected.expect("dkc runs").stderr).expect("text");

    for said in [from_file, from_pipe, redirected] {
        assert_eq!(said.matches("1 row has no count and is skipped: line 4").count(), 1, "{said}");
    }
    site.assert_counts("sencha,42\nassam,18\n");
}

#[test]
fn without_options_the_session_is_named_after_the_content_alone() {
    let text = b"tea,cups\nsencha,14\n";
    let site = Site::with_files(&[("t.csv", text)]);
    site.assert_says(0, "import t.csv", "1 row counted");
    let before = format!("session import-{:032x} has counted all", xxh3_128(text));
    site.assert_says(0, "import t.csv", &before);
    site.assert_says(0, "import --key-column tea --count-column cups t.csv", &before);
}

#[test]
fn a_named_session_refuses_other_columns_even_with_the_same_values() {
    let site = Site::with_files(&[("t.csv", TABLE.as_bytes())]);
    for (command, first, second) in [
        ("import --session a --key-column tea --count-column", "cups", "mugs"),
        ("count --session b --field", "cups", "mugs"),
    ] {
        site.assert_says(0, &format!("{command} {first} t.csv"), "s counted");
        site.assert_says(0, &format!("{command} {first} t.csv"), "has counted all of this");
        site.assert_says(4, &format!("{command} {second} t.csv"), "or in the selected columns");
    }
}

#[test]
fn a_file_that_was_imported_with_other_quoting_is_refused_until_that_is_undone() {
    let log =
        "a \"GET /a HTTP/1.1\" 200 -5120 410 5400\nb \"GET /b HTTP/1.1\" 304 - 520 180\nc \"GET / x\" 200 7 1 2\n";
    for session in ["", " --session s"] {
        let site = Site::with_files(&[("t.csv", log.as_bytes())]);
        let import = format!("import{session} --separator space --key-column 1 --count-column 6 t.csv");
        site.assert_says(1, &import, "use --format csv");
        site.assert_says(0, &format!("{import} --no-quotes"), "2 rows counted");
        let said = site.pipe("", 4, &format!("{import} --format csv"));
        assert_eq!(said.contains("free the name to count all of it"), !session.is_empty(), "{said}");
        site.assert_counts("c,7\na,-5120\n");

        site.undo(&format!("{import} --format text"), &said);
        site.assert_says(0, &format!("{import} --format csv --add"), "3 rows counted");
        site.assert_counts("a,5400\nb,180\nc,2\n");
        site.assert_says(4, &format!("{import} --no-quotes"), "undo it");
    }
}

#[test]
fn imports_that_need_the_same_subtraction_are_each_undone_as_often_as_needed() {
    let logs: [(&str, &[u8]); 2] =
        [("a.log", b"acme \"POST /chat\" 200 7 1000\n"), ("b.log", b"acme \"POST /chat\" 200 3 1000\n")];
    for scope in ["", "-n bill "] {
        let site = Site::with_files(&logs);
        site.pipe("", 0, "namespace create bill");
        let import = |file: &str, format: &str| {
            format!("{scope}import --add --separator space --key-column 1 --count-column 4 {file} --format {format}")
        };
        for (file, _) in logs {
            site.pipe("", 0, &import(file, "text"));
        }
        for (earlier, later, count) in [("text", "csv", "10\n"), ("csv", "text", "400\n"), ("text", "csv", "10\n")] {
            for (file, _) in logs {
                site.undo(&import(file, earlier), &site.pipe("", 4, &import(file, later)));
                site.pipe("", 0, &import(file, later));
            }
            assert_eq!(site.pipe("", 0, &format!("{scope}get acme")), count);
        }
    }
}

#[test]
fn only_the_same_file_gets_the_advice_to_undo() {
    let site = Site::with_files(&[("t.csv", b"a ,1\n"), ("u.csv", b"b,1\n")]);
    site.pipe("", 0, "import --no-trim t.csv");
    site.assert_says(4, "import --trim t.csv", "or other options, such as --format, --trim");
    site.pipe("", 0, "import --no-trim --session s t.csv");
    assert!(!site.pipe("", 4, "import --session s u.csv").contains("undo"));
}

#[test]
fn a_file_without_the_field_is_refused_before_any_file_is_counted() {
    let brotli = b"\x0f\x02\x80x\ny\n\x03";
    let site = Site::with_files(&[("t.csv", TABLE.as_bytes()), ("e.jsonl", b"{\"drink\":1}\n"), ("t.br", brotli)]);
    site.assert_says(
        1,
        "count --field tea t.csv e.jsonl",
        r#"nothing was counted: e.jsonl: line 1: there is no field "tea""#,
    );
    site.assert_says(1, "count t.csv t.br", "compressed with Brotli");
    assert!(site.pipe(TABLE, 1, "count --field 1").contains("may be a header"));
    site.assert_counts("");
}

#[test]
fn lines_without_the_field_are_reported_and_the_others_are_counted() {
    let site = Site::with_files(&[]);
    let input = format!("{{\"a\":{{\"b\":\"x\"}}}}\n{}{{\"a\":null}}\n", "{}\n".repeat(7));
    let said = site.pipe(&input, 1, "count --field a.b");
    assert_eq!(said.matches("skipped: there is no field").count(), 5, "{said}");
    assert!(said.contains("which were skipped: 7") && said.contains("1 field was empty"), "{said}");
    site.assert_counts("x,1\n");
}

#[test]
fn the_command_for_the_rest_selects_the_same_field() {
    let site = Site::with_files(&[("t", b"day:tea\nMon:mate\n")]);
    site.assert_says(0, "count --session s --field tea --separator : t", "1 field counted");
    fs::write(site.folder.path().join("t"), "day:tea\nMon:mate\nTue:chai\n").expect("written");
    let rest = "count --field=tea --separator=: --skip-lines 2 t";
    site.assert_says(4, "count --session s --field tea --separator : t", &format!("dkc {rest}\n"));
    site.assert_says(0, rest, "1 field counted");
    site.assert_counts("chai,1\nmate,1\n");
}

#[test]
fn names_of_sessions_and_files_are_escaped() {
    let site = Site::with_files(&[("a\n\x1b", b"x\n"), ("b\n\x1b", b"y\n")]);
    site.assert_says(0, "count --session s\n\x1b a\n\x1b", "1 line counted");
    site.assert_says(0, "count --session s\n\x1b a\n\x1b", r"session s\x0a\x1b has counted all");
    site.assert_says(4, "count --session s\n\x1b b\n\x1b", r"line 1 of b\x0a\x1b, or in");
    site.assert_says(4, "count --session s\n\x1b b\n\x1b", r"dkc session forget $'s\x0a\x1b'");
    site.assert_says(1, "import a\n\x1b", r"a\x0a\x1b: nothing was counted");
    site.assert_says(1, "count c\n\x1b", r"c\x0a\x1b: No such file");
}

/// Two files that each begin with a byte order mark, joined: as UTF-8, as UTF-16, and compressed.
fn joined(first: &str, second: &str) -> [Vec<u8>; 3] {
    let files = [first, second].map(|text| format!("\u{feff}{text}"));
    let gzip = |text: &String| {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(text.as_bytes()).and_then(|()| encoder.finish()).expect("a Vec takes everything")
    };
    let utf16 = files.concat().encode_utf16().flat_map(u16::to_le_bytes).collect();
    [files.concat().into_bytes(), utf16, files.iter().flat_map(gzip).collect()]
}

#[test]
fn the_byte_order_marks_of_joined_files_are_not_part_of_a_key() {
    let site = Site::with_files(&[]);
    let mut runs = 0;
    for (command, first, second) in [
        ("import", "acme,5\n", "acme,7\n"),
        ("import", "key,count\n\"acme\",5\n", "key,count\n\"acme\",7\n"),
        ("count", "acme\n", "acme\n"),
        ("count --field 1 --no-header", "\"acme\",5\n", "\"acme\",7\n"),
        ("count --field customer", "\"customer\",plan\n", "\"customer\",plan\nacme,pro\n"),
    ] {
        for content in joined(first, second) {
            fs::write(site.folder.path().join("all.csv"), content).expect("written");
            runs += 1;
            site.pipe("", 0, &format!("{command} --session run-{runs} all.csv"));
        }
    }
    site.assert_counts("acme,87\n");
}
