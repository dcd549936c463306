//! The sources of settings: flags override the environment, which overrides the configuration file, which overrides
//! defaults. A container image replaces built-in defaults with variables such as `DKC_DEFAULT_DATA_DIR`.
//!
//! Each setting is defined once, as a flag. The environment variable of `--data-dir` is `DKC_DATA_DIR`, and its key in
//! the file is `data_dir`. A value from the environment or the file becomes the *default* of the flag. So clap parses
//! all values, and what was typed takes precedence. Each of these values is first parsed as if it had been typed. So an
//! overridden value must be valid, too, and an error names the variable or the line of the file.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt::{self, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};

use clap::parser::ValueSource;
use clap::{ArgMatches, Command, FromArgMatches};
use toml::{Spanned, Value};

use super::flags::Flags;
use super::settings::{Config, SettingSource};
use crate::node_file;

/// The environment variable that names the configuration file.
pub(super) const FILE_VARIABLE: &str = "DKC_CONFIG";
/// Flags that are no settings.
const NOT_SETTINGS: [&str; 4] = ["config", "print_config", "verify", "no_zone"];
/// Settings that a formatted node of a cluster does not need again.
const SAVED_SETTINGS: [&str; 6] = ["data_dir", "member", "zone", "stores", "shards", "wal_segment"];

/// Where a value was set, if not on the command line.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Origin {
    Environment(String),
    File(PathBuf, usize),
    /// A variable that only replaces the built-in default.
    Default(String),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::Environment(variable) | Origin::Default(variable) => f.write_str(variable),
            Origin::File(path, line) => write!(f, "{}:{line}", path.display()),
        }
    }
}

/// The value that the server chooses for a setting without a fixed default.
pub(super) struct ChosenDefault {
    pub(super) setting: &'static str,
    /// Empty if there is no value, or it is not known yet.
    pub(super) value: String,
    pub(super) reason: &'static str,
}

/// The values from the environment and the file, by setting. If both have a setting, that of the environment is kept.
#[derive(Debug, Default)]
pub(super) struct Layers {
    configured: BTreeMap<String, (OsString, Origin)>,
    /// The settings to which the file gives another value than the environment, and their places in the file.
    overruled: Vec<(String, Origin)>,
    /// The value of `DKC_DEFAULT_DATA_DIR`.
    default_data_dir: Option<PathBuf>,
}

impl Layers {
    /// Reads the environment, and the configuration file if there is one. `command` defines the settings.
    ///
    /// # Errors
    /// What is wrong in them, and where.
    pub(super) fn read(
        command: &Command,
        file: Option<&Path>,
        environment: impl Fn(&str) -> Option<OsString>,
    ) -> Result<Layers, String> {
        let mut configured = file.map_or(Ok(BTreeMap::new()), |file| read_file(command, file))?;
        let mut overruled = Vec::new();
        for setting in settings(command) {
            let variable = variable_of(&setting);
            if let Some(value) = environment(&variable) {
                let origin = Origin::Environment(variable);
                let effect = try_value(command, &setting, &value, &origin)?;
                if let Some((in_file, place)) = configured.insert(setting.clone(), (value, origin))
                    && try_value(command, &setting, &in_file, &place)? != effect
                {
                    overruled.push((setting.clone(), place));
                }
            }
            let variable = default_variable_of(&setting);
            if let Some(value) = environment(&variable) {
                let origin = Origin::Default(variable);
                try_value(command, &setting, &value, &origin)?;
                configured.entry(setting).or_insert((value, origin));
            }
        }
        let default_data_dir = environment(&default_variable_of("data_dir")).map(PathBuf::from);
        Ok(Layers { configured, overruled, default_data_dir })
    }

    /// The data directory of a command that takes no other setting.
    ///
    /// # Errors
    /// What is wrong in the configuration file, if the directory depends on it.
    pub(super) fn data_dir(
        command: &Command,
        environment: impl Fn(&str) -> Option<OsString>,
    ) -> Result<Option<PathBuf>, String> {
        if let Some(named) = environment(&variable_of("data_dir")) {
            return Ok(Some(named.into()));
        }
        // A pipe can be read only once, and belongs to the server.
        let file = environment(FILE_VARIABLE).map(PathBuf::from).filter(|file| file.is_file());
        let default = default_variable_of("data_dir");
        let layers = Layers::read(command, file.as_deref(), |name| environment(name).filter(|_| name == default))?;
        layers.check_data_dir()?;
        Ok(layers.configured.get("data_dir").map(|(value, _)| value.into()))
    }

    /// Refuses a `data_dir` of the file that has no node, while the default directory has one. The server would format
    /// it, and all counts would seem lost.
    pub(super) fn check_data_dir(&self) -> Result<(), String> {
        let has_node =
            |path: &Path| [node_file::FILE, node_file::COPY_FILE].iter().any(|name| path.join(name).exists());
        match (self.configured.get("data_dir"), &self.default_data_dir) {
            (Some((named, place @ Origin::File(..))), Some(default))
                if has_node(default) && !has_node(named.as_ref()) =>
            {
                Err(format!(
                    "{place}: data_dir is {named}, which has no node, but the default directory {default} has one. To \
                     keep using that node, remove data_dir from the file, or move its files to {named}. To start a \
                     new one, set DKC_DATA_DIR={named}",
                    named = named.display(),
                    default = default.display()
                ))
            }
            _ => Ok(()),
        }
    }

    /// A warning for each variable that overrules the file. Unlike a flag, a variable may come from an image or a shell
    /// unnoticed. The values are left out, so that no secret gets into the log.
    pub(super) fn warnings(&self, matches: &ArgMatches) -> Vec<String> {
        let is_in_effect = |setting: &str| self.source_of(matches, setting) == SettingSource::Environment;
        let warning = |(setting, place): &(String, Origin)| {
            let variable = &self.configured[setting].1;
            format!(
                "{variable} in the environment overrules another value of {setting} in {place}; to use the file's \
                 value, unset the variable or make it empty. `--print-config` shows the values in effect"
            )
        };
        self.overruled.iter().filter(|(setting, _)| is_in_effect(setting)).map(warning).collect()
    }

    /// Makes these values the defaults of the command line.
    pub(super) fn under(&self, command: Command) -> Command {
        let lay = |command: Command, (setting, (value, _)): (&String, &(OsString, Origin))| {
            command.mut_arg(setting, |arg| arg.default_value(value.clone()))
        };
        self.configured.iter().fold(command, lay)
    }

    /// Whether a flag, the environment or the file gives a setting its value.
    pub(super) fn is_set(&self, matches: &ArgMatches, setting: &str) -> bool {
        matches.value_source(setting) == Some(ValueSource::CommandLine) || self.configured.contains_key(setting)
    }

    /// Where the value of a setting comes from, if it has one.
    pub(super) fn source_of(&self, matches: &ArgMatches, setting: &str) -> SettingSource {
        match (matches.value_source(setting), self.configured.get(setting)) {
            (Some(ValueSource::CommandLine), _) | (_, None) => SettingSource::Flag,
            (_, Some((_, Origin::Environment(_)))) => SettingSource::Environment,
            (_, Some((_, Origin::File(..)))) => SettingSource::File,
            (_, Some((_, Origin::Default(_)))) => SettingSource::Default,
        }
    }

    /// The effective configuration as a file, with the source of each value. The `chosen` values are written as
    /// comments, because nobody has set them.
    pub(super) fn print(&self, command: &Command, matches: &ArgMatches, chosen: &[ChosenDefault]) -> String {
        let mut text = format!("# The configuration of dkc-server {}.\n", env!("CARGO_PKG_VERSION"));
        let mut print = |line: &str, source: &dyn fmt::Display| {
            writeln!(text, "{line:<40} # {source}").expect("text takes everything");
        };
        for setting in settings(command) {
            let values =
                matches.get_raw(&setting).map(|values| values.map(|one| one.to_string_lossy()).collect::<Vec<_>>());
            let Some(value) = values.map(|values| toml_of(&values.join(","))) else {
                for ChosenDefault { value, reason, .. } in chosen.iter().filter(|chosen| chosen.setting == setting) {
                    print(&format!("# {setting} = {}", toml_of(value)), reason);
                }
                continue;
            };
            let line = format!("{setting} = {value}");
            match (matches.value_source(&setting), self.configured.get(&setting)) {
                (Some(ValueSource::CommandLine), _) => print(&line, &"flag"),
                (_, Some((_, origin @ Origin::Environment(_)))) => print(&line, &format_args!("environment: {origin}")),
                (_, Some((_, origin @ Origin::File(..)))) => print(&line, &format_args!("file: {origin}")),
                (_, Some((_, origin @ Origin::Default(_)))) => print(&line, &format_args!("default: {origin}")),
                (_, None) => print(&line, &"default"),
            }
        }
        text
    }
}

/// The names of all settings, in the order of their definition.
fn settings(command: &Command) -> Vec<String> {
    let ids = command.get_arguments().map(|argument| argument.get_id().to_string());
    ids.filter(|id| !NOT_SETTINGS.contains(&id.as_str())).collect()
}

fn variable_of(setting: &str) -> String {
    format!("DKC_{}", setting.to_uppercase())
}

fn default_variable_of(setting: &str) -> String {
    variable_of(&format!("default_{setting}"))
}

/// The flags and variables in use that apply only to this process, by the names that the user has given. The
/// configuration file counts as one of them.
pub(super) fn unsaved(
    command: &Command,
    typed: &ArgMatches,
    environment: impl Fn(&str) -> Option<OsString>,
) -> Vec<String> {
    let name = |setting: String| match typed.value_source(&setting) {
        Some(ValueSource::CommandLine) => Some(format!("--{}", setting.replace('_', "-"))),
        _ => Some(variable_of(&setting)).filter(|variable| environment(variable).is_some()),
    };
    let all = std::iter::once("config".to_owned()).chain(settings(command));
    all.filter(|setting| !SAVED_SETTINGS.contains(&setting.as_str())).filter_map(name).collect()
}

/// Reads and checks the configuration file. Returns the value of each setting in it, and the line that it is on.
fn read_file(command: &Command, path: &Path) -> Result<BTreeMap<String, (OsString, Origin)>, String> {
    let text = std::fs::read_to_string(path)
        .map_err(|error| format!("cannot read the configuration file {}: {error}", path.display()))?;
    let origin = |span: Range<usize>| {
        let line = text[..span.start].matches('\n').count() + 1;
        Origin::File(path.to_path_buf(), line)
    };
    let content: BTreeMap<Spanned<String>, Value> = toml::from_str(&text)
        .map_err(|error| format!("{}: {}", origin(error.span().unwrap_or_default()), error.message()))?;

    let known = settings(command);
    let mut configured = BTreeMap::new();
    for (setting, value) in content {
        let origin = origin(setting.span());
        let setting = setting.into_inner();
        if !known.contains(&setting) {
            return Err(format!("{origin}: there is no setting {setting}; the settings are {}", known.join(", ")));
        }

        let value = match value {
            Value::String(text) => text,
            Value::Integer(number) => number.to_string(),
            Value::Boolean(truth) => truth.to_string(),
            _ => return Err(format!("{origin}: {setting} has to be text, an integer, true or false")),
        };
        // As in the environment, an empty value counts as not set.
        if value.is_empty() {
            continue;
        }
        try_value(command, &setting, value.as_ref(), &origin)?;
        configured.insert(setting, (value.into(), origin));
    }
    Ok(configured)
}

/// Checks whether the value could have been typed. Returns the configuration that it gives by itself, in which two
/// spellings of a value are equal.
fn try_value(command: &Command, setting: &str, value: &std::ffi::OsStr, origin: &Origin) -> Result<Config, String> {
    let mut typed = OsString::from(format!("--{}=", setting.replace('_', "-")));
    typed.push(value);
    let tried = command.clone().no_binary_name(true).try_get_matches_from([typed]);
    tried.and_then(|matches| Flags::from_arg_matches(&matches)).map(Config::from).map_err(|error| {
        let text = error.to_string();
        let reason = text.split("\n\n").next().unwrap_or_default();
        format!("{origin}: {}", reason.trim_start_matches("error: "))
    })
}

/// A value as TOML: a number or boolean as it is, anything else quoted.
fn toml_of(value: &str) -> String {
    let is_bare = value.parse::<bool>().is_ok() || value.parse::<i64>().is_ok_and(|number| number.to_string() == value);
    if is_bare { value.into() } else { Value::from(value).to_string() }
}

#[cfg(test)]
mod tests {
    use super::super::Invocation;
    use crate::runtime::config::Listen;
    use crate::runtime::config::commands::ServerCommand;
    use crate::runtime::config::layers::*;

    struct Said {
        file: tempfile::NamedTempFile,
        environment: Vec<(&'static str, String)>,
        flags: Vec<&'static str>,
    }

    fn configured(file: &str, environment: &[(&'static str, &str)], flags: &[&'static str]) -> Said {
        let configured = tempfile::NamedTempFile::new().expect("a temporary file");
        std::fs::write(configured.path(), file).expect("written");
        let path = configured.path().to_str().expect("text").to_owned();
        let mut environment: Vec<_> = environment.iter().map(|&(name, value)| (name, value.to_owned())).collect();
        environment.push((FILE_VARIABLE, path));
        Said { file: configured, environment, flags: flags.to_vec() }
    }

    impl Said {
        fn wanted(&self) -> Result<Invocation, String> {
            let arguments = std::iter::once(&"dkc-server").chain(&self.flags);
            let environment = |name: &str| {
                let found = self.environment.iter().find(|(variable, _)| *variable == name);
                found.map(|(_, value)| value.into())
            };
            Config::parse(arguments, environment).map_err(|error| {
                assert_eq!(error.exit_code(), 2);
                error.to_string()
            })
        }

        fn config(&self) -> Config {
            match self.wanted() {
                Ok(Invocation::Serve(config)) => *config,
                other => panic!("{other:?}"),
            }
        }

        fn printed(&self) -> String {
            match self.wanted() {
                Ok(Invocation::Print(text)) => text,
                other => panic!("{other:?}"),
            }
        }

        fn refusal(&self) -> String {
            self.wanted().expect_err("must be refused")
        }

        fn path(&self) -> String {
            self.file.path().display().to_string()
        }
    }

    #[test]
    fn precedence_is_flags_then_environment_then_file_then_defaults() {
        let file = "stores = 3\nlisten = '127.0.0.1:1'\nmemory_max = \"1GiB\"\nwal_segment = 33554432\n";
        let environment = [("DKC_LISTEN", "127.0.0.1:2"), ("DKC_MEMORY_MAX", "2GiB")];
        let config = configured(file, &environment, &["--memory-max=3GiB"]).config();
        assert_eq!(config.memory_bytes_max, Some(3 << 30), "flag");
        assert_eq!(config.listen, Some(Listen::Address(([127, 0, 0, 1], 2).into())), "environment");
        assert_eq!((config.shape.stores, config.shape.segment_bytes), (Some(3), Some(32 << 20)), "file");
        assert_eq!(config.data_dir, PathBuf::from("dkc-data"), "default");
    }

    #[test]
    fn the_defaults_of_an_image_give_way_to_all_other_sources() {
        let image = [("DKC_DEFAULT_LISTEN", "0.0.0.0:7400"), ("DKC_DEFAULT_STORES", "1")];
        let port = |file, variable, flags| {
            let config = configured(file, &[&image[..], &[("DKC_LISTEN", variable)]].concat(), flags).config();
            assert_eq!(config.shape.stores, Some(1));
            (config.listen.and_then(|listen| listen.address()).map(|address| address.port()), config.warnings.len())
        };
        let file = "listen = '0.0.0.0:6390'";
        assert_eq!(port("", "", &[]), (Some(7400), 0));
        assert_eq!(port(file, "", &[]), (Some(6390), 0));
        assert_eq!(port("", "0.0.0.0:1", &[]), (Some(1), 0));
        assert_eq!(port(file, "", &["--listen=0.0.0.0:2"]), (Some(2), 0));
        assert!(configured("", &image, &["--print-config"]).printed().contains(" # default: DKC_DEFAULT_STORES\n"));
        assert!(configured("", &[("DKC_DEFAULT_STORES", "0")], &[]).refusal().contains("DKC_DEFAULT_STORES: invalid"));
    }

    #[test]
    fn the_file_chooses_the_data_directory_unless_that_abandons_a_node() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let [default, named] = ["default", "named"].map(|name| folder.path().join(name));
        let file = format!("data_dir = {named:?}");
        let format = |path: &Path| {
            std::fs::create_dir(path).and_then(|()| std::fs::write(path.join(node_file::FILE), "")).expect("written");
        };
        for command in [&[][..], &["credentials"], &["format", "--node=1"], &["join", "file", "--at=db4:7400"]] {
            let data_dir = |file: &str, variable: &Path| {
                let environment = [("DKC_DEFAULT_DATA_DIR", &*default), ("DKC_DATA_DIR", variable)];
                let environment = environment.map(|(name, path)| (name, path.to_str().expect("text")));
                configured(file, &environment, command).wanted().map(|invocation| match invocation {
                    Invocation::Serve(config) => config.data_dir,
                    Invocation::Command(ServerCommand::Credentials(node)) => node.data_dir,
                    Invocation::Command(ServerCommand::Format(format)) => format.data_dir,
                    other => panic!("{other:?}"),
                })
            };
            let unset = Path::new("");
            assert_eq!([data_dir("", unset), data_dir(&file, unset)], [Ok(default.clone()), Ok(named.clone())]);
            format(&default);
            assert!(data_dir(&file, unset).is_err_and(|text| text.contains("which has no node")), "{command:?}");
            assert_eq!([data_dir("", unset), data_dir(&file, &named)], [Ok(default.clone()), Ok(named.clone())]);
            format(&named);
            assert_eq!(data_dir(&file, unset), Ok(named.clone()));
            [&default, &named].into_iter().try_for_each(std::fs::remove_dir_all).expect("removed");
        }
    }

    #[test]
    fn only_a_variable_that_overrules_another_value_of_the_file_is_a_warning() {
        let file = "memory_max = '1GiB'\ndata_dir = '/data'\n";
        let said = configured(file, &[("DKC_DATA_DIR", "/var/lib/dkc")], &[]);
        let config = said.config();
        let [warning] = &config.warnings[..] else { panic!("{:?}", config.warnings) };
        assert!(warning.starts_with("DKC_DATA_DIR ") && warning.contains(&format!("{}:2;", said.path())), "{warning}");
        assert!(!warning.contains("/var/lib") && !warning.contains("/data"), "no value is printed: {warning}");
        assert_eq!(config.data_dir, PathBuf::from("/var/lib/dkc"));

        for (environment, flags) in [
            (("DKC_DATA_DIR", "/data/"), &[][..]),
            (("DKC_DATA_DIR", ""), &[]),
            (("DKC_MEMORY_MAX", "1024MiB"), &[]),
            (("DKC_ZONE", "not-in-the-file"), &[]),
            (("DKC_DATA_DIR", "/var/lib/dkc"), &["--data-dir=/typed"]),
        ] {
            assert_eq!(configured(file, &[environment], flags).config().warnings, [""; 0], "{environment:?}");
        }
    }

    #[test]
    fn an_empty_variable_counts_as_unset() {
        let config = configured("stores = 3\n", &[("DKC_LISTEN", ""), ("DKC_STORES", "")], &[]).config();
        assert_eq!((config.listen, config.shape.stores), (None, Some(3)));
        let environment = |name: &str| (name == FILE_VARIABLE).then(Default::default);
        assert!(matches!(Config::parse(["dkc-server"], environment), Ok(Invocation::Serve(_))), "no file has no name");
    }

    #[test]
    fn a_flag_may_take_back_what_the_file_allows() {
        let file = "insecure = true\nlisten = '192.0.2.7:1'\n";
        assert!(configured(file, &[], &[]).config().security.insecure);
        assert!(!configured(file, &[], &["--insecure=false"]).config().security.insecure);
        assert!(!configured(file, &[("DKC_INSECURE", "false")], &[]).config().security.insecure);
    }

    #[test]
    fn the_config_flag_overrides_the_file_named_in_the_environment() {
        let other = configured("stores = 5\n", &[], &[]);
        let mut this = configured("stores = 3\n", &[], &[]);
        let flag: &'static str = Box::leak(format!("--config={}", other.path()).into_boxed_str());
        this.flags = vec![flag];
        assert_eq!(this.config().shape.stores, Some(5));
        this.flags = vec!["--config=/nowhere/dkc.toml"];
        assert!(this.refusal().contains("cannot read the configuration file /nowhere/dkc.toml"));
    }

    #[test]
    fn errors_name_the_file_and_line_or_the_variable() {
        for (file, line, what) in [
            ("stores = 3\n\nmemory_mx = 1\n", 3, "there is no setting memory_mx"),
            ("data-dir = 'x'\n", 1, "there is no setting data-dir"),
            ("config = 'x'\n", 1, "there is no setting config"),
            ("# heading\nstores = 0\n", 2, "invalid value '0' for '--stores <N>'"),
            ("stores = 'three'\n", 1, "invalid value 'three'"),
            ("log_format = 'xml'\n", 1, "[possible values: text, json]"),
            ("session_age = '1y'\n", 1, "such as 90s or 24h"),
            ("stores = 1.5\n", 1, "stores has to be text, an integer"),
            ("stores = 1\n[limits]\nx = 1\n", 2, "there is no setting limits"),
            ("stores = 1\nstores = 2\n", 2, "duplicate key"),
            ("stores = 1\nlisten =\n", 2, ""),
        ] {
            let configured = configured(file, &[], &["--stores=1"]);
            let (text, origin) = (configured.refusal(), format!("{}:{line}: ", configured.path()));
            assert!(text.contains(&origin) && text.contains(what), "{file:?}: {text}");
        }
        let text = configured("", &[("DKC_STORES", "none")], &["--stores=1"]).refusal();
        assert!(text.contains("DKC_STORES: invalid value 'none' for '--stores <N>'"), "{text}");
    }

    #[test]
    fn print_config_shows_the_source_of_each_value() {
        let file = "stores = 3\nlisten = '127.0.0.1:1'\n";
        let configured = configured(file, &[("DKC_SESSION_AGE", "90m")], &["--print-config", "--memory-max", "3GiB"]);
        let text = configured.printed();
        let file = configured.path();
        for (line, source) in [
            ("data_dir = \"dkc-data\"", "default"),
            ("listen = \"127.0.0.1:1\"", &format!("file: {file}:2")),
            ("# advertise = \"\"", "default: the address listened on, or the one in cluster.toml"),
            ("stores = 3", &format!("file: {file}:1")),
            ("# shards = 6", "default for a new data directory; an existing one keeps its own"),
            ("memory_max = \"3GiB\"", "flag"),
            ("session_age = \"90m\"", "environment: DKC_SESSION_AGE"),
            ("idle_timeout = \"10m\"", "default"),
            ("insecure = false", "default"),
        ] {
            let wanted = format!("{line:<40} # {source}\n");
            assert!(text.contains(&wanted), "{wanted} is not in\n{text}");
        }
    }

    #[test]
    fn the_output_of_print_config_loads_as_the_same_configuration() {
        let flags = [
            "--print-config",
            "--data-dir=/a \"quoted\\ path\"",
            "--listen=[::1]:0",
            "--advertise=db1",
            "--shards=4",
            "--memory-max=8GiB",
            "--idle-timeout=0",
            "--insecure",
            "--tls-name=a",
            "--tls-name=b",
        ];
        let first = configured("", &[], &flags);
        let printed = first.printed();
        let again = configured(&printed, &[], &[]).config();
        let mut first = configured("", &[], &flags[1..]).config();
        // Only the sources of the settings differ.
        first.shape.sources[1] = crate::runtime::config::SettingSource::File;
        first.unsaved = vec![FILE_VARIABLE.to_owned()];
        assert_eq!(again, first);
        // To change a value that was chosen, a user removes the `# ` before it.
        let uncommented = printed.lines().skip(1).map(|line| line.strip_prefix("# ").unwrap_or(line));
        configured(&uncommented.collect::<Vec<_>>().join("\n"), &[], &[]).config();
        let every = settings(&super::super::command());
        let missing: Vec<_> = every.iter().filter(|setting| !printed.contains(&format!("{setting} ="))).collect();
        assert!(missing.is_empty(), "{missing:?} are not in\n{printed}");
    }
}
