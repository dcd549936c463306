//! Tests the scripts of the container image, without a container engine.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, Stdio};

const PACKAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../package");

/// Runs the entry script, and returns the arguments that the server gets, each in brackets. `settings` is what the
/// server prints for the configuration file `dkc.toml`.
fn arguments(given: &[&str], variables: &[(&str, &str)], settings: &str) -> String {
    let folder = tempfile::tempdir().expect("a directory");
    fs::write(folder.path().join("dkc.toml"), settings).expect("written");
    let fake = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cli/fake-server");
    symlink(fake, folder.path().join("dkc-server")).expect("a link");

    let mut shell = Command::new("sh");
    shell.arg(format!("{PACKAGE}/dkc-start")).args(given).current_dir(&folder).stdout(Stdio::piped());
    shell.env_clear().env("PATH", format!("{}:/usr/bin:/bin", folder.path().display())).envs(variables.iter().copied());
    let child = shell.spawn().expect("sh runs");
    let process = format!("process {}:", child.id());
    let printed = String::from_utf8(child.wait_with_output().expect("it ends").stdout).expect("text");
    printed.strip_prefix(&process).expect("the server replaces the script, so that it gets the signals").to_owned()
}

#[test]
fn the_image_advertises_localhost_only_if_no_setting_gives_it_a_name() {
    const LOCALHOST: &str = "[--advertise][localhost]";
    assert_eq!(arguments(&[], &[], ""), LOCALHOST);
    assert_eq!(arguments(&["join", "a b", ""], &[], ""), "[join][a b][]");
    for (variable, expected) in [
        (("DKC_ADVERTISE", "db1"), ""),
        (("DKC_MEMBER", "true"), ""),
        (("DKC_CONFIG", "/dev/stdin"), ""),
        (("DKC_ADVERTISE", ""), LOCALHOST),
        (("DKC_MEMBER", "false"), LOCALHOST),
        (("DKC_CONFIG", ""), LOCALHOST),
        (("DKC_MEMORY_MAX", "1GiB"), LOCALHOST),
    ] {
        assert_eq!(arguments(&[], &[variable], ""), expected, "{variable:?}");
    }
    for (settings, expected) in [
        ("member = false # default\nadvertise = \"db1\" # file\n", ""),
        ("member = true # file\n# advertise = \"\" # default\n", ""),
        ("member = false # default\n# advertise = \"\" # default\n", LOCALHOST),
        ("", ""),
    ] {
        assert_eq!(arguments(&[], &[("DKC_CONFIG", "dkc.toml")], settings), expected, "{settings}");
    }
}

#[test]
fn the_user_of_the_image_can_run_its_scripts_whatever_modes_the_clone_has() {
    let text = fs::read_to_string(format!("{PACKAGE}/Containerfile")).expect("it exists");
    let (as_root, as_user) = text.split_once("\nUSER ").expect("a user");
    let (copied, modes) = as_root.rsplit_once("\nRUN chmod 755 ").expect("the modes are set");
    for script in ["dkc-ready", "dkc-start"] {
        assert!(copied.contains(&format!(" tools/package/{script} ")), "{script}");
        assert!(modes.contains(&format!("/usr/local/bin/{script}")) && as_user.contains(script), "{script}");
    }
    assert!(!text.contains("\nCMD"), "its flags would beat the variables");
}
