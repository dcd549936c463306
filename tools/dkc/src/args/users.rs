//! Arguments of `dkc user`.

use super::UsageError;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::parser::ValueSource;
use clap::{ArgMatches, Subcommand};
use dkc::types::user::{Right, check_user_name};

const CREATE_HELP: &str = "\
Permissions:
  monitor    status and metrics; no keys
  read       get, top, list, export
  increment  also adding to counts, reserving, and sessions
  count      also lowering, setting, expiring and deleting, and token buckets
  bill       also closing, correcting, erasing, and setting limits and top-ups
  manage     also creating, changing, clearing and dropping namespaces
  admin      everything, including monitor, users, nodes and settings

Every permission applies to every namespace of the user. For different permissions in different \
namespaces, create a user for each.

Examples:
  dkc user create web --may count --namespace views > web.pem
  dkc user create meter --may increment --namespace usage > meter.pem
  dkc user create ads --may count --namespace 'ads*' --home ads > ads.pem
  dkc user create shop --may manage --namespace 'shop:*' > shop.pem
  dkc user create prometheus --may monitor > prometheus.pem";

const SET_HELP: &str = "\
`dkc user create --help` explains the permissions.

Examples:
  dkc user set web --may increment
  dkc user set web --namespace views --namespace clicks
  dkc user set web --may admin --all-namespaces";

/// Commands for users. They need the credentials of an admin, even on loopback.
#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// Create a user, and print its credentials file
    ///
    /// The file contains the user's token, which the cluster does not store. To change a token, create a new user, move
    /// the clients to it, and drop the old one. If some nodes do not confirm the new user, the file is still printed,
    /// but the exit code is 5. CSV output: name, token.
    #[command(after_long_help = CREATE_HELP)]
    Create {
        /// The user's name
        #[arg(value_parser = parse_user)]
        name: String,
        /// A permission to grant; can be repeated
        #[arg(long, required = true, value_name = "PERMISSION", value_delimiter = ',', value_parser = right_parser())]
        may: Vec<Right>,
        /// Restrict the permissions, except monitor, to this namespace; can be repeated. A trailing * matches any suffix
        #[arg(short = 'n', long, value_name = "NAME")]
        namespace: Vec<String>,
        /// Restrict the permissions, except monitor, to the default namespace, plus any given with --namespace
        #[arg(long)]
        default_namespace: bool,
        /// The namespace that holds the user's Redis counters and token buckets; an empty NAME means the default
        /// namespace. Without this option, it is the user's only --namespace, or else the default namespace
        #[arg(long, value_name = "NAME")]
        home: Option<String>,
    },
    /// Change a user's permissions, and keep its token
    ///
    /// What you leave out stays as it is. Exit code 0 means that every node applies the change, even to open
    /// connections. Exit code 5 means that some nodes may not; run the command again.
    #[command(after_long_help = SET_HELP)]
    Set(SetUserArgs),
    /// Print the users and their permissions
    ///
    /// CSV output has one line per user: name, permissions, `all` or `some` namespaces, whether the default namespace
    /// is included, and then the other namespaces. Text and JSON output also show the home namespace.
    List,
    /// Drop a user, and close its connections
    ///
    /// Exit code 0 means that no node accepts the user's token any more, even after a restart. Exit code 5 means that
    /// some nodes may still accept it; run the command again with --if-exists.
    ///
    /// Dropping the built-in user `operator` gives it a new token instead, which `dkc-server credentials` prints.
    Drop {
        /// The user's name
        #[arg(value_parser = parse_user)]
        name: String,
        /// Succeed if the user does not exist, once all nodes have confirmed this
        #[arg(long)]
        if_exists: bool,
    },
}

/// Arguments of `dkc user set`.
#[derive(Debug, clap::Args)]
pub struct SetUserArgs {
    /// The user's name
    #[arg(value_parser = parse_user)]
    pub name: String,
    /// Replace the user's permissions with this one; can be repeated
    #[arg(long, value_name = "PERMISSION", value_delimiter = ',', value_parser = right_parser())]
    pub may: Vec<Right>,
    /// Replace the user's namespaces with this one; can be repeated. A trailing * matches any suffix
    #[arg(short = 'n', long, value_name = "NAME")]
    pub namespace: Vec<String>,
    /// Replace the user's namespaces with the default namespace, plus any given with --namespace
    #[arg(long)]
    pub default_namespace: bool,
    /// Let the permissions apply to all namespaces
    #[arg(long)]
    pub all_namespaces: bool,
    /// Keep the user's Redis counters in this namespace from now on, and close its Redis connections; an empty NAME
    /// means the default namespace. Existing counters are not moved
    #[arg(long, value_name = "NAME")]
    pub home: Option<String>,
}

/// Refuses a command line of `dkc user` that names a namespace between two different permissions. It reads as if each
/// permission had its own namespaces, but all of them would apply to all.
///
/// # Errors
/// That refusal.
pub fn refuse_paired_permissions(matches: &ArgMatches) -> Result<(), UsageError> {
    let Some(("create" | "set", options)) = matches.subcommand_matches("user").and_then(ArgMatches::subcommand) else {
        return Ok(());
    };
    let positions = |id| {
        let is_given = options.value_source(id) == Some(ValueSource::CommandLine);
        options.indices_of(id).filter(|_| is_given).into_iter().flatten()
    };
    // No namespace restricts `monitor`.
    let rights = options.get_many::<Right>("may").into_iter().flatten().zip(positions("may"));
    let rights = Vec::from_iter(rights.filter(|(right, _)| **right != Right::Monitor));
    let namespaces = Vec::from_iter(positions("namespace").chain(positions("default_namespace")));

    let are_apart =
        |[(_, first), (_, next)]: &[(&Right, usize); 2]| namespaces.iter().any(|at| first < at && at < next);
    if rights.array_windows().any(are_apart) && rights.array_windows().any(|[(first, _), (next, _)]| first != next) {
        let text = "--may and --namespace alternate, but every permission applies to every namespace of a user; for \
                    different permissions in different namespaces, create a user for each; to grant all of them \
                    everywhere, give each --may before the first --namespace";
        return Err(UsageError(text.to_owned()));
    }
    Ok(())
}

fn parse_user(text: &str) -> Result<String, String> {
    check_user_name(text).map(|()| text.to_owned())
}

fn right_parser() -> impl TypedValueParser<Value = Right> {
    let find = |name: String| Right::ALL.into_iter().find(|right| right.name() == name).ok_or("no such permission");
    PossibleValuesParser::new(Right::ALL.map(Right::name)).try_map(find)
}
