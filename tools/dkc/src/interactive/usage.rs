//! Adds advice to usage errors.

use crate::args::{Args, Command, ScopeArgs};
use crate::commands::programs::PROGRAMS;
use clap::CommandFactory;
use clap::error::{ContextKind, ContextValue, Error, ErrorKind};
use dkc::client::ClientError;
use dkc::types::error::ErrorCode;
use std::ffi::OsString;

/// Environment variables, with the long and the short form of their flags.
const VARIABLES: [(&str, &str, &str); 3] = [
    ("DKC_ENDPOINTS", "--endpoints", "--endpoints"),
    ("DKC_OUTPUT", "--output", "-o"),
    ("DKC_TIMEOUT", "--timeout", "--timeout"),
];

/// Commands of other databases and programs, and what to use instead.
const OTHER_DATABASES: [(&[&str], &str); 9] = [
    (&PROGRAMS, "in a shell, `dkc server` and `dkc bench` run other binaries; all options follow these words"),
    (&["del", "rm", "remove", "unlink", "clear", "flushall"], "to delete keys: `dkc delete KEY...`"),
    (&["put", "reset"], "to set a count: `dkc set KEY COUNT`"),
    (&["incrby", "inc", "add", "decr", "decrby"], "to add to a count: `dkc incr KEY DELTA`"),
    (&["keys", "scan", "ls", "dump"], "to see the highest counts: `dkc top`; to see all: `dkc list`"),
    (&["trending", "trends", "trend"], "to see the keys that increased most: `dkc top --last 1h`"),
    (&["ping", "info", "health", "stats"], "to see whether the nodes are reachable, and their state: `dkc status`"),
    (&["doctor"], "to check a machine: `dkc-server doctor`; to check the cluster: `dkc status`"),
    (&["version"], "for the version of this program: `dkc --version`; for that of the nodes: `dkc status`"),
];

/// The same for what follows `dkc node` and `dkc cluster`.
const OTHER_NODE_COMMANDS: [(&[&str], &str); 4] = [
    (&["status", "health", "info"], "for the health of the cluster: `dkc status`; for its nodes: `dkc node list`"),
    (
        &["add", "join", "invite"],
        "to add a node: `dkc-server invite` on an old one, then `dkc-server join` on the new one",
    ),
    (&["remove", "rm", "del", "delete", "leave"], "to remove a node: `dkc node decommission NODE`"),
    (
        &["replace"],
        "to replace a lost node: `dkc-server invite --replaces NODE`, then `dkc-server join` on the new one",
    ),
];

/// Adds advice about unknown commands. This is enough for the prompt, where no other flags and no environment variables
/// apply.
pub(crate) fn explain_line(error: Error) -> Error {
    if let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand)
        && let Some(advice) = advice(&error, word)
    {
        let text = format!("there is no command `{word}`: {advice}");
        return Args::command().error(ErrorKind::InvalidSubcommand, text);
    }
    error
}

/// Adds advice to a usage error of the program's command line.
pub(crate) fn explain(error: Error, arguments: &[OsString]) -> Error {
    let mut error = explain_line(error);
    if let Some(ContextValue::String(flag)) = error.get(ContextKind::InvalidArg)
        && let Some(variable) = variable_behind(flag, arguments)
    {
        error.insert(ContextKind::InvalidArg, ContextValue::String(variable.to_owned()));
    }
    if error.get(ContextKind::Usage).is_some() {
        // The usage in the error lists flags that were set by the environment as if they were required.
        error.insert(ContextKind::Usage, ContextValue::StyledStr(usage(arguments)));
    }
    error
}

/// Points to `-k` if `dkc top -n 5` finds no such namespace: in `head` and `tail`, `-n` is the number of lines.
pub(crate) fn explain_namespace(error: anyhow::Error, command: &Command, scope: &ScopeArgs) -> anyhow::Error {
    let number = scope.namespace.as_ref().and_then(|name| name.parse::<u32>().ok());
    match (command, number, error.downcast_ref().and_then(ClientError::code)) {
        (Command::Top { .. }, Some(k), Some(code @ ErrorCode::NoNamespace)) => {
            let text =
                format!("-n selects a namespace, and there is none named {k}; for the top {k}: `dkc top -k {k}`");
            ClientError::Refused { code, text }.into()
        }
        _ => error,
    }
}

/// Advice for a command that other databases have.
fn advice(error: &Error, word: &str) -> Option<&'static str> {
    // Only the usage tells whose subcommand is unknown.
    let usage = error.get(ContextKind::Usage).map(ToString::to_string).unwrap_or_default();
    let parent = usage.split_whitespace().find(|word| Args::command().find_subcommand(word).is_some());
    let known: &[_] = match parent {
        None => &OTHER_DATABASES,
        Some("node" | "cluster") => &OTHER_NODE_COMMANDS,
        Some(_) => &[],
    };
    let word = word.to_ascii_lowercase();
    known.iter().find(|(words, _)| words.contains(&word.as_str())).map(|(_, advice)| *advice)
}

/// The environment variable that an invalid value came from, if the flag was not given.
fn variable_behind(flag: &str, arguments: &[OsString]) -> Option<&'static str> {
    let (variable, long, short) = VARIABLES.into_iter().find(|(_, long, _)| flag.starts_with(long))?;
    let is_given = |argument: &OsString| {
        let argument = argument.to_string_lossy();
        argument.starts_with(long) || argument.starts_with(short)
    };
    (!arguments.iter().any(is_given) && std::env::var_os(variable).is_some()).then_some(variable)
}

/// The usage of the command in the arguments.
fn usage(arguments: &[OsString]) -> clap::builder::StyledStr {
    let mut command = Args::command();
    command.build();
    let mut command = &mut command;
    for argument in arguments.iter().skip(1) {
        if command.find_subcommand(argument).is_some() {
            command = command.find_subcommand_mut(argument).expect("it was found");
        }
    }
    command.render_usage()
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use crate::interactive::usage::*;

    #[test]
    fn advice_fits_the_command_before_the_unknown_word() {
        let said = |line: &str| explain_line(Args::try_parse_from(line.split(' ')).expect_err("unknown")).to_string();
        assert!(said("dkc remove 3").contains("`dkc delete KEY...`"));
        assert!(said("dkc node remove 3").contains("`dkc node decommission NODE`"));
        assert!(said("dkc cluster add db4").contains("`dkc-server invite`"));
        assert!(said("dkc ping").contains("`dkc status`") && said("dkc INFO").contains("`dkc status`"));
        assert!(said("dkc cluster status").contains("`dkc status`"));
        assert!(said("dkc doctor").contains("`dkc-server doctor`"));
        assert!(said("dkc trending").contains("`dkc top --last 1h`"));
        assert!(said("dkc version").contains("`dkc --version`"));
        assert!(!said("dkc namespace add views").contains("dkc incr"));
    }
}
