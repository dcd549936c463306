//! `dkc restore --list`, `--abandon` and `--forget`: shows and ends the records that the cluster keeps of restores.

use crate::args::{Format, RestoreArgs};
use crate::commands::change::failed_after;
use crate::commands::session;
use crate::output::keys::escape;
use crate::output::{csv_field, shell};
use crate::requests::periods::at_option;
use crate::requests::restores;
use crate::warn;
use anyhow::{Context, ensure};
use dkc::backup::Prefer;
use dkc::client::blocking::Client;
use dkc::types::ids::UnixSeconds;
use dkc::types::session::{NamedSession, NamedState, RESTORE_NAME_PREFIX, restore_of_session};
use dkc::wire::calls::restores::{ChangeRestore, RestoreChange, RestoreMode, RestoreRecord, RestoreState};
use serde_json::json;
use std::collections::BTreeSet;
use std::io::Write;

/// Runs `dkc restore` without files. Returns the exit code.
///
/// # Errors
/// Those of the cluster and of standard output. Also if there is no such restore.
pub(crate) fn run(client: &mut Client, out: &mut impl Write, format: Format, args: &RestoreArgs) -> anyhow::Result<u8> {
    let mut records = restores::list(client)?.records;
    let find = |number: &u64| {
        let record = records.iter().find(|record| record.number == *number);
        record.with_context(|| format!("there is no restore {number}; `dkc restore --list` shows all"))
    };
    if let Some(record) = args.abandon.as_ref().map(find).transpose()? {
        ensure!(record.state != RestoreState::Finished, "restore {} has finished", record.number);
        client.control(ChangeRestore(record.id, RestoreChange::Abandon))?;
        warn(
            "the restore is abandoned; the keys that it has restored stay, and the last ones may lack their event ids",
        );
    }
    for (done, record) in args.forget.iter().map(find).collect::<anyhow::Result<Vec<_>>>()?.into_iter().enumerate() {
        let result = client.control(ChangeRestore(record.id, RestoreChange::Forget));
        result.map_err(|error| failed_after(done > 0, error.into()))?;
    }
    if args.list {
        let names = session::with_prefix(client, RESTORE_NAME_PREFIX.as_bytes())?;
        note_expired(&mut records, &names);
        records.iter().try_for_each(|record| write_record(out, format, record))?;
        out.flush()?;
        warn_of_unfinished(client, &records, &names)?;
    }
    Ok(0)
}

/// The command of a restore, without its mode. It names the period by its `start`, so it means the same at any time.
pub(crate) fn command(args: &RestoreArgs, start: Option<UnixSeconds>) -> String {
    let mut words = vec!["dkc restore".to_owned()];
    for file in &args.files {
        let name = file.display().to_string();
        words.push(if name == "-" { name } else { shell::quote_path(&name).into_owned() });
    }
    words.extend(args.scope.namespace.as_deref().map(shell::namespace_option));
    words.extend(start.map(at_option));

    // Bytes that are not text need the escaped form.
    let selected = || args.prefix.iter().map(|it| ("prefix", it)).chain(args.keys.iter().map(|it| ("key", it)));
    let escapes = !args.escaped && selected().any(|(_, it)| it.to_str().is_none());
    for (option, value) in selected() {
        let text =
            if escapes { escape(value.as_encoded_bytes()).to_string() } else { value.to_string_lossy().into_owned() };
        words.push(format!("--{option}={}", shell::quote(&text)));
    }
    words.extend((escapes || args.escaped).then(|| "--escaped".to_owned()));
    words.extend(args.prefer.map(|prefer| match prefer {
        Prefer::Complete => "--prefer complete".to_owned(),
        Prefer::Newest => "--prefer newest".to_owned(),
    }));
    words.extend(args.partial.then(|| "--partial".to_owned()));
    words.join(" ")
}

/// Marks the restores whose sessions have expired. It is unknown which of their requests were applied.
pub(crate) fn note_expired(records: &mut [RestoreRecord], names: &[NamedSession]) {
    let expired = names.iter().filter(|session| session.state == NamedState::Expired);
    let expired: BTreeSet<_> = expired.filter_map(|session| Some(restore_of_session(&session.name)?.0)).collect();
    for record in records.iter_mut().filter(|record| record.is_unfinished() && expired.contains(&record.id)) {
        record.state = RestoreState::Stranded;
    }
}

/// What can be done about an unfinished restore.
pub(crate) fn advice(RestoreRecord { number, state, mode, command, .. }: &RestoreRecord) -> String {
    let abandon = format!("abandon it with `dkc restore --abandon {number}`");
    match (state, mode) {
        (RestoreState::Stranded, RestoreMode::Empty | RestoreMode::Add) => abandon,
        _ => format!("wait for it, resume it with `{command}`, or {abandon}"),
    }
}

fn warn_of_unfinished(client: &mut Client, records: &[RestoreRecord], names: &[NamedSession]) -> anyhow::Result<()> {
    for record in records.iter().filter(|record| record.is_unfinished()) {
        warn(&format!("restore {} is unfinished; {}", record.number, advice(record)));
    }
    let lacks_record = |(id, _)| records.iter().all(|record| record.id != id);
    for NamedSession { name, .. } in names.iter().filter(|session| session.state != NamedState::Complete) {
        if restore_of_session(name).is_some_and(lacks_record) {
            let forget = session::forget_command([&name[..]].into_iter(), &client.namespaces()?);
            warn(&format!(
                "a restore of an older dkc is unfinished; finish it with that dkc, or abandon it with `{forget}`"
            ));
        }
    }
    Ok(())
}

fn write_record(out: &mut impl Write, format: Format, record: &RestoreRecord) -> std::io::Result<()> {
    let RestoreRecord { number, command, began, .. } = record;
    let state = match record.state {
        RestoreState::Unfinished => "unfinished",
        RestoreState::Stranded => "stranded",
        RestoreState::Finished => "finished",
        RestoreState::Abandoned => "abandoned",
    };
    match format {
        Format::Text => writeln!(out, "{number}\t{state}\t{}", escape(command.as_bytes())),
        Format::Csv => writeln!(out, "{number},{state},{}", csv_field(&escape(command.as_bytes()))),
        Format::Json => {
            let began = Some(began.0).filter(|began| *began > 0);
            writeln!(out, "{}", json!({"number": number, "state": state, "command": command, "began": began}))
        }
    }
}
