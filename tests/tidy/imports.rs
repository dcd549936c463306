//! The dependency rules within a crate: which module may import which others. Between crates, the compiler enforces them.

use crate::source::{Source, closing_brace, words};
use std::collections::{BTreeMap, BTreeSet};

/// What each module of the engine may import, besides `types` and `mutant`: other modules of it, and crates. An addition
/// here changes the architecture.
pub(crate) const ENGINE: &[(&str, &[&str])] = &[
    ("sessions", &["counters"]),
    ("backup", &["cluster", "sessions", "wire"]),
    ("store", &["backup", "cluster", "counters", "raft", "sessions", "wal", "wire"]),
    ("gateway", &["cluster", "sessions", "store", "wire"]),
    ("turn", &["gateway", "store", "wal"]),
    ("peer_wire", &["cluster", "raft", "sessions", "store", "wire"]),
    ("host", &["cluster", "counters", "gateway", "peer_wire", "raft", "sessions", "store", "turn", "wal", "wire"]),
];

/// The modules of the root package. All other folders in `src` are crates.
const ROOT_MODULES: &[&str] = &["at", "node_file", "runtime"];

/// What the modules of the engine import, in the terms of [`ENGINE`], each with a place in the source where it is.
pub(crate) fn engine_imports(files: &[Source]) -> BTreeMap<(String, String), String> {
    let layer = |(from, to): (String, String)| {
        let from = from.strip_prefix("engine::")?;
        let to = to.strip_prefix("engine::").or(to.split("::").next())?;
        (!["mutant", "types"].contains(&to)).then(|| (from.to_owned(), to.to_owned()))
    };
    imports(files, 2).into_iter().filter_map(|(arrow, at)| Some((layer(arrow)?, at))).collect()
}

/// Imports between modules, each with a place in the source where it is. A module is named by its first `depth` parts:
/// with 1 `raft` imports `wal`, with 2 `runtime::driver` imports `runtime::inbox`. Tests are left out.
pub(crate) fn imports(files: &[Source], depth: usize) -> BTreeMap<(String, String), String> {
    let mut found = BTreeMap::new();
    for file in files {
        let Some(module) = module_of(&file.path) else { continue };
        for (offset, mut target) in absolute_paths(file, &module) {
            target.truncate(depth);
            let from: Vec<String> = module.iter().take(depth).cloned().collect();
            if target.len() == depth && from.len() == depth && target != from {
                found.entry((from.join("::"), target.join("::"))).or_insert_with(|| file.at(offset));
            }
        }
    }
    found
}

/// Imports between the files of a folder, each with a place in the source where it is. A file is named by its module.
/// Unlike [`imports`], finds also what a module imports from its submodules, and they from it. Tests are left out.
pub(crate) fn file_imports(files: &[Source], folder: &str) -> BTreeMap<(String, String), String> {
    let files = files.iter().filter(|file| file.path.starts_with(folder));
    let files: BTreeMap<Vec<String>, &Source> = files.filter_map(|file| Some((module_of(&file.path)?, file))).collect();
    let mut found = BTreeMap::new();
    for (module, file) in &files {
        let mut paths = absolute_paths(file, module);
        let tests = test_modules(&file.code);
        // Submodules are named without `crate` or `super`.
        paths.extend(file.words().filter_map(|(offset, word)| {
            let before = &file.code[..offset];
            let begins = !before.ends_with("::") || before.ends_with("self::");
            let is_test = tests.iter().any(|(start, end)| (*start..*end).contains(&offset));
            let is_path = begins && !is_test && file.code[offset + word.len()..].starts_with("::");
            let child = [&module[..], &[word.to_owned()]].concat();
            (is_path && files.contains_key(&child)).then_some((offset, child))
        }));
        for (offset, path) in paths {
            let target = (1..=path.len()).rev().map(|length| &path[..length]).find(|path| files.contains_key(*path));
            if let Some(target) = target.filter(|target| *target != &module[..]) {
                found.entry((module.join("::"), target.join("::"))).or_insert_with(|| file.at(offset));
            }
        }
    }
    found
}

/// What a file names with `crate`, `super` or one of our crates: each path from `src`, and its offset. Tests are left out.
fn absolute_paths(file: &Source, module: &[String]) -> Vec<(usize, Vec<String>)> {
    let mut found = Vec::new();
    let tests = test_modules(&file.code);
    let crate_root = &module[..usize::from(!ROOT_MODULES.contains(&module[0].as_str()))];
    for (offset, word) in file.words().filter(|(_, word)| ["crate", "super"].contains(word) || word.starts_with("dkc_"))
    {
        // The second part of `super::super` was handled with the first. A visibility is no import.
        if file.code[..offset].ends_with("::") || file.code[..offset].ends_with("pub(in ") {
            continue;
        }
        if tests.iter().any(|(start, end)| (*start..*end).contains(&offset)) {
            continue;
        }
        for path in paths_from(&file.code[offset + word.len()..]) {
            let mut target = match word {
                "crate" => crate_root.to_vec(),
                "super" => module[..module.len() - 1].to_vec(),
                _ => vec![word["dkc_".len()..].to_owned()],
            };
            for part in path {
                if part == "super" {
                    target.pop();
                } else if part != "self" {
                    target.push(part);
                }
            }
            found.push((offset, target));
        }
    }
    found
}

/// A cycle of modules that import each other, if there is one: each imports the next, and the last one the first.
pub(crate) fn circle(arrows: &BTreeSet<(String, String)>) -> Option<Vec<String>> {
    let mut left: BTreeSet<&str> = arrows.iter().flat_map(|(from, to)| [from.as_str(), to.as_str()]).collect();
    // A module that imports none of the others left is not part of a cycle.
    while let Some(free) =
        left.iter().copied().find(|from| !arrows.iter().any(|(of, to)| of == from && left.contains(to.as_str())))
    {
        left.remove(free);
    }
    let mut way = vec![(*left.first()?).to_owned()];
    loop {
        let here = way.last().expect("it begins with one");
        let (_, next) = arrows.iter().find(|(of, to)| of == here && left.contains(to.as_str()))?;
        if let Some(start) = way.iter().position(|seen| seen == next) {
            return Some(way.split_off(start));
        }
        way.push(next.clone());
    }
}

/// The module that a file in `src` defines, beginning with its crate. `None` for tests, generated code, and files elsewhere.
fn module_of(path: &str) -> Option<Vec<String>> {
    let inside = path.strip_prefix("src/")?.strip_suffix(".rs")?;
    let is_test = inside.split('/').any(|part| part == "tests" || part.ends_with("_tests"));
    if is_test || ["lib", "main"].contains(&inside) {
        return None;
    }
    Some(inside.trim_end_matches("/mod").trim_end_matches("/lib").split('/').map(str::to_owned).collect())
}

/// The start and end of each inline test module.
fn test_modules(code: &str) -> Vec<(usize, usize)> {
    let begins = code.match_indices("#[cfg(test)]").filter_map(|(start, mark)| {
        let rest = &code[start + mark.len()..];
        let is_module = words(rest).next().is_some_and(|(_, word)| word == "mod");
        let open = start + mark.len() + rest.find(['{', ';'])?;
        (is_module && code[open..].starts_with('{')).then(|| (start, closing_brace(code, open).unwrap_or(code.len())))
    });
    begins.collect()
}

/// The paths that follow `crate` or `super` in a text: one, or those of a group in braces.
fn paths_from(text: &str) -> Vec<Vec<String>> {
    let Some(rest) = text.trim_start().strip_prefix("::") else { return Vec::new() };
    let rest = rest.trim_start();
    if let Some(group) = rest.strip_prefix('{') {
        let end = closing_brace(rest, 0).unwrap_or(rest.len()) - 1;
        let mut depth = 0;
        let items = group[..end].split(|c| {
            depth += i32::from(c == '{') - i32::from(c == '}');
            c == ',' && depth == 0
        });
        return items.flat_map(|item| paths_from(&format!("::{}", item.trim_start()))).collect();
    }
    let Some((0, name)) = words(rest).next() else { return Vec::new() };
    let behind = paths_from(&rest[name.len()..]);
    if behind.is_empty() {
        return vec![vec![name.to_owned()]];
    }
    behind.into_iter().map(|path| [vec![name.to_owned()], path].concat()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn imports_are_found_however_they_are_written() {
        let file = |path: &str, text: &str| Source::new(path.to_owned(), text.to_owned());
        let files = [
            file("src/runtime/mod.rs", "use crate::{b::{c, d}, e};\n#[cfg(test)]\nmod tests { use crate::f::g; }"),
            file("src/runtime/inner.rs", "use super::other; fn f() { super::super::h::i() }"),
            file("src/runtime/tests.rs", "use crate::k;"),
        ];
        let arrows = |depth| imports(&files, depth).into_keys().map(|(a, b)| format!("{a} > {b}")).collect::<Vec<_>>();
        assert_eq!(arrows(1), ["runtime > b", "runtime > e", "runtime > h"]);
        assert_eq!(arrows(2), ["runtime::inner > h::i", "runtime::inner > runtime::other"]);
    }

    #[test]
    fn the_engine_imports_its_own_modules_and_other_crates() {
        let text = "use crate::{a::x, b::y}; use dkc_raft::Entry; use dkc_types::ids; fn f() { super::super::c::z() }";
        let found = engine_imports(&[Source::new("src/engine/a/inner.rs".to_owned(), text.to_owned())]);
        assert_eq!(Vec::from_iter(found.keys().map(|(a, b)| format!("{a} > {b}"))), ["a > b", "a > c", "a > raft"]);
    }

    #[test]
    fn imports_between_a_module_and_its_submodules_are_found() {
        let file = |path: &str, text: &str| Source::new(path.to_owned(), text.to_owned());
        let files = [
            file("src/a/lib.rs", "mod b; mod c; use b::D; fn f() { self::c::g(); dkc_h::i() }"),
            file("src/a/b.rs", "use super::E; use crate::c::{F, G};"),
            file("src/a/c.rs", "pub(in crate::b) struct F;\n#[cfg(test)]\nmod tests { use crate::b; }"),
            file("src/h/lib.rs", "use dkc_a::c::F;"),
        ];
        let arrows: Vec<_> = file_imports(&files, "src/a/").into_keys().map(|(a, b)| format!("{a} > {b}")).collect();
        assert_eq!(arrows, ["a > a::b", "a > a::c", "a::b > a", "a::b > a::c"]);
    }

    #[test]
    fn circles_are_found() {
        let arrows = |text: &str| -> BTreeSet<(String, String)> {
            text.split(' ').map(|arrow| (arrow[..1].to_owned(), arrow[1..].to_owned())).collect()
        };
        assert_eq!(circle(&arrows("ab bc ac")), None);
        assert_eq!(circle(&arrows("xa ab bc cb cd")), Some(vec!["b".to_owned(), "c".to_owned()]));
    }
}
