//! Chooses the period and the session of an import.
//!
//! An import stays in the period in which it began. The default name of its session has that period, so the same file
//! can be imported into several periods, and again after the namespace was cleared:
//!
//! ```text
//! import-HASH[-COLUMNS] at START after REVISION in namespace ID
//! ```
//!
//! `HASH` is that of the decompressed bytes. Versions before 0.8.0 took the compressed bytes. If a session has such a
//! name, it is used, so that their imports resume and do not count again.
//!
//! A command without `--at`, or with a time such as `1d`, means another period later. So before it begins a new
//! session, it looks for an unfinished one of the same file. A finished one gets a note: the command may be a retry,
//! or the file may be the same in each period.

use crate::commands::namespace::{is_at_relative, session_name};
use crate::commands::session;
use crate::output::periods;
use crate::requests::periods::{Retention, at_option, selected_namespace};
use crate::warn;
use anyhow::bail;
use dkc::client::blocking::Client;
use dkc::client::{Calendar, ClientError, Namespace};
use dkc::types::error::ErrorCode;
use dkc::types::ids::UnixSeconds;
use dkc::wire::client::NamedState;

/// Where the name of a session comes from.
#[derive(Clone, Copy)]
pub(super) enum Naming<'a> {
    /// From `--session`.
    Given(&'a str),
    /// From the content of the file and the selected columns.
    Content(&'a ContentNames),
}

/// The starts of the default session names of a file.
pub(super) struct ContentNames {
    pub(super) decompressed: String,
    /// That of versions before 0.8.0, if the file is compressed.
    pub(super) compressed: Option<String>,
}

/// How the period of an import was chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PeriodChoice {
    Present,
    /// A length of time before now.
    Relative,
    Absolute,
}

impl PeriodChoice {
    /// The choice of the command line.
    pub(super) fn of_options(client: &Client) -> PeriodChoice {
        match client.scope().at {
            None => PeriodChoice::Present,
            Some(_) if is_at_relative() => PeriodChoice::Relative,
            Some(_) => PeriodChoice::Absolute,
        }
    }
}

/// Selects the period of an import, and returns the name of its session.
///
/// # Errors
/// Those of the cluster. Also if it is not clear whether the command should resume an import in another period.
pub(super) fn select(client: &mut Client, naming: Naming<'_>, choice: PeriodChoice) -> anyhow::Result<String> {
    let namespace = selected_namespace(client)?.unwrap_or_default();
    let mut period = None;
    if let Some(retention) = Retention::of(client, &namespace)? {
        let mut start = retention.start_of(client.scope().at.unwrap_or(retention.periods.start(retention.present)));
        if let (Naming::Content(names), false) = (naming, choice == PeriodChoice::Absolute) {
            let mut earlier = earlier_imports(client, &namespace, &names.decompressed)?;
            if let Some(compressed) = &names.compressed {
                let older = earlier_imports(client, &namespace, compressed)?;
                earlier.retain(|import| older.iter().all(|older| older.period != import.period));
                earlier.extend(older);
            }
            earlier.retain(|import| import.is_complete || !retention.has_expired(import.period));
            start = period_to_use(start, choice, &earlier, retention.calendar.as_ref())?;
            note_repetition(start, &earlier, retention.calendar.as_ref());
        }
        client.select(namespace.at(start.0));
        period = Some(start);
    }
    Ok(match naming {
        Naming::Given(name) => session_name(client, name),
        Naming::Content(names) => choose_name(client, &namespace, names, period)?,
    })
}

/// The name from the compressed bytes if a session has it, or else the name from the decompressed bytes.
fn choose_name(
    client: &mut Client,
    namespace: &Namespace,
    names: &ContentNames,
    period: Option<UnixSeconds>,
) -> anyhow::Result<String> {
    let name = default_name(client, namespace, &names.decompressed, period);
    let Some(compressed) = &names.compressed else { return Ok(name) };
    let older_name = default_name(client, namespace, compressed, period);
    match session::exists(client, older_name.as_bytes()) {
        Ok(exists) => Ok(if exists { older_name } else { name }),
        // Format level 0 cannot list names. The older name may exist, and is still found after an upgrade.
        Err(error) if error.downcast_ref().and_then(ClientError::code) == Some(ErrorCode::Unsupported) => {
            warn(
                "until this cluster is upgraded and finalized, a file is counted again if it is compressed differently",
            );
            Ok(older_name)
        }
        Err(error) => Err(error),
    }
}

/// Released versions made the same names. With other ones, their imports would count again.
fn default_name(client: &Client, namespace: &Namespace, content: &str, period: Option<UnixSeconds>) -> String {
    let at = period.map_or_else(String::new, |start| format!(" at {start}"));
    let after = if namespace.cleared.0 > 0 { format!(" after {}", namespace.cleared) } else { String::new() };
    session_name(client, &format!("{content}{at}{after}"))
}

struct EarlierImport {
    period: UnixSeconds,
    is_complete: bool,
}

/// The imports of the same content into the namespace, since it was last cleared.
fn earlier_imports(client: &mut Client, namespace: &Namespace, content: &str) -> anyhow::Result<Vec<EarlierImport>> {
    let prefix = format!("{content} at ");
    let sessions = session::with_prefix(client, prefix.as_bytes())?;
    let imports = sessions.iter().filter_map(|session| {
        let name = str::from_utf8(&session.name).ok()?;
        let period = UnixSeconds(name.strip_prefix(&prefix)?.split(' ').next()?.parse().ok()?);
        let is_complete = session.state == NamedState::Complete;
        (name == default_name(client, namespace, content, Some(period)))
            .then_some(EarlierImport { period, is_complete })
    });
    Ok(imports.collect())
}

/// The period of an unfinished import that the command resumes, or else the one that it has `selected`.
fn period_to_use(
    selected: UnixSeconds,
    choice: PeriodChoice,
    earlier: &[EarlierImport],
    calendar: Option<&Calendar>,
) -> anyhow::Result<UnixSeconds> {
    if earlier.iter().any(|import| import.period == selected) {
        return Ok(selected);
    }
    // Without --at, only the last import can be the one that this command began.
    let candidates = earlier.iter().filter(|import| choice == PeriodChoice::Present || !import.is_complete);
    let Some(&EarlierImport { period, is_complete: false }) = candidates.max_by_key(|import| import.period) else {
        return Ok(selected);
    };
    let shown = |start| periods::start(start, calendar);
    let unfinished = format!("an import of this file into the period since {} is unfinished", shown(period));
    let instead = format!("to import it into the period since {}, use {}", shown(selected), at_option(selected));
    if choice == PeriodChoice::Relative {
        bail!("nothing was counted: {unfinished}; to resume it, use {}; {instead}", at_option(period));
    }
    warn(&format!("{unfinished}, and is resumed there; {instead}"));
    Ok(period)
}

/// Says so if a new import into the `selected` period repeats one that was finished in an earlier period.
fn note_repetition(selected: UnixSeconds, earlier: &[EarlierImport], calendar: Option<&Calendar>) {
    if earlier.iter().any(|import| import.period == selected) {
        return;
    }
    let finished = earlier.iter().filter(|import| import.is_complete && import.period < selected);
    let Some(last) = finished.map(|import| import.period).max() else { return };
    let [last, selected] = [last, selected].map(|start| periods::start(start, calendar));
    warn(&format!(
        "this file was already imported into the period since {last}, and is now counted again in the period since \
         {selected}; a job that may be retried needs --at with a date, or --session"
    ));
}
