//! Chooses the period and the session of an import.
//!
//! An import stays in the period in which it began. The default name of its session has that period, so the same file
//! can be imported into several periods, and again after the namespace was cleared:
//!
//! ```text
//! import-HASH[-COLUMNS] at START after REVISION in namespace ID
//! ```
//!
//! Released versions made the same names; with other ones, their imports would count again. `HASH` is that of the
//! decompressed bytes. Versions before 0.8.0 took the compressed bytes, and if a session has such a name, it is used.
//!
//! A command without `--at`, or with a time such as `1d`, means another period later. So before it begins a new
//! session, it looks for one of the same file in another period. It resumes an unfinished one. After a finished one it
//! is refused, because the command may be a retry.

use super::file::{CheckedFile, Content};
use super::refusal;
use crate::commands::namespace::{is_at_relative, session_name};
use crate::commands::session;
use crate::count::report::forget_command;
use crate::output::periods;
use crate::requests::periods::{Retention, at_option, selected_namespace};
use crate::warn;
use anyhow::bail;
use dkc::client::blocking::Client;
use dkc::client::{Calendar, Namespace};
use dkc::types::ids::UnixSeconds;
use dkc::wire::client::NamedState;

/// Where the name of a session comes from.
#[derive(Clone, Copy)]
pub(super) enum Naming<'a> {
    /// From `--session`.
    Given(&'a str),
    /// From the content of the file and the selected columns.
    Content(&'a CheckedFile),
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

/// An import of the same file into the namespace, since that was last cleared.
struct EarlierImport {
    name: String,
    period: Option<UnixSeconds>,
    has_same_columns: bool,
    is_finished: bool,
}

/// Selects the period of an import, and returns the name of its session.
///
/// # Errors
/// Those of the cluster. Also if the import may repeat another one of the same file.
pub(super) fn select(client: &mut Client, naming: Naming<'_>, choice: PeriodChoice) -> anyhow::Result<String> {
    let namespace = selected_namespace(client)?.unwrap_or_default();
    let retention = Retention::of(client, &namespace)?;
    let start = |kept: &Retention| kept.start_of(client.scope().at.unwrap_or(kept.periods.start(kept.present)));
    let mut period = retention.as_ref().map(start);
    let name = match naming {
        Naming::Given(name) => session_name(client, name),
        Naming::Content(file) => {
            let may_move = period.is_some() && choice != PeriodChoice::Absolute;
            let mut earlier = earlier_imports(client, &namespace, file, may_move)?;
            let has_expired = |start| retention.as_ref().is_some_and(|kept| kept.has_expired(start));
            earlier.retain(|import| import.period == period || may_move);
            earlier.retain(|import| import.is_finished || !import.period.is_some_and(has_expired));
            let (earlier, others): (Vec<_>, Vec<_>) = earlier.into_iter().partition(|import| import.has_same_columns);
            if let (Some(selected), Some(kept), true) = (period, &retention, may_move) {
                period = Some(period_to_use(selected, choice, &earlier, kept.calendar.as_ref())?);
            }

            match (
                earlier.into_iter().rfind(|import| import.period == period),
                others.iter().find(|it| !it.is_finished),
            ) {
                (Some(import), _) => import.name,
                // Another version may have found other columns with the same options.
                (None, Some(other)) => {
                    return Err(refusal(format!(
                        "an import of this file with other columns is unfinished; finish it with the options and the \
                         version of dkc that began it, or give it up and keep its counts: {}",
                        forget_command(&other.name)
                    )));
                }
                (None, None) => {
                    default_name(client, &namespace, &(stem(file.decompressed) + &file.session_suffix()), period)
                }
            }
        }
    };
    if let Some(start) = period {
        client.select(namespace.at(start.0));
    }
    Ok(name)
}

/// How the default names for a content begin.
fn stem(content: Content) -> String {
    format!("import-{:032x}", content.hash)
}

pub(super) fn default_name(client: &Client, namespace: &Namespace, start: &str, period: Option<UnixSeconds>) -> String {
    let at = period.map_or_else(String::new, |start| format!(" at {start}"));
    let after = if namespace.cleared.0 > 0 { format!(" after {}", namespace.cleared) } else { String::new() };
    session_name(client, &format!("{start}{at}{after}"))
}

/// Lists the earlier imports. Those that are named after the compressed bytes come last.
fn earlier_imports(
    client: &mut Client,
    namespace: &Namespace,
    file: &CheckedFile,
    may_move: bool,
) -> anyhow::Result<Vec<EarlierImport>> {
    let is_compressed = file.content != file.decompressed;
    // In the other cases, the import finds its own session by its name.
    let list = if may_move || is_compressed { session::with_prefix } else { session::with_prefix_if_permitted };
    let mut imports = Vec::new();
    for stem in [file.decompressed].into_iter().chain(is_compressed.then_some(file.content)).map(stem) {
        for session in list(client, &stem.as_bytes()[..stem.len() - 1])? {
            let name = String::from_utf8_lossy(&session.name).into_owned();
            let mut words = name.split(' ');
            let start = words.next().unwrap_or_default();
            let period =
                words.next().filter(|word| *word == "at").and_then(|_| words.next()?.parse().ok()).map(UnixSeconds);
            if let Some(suffix) = start.strip_prefix(&stem)
                && name == default_name(client, namespace, start, period)
            {
                let has_same_columns = suffix == file.session_suffix();
                let is_finished = session.state == NamedState::Complete;
                imports.push(EarlierImport { name, period, has_same_columns, is_finished });
            }
        }
    }
    Ok(imports)
}

/// The period of an unfinished import that the command resumes, or else the one that it has `selected`.
fn period_to_use(
    selected: UnixSeconds,
    choice: PeriodChoice,
    earlier: &[EarlierImport],
    calendar: Option<&Calendar>,
) -> anyhow::Result<UnixSeconds> {
    let imports = || earlier.iter().filter_map(|import| Some((import.period?, import.is_finished)));
    if imports().any(|(period, _)| period == selected) {
        return Ok(selected);
    }
    let shown = |start| periods::start(start, calendar);
    let instead = format!("to import it into the period since {}, use {}", shown(selected), at_option(selected));

    // Without --at, only the last import can be the one that this command began.
    let candidates = imports().filter(|(_, is_finished)| choice == PeriodChoice::Present || !is_finished);
    if let Some((period, false)) = candidates.max_by_key(|(period, _)| *period) {
        let unfinished = format!("an import of this file into the period since {} is unfinished", shown(period));
        if choice == PeriodChoice::Relative {
            bail!("{unfinished}; to resume it, use {}; {instead}", at_option(period));
        }
        warn(&format!("{unfinished}, and is resumed there; {instead}"));
        return Ok(period);
    }
    match imports().map(|(period, _)| period).filter(|period| *period < selected).max() {
        Some(last) => {
            Err(refusal(format!("this file was already imported into the period since {}; {instead}", shown(last))))
        }
        None => Ok(selected),
    }
}
