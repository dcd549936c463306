//! Style rules of the repository that a program can check.
//!
//! - [`source`] separates Rust text into code, comments and literals, and finds functions.
//! - [`imports`] has the dependency rules within a crate.
//! - [`manual`] has the rules for documents.
//! - [`modules`] follows `mod` declarations, to find files that nothing compiles.
//!
//! Each test below is one rule. The exceptions of a rule are listed beside it, each with its reason. The linter does
//! what a linter can (`clippy.toml`, `[workspace.lints]`); this is the rest.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "a test that reads the repository's files")]

#[path = "../environment.rs"]
mod environment;
mod imports;
mod manual;
mod modules;
mod source;

use source::Source;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;

const FUNCTION_LINES_MAX: usize = 120;
const FILE_LINES_MAX: usize = 1_200;
const FOLDER_FILES_MAX: usize = 22;
/// Without files of tests and generated code. An edit rebuilds its whole crate.
const CRATE_LINES_MAX: usize = 50_000;

/// Functions that may be longer: path, name, reason.
const LONG_FUNCTIONS: &[(&str, &str, &str)] = &[];
/// Files that may be longer: path, reason.
const LONG_FILES: &[(&str, &str)] = &[];

/// The module that removes variables such as `DKC_CREDENTIALS` before the first test.
const ENVIRONMENT: &str = "tests/environment.rs";

/// Where `unsafe` is allowed: the start of the path, and the reason.
const UNSAFE: &[(&str, &str)] = &[
    (GENERATED[0], "written by flatc; every frame is verified before it is read"),
    (GENERATED[1], "written by flatc; every frame is verified before it is read"),
    ("src/counters/index_memory.rs", "puts the indexes of pages on the pool's huge pages: a fifth of a lookup"),
    ("src/counters/pool.rs", "an allocator: safe code cannot join free neighbours again"),
    ("src/counters/prefetch.rs", "prefetch instructions: increments of a batch take half as long"),
    ("src/client/epoll_wait.rs", "rustix has either epoll_pwait2 or epoll_wait, and old kernels need the second"),
    ("src/client/process.rs", "maps the page that the kernel clears in forked children, to notice a fork by one load"),
    ("src/runtime/commands/doctor/machine.rs", "rustix has no adjtimex, which tells whether the clock is synchronized"),
    ("src/runtime/disk", "hands buffers to io_uring or to threads, and takes them back when they are done"),
    ("src/runtime/os/affinity.rs", "rustix and io-uring have only masks of 1,024 CPUs, which larger machines refuse"),
    ("src/runtime/os/c_library.rs", "the clocks and system parameters of rustix crash under valgrind"),
    ("src/runtime/os/file_reader.rs", "glommio takes a file that is open already only as a raw descriptor"),
    ("src/runtime/os/file_system.rs", "rustix has no call for FS_IOC_GETVERSION, which tells a file from its copy"),
    ("src/runtime/os/memory.rs", "returns free memory to the kernel"),
    ("src/runtime/os/tcp.rs", "rustix has no call for SIOCOUTQ or TCP_INFO, which show slow readers and round trips"),
    (ENVIRONMENT, "changes the environment, which is sound only before a second thread starts"),
    ("tests/it/clients/fork.rs", "forks, as applications do"),
    ("benches/capacity/allocator.rs", "counts allocations, so that a check can fail when they grow"),
    ("benches/capacity/callgrind.rs", "valgrind takes requests only as a sequence of instructions"),
    ("tools/clients/c/src/ffi/", "exports functions to C, and reads their pointer arguments"),
    ("tools/fuzz/src/allocator.rs", "counts what decoders allocate, so that fuzzing can demand a bound"),
];

/// Names that only some folders may use.
const NAMES: &[NameRule] = &[
    NameRule {
        names: &["clock_gettime", "clock_ticks_per_second", "page_size", "sched_getcpu"],
        inside: &["src/"],
        except: &["src/runtime/os/c_library.rs"],
        reason: "these functions of rustix crash under valgrind; use runtime/os/c_library.rs",
    },
    NameRule {
        names: &["glommio", "io_uring"],
        inside: &[""],
        except: &["src/runtime/"],
        reason: "only the runtime knows how I/O is done; clients, tools and the simulator build without it",
    },
    NameRule {
        names: &["flatbuffers"],
        inside: &[""],
        except: &["src/engine/peer_wire/", "src/wire/"],
        reason: "one place turns bytes of peers into values, and verifies them first",
    },
    NameRule {
        names: &[
            "std::env",
            "std::fs",
            "std::net",
            "std::process",
            "std::thread",
            "std::time",
            "HashMap",
            "HashSet",
            "Instant",
            "SystemTime",
            "rand",
            "tokio",
        ],
        inside: &[
            "src/client/core/",
            "src/cluster/",
            "src/counters/",
            "src/engine/",
            "src/raft/",
            "src/types/",
            "src/wal/",
            "src/wire/",
            "tools/dkc-sim/src/",
        ],
        // The two hosts put sockets in front of the engine, for tests of clients. The simulator does not use them.
        except: &[
            "src/engine/peer_wire/generated.rs",
            "src/wire/generated.rs",
            "src/engine/host/ports.rs",
            "src/engine/host/server.rs",
            "tools/dkc-sim/src/bin/",
        ],
        reason: "deterministic: time and randomness are inputs, I/O is an output, nothing is iterated in hash order",
    },
];

struct NameRule {
    /// Identifiers, or modules of the standard library as `std::module`.
    names: &'static [&'static str],
    /// The rule applies to paths that begin with one of these.
    inside: &'static [&'static str],
    /// It does not apply to paths that begin with one of these.
    except: &'static [&'static str],
    reason: &'static str,
}

/// Macros and comment marks of unfinished work.
const UNFINISHED_MACROS: &[&str] = &["dbg", "todo", "unimplemented"];
const UNFINISHED_MARKS: &[&str] = &["FIXME", "TODO", "XXX"];

/// Phrases for which nobody searches, with the words to use instead.
const PHRASES: &[(&str, &str)] = &[
    (" anew", "again, reset, re-replicate"),
    ("by the word of", "reported by"),
    ("comes to pass", "happens"),
    ("gives way", "yields, has a lower priority"),
    ("has word of", "has contact with"),
    ("hears of", "is told, learns"),
    ("in nobody's way", "does not block others"),
    ("is believed to", "probably"),
    ("makes up for", "replaces, repeats"),
    ("of one moment", "consistent"),
    ("whoever", "the client, node or caller that"),
];

/// Module names that do not say what is inside.
const VAGUE_MODULES: &[&str] = &["common", "helper", "helpers", "misc", "util", "utils"];

/// The folders that are checked.
const FOLDERS: &[&str] = &[".cargo", ".ci", "benches", "docs", "schema", "src", "tests", "tools"];
/// The files and folders that git may track at the top level, besides names that begin with a dot.
const TOP_LEVEL: &[&str] = &[
    "CHANGELOG.md",
    "Cargo.lock",
    "Cargo.toml",
    "LICENSE-APACHE",
    "LICENSE-MIT",
    "README.md",
    "benches",
    "clippy.toml",
    "deny.toml",
    "docs",
    "rustfmt.toml",
    "schema",
    "src",
    "tests",
    "tools",
];

/// Inputs of the fuzzers. They may hold any bytes.
const BINARY: &[&str] = &["tools/fuzz/canaries", "tools/fuzz/corpus"];

/// Generated code. No style rule applies to it; `cargo xtask codegen` makes it.
const GENERATED: &[&str] = &["src/engine/peer_wire/generated.rs", "src/wire/generated.rs"];

#[test]
fn every_file_begins_by_saying_what_it_is() {
    check(
        sources()
            .iter()
            .filter(|file| !file.text.starts_with("//!"))
            .map(|file| format!("{}: begins without `//!`", file.path)),
    );
}

#[test]
fn functions_and_files_are_short() {
    let mut violations = Vec::new();
    for file in sources() {
        let lines = file.code_lines(0, file.text.len());
        if lines > FILE_LINES_MAX && !LONG_FILES.iter().any(|(path, _)| *path == file.path) {
            violations.push(format!("{}: {lines} lines of code, at most {FILE_LINES_MAX} are allowed", file.path));
        }
        for function in file.functions() {
            let (name, lines) = (function.name, function.lines);
            let allowed = LONG_FUNCTIONS.iter().any(|(path, long, _)| *path == file.path && *long == name);
            if lines > FUNCTION_LINES_MAX && !allowed {
                let at = file.at(function.offset);
                violations.push(format!("{at}: `{name}` has {lines} lines of code, the limit is {FUNCTION_LINES_MAX}"));
            }
        }
    }
    check(violations);
}

#[test]
fn crates_are_small() {
    let files = sources();
    let is_test = |path: &str| path.split(['/', '.']).any(|part| part == "tests" || part.ends_with("_tests"));
    check(modules::crates(files, &manifests()).into_iter().filter_map(|(root, paths)| {
        let counted = files.iter().filter(|file| paths.contains(&file.path) && !is_test(&file.path));
        let lines: usize = counted.map(|file| file.code_lines(0, file.text.len())).sum();
        (lines > CRATE_LINES_MAX)
            .then(|| format!("{root}: {lines} lines of code, at most {CRATE_LINES_MAX} are allowed"))
    }));
}

#[test]
fn folders_have_few_source_files() {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for file in sources() {
        let folder = file.path.rsplit_once('/').map_or(".", |(folder, _)| folder);
        *counts.entry(folder.to_owned()).or_default() += 1;
    }
    counts.retain(|_, count| *count > FOLDER_FILES_MAX);
    check(counts.iter().map(|(folder, count)| {
        format!("{folder}: {count} source files, at most {FOLDER_FILES_MAX} are allowed; group them in subfolders")
    }));
}

#[test]
fn nothing_is_left_unfinished() {
    let mut violations = Vec::new();
    for file in sources() {
        for (offset, word) in file.words() {
            if UNFINISHED_MACROS.contains(&word) && file.code[offset + word.len()..].starts_with('!') {
                violations.push(format!("{}: {word}!", file.at(offset)));
            }
        }
        for (offset, word) in source::words(&file.comments) {
            if UNFINISHED_MARKS.contains(&word) {
                violations.push(format!("{}: {word}", file.at(offset)));
            }
        }
    }
    check(violations);
}

#[test]
fn restricted_identifiers_appear_only_where_they_are_allowed() {
    let mut violations = Vec::new();
    for rule in NAMES {
        let concerned = |path: &str| {
            rule.inside.iter().any(|start| path.starts_with(start))
                && !rule.except.iter().any(|start| path.starts_with(start))
        };
        for file in sources().iter().filter(|file| concerned(&file.path)) {
            let words = file.words().map(|(offset, word)| (offset, word.to_owned()));
            let modules = file.std_modules().into_iter().map(|(offset, module)| (offset, format!("std::{module}")));
            for (offset, name) in words.chain(modules).filter(|(_, name)| rule.names.contains(&name.as_str())) {
                violations.push(format!("{}: names {name} ({})", file.at(offset), rule.reason));
            }
        }
    }
    check(violations);
}

#[test]
fn modules_of_the_engine_import_only_what_the_rules_allow() {
    let found = imports::engine_imports(sources());
    let allowed: BTreeSet<(String, String)> = imports::ENGINE
        .iter()
        .flat_map(|(from, to)| to.iter().map(|to| ((*from).to_owned(), (*to).to_owned())))
        .collect();
    assert_eq!(imports::circle(&allowed), None, "the rules contain a cycle");
    let new = found.iter().filter(|(arrow, _)| !allowed.contains(arrow));
    let unused = allowed.iter().filter(|arrow| !found.contains_key(arrow));
    check(
        new.map(|((from, to), at)| {
            format!("{at}: `{from}` imports `{to}`, which tests/tidy/imports.rs does not allow")
        })
        .chain(unused.map(|(from, to)| {
            format!("`{from}` may import `{to}`, and does not: remove it from tests/tidy/imports.rs")
        })),
    );
}

#[test]
fn no_files_of_the_runtime_import_each_other_in_a_circle() {
    check_no_circle(&imports::file_imports(sources(), "src/runtime/"));
}

#[test]
fn no_files_of_the_redis_protocol_import_each_other_in_a_circle() {
    check_no_circle(&imports::file_imports(sources(), "src/redis/"));
}

/// Its files add methods to `Gateway`, so they may import their parents.
#[test]
fn no_files_of_the_gateway_import_each_other_in_a_circle() {
    let mut found = imports::file_imports(sources(), "src/engine/gateway/");
    found.retain(|(from, to), _| !from.starts_with(&format!("{to}::")));
    check_no_circle(&found);
}

fn check_no_circle(found: &BTreeMap<(String, String), String>) {
    let arrows: BTreeSet<(String, String)> = found.keys().cloned().collect();
    assert!(!arrows.is_empty(), "no imports were found; has the folder moved?");
    if let Some(circle) = imports::circle(&arrows) {
        let next = circle.iter().cycle().skip(1);
        let arrows = circle.iter().zip(next).map(|(from, to)| (from.clone(), to.clone()));
        check(arrows.map(|arrow| format!("{}: `{}` imports `{}`, in a circle", found[&arrow], arrow.0, arrow.1)));
    }
}

#[test]
fn a_folder_of_the_runtime_imports_only_the_folders_above_it() {
    let page = read("src/runtime/mod.rs");
    let order: Vec<&str> = page.lines().filter_map(|line| line.strip_prefix("//! | `")?.split('`').next()).collect();
    let rank = |module: &str| order.iter().position(|name| Some(*name) == module.strip_prefix("runtime::"));
    let found = imports::imports(sources(), 2).into_iter();
    let within = found.filter(|((from, to), _)| from.starts_with("runtime::") && to.starts_with("runtime::"));
    let is_allowed = |from: &str, to: &str| rank(from).zip(rank(to)).is_some_and(|(from, to)| to < from);
    check(within.filter(|((from, to), _)| !is_allowed(from, to)).map(|((from, to), at)| {
        format!("{at}: `{from}` imports `{to}`, which is not above it in the table of src/runtime/mod.rs")
    }));
}

#[test]
fn the_tables_of_crates_and_modules_show_what_each_may_import() {
    let page = read("docs/internals/architecture.md");
    let shown = |name: &str| -> BTreeSet<&str> {
        let row = page.lines().find(|row| row.starts_with(&format!("| `{name}` |")));
        let imports = row.and_then(|row| row.split('|').nth(3));
        imports
            .unwrap_or_else(|| panic!("architecture.md has no row for `{name}`"))
            .split('`')
            .skip(1)
            .step_by(2)
            .collect()
    };
    for (module, allowed) in imports::ENGINE {
        assert_eq!(
            shown(module),
            allowed.iter().copied().collect(),
            "architecture.md and the rules differ for `{module}`"
        );
    }
    for (folder, manifest) in manifests().iter().filter(|(folder, _)| folder.starts_with("src/")) {
        let section = manifest.split("\n\n").find(|section| section.starts_with("[dependencies]")).unwrap_or_default();
        let ours = section.lines().filter_map(|line| line.strip_prefix("dkc-")?.split(['.', ' ']).next());
        // Nearly all crates import these two, so the table leaves them out.
        let listed = ours.filter(|name| !["types", "mutant"].contains(name)).collect();
        assert_eq!(
            shown(&folder["src/".len()..folder.len() - 1]),
            listed,
            "architecture.md and {folder}Cargo.toml differ"
        );
    }
}

#[test]
fn unsafe_stands_only_where_it_must() {
    let mut violations = Vec::new();
    for file in all_sources() {
        let allowed = UNSAFE.iter().any(|(start, _)| file.path.starts_with(start));
        if let Some((offset, _)) = file.words().find(|(_, word)| *word == "unsafe" && !allowed) {
            violations.push(format!("{}: `unsafe` in a file that is not listed for it", file.at(offset)));
        }
    }
    check(violations);
}

#[test]
fn modules_have_names_that_say_something() {
    check(sources().iter().map(|file| &file.path).filter_map(|path| {
        let mut names = path.trim_end_matches(".rs").split('/');
        let vague = names.find(|name| VAGUE_MODULES.contains(name))?;
        Some(format!("{path}: `{vague}` says nothing about what is inside"))
    }));
}

#[test]
fn every_file_is_compiled_by_something() {
    let files = all_sources();
    let live = modules::live(files, &manifests());
    check(
        files
            .iter()
            .filter(|file| !live.contains(&file.path))
            .map(|file| format!("{}: no `mod` and no target of a Cargo.toml leads here", file.path)),
    );
}

#[test]
fn every_crate_with_tests_ignores_the_settings_in_the_environment() {
    let files = all_sources();
    let with_tests: Vec<_> = files.iter().filter(|file| file.code.contains("#[test]")).map(|file| &file.path).collect();
    let mut crates = modules::crates(files, &manifests());
    crates.retain(|_, paths| with_tests.iter().any(|path| paths.contains(*path)) && !paths.contains(ENVIRONMENT));
    check(crates.keys().map(|root| format!("{root}: it has tests, so it needs {ENVIRONMENT} as a module")));
}

#[test]
fn text_has_no_tabs_and_no_trailing_spaces() {
    let concerned = |path: &str| match path.rsplit_once('/').map_or(path, |(_, name)| name).rsplit_once('.') {
        Some((_, extension)) => ["fbs", "md", "rs", "toml"].contains(&extension),
        None => true,
    };
    let mut violations = Vec::new();
    for path in paths().into_iter().filter(|path| concerned(path) && !GENERATED.contains(&path.as_str())) {
        for (index, line) in read(&path).lines().enumerate() {
            if line.contains('\t') || line.ends_with([' ', '\r']) {
                violations.push(format!("{path}:{}: a tab or trailing space", index + 1));
            }
        }
    }
    check(violations);
}

#[test]
fn texts_use_words_that_people_search_for() {
    let mut violations = Vec::new();
    // This file names the phrases.
    for path in paths().into_iter().filter(|path| path != "tests/tidy/main.rs" && !GENERATED.contains(&path.as_str())) {
        if ![".fbs", ".md", ".rs"].iter().any(|end| path.ends_with(end)) {
            continue;
        }
        for (index, line) in read(&path).to_lowercase().lines().enumerate() {
            for (phrase, instead) in PHRASES.iter().filter(|(phrase, _)| line.contains(phrase)) {
                violations.push(format!("{path}:{}: \"{phrase}\"; say, for example: {instead}", index + 1));
            }
        }
    }
    check(violations);
}

#[test]
fn the_top_level_stays_small() {
    // Git lists only tracked files, so a user's own files at the top level are allowed.
    if !root().join(".git").exists() {
        return dkc_testkit::skip("the sources are not a git clone");
    }
    let list = ["-c", "safe.directory=*", "ls-files", "-z"];
    let Ok(listing) = Command::new("git").args(list).current_dir(root()).output() else {
        return dkc_testkit::skip("git is not installed");
    };
    assert!(listing.status.success(), "{listing:?}");
    let listing = String::from_utf8_lossy(&listing.stdout);
    let top: BTreeSet<&str> = listing.split('\0').filter_map(|path| path.split('/').next()).collect();
    check(
        top.into_iter()
            .filter(|name| !name.starts_with('.') && !name.is_empty() && !TOP_LEVEL.contains(name))
            .map(|name| format!("{name}: the top level is for the names listed in this test")),
    );
}

#[test]
fn the_node_package_has_the_version_of_the_workspace() {
    let version = env!("CARGO_PKG_VERSION");
    let has_version = read("tools/clients/node/package.json").contains(&format!("\"version\": \"{version}\""));
    assert!(has_version, "run `npm version {version} --no-git-tag-version` in tools/clients/node");
}

/// Fails with a list of all violations.
fn check(violations: impl IntoIterator<Item = String>) {
    let violations: Vec<String> = violations.into_iter().collect();
    assert!(violations.is_empty(), "\n  {}\n", violations.join("\n  "));
}

fn root() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."))
}

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// The paths of the files to check, from the root of the repository and sorted: known files at the top level, and
/// everything in the source folders.
fn paths() -> Vec<String> {
    let mut paths: Vec<String> =
        TOP_LEVEL.iter().filter(|name| root().join(name).is_file()).map(|name| (*name).to_owned()).collect();
    for folder in FOLDERS.iter().filter(|folder| root().join(folder).is_dir()) {
        walk(folder, &mut paths);
    }
    paths.sort();
    paths
}

/// Adds the files under `folder`, except hidden ones, build output, npm's packages, and inputs of fuzzers.
fn walk(folder: &str, paths: &mut Vec<String>) {
    for entry in fs::read_dir(root().join(folder)).expect("the folder was just seen") {
        let entry = entry.expect("the folder is being read");
        let name = entry.file_name().into_string().expect("names in the repository are plain");
        let path = format!("{folder}/{name}");
        if name.starts_with('.') || name == "target" || name == "node_modules" || BINARY.contains(&path.as_str()) {
            continue;
        }
        if entry.file_type().expect("the entry was just seen").is_dir() {
            walk(&path, paths);
        } else {
            paths.push(path);
        }
    }
}

/// The folder of each package, with the text of its Cargo.toml.
fn manifests() -> Vec<(String, String)> {
    paths().into_iter().filter_map(|path| Some((path.strip_suffix("Cargo.toml")?.to_owned(), read(&path)))).collect()
}

/// Each file is parsed once for all tests. The generated ones come last.
fn all_sources() -> &'static [Source] {
    static ALL: LazyLock<Vec<Source>> = LazyLock::new(|| {
        let mut rust: Vec<String> = paths().into_iter().filter(|path| path.ends_with(".rs")).collect();
        rust.sort_by_key(|path| GENERATED.contains(&path.as_str()));
        rust.into_iter().map(|path| Source::new(path.clone(), read(&path))).collect()
    });
    &ALL
}

/// All Rust sources that are not generated.
fn sources() -> &'static [Source] {
    let all = all_sources();
    &all[..all.partition_point(|file| !GENERATED.contains(&file.path.as_str()))]
}
