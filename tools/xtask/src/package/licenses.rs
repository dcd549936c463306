//! The licenses of the crates that are linked into the programs. Most require that their text comes with a binary.

use crate::process::output;
use anyhow::{Context, Result};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::fs;
use std::path::Path;

/// A list of all dependencies of these packages, and then each license text once, with the crates that have it.
pub(super) fn of(packages: &[&str]) -> Result<String> {
    let mut linked = BTreeSet::new();
    for package in packages {
        let tree = ["tree", "--package", package, "--edges", "normal,no-proc-macro", "--prefix", "none"];
        let names = |line: &str| line.split(' ').take(2).collect::<Vec<_>>().join(" ");
        linked.extend(output("cargo", &tree)?.lines().map(names));
    }
    let metadata = output("cargo", &["metadata", "--format-version", "1", "--filter-platform", "host-tuple"])?;
    let metadata: Value = serde_json::from_str(&metadata).context("cannot read the output of cargo metadata")?;
    let mut list = String::from("The programs contain these crates:\n\n");
    let mut texts: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for package in metadata["packages"].as_array().context("cargo metadata lists no packages")? {
        let field = |name: &str| package[name].as_str().unwrap_or_default();
        let name = format!("{} v{}", field("name"), field("version"));
        // Our own packages have no source.
        if !linked.contains(&name) || package["source"].is_null() {
            continue;
        }
        writeln!(list, "{name}: {}", field("license"))?;
        for text in license_texts(&Path::new(field("manifest_path")).with_file_name(""))? {
            texts.entry(text).or_default().push(name.clone());
        }
    }
    for (text, names) in texts {
        writeln!(list, "\n======== {}\n\n{text}", names.join(", "))?;
    }
    Ok(list)
}

fn license_texts(folder: &Path) -> Result<Vec<String>> {
    let mut texts = Vec::new();
    for entry in fs::read_dir(folder).with_context(|| format!("cannot list {}", folder.display()))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().to_uppercase();
        if ["LICENSE", "LICENCE", "COPYING", "NOTICE"].iter().any(|start| name.starts_with(start))
            && entry.path().is_file()
        {
            texts.push(String::from_utf8_lossy(&fs::read(entry.path())?).trim().to_owned());
        }
    }
    Ok(texts)
}
