//! Finds out what a command line asks for: a server, a check, or another command.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{CommandFactory, FromArgMatches, Subcommand};

use super::commands::{Join, Rebuild, SecretCommand, ServerCommand, WithSecret};
use super::flags::Flags;
use super::layers::{self, ChosenDefault, Layers};
use super::settings::{Config, JoinSettings, SettingSource};
use super::short_help;
use super::values::parse_segment_size;
use crate::runtime::os::journal::{self, Priority};
use crate::types::limits::CLIENT_PORT_DEFAULT;

/// What a command line asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Invocation {
    /// A server.
    Serve(Box<Config>),
    /// To check the data directory that a server with this configuration would use.
    Verify(Box<Config>),
    /// To check whether this machine suits a server with this configuration.
    Doctor(Box<Config>),
    /// To rebuild the node of a server with this configuration, with a number of stores.
    ChangeStores {
        /// The server's configuration.
        config: Box<Config>,
        /// The number of stores that the node should have.
        stores: u16,
        /// How long to wait for the cluster.
        timeout_micros: u64,
    },
    /// To print this text, the effective configuration.
    Print(String),
    /// Another command.
    Command(ServerCommand),
}

/// The definition of the command line, also for man pages and completions.
#[must_use]
pub fn command() -> clap::Command {
    let flags = Flags::command();
    // `augment_subcommands` would replace the description by that of the commands.
    let about = flags.get_about().cloned();
    let long = flags.get_long_about().cloned();
    ServerCommand::augment_subcommands(flags)
        .about(about.unwrap_or_default())
        .long_about(long.unwrap_or_default())
        .args_conflicts_with_subcommands(true)
}

impl Config {
    /// What the command line, the environment and the configuration file of this process ask for. Prints help, version
    /// and errors itself, and exits then, with code 2 after an error.
    #[must_use]
    pub fn from_process() -> Invocation {
        let wanted = Config::parse(std::env::args_os(), |variable| std::env::var_os(variable));
        wanted.unwrap_or_else(|error| {
            if error.use_stderr() && journal::reads_stderr() {
                journal::print(Priority::Error, error.to_string().trim_end());
                std::process::exit(error.exit_code());
            }
            error.exit()
        })
    }

    /// Parses a command line, which begins with the program's name, an environment, and the configuration file that one
    /// of them names.
    ///
    /// # Errors
    /// What is wrong with them; also the texts of `--help` and `--version`.
    pub fn parse(
        arguments: impl IntoIterator<Item = impl Into<OsString> + Clone>,
        environment: impl Fn(&str) -> Option<OsString>,
    ) -> Result<Invocation, clap::Error> {
        // Container managers often pass variables that are empty.
        let environment = |variable: &str| environment(variable).filter(|value| !value.is_empty());
        Config::parse_all(arguments.into_iter().map(Into::into).collect(), &environment)
    }

    /// Decides what the program is to do. A setting comes from the command line, else from the environment or the
    /// configuration file.
    fn parse_all(
        mut arguments: Vec<OsString>,
        environment: &dyn Fn(&str) -> Option<OsString>,
    ) -> Result<Invocation, clap::Error> {
        let refused = |text| Flags::command().error(ErrorKind::ValueValidation, text);
        if arguments.get(1).is_some_and(|first| first == "start") {
            arguments.remove(1);
        }
        if arguments.get(1).is_some_and(|first| first == "rebuild") {
            put_settings_last(&mut arguments);
        }

        // The command line comes first, because it may be a command, ask for help, or name the file.
        let has_no_command = arguments.get(1).is_some_and(|first| first.as_encoded_bytes().starts_with(b"-"));
        let wants_short_help = has_no_command && arguments.iter().any(|argument| argument == "-h");
        let definition = if wants_short_help { short_help::shorten(command()) } else { command() };
        let typed = definition.clone().try_get_matches_from(&arguments)?;
        if let Some((_, given)) = typed.subcommand() {
            let given = given.subcommand().map_or(given, |(_, inner)| inner);
            let mut command = ServerCommand::from_arg_matches(&typed)?;
            // These use the same directory as the server.
            let data_dir = match &mut command {
                ServerCommand::Join(join) => return Config::parse_join(join, environment),
                ServerCommand::Doctor(doctor) => {
                    return Config::parse_settings("doctor", &doctor.settings, environment).map(Invocation::Doctor);
                }
                ServerCommand::Rebuild(rebuild) if let Some(stores) = rebuild.stores => {
                    let is_named = given.value_source("data_dir") == Some(ValueSource::CommandLine);
                    let data_dir = is_named.then(|| ["--data-dir".into(), rebuild.node.data_dir.clone().into()]);
                    rebuild.settings.extend(data_dir.into_iter().flatten());
                    let config = Config::parse_settings("rebuild", &rebuild.settings, environment)?;
                    return Ok(Invocation::ChangeStores { config, stores, timeout_micros: rebuild.timeout });
                }
                ServerCommand::Format(format) => {
                    let set = environment("DKC_WAL_SEGMENT").map(|size| parse_segment_size(&size.to_string_lossy()));
                    format.ignores_segment_variable = set.is_some_and(|size| size != Ok(format.wal_segment));
                    Some(&mut format.data_dir)
                }
                ServerCommand::Invite(invite) => Some(&mut invite.data_dir),
                ServerCommand::OperatorKey(node)
                | ServerCommand::Credentials(node)
                | ServerCommand::Ca(node)
                | ServerCommand::Rebuild(Rebuild { node, .. })
                | ServerCommand::Secret(
                    SecretCommand::Add(WithSecret { node, .. })
                    | SecretCommand::Use(WithSecret { node, .. })
                    | SecretCommand::Prune(node),
                ) => Some(&mut node.data_dir),
                ServerCommand::Salvage(salvage) => Some(&mut salvage.data_dir),
                ServerCommand::Secret(SecretCommand::New) | ServerCommand::NewCluster(_) | ServerCommand::Local(_) => {
                    None
                }
            };
            if let Some(data_dir) = data_dir
                && given.value_source("data_dir") == Some(ValueSource::DefaultValue)
                && let Some(named) = Layers::data_dir(&definition, environment).map_err(refused)?
            {
                *data_dir = named;
            }
            return Ok(Invocation::Command(command));
        }

        // The environment and the file become the defaults of the flags, and the command line is parsed again.
        let typed = Flags::from_arg_matches(&typed)?;
        let file = typed.config.or_else(|| environment(layers::FILE_VARIABLE).map(PathBuf::from));
        let layers = Layers::read(&definition, file.as_deref(), environment).map_err(refused)?;
        let matches = layers.under(Flags::command()).try_get_matches_from(&arguments)?;
        let flags = Flags::from_arg_matches(&matches)?;
        flags.security.check().map_err(refused)?;
        if !flags.print_config && layers.source_of(&matches, "data_dir") == SettingSource::File {
            layers.check_data_dir().map_err(refused)?;
        }

        let print = flags.print_config;
        let verify = flags.verify;
        let mut config = Config::from(flags);
        config.is_first_try = file.is_none() && !layers.is_set(&matches, "data_dir");
        config.warnings = layers.warnings(&matches);
        config.unsaved = layers::unsaved(&definition, &matches, environment);
        config.shape.sources = ["stores", "shards", "wal_segment"].map(|setting| layers.source_of(&matches, setting));

        Ok(match (print, verify) {
            (true, _) => Invocation::Print(layers.print(&definition, &matches, &config.chosen())),
            (false, true) => Invocation::Verify(Box::new(config)),
            (false, false) => Invocation::Serve(Box::new(config)),
        })
    }

    /// `join` starts a server, too, with the same settings from the same sources.
    fn parse_join(join: &Join, environment: &dyn Fn(&str) -> Option<OsString>) -> Result<Invocation, clap::Error> {
        match Config::parse_all(join.server_flags(), environment)? {
            Invocation::Serve(mut config) => {
                let Join { file, at, peers, format_only, secret, .. } = join.clone();
                config.is_first_try = false;
                config.join = Some(JoinSettings { file, at, peers, format_only, secret });
                Ok(Invocation::Serve(config))
            }
            Invocation::Command(_) => {
                Err(Flags::command()
                    .error(ErrorKind::ArgumentConflict, "`join` takes settings after `--`, and no command"))
            }
            other => Ok(other),
        }
    }

    /// The configuration of the server that a command is about.
    fn parse_settings(
        command: &str,
        settings: &[OsString],
        environment: &dyn Fn(&str) -> Option<OsString>,
    ) -> Result<Box<Config>, clap::Error> {
        match Config::parse_all([&["dkc-server".into()], settings].concat(), environment)? {
            Invocation::Serve(config) if config.join.is_none() => Ok(config),
            _ => Err(Flags::command().error(ErrorKind::ArgumentConflict, format!("`{command}` takes only settings"))),
        }
    }

    /// The values that the server chooses itself if a setting has no fixed default. A formatted data directory has its
    /// own shape, whatever a new one would get.
    fn chosen(&self) -> Vec<ChosenDefault> {
        const SHAPE: &str = "default for a new data directory; an existing one keeps its own";
        let chosen = |setting, value, reason| ChosenDefault { setting, value, reason };
        let shape = self.new_shape();
        vec![
            chosen(
                "listen",
                format!("127.0.0.1:{CLIENT_PORT_DEFAULT}"),
                "default: that, or this node's address in cluster.toml",
            ),
            chosen("peer_listen", String::new(), "default: this node's address in cluster.toml, or the last one"),
            chosen("admin_listen", String::new(), "default: loopback, 2,000 ports above the first for clients"),
            chosen("advertise", String::new(), "default: the address listened on, or the one in cluster.toml"),
            chosen("zone", String::new(), "default: the last one given"),
            chosen("tls_name", String::new(), "default: none"),
            chosen("tls_certificate", String::new(), "default: none"),
            chosen("tls_key", String::new(), "default: none"),
            chosen("stores", shape.stores.to_string(), SHAPE),
            chosen("shards", shape.shards.to_string(), SHAPE),
            chosen(
                "memory_max",
                self.memory_bytes_for(shape.stores).to_string(),
                "default: 80 % of the memory that is left after caches, requests and replies",
            ),
            chosen("wal_segment", shape.segment_bytes.to_string(), SHAPE),
            chosen(
                "checkpoint_rate",
                self.checkpoints_for(shape.stores).bytes_per_second.to_string(),
                "default: 64 MiB; stores that log little share 512 MiB",
            ),
        ]
    }
}

/// Moves the server's settings behind the flags of `rebuild --stores`. clap takes all that follows the first setting for
/// a setting, and the server has a `--stores`, too.
fn put_settings_last(arguments: &mut Vec<OsString>) {
    let is_flag = |argument: &OsString, flag: &str| argument.to_string_lossy().split('=').next() == Some(flag);
    if !arguments.iter().any(|argument| is_flag(argument, "--stores")) {
        return;
    }
    let mut rest = arguments.split_off(2).into_iter().filter(|argument| argument != "--");
    let mut settings = Vec::new();
    while let Some(argument) = rest.next() {
        match ["--stores", "--timeout", "--data-dir"].into_iter().find(|flag| is_flag(&argument, flag)) {
            Some(flag) if argument == flag => arguments.extend([argument].into_iter().chain(rest.next())),
            None if argument != "--help" && argument != "-h" => settings.push(argument),
            _ => arguments.push(argument),
        }
    }
    arguments.append(&mut settings);
}

#[cfg(test)]
mod tests {
    use crate::runtime::config::invocation::*;
    use crate::runtime::config::{Advertise, ClientLimits, Listen, LogFormat, RequestedShape, Shape};
    use crate::store::checkpoint::CheckpointConfig;
    use crate::types::limits::{STORE_CONNECTIONS_MAX, WAL_SEGMENT_BYTES_DEFAULT};

    fn parse(flags: &[&str]) -> Result<Config, clap::Error> {
        match Config::parse(std::iter::once(&"dkc-server").chain(flags), |_| None)? {
            Invocation::Serve(config) => Ok(*config),
            other => panic!("{other:?}"),
        }
    }

    fn refusal(flags: &[&str]) -> String {
        let error = parse(flags).expect_err("must be refused");
        assert_eq!(error.exit_code(), 2, "{flags:?}");
        error.to_string()
    }

    #[test]
    fn a_node_is_formatted_where_its_server_will_look() {
        let data_dir = |command: &[&str], flags: &[&str]| {
            let arguments = ["dkc-server"].iter().chain(command).chain(flags);
            let environment = |name: &str| (name == "DKC_DATA_DIR").then(|| "/set".into());
            match Config::parse(arguments, environment) {
                Ok(Invocation::Command(ServerCommand::Format(format))) => format.data_dir,
                Ok(Invocation::Command(ServerCommand::Invite(invite))) => invite.data_dir,
                Ok(Invocation::Command(ServerCommand::OperatorKey(show))) => show.data_dir,
                Ok(Invocation::Command(ServerCommand::Secret(SecretCommand::Use(step)))) => step.node.data_dir,
                Ok(Invocation::Serve(config)) => config.data_dir,
                other => panic!("{other:?}"),
            }
        };
        let join = ["join", "db4.toml", "--at=db4:7400"];
        for command in [&["format", "--node=1"][..], &["invite"], &["operator-key"], &["secret", "use", "FILE"], &join]
        {
            assert_eq!(data_dir(command, &[]), PathBuf::from("/set"));
            assert_eq!(data_dir(command, &["--data-dir", "said"]), PathBuf::from("said"));
        }
    }

    #[test]
    fn a_node_that_joins_has_all_settings_of_a_server() {
        let joined = |flags: &[&str]| {
            Config::parse(["dkc-server", "join", "db4.toml", "--at=db4:7400"].iter().chain(flags), |name| {
                (name == "DKC_ZONE").then(|| "set".into())
            })
        };
        let Ok(Invocation::Serve(config)) = joined(&["--stores=8", "--", "--insecure", "--memory-max=8GiB"]) else {
            panic!("it is a server")
        };
        let join = JoinSettings {
            file: "db4.toml".into(),
            at: "db4:7400".into(),
            peers: None,
            format_only: false,
            secret: None,
        };
        assert_eq!(config.unsaved, ["--memory-max", "--insecure"]);
        assert_eq!((config.join, config.shape.stores, config.security.insecure), (Some(join), Some(8), true));
        assert_eq!((config.memory_bytes_max, config.zone.as_deref()), (Some(8 << 30), Some("set")));
        assert!(matches!(joined(&["--zone=b"]), Ok(Invocation::Serve(config)) if config.zone.as_deref() == Some("b")));
        assert!(
            matches!(joined(&["--", "--no-zone"]), Ok(Invocation::Serve(config)) if config.zone.as_deref() == Some(""))
        );
        assert!(joined(&["--zone=b", "--", "--no-zone"]).is_err());
        assert!(matches!(joined(&["--", "--print-config"]), Ok(Invocation::Print(_))));
        assert!(joined(&["--", "local"]).is_err() && joined(&["--insecure"]).is_err());
    }

    #[test]
    fn a_node_that_joins_knows_which_settings_its_data_directory_does_not_keep() {
        let unsaved = |flags: &str| {
            let arguments = ["dkc-server", "join", "db4.toml", "--at=db4:7400"].into_iter().chain(flags.split(' '));
            let Ok(Invocation::Serve(config)) = Config::parse(arguments, |_| None) else { panic!("{flags}") };
            config.unsaved
        };
        assert_eq!(unsaved("--zone=a -- --tls-name=lb --config=/dev/null"), ["--config", "--tls-name"]);
        assert_eq!(unsaved("--stores=2 --data-dir=/a --peers=db4:8000 -- start --wal-segment=16MiB --member"), [""; 0]);
    }

    #[test]
    fn a_rebuild_with_stores_takes_the_settings_of_the_server_in_any_order() {
        let rebuild = |flags: &str| {
            let environment = |name: &str| (name == "DKC_STORES").then(|| "1".into());
            Config::parse(["dkc-server", "rebuild"].into_iter().chain(flags.split(' ')), environment)
        };
        for flags in [
            "--stores 4 --timeout 2s --data-dir /a --memory-max 1GiB",
            "--memory-max 1GiB --data-dir=/a --timeout=2s --stores 4",
            "--data-dir /a --stores=4 --timeout 2s -- --memory-max=1GiB",
        ] {
            let Ok(Invocation::ChangeStores { config, stores: 4, timeout_micros: 2_000_000 }) = rebuild(flags) else {
                panic!("{flags}: {:?}", rebuild(flags))
            };
            assert_eq!((config.data_dir, config.memory_bytes_max), ("/a".into(), Some(1 << 30)));
            assert_eq!(config.shape.stores, Some(1), "the setting stays, so that its conflict is seen");
        }
        assert!(matches!(rebuild("--data-dir /a"), Ok(Invocation::Command(ServerCommand::Rebuild(_)))));
        for flags in ["--memory-max 1GiB", "--stores 4 --unknown", "--stores 4 local", "--stores 0"] {
            assert_eq!(rebuild(flags).expect_err(flags).exit_code(), 2);
        }
    }

    #[test]
    fn every_setting_has_a_default() {
        let config = parse(&[]).expect("defaults");
        assert_eq!(config.data_dir, PathBuf::from("dkc-data"));
        assert_eq!((&config.listen, &config.peer_listen), (&None, &None));
        assert_eq!(config.network_wait_micros, 60_000_000);
        assert_eq!(config.advertise, None);
        assert_eq!(config.shape, RequestedShape::default());
        assert!(config.memory_bytes_for(2) > 0);
        assert_eq!(config.session_age_micros, 24 * 3_600_000_000);
        assert_eq!(config.checkpoints_for(1), CheckpointConfig::default());
        let checkpoints = [8, 16, 64].map(|stores| config.checkpoints_for(stores));
        assert_eq!(checkpoints.map(|one| one.share_bytes_per_second >> 20), [64, 32, 8]);
        assert_eq!(checkpoints.map(|one| one.bytes_per_second >> 20), [64; 3]);
        assert_eq!((config.scrub_every_micros, config.election_micros), (24 * 3_600_000_000, None));
        assert_eq!(config.clients.idle_micros, Some(600_000_000));
        assert_eq!(config.clients.connections, STORE_CONNECTIONS_MAX);
        let shape = config.new_shape();
        assert_eq!(shape.shards, crate::runtime::config::commands::shards_for(1, shape.stores));
        assert_eq!(shape.segment_bytes, WAL_SEGMENT_BYTES_DEFAULT);
    }

    #[test]
    fn settings_can_be_given_as_flags() {
        let config = parse(&[
            "--data-dir=/tmp/x",
            "--listen=[::1]:0",
            "--peer-listen=127.0.0.1:8400",
            "--admin-listen=127.0.0.1:9400",
            "--advertise=counts.example:9000",
            "--zone=b",
            "--stores=3",
            "--shards=7",
            "--memory-max=8GiB",
            "--wal-segment=128MiB",
            "--log-format=json",
            "--log-level=warn,dkc=debug",
            "--session-age=90m",
            "--checkpoint-log=1GiB",
            "--checkpoint-rate=5MiB",
            "--keep-log",
            "--scrub-every=0",
            "--election-timeout=2s",
            "--connections-max=7",
            "--hello-timeout=1s",
            "--frame-timeout=2s",
            "--reply-timeout=3s",
            "--idle-timeout=0",
        ])
        .expect("valid");
        assert_eq!(config.listen, "[::1]:0".parse().ok().map(Listen::Address));
        assert_eq!(config.peer_listen, "127.0.0.1:8400".parse().ok().map(Listen::Address));
        assert_eq!(config.admin_listen, "127.0.0.1:9400".parse().ok().map(Listen::Address));
        assert_eq!(config.advertise, Some(Advertise { host: "counts.example".into(), port: Some(9_000) }));
        assert!(config.zone.as_deref() == Some("b") && config.join.is_none());
        let shape = Shape { stores: 3, shards: 7, segment_bytes: 128 << 20 };
        assert_eq!(config.new_shape(), shape);
        assert_eq!(config.memory_bytes_for(2), 8 << 30);
        assert_eq!(config.log_format, LogFormat::Json);
        assert_eq!(config.log_level, "warn,dkc=debug");
        assert_eq!(config.session_age_micros, 5_400_000_000);
        assert_eq!(config.checkpoints_for(256), CheckpointConfig::new(1 << 30, 5 << 20));
        assert!(config.keep_log && config.scrub_every_micros == 0);
        assert_eq!(config.election_micros, Some(2_000_000));
        let clients = ClientLimits {
            connections: 7,
            redis_protocol: true,
            hello_micros: 1_000_000,
            frame_micros: 2_000_000,
            reply_micros: 3_000_000,
            idle_micros: None,
        };
        assert_eq!(config.clients, clients);
    }

    #[test]
    fn verify_mode_is_selected_only_by_its_flag() {
        let parse = |flags: &[&str], variable: &str| {
            let said = |name: &str| (name == variable).then(|| "true".into());
            Config::parse(std::iter::once(&"dkc-server").chain(flags), said).expect("valid")
        };
        assert!(
            matches!(parse(&["--verify", "--data-dir=x"], ""), Invocation::Verify(config) if config.data_dir == *"x")
        );
        assert!(matches!(parse(&[], "DKC_VERIFY"), Invocation::Serve(_)), "it is no setting");
        refusal(&["--verify", "--print-config"]);
    }

    #[test]
    fn start_runs_the_server_and_other_subcommands_are_parsed_as_commands() {
        let parse = |words: &[&str]| Config::parse(std::iter::once(&"dkc-server").chain(words), |_| None);
        assert!(matches!(parse(&["start", "--data-dir=x"]), Ok(Invocation::Serve(config)) if config.data_dir == *"x"));
        let Ok(Invocation::Command(ServerCommand::NewCluster(wanted))) = parse(&["new-cluster", "--nodes=a:1,b:2"])
        else {
            panic!("it is a command")
        };
        assert_eq!((wanted.nodes.len(), wanted.copies, wanted.stores), (2, None, None));
        assert!(matches!(parse(&["local"]), Ok(Invocation::Command(ServerCommand::Local(local))) if local.nodes == 3));
        assert!(parse(&["format"]).is_err() && parse(&["stop"]).is_err());
    }

    #[test]
    fn shards_follow_the_stores_that_were_asked_for() {
        assert_eq!(parse(&["--stores=5"]).expect("valid").new_shape().shards, 5);
    }

    #[test]
    fn an_address_that_clients_cannot_use_is_noticed() {
        let unknown = |flags: &[&str]| parse(flags).expect("valid").unknown_address();
        assert_eq!(unknown(&["--listen=0.0.0.0:7400", "--insecure"]), "0.0.0.0:7400".parse().ok());
        assert_eq!(unknown(&["--listen=0.0.0.0:7400", "--insecure", "--advertise=db1"]), None);
        assert_eq!(unknown(&["--listen=127.0.0.1:7400"]), None);
    }

    #[test]
    fn invalid_and_out_of_range_values_are_refused() {
        for flags in [
            ["--memory-max=10"],
            ["--stores=0"],
            ["--stores=257"],
            ["--shards=0"],
            ["--shards=4097"],
            ["--wal-segment=1MB"],
            ["--wal-segment=8MiB"],
            ["--wal-segment=2GiB"],
            ["--wal-segment=67108865"],
            ["--listen=127.0.0.1"],
            ["--log-level=loud=louder=loudest"],
            ["--log-format=xml"],
            ["--unknown"],
            ["--session-age=1ms"],
            ["--checkpoint-log=1MiB"],
            ["--checkpoint-rate=1KiB"],
            ["--session-age=9999d"],
            ["--hello-timeout=0"],
            ["--idle-timeout=never"],
            ["--connections-max=0"],
            ["--connections-max=1000000"],
        ] {
            refusal(&flags);
        }
    }
}
