//! `dkc user`: creates, changes, lists and drops users.

mod home;
mod set;

use crate::args::{Format, UsageError, UserCommand};
use crate::output::keys::escape;
use crate::output::{csv_field, shell};
use crate::{EXIT_OTHER, EXIT_UNKNOWN, warn};
use anyhow::Context;
use dkc::client::blocking::Client;
use dkc::client::{Credentials, Metering, Namespace};
use dkc::output_file::print_secret;
use dkc::types::ids::{NodeNumber, Revision};
use dkc::types::user::{NamespaceFilter, OPERATOR, Right, Rights, Token, User};
use dkc::wire::calls::users::{CreateUser, DropUser, ListUsers};
use rustix::rand::{GetRandomFlags, getrandom};
use serde_json::{Value, json};
use std::io::{self, Write};

/// Runs `dkc user`. Returns the exit code.
///
/// # Errors
/// Those of the cluster and of standard output.
pub(crate) fn run(
    client: &mut Client,
    out: &mut impl Write,
    format: Format,
    command: &UserCommand,
) -> anyhow::Result<u8> {
    match command {
        UserCommand::Create { name, may, namespace, default_namespace, home } => {
            let rights = rights_of(may, namespace, *default_namespace)?;
            let user = home::user_with(name, rights, home.as_deref())?;
            create(client, out, format, user, home.is_some())
        }
        UserCommand::Set(args) => set::run(client, args),
        UserCommand::List => {
            let operator = User { name: OPERATOR.into(), rights: Rights::of(Right::Admin), ..User::default() };
            let mut users = client.call(ListUsers::default())?.users;
            users.insert(0, operator);
            write_users(out, format, &users)?;
            Ok(0)
        }
        UserCommand::Drop { name, if_exists } => drop_user(client, name, *if_exists),
    }
}

fn rights_of(may: &[Right], patterns: &[String], has_default: bool) -> Result<Rights, UsageError> {
    let may = Right::ALL.into_iter().filter(|right| may.contains(right)).collect();
    let filter = NamespaceFilter { patterns: patterns.to_vec(), has_default };
    let rights = Rights { may, namespaces: (has_default || !patterns.is_empty()).then_some(filter) };
    rights.check().map_err(UsageError)?;
    Ok(rights)
}

/// Creates a user, and prints its credentials file. Returns the exit code.
fn create(
    client: &mut Client,
    out: &mut impl Write,
    format: Format,
    user: User,
    names_home: bool,
) -> anyhow::Result<u8> {
    let Some(ca) = client.options().ca().map(str::to_owned) else {
        let text =
            "this needs --credentials of an admin; on a node of the cluster, `dkc-server credentials` prints them";
        return Err(UsageError(text.into()).into());
    };

    // The token is drawn here. The cluster gets only its hash.
    let mut secret = [0; 16];
    // The kernel fills a request of this size in one piece.
    getrandom(&mut secret, GetRandomFlags::empty()).context("cannot draw a random token")?;
    let mut token = Token { revision: Revision(0), secret: u128::from_le_bytes(secret) };
    let home = user.home().map(|namespace| escape(namespace.as_bytes()));
    let name = &user.name.clone();
    let user = User { hash: token.hash(), ..user };

    let existing = client.call(ListUsers::default())?;
    // A name that is taken has a better error.
    if !names_home && existing.revision_of(name).is_none() {
        home::refuse_if_ambiguous(client, &user, &existing.users)?;
    }
    let last_drop = existing.last_drop;
    let unmatched = unmatched_patterns(client, &user.rights)?;
    let redo = || format!("run `dkc user drop --if-exists {name}`, and create the user again");
    let changed = client.call(CreateUser { user, last_drop }).map_err(|error| match error.may_be_done() {
        true => anyhow::Error::from(error)
            .context(format!("the user may exist, without a token that anybody knows; {}", redo())),
        false => error.into(),
    })?;

    token.revision = changed.revision;
    let credentials =
        Credentials::new(ca).with_login(name, token).with_endpoints(client.options().endpoints().to_vec());
    // Also a closed pipe is a failure here, because the token cannot be printed again.
    write_credentials(out, format, &credentials)
        .map_err(|error| anyhow::anyhow!("{error}"))
        .with_context(|| format!("the user was created, but its token is lost; {}", redo()))?;
    warn_of_unmatched(&unmatched);
    if let Some(namespace) = home {
        warn_of_home(name, &format!("the namespace {namespace}"));
    }

    if changed.unconfirmed.is_empty() {
        return Ok(0);
    }
    let nodes = nodes(&changed.unconfirmed);
    warn(&format!("user {name} was created, but there is no confirmation from {nodes}; it can log in there later"));
    Ok(EXIT_UNKNOWN)
}

fn warn_of_home(name: &str, namespace: &str) {
    warn(&format!("a Redis login as {name} selects {namespace}: its strings and token buckets live there"));
}

fn warn_of_unmatched(patterns: &[String]) {
    for pattern in patterns {
        let exception = match Metering::parent_name(pattern.as_bytes()) {
            Some(_) => ", but limits and top-ups have the permissions of their metered namespace",
            None => "",
        };
        warn(&format!(
            "no namespace matches {pattern} yet; the permissions apply to those that are created later{exception}"
        ));
    }
}

/// The patterns that match no namespace, escaped. A typo would otherwise look like success.
///
/// # Errors
/// A pattern names a companion without its metered namespace, and so could never grant anything.
fn unmatched_patterns(client: &mut Client, rights: &Rights) -> Result<Vec<String>, UsageError> {
    let Some(filter) = &rights.namespaces else { return Ok(Vec::new()) };
    // A warning must not fail its command.
    let Ok(namespaces) = client.namespaces() else { return Ok(Vec::new()) };
    let is_covered = |one: &Namespace| filter.matches(Some(one.owner_name()));
    if let Some(companion) = namespaces.iter().find(|one| filter.patterns.contains(&one.name) && !is_covered(one)) {
        return Err(UsageError(format!(
            "{} has the permissions of its metered namespace; to let a user change limits and top-ups, use `--may bill {}`",
            escape(companion.name.as_bytes()),
            shell::namespace_option(companion.owner_name())
        )));
    }
    let is_unmatched = |pattern: &&String| {
        let only = NamespaceFilter { patterns: vec![(*pattern).clone()], has_default: false };
        !namespaces.iter().any(|one| only.matches(Some(&one.name)) && is_covered(one))
    };
    Ok(filter.patterns.iter().filter(is_unmatched).map(|pattern| escape(pattern.as_bytes())).collect())
}

fn write_credentials(out: &mut impl Write, format: Format, credentials: &Credentials) -> io::Result<()> {
    let Credentials { user, token, endpoints, ca, .. } = credentials;
    let user = user.as_deref().unwrap_or_default();
    let token = token.map(|token| token.to_string()).unwrap_or_default();
    out.flush()?;
    print_secret(&match format {
        Format::Text => credentials.to_text(),
        Format::Json => format!("{}\n", json!({"user": user, "token": token, "endpoints": endpoints, "ca": ca})),
        Format::Csv => format!("{},{token}\n", csv_field(user)),
    })
}

fn drop_user(client: &mut Client, name: &str, if_exists: bool) -> anyhow::Result<u8> {
    let revision = client.call(ListUsers::default())?.revision_of(name);
    // Without such a user nothing is dropped, but the reply still says which nodes lack an earlier drop.
    let changed = client.call(DropUser { name: name.into(), revision: revision.unwrap_or_default() })?;
    if name == OPERATOR {
        warn("the operator has a new token; on a node of the cluster, `dkc-server credentials` prints it");
    }
    if !changed.unconfirmed.is_empty() {
        let nodes = nodes(&changed.unconfirmed);
        warn(&format!(
            "there is no confirmation from {nodes}, where the token of {name} may still work; when `dkc status` shows \
             all nodes, run `dkc user drop --if-exists {name}`"
        ));
        return Ok(EXIT_UNKNOWN);
    }
    if revision.is_none() && !if_exists {
        warn(&format!("there is no user {name}; `dkc user list` shows all users"));
        return Ok(EXIT_OTHER);
    }
    Ok(0)
}

fn nodes(numbers: &[NodeNumber]) -> String {
    let list: Vec<String> = numbers.iter().map(NodeNumber::to_string).collect();
    format!("{} {}", if list.len() == 1 { "node" } else { "nodes" }, list.join(", "))
}

fn write_users(out: &mut impl Write, format: Format, users: &[User]) -> io::Result<()> {
    if format == Format::Json {
        return writeln!(out, "{}", users.iter().map(json_of).collect::<Value>());
    }
    for user @ User { name, rights, .. } in users {
        let may: Vec<&str> = rights.may.iter().map(|right| right.name()).collect();
        let patterns = rights.namespaces.iter().flat_map(|filter| &filter.patterns).map(|one| escape(one.as_bytes()));
        let has_default = rights.namespaces.as_ref().is_none_or(|filter| filter.has_default);
        if format == Format::Csv {
            let extent = if rights.namespaces.is_none() { "all" } else { "some" };
            write!(out, "{},{},{extent},{has_default}", csv_field(name), may.join(" "))?;
            patterns.into_iter().try_for_each(|pattern| write!(out, ",{}", csv_field(&pattern)))?;
            writeln!(out)?;
            continue;
        }
        write!(out, "{name}\t{}", may.join(", "))?;
        if rights.namespaces.is_some() {
            let mut places: Vec<String> = patterns.collect();
            places.extend(has_default.then(|| "the default namespace".to_owned()));
            write!(out, "\tin {}", places.join(", "))?;
        }
        if let Some(home) = user.home() {
            write!(out, "\thome {}", escape(home.as_bytes()))?;
        }
        writeln!(out, "{}", if name == OPERATOR { "\tbuilt in" } else { "" })?;
    }
    Ok(())
}

/// `namespaces` is null for a user without limits, and `home` is null for the default namespace.
fn json_of(user @ User { name, rights, .. }: &User) -> Value {
    json!({
        "name": name,
        "may": rights.may.iter().map(|right| right.name()).collect::<Vec<_>>(),
        "namespaces": rights.namespaces.as_ref().map(|filter| &filter.patterns),
        "default_namespace": rights.namespaces.as_ref().is_none_or(|filter| filter.has_default),
        "home": user.home(),
    })
}
