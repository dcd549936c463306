//! `dkc-server -h`: the commands and the common flags, with one line for each. `--help`, the man page and the page of
//! the settings have all flags, with their full texts.

use clap::Command;

const COMMANDS: [(&str, &str); 12] = [
    ("new-cluster", "Write the cluster file of a new cluster"),
    ("format", "Format a node's data directory from the cluster file"),
    ("local", "Run a whole cluster on this machine to try it out"),
    ("invite", "Print a secret invitation for a new node"),
    ("join", "Join a cluster with an invitation, and start serving"),
    ("operator-key", "Print the secret key that authorizes cluster changes"),
    ("credentials", "Print the secret credentials file of the user `operator`"),
    ("ca", "Print the cluster's CA certificate"),
    ("secret", "Rotate the cluster secret"),
    ("rebuild", "Recover a node from its peers, or change its store count"),
    ("salvage", "Write what is left on a damaged node to a backup file"),
    ("doctor", "Check whether this machine is suitable for a server"),
];

/// The heading, the name and the text of each common flag.
const FLAGS: [(&str, &str, &str); 14] = [
    ("Configuration", "config", "Configuration file, in TOML"),
    ("Configuration", "print-config", "Print all settings and their sources"),
    ("Configuration", "log-level", "Log level or filter"),
    ("Data", "data-dir", "Data directory"),
    ("Data", "member", "Cluster node: refuse empty data dir"),
    ("Data", "stores", "Number of stores (threads), set when formatting"),
    ("Data", "memory-max", "Maximum memory for counters, such as 8GiB"),
    ("Network", "listen", "Address for clients, such as 127.0.0.1:7400"),
    ("Network", "peer-listen", "Address for the other nodes"),
    ("Network", "admin-listen", "Address of metrics, health checks and console"),
    ("Network", "advertise", "Address advertised to clients and nodes"),
    ("Network", "zone", "Rack or data center of this node"),
    ("Security", "tls-name", "An additional name for this node's certificate"),
    ("Security", "insecure", "Allow plaintext without a login"),
];

const FOOTER: &str = "Without a command, it starts the server. `dkc-server --help` lists all settings.";

/// The same command line, with the short texts.
pub(super) fn shorten(command: Command) -> Command {
    let command = command.mut_args(|flag| match FLAGS.iter().find(|(_, name, _)| flag.get_long() == Some(name)) {
        Some(&(heading, _, text)) => {
            let takes_values = flag.get_action().takes_values();
            flag.help_heading(heading).help(text).hide_possible_values(takes_values)
        }
        None => flag.hide_short_help(true),
    });
    let describe = |command: Command, (name, text)| command.mut_subcommand(name, |below| below.about(text));
    COMMANDS.into_iter().fold(command, describe).after_help(FOOTER)
}

#[cfg(test)]
mod tests {
    use crate::runtime::config::short_help::*;
    use crate::runtime::config::{Config, command};

    fn help(line: &str) -> String {
        Config::parse(line.split(' '), |_| None).expect_err("it is help").to_string()
    }

    #[test]
    fn the_short_help_fits_two_screens_of_80_by_24() {
        let text = shorten(command()).term_width(80).render_help().to_string();
        assert!(text.lines().count() <= 2 * 24, "{text}");
        for (heading, name, _) in FLAGS {
            assert!(text.contains(&format!("\n{heading}:\n")) && text.contains(&format!(" --{name}")), "{text}");
        }
        assert_eq!(command().get_subcommands().count(), COMMANDS.len());
        for line in ["dkc-server -h", "dkc-server start -h", "dkc-server --stores 2 -h"] {
            assert_eq!(help(line), shorten(command()).render_help().to_string());
        }
    }

    #[test]
    fn the_long_help_and_that_of_commands_keep_everything() {
        let text = help("dkc-server --help");
        assert_eq!(text, command().render_long_help().to_string());
        for name in command().get_arguments().filter(|flag| !flag.is_hide_set()).filter_map(|flag| flag.get_long()) {
            assert!(text.contains(&format!("  --{name}")), "{name}");
        }
        assert!(help("dkc-server salvage -h").contains("majority"));
    }
}
