//! `cargo xtask libdkc`: builds the C library, and installs it with its header and its pkg-config file.

pub(crate) use super::Profile;
use super::{VERSION, create_parent, install as install_file, target_folder, text, write};
use crate::process::{cargo, output, run as run_program};
use anyhow::{Context, Result, ensure};
use clap::Args;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

pub(crate) const SOURCES: &str = "tools/clients/c";
pub(super) const SAMPLES: [&str; 3] = ["quota.c", "event_loop.cpp", "metering.cpp"];
pub(super) const SONAME: &str = "libdkc.so.0";

/// Build the C library, and install `include/dkc.h`, `lib/libdkc.so`, `lib/libdkc.a` and `lib/pkgconfig/dkc.pc`.
#[derive(Args)]
pub(crate) struct Flags {
    /// Installation directory, either absolute or relative to the repository root. It can be moved later.
    #[arg(long, value_name = "DIR", default_value = "target/libdkc")]
    prefix: PathBuf,
    /// Reuse what `cargo test` has compiled. The resulting library is slow, so use it only for tests.
    #[arg(long)]
    dev: bool,
}

pub(crate) fn run(flags: &Flags) -> Result<()> {
    install(&flags.prefix, if flags.dev { Profile::Dev } else { Profile::Release })?;
    println!("{} written", flags.prefix.display());
    Ok(())
}

/// Builds the library, and installs it into a folder that can be moved.
pub(crate) fn install(prefix: &Path, profile: Profile) -> Result<()> {
    install_into(prefix, "lib", "${pcfiledir}/../..", profile)
}

/// The same with the libraries in `prefix/libdir`. The pkg-config file calls the prefix `installed_prefix`.
pub(super) fn install_into(prefix: &Path, libdir: &str, installed_prefix: &str, profile: Profile) -> Result<()> {
    let (built, libraries) = (build(profile)?, prefix.join(libdir));
    install_file(&Path::new(SOURCES).join("include/dkc.h"), &prefix.join("include/dkc.h"), 0o644)?;

    // To write into a library would crash the programs that have loaded it.
    let temporary = libraries.join("libdkc.tmp");
    install_file(&built.join("libdkc_c.so"), &temporary, 0o644)?;
    fs::rename(&temporary, libraries.join(SONAME)).context("cannot replace the shared library")?;
    run_program("ln", &["-sf", SONAME, &text(&libraries.join("libdkc.so"))], &[])?;
    make_static(&built, &libraries.join("libdkc.a"))?;

    let description = format!(
        "prefix={installed_prefix}\nlibdir=${{prefix}}/{libdir}\nincludedir=${{prefix}}/include\n\n\
         Name: dkc\nDescription: The C client of DistributedKeyCounter\nVersion: {VERSION}\n\
         Cflags: -I${{includedir}}\nLibs: -L${{libdir}} -ldkc\nLibs.private: -lpthread -ldl -lm\n"
    );
    write(&libraries.join("pkgconfig/dkc.pc"), &description)
}

/// Returns the folder with cargo's output.
fn build(profile: Profile) -> Result<PathBuf> {
    if profile == Profile::Dev {
        // With all of the workspace, the dependencies have the features with which `cargo test` has compiled them.
        cargo(&["build", "--locked", "--workspace", "--lib", "--test", "tidy"])?;
        return Ok(target_folder().join("debug"));
    }
    cargo(&["build", "--locked", "--profile", "clib", "--package", "libdkc"])?;
    Ok(target_folder().join("clib"))
}

/// Cargo's archive exports all of Rust's runtime and of the TLS library, which would clash with other libraries of a
/// program. This links what the interface needs into one object, and hides the rest.
fn make_static(built: &Path, archive: &Path) -> Result<()> {
    let object = text(&built.join("dkc.o"));
    let roots: Vec<String> = functions()?.iter().map(|name| format!("--require-defined={name}")).collect();
    let script = format!("--script={SOURCES}/static.ld");
    let link = ["-r", "--gc-sections", "--force-group-allocation", "--strip-debug", &script, "-o", &object];
    let input = text(&built.join("libdkc_c.a"));
    output("ld", &[&link[..], &roots.iter().map(String::as_str).collect::<Vec<_>>(), &[&input]].concat())?;
    let hide = ["--wildcard", "--keep-global-symbol=dkc_*", "--remove-section=.llvm*", "--remove-section=.comment"];
    output("objcopy", &[&hide[..], &[&object]].concat())?;
    output("strip", &["--strip-unneeded", &object])?;
    create_parent(archive)?;
    output("ar", &["rcsD", &text(archive), &object]).map(drop)
}

/// The functions that the library has ever had.
fn functions() -> Result<BTreeSet<String>> {
    let path = format!("{SOURCES}/tests/abi.c");
    let list = fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
    Ok(list.lines().filter_map(|line| Some(line.strip_prefix("FUNCTION(")?.split(',').next()?.to_owned())).collect())
}

/// Fails unless both libraries in a folder export the functions of the interface, and nothing else.
pub(crate) fn check_exports(libraries: &Path) -> Result<()> {
    let expected = functions()?;
    for (file, table) in [(SONAME, "--dynamic"), ("libdkc.a", "--extern-only")] {
        let listed = output("nm", &[table, "--defined-only", &text(&libraries.join(file))])?;
        let found: BTreeSet<String> = listed.lines().filter_map(|line| Some(line.split(' ').nth(2)?.into())).collect();
        let (lost, extra): (Vec<_>, Vec<_>) =
            (expected.difference(&found).collect(), found.difference(&expected).collect());
        ensure!(lost.is_empty() && extra.is_empty(), "{file} lacks {lost:?}, and must not export {extra:?}");
    }
    let headers = output("readelf", &["--dynamic", &text(&libraries.join(SONAME))])?;
    ensure!(headers.contains(&format!("[{SONAME}]")), "the library's soname is not {SONAME}:\n{headers}");
    Ok(())
}
