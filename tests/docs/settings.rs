//! Generates `docs/reference/settings.md` from the server's command line.

#![allow(clippy::disallowed_methods, reason = "a test that reads and writes a page of the manual")]

use clap::Arg;
use dkc::runtime::config;

const HEAD: &str = r#"# Settings

<!-- Generated from the code: UPDATE_GOLDENFILES=1 cargo test --workspace reference_page -->

You can give each `dkc-server` setting as a flag (`--data-dir`), as an environment variable (`DKC_DATA_DIR`), or as a key in the TOML file
passed to `--config` (`data_dir = "..."`), in that order of precedence. `--config`, `--print-config`, `--verify` and `--no-zone` are not settings.
If an environment variable overrides a different value in the file, the server warns at startup, and so does `doctor`.
Variables such as `DKC_DEFAULT_DATA_DIR` rank below the file: with them, the [container image](../operating/containers.md) replaces built-in defaults.
`dkc-server join`, `doctor` and `rebuild --stores` use the same settings. The other commands use only `data_dir`, from the environment or the
file named by `DKC_CONFIG`.

Changing a setting requires a [restart](../operating/upgrade.md). The replication factor is a [cluster setting](../operating/deploy.md#cluster-settings).

| flag | default | meaning |
|---|---|---|
"#;

/// The table row of a flag.
fn row(flag: &Arg) -> Option<String> {
    let name = flag.get_long()?;
    let value = flag.get_value_names().filter(|_| flag.get_action().takes_values());
    let separator = if flag.is_require_equals_set() { '=' } else { ' ' };
    let value = value.map(|names| format!("{separator}{}", names[0])).unwrap_or_default();
    let help = flag.get_long_help().or(flag.get_help()).expect("every flag has help").to_string();
    let help = help.split_whitespace().collect::<Vec<_>>().join(" ").replace('|', r"\|");
    // A computed default is described at the end of the help.
    let (help, described) = help.split_once(" [default: ").unwrap_or((&help, ""));
    let default = match flag.get_default_values().first() {
        Some(default) => format!("`{}`", default.display()),
        None => described.trim_end_matches(']').to_owned(),
    };
    let choices = flag.get_possible_values();
    let choices =
        choices.iter().filter_map(|choice| Some(format!(". `{}`: {}", choice.get_name(), choice.get_help()?)));
    Some(format!("| `--{name}{value}` | {default} | {help}{} |\n", choices.collect::<String>()))
}

fn page() -> String {
    let rows: String = config::command().get_arguments().filter(|flag| !flag.is_hide_set()).filter_map(row).collect();
    format!("{HEAD}{rows}")
}

#[test]
fn the_reference_page_of_settings_is_current() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/reference/settings.md");
    if std::env::var_os("UPDATE_GOLDENFILES").is_some_and(|value| value == "1") {
        std::fs::write(path, page()).expect("the page is writable");
    }
    let is_current = std::fs::read_to_string(path).is_ok_and(|stored| stored == page());
    assert!(is_current, "{path} is stale; run UPDATE_GOLDENFILES=1 cargo test --workspace reference_page");
}
