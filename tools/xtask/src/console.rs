//! `cargo xtask console`: checks the script of the console, and tests the page in headless Chromium.
//!
//! The script, the style and the files in `tools/console` are copied to `target/console`, where npm installs the tools.

use crate::process::{cargo, install_packages, require_node, run as run_program};
use anyhow::{Context, Result};
use clap::Args;
use std::fs;
use std::path::{Path, PathBuf, absolute};

const PAGE: &str = "src/runtime/admin/console";
const TESTS: &str = "tools/console";
const FOLDER: &str = "target/console";
const SCREENSHOT: &str = "tools/console/screenshot.png";
/// Programs and files that have to be there, and the Debian packages that have them.
const DEBIAN: [(&str, &str); 2] =
    [("chromium", "chromium"), ("/usr/share/fonts/truetype/dejavu/DejaVuSans.ttf", "fonts-dejavu-core")];
/// The unit test that writes the view of a large cluster.
const LARGE_VIEW_TEST: &str = "the_view_of_100_nodes_and_1000_shards";

/// Type-check and lint the console's script, and test the page in Chromium against real clusters. On Debian, this
/// installs Chromium. It needs Node.js 26. Screenshots are saved in target/console/screenshots.
#[derive(Args)]
pub(crate) struct Flags {
    /// Take the README's screenshot instead, using a release build. This generates load for two and a half minutes.
    #[arg(long)]
    screenshot: bool,
    /// Format the scripts instead.
    #[arg(long, conflicts_with = "screenshot")]
    format: bool,
}

pub(crate) fn run(flags: &Flags) -> Result<()> {
    require_node()?;
    install_packages(&DEBIAN)?;
    let (root, sources) = (absolute(".")?, copy_sources()?);
    npm(&["install", "--no-audit", "--no-fund", "--no-package-lock", "--ignore-scripts"], &[])?;
    if flags.format {
        npm(&["run", "format"], &[])?;
        return sources.iter().try_for_each(|(source, copy)| copy_file(copy, source));
    }
    let target = root.join(std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()));
    // With all of the workspace, the dependencies have the features with which `cargo test` has compiled them.
    let build = ["build", "--locked", "--workspace", "--bin", "dkc-server", "--bin", "dkc"];
    if flags.screenshot {
        install_packages(&[("pngquant", "pngquant")])?;
        cargo(&[&build[..], &["--release"]].concat())?;
        let (programs, file) = (target.join("release"), root.join(SCREENSHOT));
        return npm(&["run", "screenshot", &file.to_string_lossy()], &[("DKC_PROGRAMS", &programs.to_string_lossy())]);
    }
    npm(&["run", "check"], &[])?;
    cargo(&[&build[..], &["--test", "tidy"]].concat())?;
    let (programs, large_view) = (target.join("debug"), root.join(FOLDER).join("large-view.json"));
    let (programs, large_view) = (programs.to_string_lossy(), large_view.to_string_lossy());
    let environment = [("DKC_PROGRAMS", &programs[..]), ("DKC_CONSOLE_LARGE_VIEW", &large_view)];
    run_program("cargo", &["test", "--locked", "--workspace", "--lib", "--quiet", LARGE_VIEW_TEST], &environment)?;
    npm(&["test"], &environment)
}

fn npm(args: &[&str], environment: &[(&str, &str)]) -> Result<()> {
    run_program("npm", &[&["--prefix", FOLDER], args].concat(), environment)
}

/// Returns the path of each source and of its copy.
fn copy_sources() -> Result<Vec<(PathBuf, PathBuf)>> {
    fs::create_dir_all(FOLDER).with_context(|| format!("cannot make {FOLDER}"))?;
    let mut sources = Vec::new();
    for folder in [PAGE, TESTS] {
        for entry in fs::read_dir(folder).with_context(|| format!("cannot read {folder}"))? {
            let entry = entry?;
            let (source, copy) = (entry.path(), Path::new(FOLDER).join(entry.file_name()));
            if source.extension().is_some_and(|extension| ["css", "js", "json"].iter().any(|one| extension == *one)) {
                copy_file(&source, &copy)?;
                sources.push((source, copy));
            }
        }
    }
    Ok(sources)
}

fn copy_file(from: &Path, to: &Path) -> Result<()> {
    fs::copy(from, to).map(drop).with_context(|| format!("cannot copy {} to {}", from.display(), to.display()))
}
