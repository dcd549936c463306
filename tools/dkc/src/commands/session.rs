//! `dkc session`: lists and forgets the names of sessions. The cluster remembers each name until it is told to forget
//! it.

use crate::args::{Format, UsageError};
use crate::commands::change::failed_after;
use crate::commands::namespace;
use crate::output::keys::{escape, unescape};
use crate::output::{add_bytes, csv_field, shell};
use crate::{EXIT_OTHER, warn};
use anyhow::bail;
use dkc::client::blocking::Client;
use dkc::client::core::{Answer, Op};
use dkc::client::{ClientError, Namespace};
use dkc::types::error::ErrorCode;
use dkc::types::limits::{SESSION_NAME_BYTES_MAX, SESSIONS_LISTED_MAX};
use dkc::types::session::{SESSION_NAMESPACE_MARK, namespace_of_session};
use dkc::wire::client::{NamedSession, NamedState};
use indicatif::{HumanCount, HumanDuration};
use serde_json::json;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

/// Reads a session name from an argument, which may be in escaped form.
pub(crate) fn name_of(argument: &OsStr, escaped: bool) -> Result<Vec<u8>, UsageError> {
    let name = if escaped { unescape(argument.as_bytes())? } else { argument.as_bytes().to_vec() };
    match name.len() {
        1..=SESSION_NAME_BYTES_MAX => Ok(name),
        length => {
            Err(UsageError(format!("a session name must have 1 to {SESSION_NAME_BYTES_MAX} bytes, not {length}")))
        }
    }
}

/// Splits a session name into what its user has chosen, and the name of its namespace if that is among `namespaces`.
fn split<'a>(name: &'a [u8], namespaces: &'a [Namespace]) -> (&'a [u8], Option<&'a str>) {
    let own = namespaces.iter().find(|one| one.id == namespace_of_session(name));
    let stem = |one: &'a Namespace| {
        Some((name.strip_suffix(format!("{SESSION_NAMESPACE_MARK}{}", one.id).as_bytes())?, Some(&*one.name)))
    };
    own.and_then(stem).unwrap_or((name, None))
}

/// A session name for messages: with the name of its namespace instead of the number.
pub(crate) fn describe(name: &[u8], namespaces: &[Namespace]) -> String {
    match split(name, namespaces) {
        (stem, Some(namespace)) => format!("{} in namespace {}", escape(stem), escape(namespace.as_bytes())),
        (name, None) => escape(name).to_string(),
    }
}

/// The commands that forget names, for messages: one for each namespace.
pub(crate) fn forget_command<'a>(names: impl Iterator<Item = &'a [u8]>, namespaces: &'a [Namespace]) -> String {
    let mut commands = BTreeMap::<_, String>::new();
    for (stem, namespace) in names.map(|name| split(name, namespaces)) {
        let option = namespace.map(|name| format!(" {}", shell::namespace_option(name))).unwrap_or_default();
        let dashes = if stem.starts_with(b"-") { " --" } else { "" };
        let command = commands.entry(namespace).or_insert_with(|| format!("dkc{option} session forget{dashes}"));
        *command += &format!(" {}", shell::quote(&String::from_utf8_lossy(stem)));
    }
    Vec::from_iter(commands.into_values()).join("; ")
}

/// Prints all names after `after`.
///
/// # Errors
/// Those of the cluster and of standard output.
pub(crate) fn list(
    client: &mut Client,
    out: &mut impl Write,
    format: Format,
    mut after: Vec<u8>,
) -> anyhow::Result<()> {
    loop {
        let op = Op::ListSessions { after: after.clone(), limit: SESSIONS_LISTED_MAX as u32 };
        let Answer::Sessions(list) = client.call(op)? else { bail!("unexpected reply from the server") };
        list.names.iter().try_for_each(|session| write_session(out, format, session))?;
        match list.names.last() {
            // Only continue if the names advance, so that a faulty server cannot cause an endless loop.
            Some(last) if !list.last && last.name > after => after.clone_from(&last.name),
            _ => {
                out.flush()?;
                let are = if list.open == 1 { "session is" } else { "sessions are" };
                let open = HumanCount(list.open);
                let most = HumanCount(list.open_max);
                warn(&format!("{open} {are} open, with and without names; the maximum is {most}"));
                return Ok(());
            }
        }
    }
}

/// The sessions whose names begin with `prefix` and are longer.
///
/// # Errors
/// Those of the cluster.
pub(crate) fn with_prefix(client: &mut Client, prefix: &[u8]) -> Result<Vec<NamedSession>, ClientError> {
    let mut found = Vec::new();
    let mut after = prefix.to_vec();
    loop {
        let op = Op::ListSessions { after: after.clone(), limit: SESSIONS_LISTED_MAX as u32 };
        let Answer::Sessions(list) = client.call(op)? else {
            return Err(ClientError::Protocol { reason: "unexpected reply to a list of sessions".to_owned() });
        };
        found.extend(list.names.iter().filter(|session| session.name.starts_with(prefix)).cloned());
        match list.names.last() {
            Some(last) if !list.last && last.name > after && last.name.starts_with(prefix) => {
                after.clone_from(&last.name);
            }
            _ => return Ok(found),
        }
    }
}

/// Like [`with_prefix`], but finds nothing if the user may not list sessions.
///
/// # Errors
/// The other errors of the cluster.
pub(crate) fn with_prefix_if_permitted(client: &mut Client, prefix: &[u8]) -> Result<Vec<NamedSession>, ClientError> {
    match with_prefix(client, prefix) {
        Err(error) if error.code() == Some(ErrorCode::Forbidden) => Ok(Vec::new()),
        result => result,
    }
}

fn write_session(out: &mut impl Write, format: Format, session: &NamedSession) -> io::Result<()> {
    let NamedSession { name, progress, state, age_micros } = session;
    let age = Duration::from_micros(*age_micros);
    let word = match state {
        NamedState::Open => "open",
        NamedState::Closed => "closed",
        NamedState::Complete => "complete",
        NamedState::Expired => "expired",
    };
    match format {
        Format::Text if *state == NamedState::Open => {
            writeln!(out, "{}\t{word}, since {}", escape(name), HumanDuration(age))
        }
        Format::Text => writeln!(out, "{}\t{word}", escape(name)),
        Format::Csv => writeln!(out, "{},{word},{progress},{}", csv_field(&escape(name)), age.as_secs()),
        Format::Json => {
            let mut object = json!({"state": word, "requests": progress.0, "open_seconds": age.as_secs()});
            add_bytes(&mut object, "name", name);
            writeln!(out, "{object}")
        }
    }
}

/// Forgets names. Returns the exit code, which is not 0 if a name was unknown.
///
/// # Errors
/// Those of the cluster. The names before the failed one are forgotten.
pub(crate) fn forget(client: &mut Client, names: &[Vec<u8>]) -> anyhow::Result<u8> {
    let mut code = 0;
    let mut has_changed = false;
    for name in names {
        let result = client.call(Op::ForgetSession { name: name.clone() });
        match result.map_err(|error| failed_after(has_changed, error.into()))? {
            Answer::Forgotten { was_known: true } => has_changed = true,
            _ => {
                warn(&format!("no session has the name {}", describe(name, &namespace::met())));
                code = EXIT_OTHER;
            }
        }
    }
    Ok(code)
}
