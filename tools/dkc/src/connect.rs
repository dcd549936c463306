//! How `dkc` connects: servers, credentials, and the operator's key.

use crate::args::{Args, Cluster, Command, KeyArgs, UsageError};
use crate::{endpoints, warn};
use anyhow::{Context, anyhow};
use clap::ArgMatches;
use clap::parser::ValueSource;
use dkc::client::blocking::Client;
use dkc::client::{Credentials, Options, parse_endpoint};
use dkc::types::operator::OperatorKey;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

/// The variable with the operator's key, or with the name of the file that has it.
const KEY_VARIABLE: &str = "DKC_OPERATOR_KEY";

/// The client's options, from the command line, the environment and the credentials file.
///
/// # Errors
/// The credentials cannot be read.
pub(crate) fn options(args: &Args, matches: &ArgMatches) -> anyhow::Result<Options> {
    let options = Options::new(&args.endpoints).timeout(args.timeout).top_parts(false);
    let Some(path) = &args.credentials else { return Ok(options) };
    let credentials = Credentials::read(path)?;
    endpoints::note_credentials(path, &credentials);
    let mut options = options.credentials(&credentials).with_context(|| path.display().to_string())?;
    if matches.value_source("endpoints") == Some(ValueSource::DefaultValue) && !credentials.endpoints.is_empty() {
        let endpoints: Result<Vec<_>, _> = credentials.endpoints.iter().map(|text| parse_endpoint(text)).collect();
        options = options.with_endpoints(&endpoints.map_err(|why| anyhow!("{}: `endpoints`: {why}", path.display()))?);
    }
    Ok(options)
}

/// A client that reports outages and refusals while it retries.
pub(crate) fn client(options: &Options) -> Client {
    let mut client = Client::with_options(options);
    let timeout = client.timeout();
    client.tell_outages(move |reason| warn(&format!("no server has replied yet: {reason}; trying for {timeout:?}")));
    client.tell_refusals(move |reason| warn(&format!("refused for now: {reason}; trying for {timeout:?}")));
    client
}

/// Logs in with the operator's key, if there is one, and the command needs a login that the credentials lack.
///
/// # Errors
/// The key cannot be read.
pub(crate) fn with_operator_login(
    options: Options,
    command: Option<&Command>,
    matches: &ArgMatches,
) -> anyhow::Result<Options> {
    // Users and changes of quotas need a login, also on an open port.
    let needs_login = match command {
        Some(Command::Backup(_) | Command::Restore(_) | Command::User(_)) => true,
        Some(Command::Cluster(Cluster::Set { settings, .. })) => !settings.memory_quotas.is_empty(),
        _ => false,
    };
    if options.login().is_some() || (options.ca().is_none() && !needs_login) {
        return Ok(options);
    }
    Ok(match given_key(key_flag(matches))? {
        Some(key) => options.token(key.into()),
        None => options,
    })
}

/// The value of `--operator-key`, which only some commands have.
fn key_flag(matches: &ArgMatches) -> Option<&Path> {
    let own = matches.try_get_one::<PathBuf>("operator_key").ok().flatten();
    own.map(PathBuf::as_path).or_else(|| key_flag(matches.subcommand()?.1))
}

/// The key to send with a change of the cluster. A user who is logged in needs none: the server checks the user's
/// rights.
///
/// # Errors
/// There is neither a key nor a login, or the key cannot be read.
pub(crate) fn operator_key(options: &Options, args: &KeyArgs) -> anyhow::Result<OperatorKey> {
    let missing = || {
        UsageError(format!(
            "changes need an admin; run `dkc-server credentials > FILE` on a node, then give --credentials FILE. Or \
             run `dkc-server operator-key > FILE`, then give --operator-key FILE or set {KEY_VARIABLE}"
        ))
    };
    let key = given_key(args.operator_key.as_deref())?;
    Ok(key.or(options.login().map(|_| OperatorKey(0))).ok_or_else(missing)?)
}

/// The operator's key from this file, or else from the environment.
fn given_key(file: Option<&Path>) -> anyhow::Result<Option<OperatorKey>> {
    if let Some(path) = file {
        if path.to_str().is_some_and(|text| text.parse::<OperatorKey>().is_ok()) {
            let text = "--operator-key takes the name of a file: other users can see the arguments of a program";
            return Err(UsageError(text.to_owned()).into());
        }
        return read_key(path)
            .map(Some)
            .with_context(|| format!("cannot read the operator's key from {}", path.display()));
    }
    let Some(value) = std::env::var_os(KEY_VARIABLE).filter(|value| !value.is_empty()) else { return Ok(None) };
    match value.to_str().and_then(|text| text.trim().parse().ok()) {
        Some(key) => Ok(Some(key)),
        // The message leaves the value out: it may be a key with a typo.
        None => read_key(value.as_ref())
            .map(Some)
            .with_context(|| format!("{KEY_VARIABLE} has no key, and no readable file with one")),
    }
}

/// Reads a key. The login and each change need it, but a pipe gives it only once, so the key of a pipe is kept. A file
/// is read again: it may get a new key while the prompt runs.
fn read_key(path: &Path) -> anyhow::Result<OperatorKey> {
    static FROM_PIPES: Mutex<BTreeMap<PathBuf, OperatorKey>> = Mutex::new(BTreeMap::new());
    let mut from_pipes = FROM_PIPES.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(key) = from_pipes.get(path) {
        return Ok(*key);
    }
    let key = std::fs::read_to_string(path)?.trim().parse()?;
    if !path.is_file() {
        from_pipes.insert(path.to_owned(), key);
    }
    Ok(key)
}
