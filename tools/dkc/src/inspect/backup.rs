//! `dkc inspect backup`: checks every byte of a backup file, and prints what a restore would take from it.

use crate::args::{Format, InspectBackupArgs};
use crate::commands::namespace::{settings_of, with_closing};
use crate::input::backups::{check, open};
use crate::input::source::shown;
use crate::output::backups;
use crate::output::keys::escape;
use crate::output::periods;
use crate::output::{add_bytes, csv_field, quotas};
use anyhow::Context;
use dkc::backup::{Catalog, Freshness, RangeSummary, Selection, Summary, Table};
use dkc::types::namespace::PartScope;
use dkc::types::plural::counted;
use indicatif::HumanBytes;
use indicatif::HumanCount;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{self, Write};

/// The number of keys in a table: the default namespace, another namespace, or one of its periods.
struct TableSize<'a> {
    /// The name of the namespace. The default namespace has none.
    name: Option<&'a str>,
    scope: PartScope,
    keys: u64,
}

/// Prints a file.
///
/// # Errors
/// It is damaged or incomplete. Also those of standard output.
pub(super) fn print(out: &mut impl Write, format: Format, args: &InspectBackupArgs) -> anyhow::Result<()> {
    let read = || anyhow::Ok(check(&open(&args.file)?, io::sink())?);
    let files = [read().with_context(|| shown(&args.file))?];
    let summary = &files[0];
    let selection = Selection::of(&files)?;
    let tables = tables(summary, &selection);
    match format {
        Format::Text => write_text(out, summary, &selection, &tables)?,
        Format::Json => writeln!(out, "{}", json_of(summary, &selection, &tables))?,
        Format::Csv => {
            for TableSize { name, scope, keys } in tables {
                let period = scope.period_start().map(|start| start.to_string()).unwrap_or_default();
                writeln!(out, "{},{period},{keys}", csv_field(name.unwrap_or_default()))?;
            }
        }
    }
    Ok(())
}

fn tables<'a>(summary: &Summary, selection: &'a Selection<'_>) -> Vec<TableSize<'a>> {
    // The retention is part of a table's scope, and may have changed during the backup.
    let mut tables = BTreeMap::new();
    for (table, keys) in summary.tables.iter().filter(|(table, _)| selection.includes(0, **table)) {
        let name = selection.namespaces.get(&table.scope.namespace).map(|namespace| namespace.name.as_str());
        let empty = TableSize { name, scope: table.scope, keys: 0 };
        tables.entry(table.scope.table_key()).or_insert(empty).keys += keys;
    }
    tables.into_values().collect()
}

/// The sum over the tables that a restore takes.
fn included(numbers: &BTreeMap<Table, u64>, selection: &Selection<'_>) -> u64 {
    numbers.iter().filter(|(table, _)| selection.includes(0, **table)).map(|(_, number)| number).sum()
}

/// Prints the origin of a backup, its tables, how complete it is, and its catalog of names, users and quotas.
fn write_text(
    out: &mut impl Write,
    summary: &Summary,
    selection: &Selection<'_>,
    tables: &[TableSize<'_>],
) -> io::Result<()> {
    let keys = tables.iter().map(|table| table.keys).sum();
    let size = HumanBytes(summary.totals.bytes);
    writeln!(out, "{}", backups::origin(&summary.header))?;
    writeln!(out, "intact: {}, {size}, digest {:016x}", counted(HumanCount(keys), "key"), summary.totals.digest)?;

    for TableSize { name, scope, keys } in tables {
        writeln!(
            out,
            "  {}: {}",
            backups::table(*name, *scope, selection.calendars.get(&scope.namespace)),
            counted(HumanCount(*keys), "key")
        )?;
    }
    for (id, namespace) in &selection.namespaces {
        if let Some(closed) = periods::closed(selection.closing(*id), selection.calendars.get(id)) {
            writeln!(out, "namespace {} is {closed}", escape(namespace.name.as_bytes()))?;
        }
    }
    if let keys @ 1.. = included(&summary.deadlines, selection) {
        writeln!(
            out,
            "{} with a deadline; a restore adds none whose deadline has passed",
            counted(HumanCount(keys), "key")
        )?;
    }
    if let ids @ 1.. = included(&summary.ids, selection) {
        writeln!(out, "{}", counted(HumanCount(ids), "event id"))?;
    }

    if summary.header.salvaged.is_some() {
        for RangeSummary { range, .. } in &summary.ranges {
            let hashes = backups::hashes(range.first, range.last);
            let freshness = backups::freshness(&range.freshness);
            writeln!(out, "shard {}, {hashes}: {freshness}", range.shard)?;
        }
        writeln!(out, "{}", backups::SALVAGE_NOTE)?;
    } else if let Some(catalog) = &summary.catalog {
        writeln!(out, "{}", backups::completeness(&catalog.freshness))?;
    }
    for span in selection.spans.iter().filter(|span| span.source.is_none()) {
        writeln!(out, "{} are NOT IN THIS FILE", backups::hashes(span.first, span.last))?;
    }

    let Some(Catalog { namespaces, names, users, quotas, .. }) = &summary.catalog else {
        return writeln!(out, "no namespace names, session names or users: the node had no replica of shard 0");
    };
    let namespaces = namespaces.len() as u64;
    let sessions = names.len() as u64;
    let users = users.as_ref().map_or("no users: it is not an admin's backup".to_owned(), |users| {
        counted(HumanCount(users.len() as u64), "user")
    });
    writeln!(
        out,
        "{}, {}, {users}",
        counted(HumanCount(namespaces), "namespace"),
        counted(HumanCount(sessions), "session name")
    )?;
    quotas.iter().try_for_each(|quota| writeln!(out, "  memory quota: {}", quotas::argument(quota)))?;
    let mut in_doubt = names.iter().filter(|saved| saved.closed.is_none());
    in_doubt.try_for_each(|saved| writeln!(out, "  session in doubt: {}", escape(&saved.name)))
}

/// The facts of [`write_text`] as JSON, with the settings of each namespace.
fn json_of(summary: &Summary, selection: &Selection<'_>, tables: &[TableSize<'_>]) -> Value {
    let table = |TableSize { name, scope, keys }: &TableSize<'_>| {
        let period = scope.period_start();
        json!({"namespace": name, "period": period, "keys": keys})
    };
    let range = |RangeSummary { range, keys, .. }: &RangeSummary| {
        let Freshness { last, entries_lost, may_lack_more, complete_before, .. } = range.freshness;
        json!({
            "shard": range.shard,
            "first_hash": format!("{:016x}", range.first.0),
            "last_hash": format!("{:016x}", range.last.0),
            "keys": keys,
            "term": last.term,
            "index": last.index,
            "entries_lost": entries_lost,
            "may_lack_more": may_lack_more,
            "complete_before": complete_before,
        })
    };

    let names = summary.catalog.iter().flat_map(|catalog| &catalog.names);
    let in_doubt = names.clone().filter(|saved| saved.closed.is_none()).map(|saved| {
        let mut object = json!({});
        add_bytes(&mut object, "name", &saved.name);
        object
    });
    let users = summary.catalog.as_ref().and_then(|catalog| catalog.users.as_ref());
    let namespaces = selection
        .namespaces
        .values()
        .map(|one| with_closing(settings_of(one, selection.calendars.get(&one.id)), selection.closing(one.id)));
    let memory_quotas = summary.catalog.iter().flat_map(|catalog| &catalog.quotas).map(quotas::json_of);

    json!({
        "cluster": format!("{:032x}", summary.header.cluster.0),
        "salvaged_node": summary.header.salvaged.map(|node| node.to_string()),
        "bytes": summary.totals.bytes,
        "digest": format!("{:016x}", summary.totals.digest),
        "keys": tables.iter().map(|table| table.keys).sum::<u64>(),
        "keys_with_deadline": included(&summary.deadlines, selection),
        "event_ids": included(&summary.ids, selection),
        "has_all_hashes": !selection.has_gaps(),
        "ranges": summary.ranges.iter().map(range).collect::<Value>(),
        "namespaces": namespaces.collect::<Value>(),
        "tables": tables.iter().map(table).collect::<Value>(),
        "memory_quotas": memory_quotas.collect::<Value>(),
        "session_names": names.count(),
        "sessions_in_doubt": in_doubt.collect::<Value>(),
        "users": users.map(|users| users.iter().map(|user| user.name.as_str()).collect::<Value>()),
    })
}
