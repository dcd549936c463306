//! Profile-guided optimization (PGO) of the server: an instrumented build, its training, and the final build.
//!
//! LLVM finds the counters of a function by its symbol name and by a hash of its control flow. So both builds have the same
//! cargo command, and only `tools/package/rustc-pgo` gives rustc other flags. A profile fits only that compiler and that
//! code, so it is made for each package.

use super::{empty_folder, target_folder, text, training};
use crate::process::{output, run as run_program};
use anyhow::{Context, Result, ensure};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const WRAPPER: &str = "tools/package/rustc-pgo";
/// A server with fewer hot functions has not got its profile. The training makes hundreds hot.
const HOT_FUNCTIONS_MIN: usize = 20;

/// The tools for PGO.
pub(super) struct Pgo {
    llvm_profdata: PathBuf,
}

impl Pgo {
    /// Fails with advice if this machine lacks a tool.
    pub(super) fn find() -> Result<Pgo> {
        let libraries = PathBuf::from(output("rustc", &["--print", "target-libdir"])?.trim());
        let mut files = fs::read_dir(&libraries).with_context(|| format!("cannot list {}", libraries.display()))?;
        let is_runtime = |file: fs::DirEntry| file.file_name().to_string_lossy().starts_with("libprofiler_builtins");
        ensure!(files.any(|file| file.is_ok_and(is_runtime)), "this rustc has no profiler; install Rust with rustup");

        // The format of raw profiles changes with the major version of LLVM.
        let rustc = output("rustc", &["--version", "--verbose"])?;
        let major = llvm_major(&rustc).context("rustc does not name its LLVM version")?;
        let fits = |program: &PathBuf| {
            let printed = Command::new(program).arg("--version").output();
            printed.is_ok_and(|printed| llvm_major(&String::from_utf8_lossy(&printed.stdout)) == Some(major))
        };
        let named = std::env::var_os("LLVM_PROFDATA").map(PathBuf::from);
        let of_rustup = libraries.with_file_name("bin").join("llvm-profdata");
        let usual = [of_rustup, format!("llvm-profdata-{major}").into(), "llvm-profdata".into()];
        let llvm_profdata = named.into_iter().chain(usual).find(fits).with_context(|| {
            format!(
                "there is no llvm-profdata of LLVM {major}. Run `rustup component add llvm-tools`, or install conda-forge's \
                 llvm-tools={major} and put the program into PATH, or its path into LLVM_PROFDATA"
            )
        })?;
        Ok(Pgo { llvm_profdata })
    }

    /// Runs the cargo command `build`, which writes `server`, before and after a training with the programs in `tools`.
    pub(super) fn build(&self, build: &[&str], server: &Path, tools: &Path) -> Result<()> {
        let folder = fs::canonicalize(empty_folder(&target_folder().join("package/pgo"))?)?;
        let wrapper = text(&fs::canonicalize(WRAPPER)?);
        let profile = text(&folder.join("dkc-server.profdata"));
        let link_map = text(&folder.join("dkc-server.map"));

        // `dkc-types` reads DKC_BUILD_PGO. So cargo compiles it and its dependents in both steps, and never keeps one with
        // an older profile.
        let cargo = |step: &str, targets: &[&str]| {
            let environment = [
                ("RUSTC_WORKSPACE_WRAPPER", &wrapper[..]),
                ("DKC_BUILD_PGO", step),
                ("DKC_BUILD_PROFILE", &profile),
                ("DKC_BUILD_LINK_MAP", &link_map),
            ];
            run_program("cargo", &[build, targets].concat(), &environment)
        };

        cargo("generate", &["--bin=dkc-server"])?;
        let raw_profiles = training::run(&fs::canonicalize(server)?, &fs::canonicalize(tools)?, &folder)?;
        self.merge(&raw_profiles, &profile)?;
        cargo("use", &[])?;

        // LLVM says nothing about functions that the profile lacks, so only the result shows that it has applied.
        let link_map = fs::read_to_string(&link_map).with_context(|| format!("cannot read {link_map}"))?;
        let hot = hot_functions(&link_map);
        ensure!(hot >= HOT_FUNCTIONS_MIN, "the profile has not applied: only {hot} functions are hot; use --no-pgo");
        println!("the profile has applied: {hot} functions are hot");
        Ok(())
    }

    fn merge(&self, raw_profiles: &[PathBuf], profile: &str) -> Result<()> {
        // A process writes its counters when it exits. After a crash or a kill, its file is empty.
        for path in raw_profiles {
            let is_written = fs::metadata(path).is_ok_and(|file| file.len() > 0);
            ensure!(is_written, "a node has not written {}; see the logs there, or use --no-pgo", path.display());
        }
        let inputs: Vec<String> = raw_profiles.iter().map(|path| text(path)).collect();
        let args: Vec<&str> = ["merge", "-o", profile].into_iter().chain(inputs.iter().map(String::as_str)).collect();
        output(&text(&self.llvm_profdata), &args).map(drop)
    }
}

/// The major version in what rustc or a tool of LLVM says of itself.
fn llvm_major(version: &str) -> Option<u32> {
    let (_, rest) = version.split_once("LLVM version")?;
    rest.trim_start_matches([':', ' ']).split('.').next()?.parse().ok()
}

/// Counts the functions that LLVM has put into sections for hot code. Without a profile, it puts none there.
fn hot_functions(link_map: &str) -> usize {
    let names = link_map.split(".text.hot.").skip(1).filter_map(|rest| rest.split([')', ' ', '\n']).next());
    // GNU ld also prints the pattern `.text.hot.*` of its script.
    names.filter(|name| name.starts_with('_')).collect::<BTreeSet<_>>().len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_llvm_version_is_read_from_rustc_and_from_llvm_profdata() {
        assert_eq!(llvm_major("rustc 1.95.0\nrelease: 1.95.0\nLLVM version: 22.1.2\n"), Some(22));
        assert_eq!(llvm_major("LLVM (http://llvm.org/):\n  LLVM version 22.1.2-rust-1.95.0-stable\n"), Some(22));
        assert_eq!(llvm_major("Debian LLVM version 19.1.7\n"), Some(19));
        assert_eq!(llvm_major("llvm-profdata: Unknown command!\n"), None);
    }

    #[test]
    fn only_hot_sections_count_in_the_maps_of_lld_and_gnu_ld() {
        let lld = "10 10 4 16 a.o:(.text.hot._ZN1aE)\n20 20 4 16 a.o:(.text.unlikely._ZN1bE)\n30 30 4 16 a.o:(.text._ZN1cE)\n";
        let gnu = " *(.text.hot .text.hot.*)\n .text.hot._ZN1aE\n  0x10 0x4 a.o\n .text.hot._ZN1bE 0x20 0x4 a.o\n";
        assert_eq!([lld, gnu, " *(.text.hot .text.hot.*)\n"].map(hot_functions), [1, 2, 0]);
    }

    #[test]
    fn the_wrapper_optimizes_exactly_the_libraries_that_cargo_compiles_in_both_steps() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let manifest = text(&root.join("Cargo.toml"));
        let libraries = |more: &[&str]| -> BTreeSet<String> {
            let server = ["--manifest-path", &manifest, "--package=distributed-key-counter", "--edges=normal"];
            let tree = output("cargo", &[&["tree", "--prefix=none", "--format={lib}"], &server[..], more].concat());
            let tree = tree.expect("a tree");
            tree.split_whitespace().filter(|name| name.starts_with("dkc")).map(str::to_owned).collect()
        };
        let added_flags = |step: &str, name: &str| {
            let mut wrapper = Command::new(root.join(WRAPPER));
            wrapper.envs([("DKC_BUILD_PGO", step), ("CARGO_CRATE_NAME", name)]);
            wrapper.envs([("DKC_BUILD_PROFILE", "profile"), ("DKC_BUILD_LINK_MAP", "map")]);
            String::from_utf8(wrapper.arg("echo").output().expect("it runs").stdout).expect("text").trim().to_owned()
        };
        let flags = |name: &str| ["generate", "use", ""].map(|step| added_flags(step, name));

        let (all, rebuilt) = (libraries(&[]), libraries(&["--invert=dkc-types"]));
        assert_eq!(Vec::from_iter(all.difference(&rebuilt)), ["dkc_mutant"], "others must depend on dkc-types");
        for name in &rebuilt {
            assert_eq!(flags(name), ["-C profile-generate", "-C profile-use=profile", ""], "{name}");
        }
        assert_eq!(flags("dkc_server"), ["-C profile-generate -C opt-level=0", "-C link-arg=-Wl,-Map=map", ""]);
        assert_eq!([flags("dkc_mutant"), flags("dkc_manpages")], [[""; 3]; 2]);
    }

    #[test]
    fn a_node_that_has_written_no_profile_fails_the_build() {
        let pgo = Pgo { llvm_profdata: "true".into() };
        let written = std::env::current_exe().expect("a file with content");
        assert!(pgo.merge(std::slice::from_ref(&written), "out").is_ok());
        for lost in ["/dev/null", "missing.profraw"] {
            let error = pgo.merge(&[written.clone(), lost.into()], "out").expect_err("it has no counters");
            assert!(error.to_string().contains(lost), "{error}");
        }
    }
}
