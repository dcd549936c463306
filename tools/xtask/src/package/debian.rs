//! The Debian package: its layout, its control file, and its checks.

use super::{
    PROGRAMS, Profile, VERSION, compress, empty_folder, install, install_manual, install_program, install_samples,
    last_commit, libdkc, licenses, strip_library, text, write,
};
use crate::process::{install_packages, output, run as run_program};
use crate::reserved_address::ReservedAddress;
use crate::server::{STORES, Server};
use anyhow::{Context, Result, ensure};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const SOURCES: &str = "tools/package";
const UNIT: &str = "lib/systemd/system/dkc-server.service";
const CONFIG: &str = "etc/dkc/dkc.toml";
/// The highest exposure that `systemd-analyze security` may find, in tenths. A unit without limits has 9.6.
const EXPOSURE_MAX: u32 = 20;
/// The pages and folders of the manual, and the script that one page runs. They keep their paths, so links work.
const MANUAL: [&str; 5] =
    ["README.md", "CHANGELOG.md", "docs", "tools/monitoring/README.md", "tools/clients/python/move_from_redis.py"];

/// Fills `root` with the files of the package, and packs it into `folder`.
pub(super) fn build(profile: Profile, programs: &Path, manual: &Path, root: &Path, folder: &Path) -> Result<PathBuf> {
    let architecture =
        output("dpkg", &["--print-architecture"]).context("install dpkg-dev: apt-get install dpkg-dev")?;
    let architecture = architecture.trim();
    let sources = Path::new(SOURCES);
    for program in PROGRAMS {
        install_program(&programs.join(program), &root.join("usr/bin").join(program))?;
        install_manual(manual, program, &root.join("usr/share"), "vendor-completions")?;
    }
    install(&sources.join("dkc-server.service"), &root.join(UNIT), 0o644)?;
    install(&sources.join("dkc.toml"), &root.join(CONFIG), 0o644)?;
    install(&sources.join("dkc.sysusers"), &root.join("usr/lib/sysusers.d/dkc.conf"), 0o644)?;
    install_library(profile, root)?;
    for name in ["alerts.yml", "dashboard.json"] {
        install(&Path::new("tools/monitoring").join(name), &root.join("usr/share/dkc/monitoring").join(name), 0o644)?;
    }
    let maintainer = maintainer()?;
    install_documents(&root.join("usr/share/doc/dkc"), &maintainer)?;

    let size = output("du", &["--summarize", "--apparent-size", "--block-size=1024", &text(root)])?;
    let size = size.split_whitespace().next().unwrap_or_default();
    let sums = output("sh", &["-c", "cd \"$0\" && find lib usr -type f | sort | xargs md5sum", &text(root)])?;
    let fixed = fs::read_to_string(sources.join("control")).context("cannot read the control file")?;
    let control = format!(
        "{fixed}Version: {VERSION}\nArchitecture: {architecture}\nMaintainer: {maintainer}\nInstalled-Size: {size}\n\
         Depends: {}, tzdata, systemd | systemd-standalone-sysusers | systemd-sysusers\n\
         Provides: libdkc-dev (= {VERSION}), libdkc0 (= {VERSION})\n",
        shared_libraries(root, folder)?
    );
    write(&root.join("DEBIAN/control"), &control)?;
    write(&root.join("DEBIAN/conffiles"), &format!("/{CONFIG}\n"))?;
    write(&root.join("DEBIAN/md5sums"), &sums)?;
    for script in ["postinst", "prerm", "postrm"] {
        install(&sources.join(script), &root.join("DEBIAN").join(script), 0o755)?;
    }
    // Folders have the builder's umask so far.
    run_program("chmod", &["-R", "u+w,go=rX", &text(root)], &[])?;

    let package = folder.join(format!("dkc_{VERSION}_{architecture}.deb"));
    let compression = if profile == Profile::Dev { ["-Zgzip", "-z1"] } else { ["-Zxz", "-z6"] };
    let build = ["--root-owner-group", compression[0], compression[1], "--build", &text(root), &text(&package)];
    run_program("dpkg-deb", &build, &[("SOURCE_DATE_EPOCH", &last_commit("%ct")?)])?;
    Ok(package)
}

/// The folder of libraries, below `usr`.
fn library_folder() -> Result<String> {
    Ok(format!("lib/{}", output("dpkg-architecture", &["--query", "DEB_HOST_MULTIARCH"])?.trim()))
}

fn install_library(profile: Profile, root: &Path) -> Result<()> {
    let (prefix, libraries) = (root.join("usr"), library_folder()?);
    libdkc::install_into(&prefix, &libraries, "/usr", profile)?;
    strip_library(&prefix.join(libraries))?;
    install_samples(&prefix.join("share/doc/dkc"))?;
    install(&Path::new(SOURCES).join("lintian-overrides"), &prefix.join("share/lintian/overrides/dkc"), 0o644)?;
    write(&root.join("DEBIAN/shlibs"), &format!("libdkc 0 libdkc0 (>= {VERSION})\n"))?;
    write(&root.join("DEBIAN/triggers"), "activate-noawait ldconfig\n")
}

/// Debian's usual variables, or else the committer of the last commit.
fn maintainer() -> Result<String> {
    match (std::env::var("DEBFULLNAME"), std::env::var("DEBEMAIL")) {
        (Ok(name), Ok(address)) => Ok(format!("{name} <{address}>")),
        _ => last_commit("%cn <%ce>"),
    }
}

/// Installs a page, or all pages below a folder.
fn install_pages(path: &Path, documents: &Path) -> Result<()> {
    if !path.is_dir() {
        return install(path, &documents.join(path), 0o644);
    }
    let mut entries = fs::read_dir(path).with_context(|| format!("cannot list {}", path.display()))?;
    entries.try_for_each(|entry| install_pages(&entry?.path(), documents))
}

fn install_documents(documents: &Path, maintainer: &str) -> Result<()> {
    install(&Path::new(SOURCES).join("copyright"), &documents.join("copyright"), 0o644)?;
    install(Path::new("LICENSE-MIT"), &documents.join("LICENSE-MIT"), 0o644)?;
    for page in MANUAL {
        install_pages(Path::new(page), documents)?;
    }
    let changelog = format!(
        "dkc ({VERSION}) unstable; urgency=medium\n\n  * Commit {}. CHANGELOG.md lists the changes.\n\n -- {maintainer}  {}\n",
        last_commit("%h")?,
        last_commit("%cD")?
    );
    let third_party = licenses::of(&["distributed-key-counter", "dkc", "dkc-bench", "libdkc"])?;
    for (name, content) in [("changelog", changelog), ("third-party-licenses", third_party)] {
        write(&documents.join(name), &content)?;
        compress(&documents.join(name))?;
    }
    Ok(())
}

/// The packages with the shared libraries that the programs need, with their oldest versions that fit.
fn shared_libraries(root: &Path, folder: &Path) -> Result<String> {
    // dpkg-shlibdeps wants to run in a source package.
    let source = folder.join("shlibdeps");
    write(&source.join("debian/control"), "")?;
    let programs = fs::canonicalize(root.join("usr/bin"))?;
    let mut command = Command::new("dpkg-shlibdeps");
    command.current_dir(&source).arg("-O").args(PROGRAMS.map(|program| programs.join(program)));
    command.arg(fs::canonicalize(root.join("usr").join(library_folder()?).join(libdkc::SONAME))?);
    let printed = command.output().context("cannot run dpkg-shlibdeps; install it: apt-get install dpkg-dev")?;
    ensure!(printed.status.success(), "dpkg-shlibdeps failed: {}", String::from_utf8_lossy(&printed.stderr));
    let printed = String::from_utf8_lossy(&printed.stdout);
    let libraries = printed.trim().strip_prefix("shlibs:Depends=");
    libraries.map(str::to_owned).with_context(|| format!("dpkg-shlibdeps printed {printed:?}"))
}

/// Fails on an error of lintian, on a unit that is invalid or too exposed, on settings that the server refuses, and on a
/// sample that does not work.
pub(super) fn check(package: &Path, root: &Path) -> Result<()> {
    output("lintian", &["--version"]).context("install the checkers: apt-get install lintian systemd")?;
    run_program("lintian", &["--allow-root", "--fail-on", "error", &text(package)], &[])?;

    let (unit, server) = (root.join(UNIT), fs::canonicalize(root.join("usr/bin/dkc-server"))?);
    let threshold = format!("--threshold={EXPOSURE_MAX}");
    let report = output("systemd-analyze", &["security", "--offline=true", &threshold, &text(&unit)])?;
    println!("{}", report.lines().last().unwrap_or_default());

    // `verify` wants the program of the unit to exist. It only prints unknown keys, and exits with 0.
    let local_unit = root.with_file_name("dkc-server.service");
    write(&local_unit, &fs::read_to_string(&unit)?.replace("/usr/bin/dkc-server", &text(&server)))?;
    let verified = Command::new("systemd-analyze").args(["verify", "--man=no"]).arg(&local_unit).output()?;
    let findings = String::from_utf8_lossy(&verified.stderr);
    let is_clean = verified.status.success() && !findings.contains("dkc-server.service");
    ensure!(is_clean, "systemd-analyze verify: {findings}");

    // The examples in the comments must be settings, too.
    let examples = root.with_file_name("examples.toml");
    let config = fs::read_to_string(root.join(CONFIG))?;
    let settings = config.lines().filter(|line| line.contains(" = ")).map(|line| line.trim_start_matches("# "));
    write(&examples, &settings.collect::<Vec<_>>().join("\n"))?;
    for config in [root.join(CONFIG), examples] {
        output(&text(&server), &["--config", &text(&config), "--print-config"])?;
    }
    check_samples(package, &root.with_file_name("unpacked"))
}

/// Unpacks the package, builds its samples with its pkg-config file, and runs them against its server.
fn check_samples(package: &Path, folder: &Path) -> Result<()> {
    install_packages(&[("g++", "g++"), ("pkg-config", "pkg-config")])?;
    let root = fs::canonicalize(empty_folder(folder)?)?;
    run_program("dpkg-deb", &["--extract", &text(package), &text(&root)], &[])?;
    let libraries = root.join("usr").join(library_folder()?);
    libdkc::check_exports(&libraries)?;

    let reserved = ReservedAddress::for_stores(STORES)?;
    let address = reserved.address;
    let mut server = Command::new(root.join("usr/bin/dkc-server"));
    server.env_clear().current_dir(&root).args(["--listen", &address.to_string(), "--admin-listen", "127.0.0.1:0"]);
    server.args(["--stores", &STORES.to_string(), "--wal-segment", "16MiB", "--memory-max", "256MiB"]);
    let _server = Server::start(&mut server, address, &root.join("server.log"))?;
    let environment = [
        ("PKG_CONFIG_SYSROOT_DIR", &*text(&root)),
        ("PKG_CONFIG_LIBDIR", &text(&libraries.join("pkgconfig"))),
        ("PKG_CONFIG_PATH", ""),
        ("LD_LIBRARY_PATH", &text(&libraries)),
        ("DKC_ENDPOINTS", &address.to_string()),
        ("DKC_CREDENTIALS", ""),
    ];
    let [c, cpp, ..] = libdkc::SAMPLES;
    for (compiler, sample) in [("gcc -std=c99", c), ("g++ -std=c++17 -x c++", c), ("g++ -std=c++17", cpp)] {
        let source = format!("usr/share/doc/dkc/examples/{sample}");
        let script = format!("cd \"$0\" && {compiler} {source} $(pkg-config --cflags --libs dkc) && ./a.out");
        run_program("sh", &["-c", &script, &text(&root)], &environment)?;
    }
    Ok(())
}
