//! Arguments of `dkc user`.

use clap::Subcommand;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use dkc::types::user::{Right, check_user_name};

const CREATE_HELP: &str = "\
Rights:
  monitor  status and metrics; no keys
  read     get, top, list, export
  count    also increments, deletes of keys, and sessions
  manage   also creating, changing, clearing and dropping namespaces
  admin    everything, including monitor, users, nodes and settings

Examples:
  dkc user create web --may count --namespace views > web.pem
  dkc user create shop --may manage --namespace 'shop:*' > shop.pem
  dkc user create prometheus --may monitor > prometheus.pem";

/// Commands for users. They need the credentials of an admin, also on loopback.
#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// Create a user, and print its credentials file
    ///
    /// The file has the user's token, which the cluster does not keep. To change a token or rights, create another
    /// user, move the clients to it, and drop the old one. If some nodes do not confirm the new user, the file is still
    /// printed, and the exit code is 5. CSV output: name, token.
    #[command(after_long_help = CREATE_HELP)]
    Create {
        /// Its name
        #[arg(value_parser = parse_user)]
        name: String,
        /// A right; may be repeated
        #[arg(long, required = true, value_name = "RIGHT", value_delimiter = ',', value_parser = right_parser())]
        may: Vec<Right>,
        /// Limit read, count and manage to this namespace; may be repeated. A * at the end matches any ending. If it is
        /// the user's only namespace, a Redis login selects it
        #[arg(short = 'n', long, value_name = "NAME")]
        namespace: Vec<String>,
        /// Limit them to the default namespace, or add that one to --namespace
        #[arg(long)]
        default_namespace: bool,
    },
    /// Print the users and their rights
    ///
    /// CSV output has one line per user: name, rights, `all` or `some` namespaces, whether the default namespace is
    /// included, and then the other namespaces.
    List,
    /// Drop a user, and close its connections
    ///
    /// Exit code 0 means that no node accepts its token any more, also not after a restart. With exit code 5 some nodes
    /// may still accept it; run the command again with --if-exists.
    ///
    /// The built-in user `operator` gets a new token instead, which `dkc-server credentials` prints.
    Drop {
        /// Its name
        #[arg(value_parser = parse_user)]
        name: String,
        /// Succeed if there is no such user, once all nodes have confirmed that
        #[arg(long)]
        if_exists: bool,
    },
}

fn parse_user(text: &str) -> Result<String, String> {
    check_user_name(text).map(|()| text.to_owned())
}

fn right_parser() -> impl TypedValueParser<Value = Right> {
    let find = |name: String| Right::ALL.into_iter().find(|right| right.name() == name).ok_or("no such right");
    PossibleValuesParser::new(Right::ALL.map(Right::name)).try_map(find)
}
