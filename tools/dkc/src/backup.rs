//! `dkc backup`: writes all that a cluster stores to one file (`dkc::backup`).
//!
//! The catalog is read before the first key and after the last. The two lists of session names show which jobs ran
//! meanwhile. Namespaces and settings are those of the second list. A period is saved as closed only if all shards had
//! closed it before the first key was read, and nothing was reopened since.

use crate::args::BackupArgs;
use crate::input::source::shown;
use crate::output::keys::escape;
use crate::output::{backups, overwrite};
use crate::requests::periods::{Retention, in_scope};
use crate::requests::{call_all, quotas, ranges, restores, users};
use crate::warn;
use anyhow::{Context, anyhow, bail, ensure};
use dkc::backup::{
    Block, Catalog, Freshness, Header, Piece, ReadAhead, SavedRestore, Totals, Walk, Wanted, Writer,
    mark_names_in_doubt,
};
use dkc::client::blocking::Client;
use dkc::client::core::Answer;
use dkc::client::{ClientError, DescribeNamespace, Namespace, Scope};
use dkc::output_file::{Existing, OutputFile};
use dkc::types::calendar::Calendars;
use dkc::types::error::ErrorCode;
use dkc::types::ids::{NamespaceId, UnixSeconds};
use dkc::types::limits::SESSION_NAMES_MAX;
use dkc::types::namespace::{PartScope, TableKey};
use dkc::types::plural::counted;
use dkc::wire::calls::backups::{CatalogReply, ReadFullCatalog};
use dkc::wire::calls::closings::{ClosingList, ReadClosings};
use dkc::wire::calls::history::ReadHistory;
use dkc::wire::calls::users::ListUsers;
use indicatif::{HumanBytes, HumanCount, HumanDuration, ProgressBar};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::time::{Instant, SystemTime};

/// Writes a backup. Returns the exit code.
///
/// # Errors
/// Those of the cluster and of the output. Then there is no file, and a pipe has got one without its end.
pub(crate) fn run(client: &mut Client, args: &BackupArgs) -> anyhow::Result<u8> {
    if client.scope() != Scope::default() {
        warn("a backup has all namespaces and periods; --namespace and --at have no effect");
    }
    let started = Instant::now();
    let totals = write_file(client, args).map_err(|error| explain(error, args));
    let Totals { keys, ids, bytes, .. } = totals.context("the backup has failed")?;
    warn(&format!(
        "{} backed up in {}: {}",
        counted(HumanCount(keys), "key"),
        HumanDuration(started.elapsed()),
        HumanBytes(bytes)
    ));
    if ids > 0 {
        warn(&format!("{} backed up", counted(HumanCount(ids), "event id")));
    }
    Ok(0)
}

fn explain(error: anyhow::Error, args: &BackupArgs) -> anyhow::Error {
    if error.is::<io::Error>() {
        // Without the type of the error, so that a closed pipe is a failure like any other.
        anyhow!("{}: {error:#}", shown(&args.file))
    } else {
        error
    }
}

fn write_file(client: &mut Client, args: &BackupArgs) -> anyhow::Result<Totals> {
    if !args.overwrite {
        overwrite::check(&args.file, Some(client.control(ReadFullCatalog::default())?.cluster))?;
    }
    let output = OutputFile::create(&args.file, Existing::Replace)?;
    ensure!(!output.is_terminal(), "a backup is not text; give a file name, or use a pipe");
    let totals = write(client, output.file(), args)?;
    output.finish()?;
    Ok(totals)
}

/// Writes a backup to `output`: first all keys, then the catalog of names, settings, quotas and users. The catalog is
/// read before and after the keys, to find the named sessions that are in doubt.
fn write(client: &mut Client, output: &File, args: &BackupArgs) -> anyhow::Result<Totals> {
    let local_time = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).ok();
    let (before, _) = read_catalog(client)?;
    // A cluster has no time until enough of its clocks agree.
    let start = before.time.or(local_time.map(|time| UnixSeconds(time.as_secs())));
    let header = Header { cluster: before.cluster, routing_seed: before.routing_seed, salvaged: None };
    let mut writer = Writer::new(output, &header)?;
    let closings = client.control(ReadClosings)?;
    let progress = backups::progress("{wide_bar} {msg}, {elapsed}", u64::MAX);
    let periods = write_keys(client, &mut writer, header.routing_seed, start, &progress);
    progress.finish_and_clear();
    let periods = periods?;

    let (after, calendars) = read_catalog(client)?;
    let CatalogReply { cluster, applied, settings, last_namespace, mut namespaces, mut names, .. } = after;
    ensure!(cluster == header.cluster, "another cluster replied; check --endpoints");
    let deleted_below = write_histories(client, &mut writer, &namespaces)?;
    let expired = expired_periods(client, &periods, &deleted_below)?;
    keep_lasting_closings(&mut namespaces, &closings, "backup");
    mark_names_in_doubt(&before.names, &mut names);
    let in_doubt = backups::warn_of_names_in_doubt(&names, &namespaces);
    if args.strict && in_doubt > 0 {
        bail!("--strict allows no session in doubt; let these jobs finish, or use `dkc session forget NAME`");
    }

    let freshness = Freshness::of_applied(applied, start);
    let last_session = before.last_session;
    let users = users::list_if_admin(client, ListUsers { with_hashes: true })?.map(|list| list.users);
    if users.is_none() {
        warn("the backup has no users: that needs the login of an admin");
    }
    let quotas = quotas::list(client)?;
    let restores = restores::list(client)?.records.iter().map(SavedRestore::from).collect();
    let catalog = Catalog {
        restores,
        freshness,
        settings,
        quotas,
        last_namespace,
        namespaces,
        calendars,
        expired,
        last_session,
        names,
        users,
    };
    Ok(writer.finish(Some(&catalog))?)
}

/// Reads the catalog with all session names. Its time and its last session are from before the first name was read.
fn read_catalog(client: &mut Client) -> anyhow::Result<(CatalogReply, Calendars)> {
    let mut read = |after: &[u8]| client.control(ReadFullCatalog::after(after.to_vec()));
    let mut all = read(&[])?;
    while !all.is_last {
        let after = all.names.last().map(|last| last.name.clone()).unwrap_or_default();
        let mut next = read(&after)?;
        let advances = next.names.first().map_or(next.is_last, |first| first.name > after);
        ensure!(advances && all.names.len() < 2 * SESSION_NAMES_MAX, "the list of session names does not end");
        all.names.append(&mut next.names);
        all = CatalogReply { time: all.time, last_session: all.last_session, names: all.names, ..next };
    }
    let calendars = read_calendars(client, &mut all.namespaces)?;
    Ok((all, calendars))
}

/// Reads the calendars of namespaces. Removes a namespace that was dropped meanwhile.
fn read_calendars(client: &mut Client, namespaces: &mut Vec<Namespace>) -> Result<Calendars, ClientError> {
    let mut calendars = Calendars::new();
    let ids: Vec<_> = namespaces.iter().filter(|one| one.may_have_calendar()).map(|one| one.id).collect();
    for id in ids {
        match client.control(DescribeNamespace(id)) {
            Err(error) if error.code() == Some(ErrorCode::NoNamespace) => namespaces.retain(|one| one.id != id),
            info => calendars.extend(info?.calendar.map(|calendar| (id, calendar))),
        }
    }
    Ok(calendars)
}

/// Leaves open the periods whose counts may have changed after they were read. `copy` is the word for the result.
pub(crate) fn keep_lasting_closings(namespaces: &mut [Namespace], before: &ClosingList, copy: &str) {
    for namespace in namespaces {
        let lasting = namespace.closing.held_since(before.of(namespace.id));
        if !lasting.has_periods_of(namespace.closing) || namespace.closing.pending.is_some() {
            warn(&format!(
                "namespace {} was being closed or reopened during the {copy}, so some of its closed periods are saved \
                 as open; repeat that command if it has failed, and take another {copy}",
                escape(namespace.name.as_bytes())
            ));
        }
        namespace.closing = lasting;
    }
}

/// Writes all keys and their event ids. Returns the tables that are periods.
fn write_keys(
    client: &mut Client,
    writer: &mut Writer<&File>,
    routing_seed: u64,
    start: Option<UnixSeconds>,
    progress: &ProgressBar,
) -> anyhow::Result<BTreeSet<PartScope>> {
    let mut walk = ReadAhead::new(Walk::everything().with_held_back(), Wanted::KeysAndIds(routing_seed));
    let mut block = Block::default();
    let mut periods = BTreeSet::new();
    let mut keys = 0;
    while let Some(piece) = ranges::next(client, &mut walk)? {
        let (step, has_ids) = match piece {
            Piece::Keys(step) => (step, false),
            Piece::KeysWithIds(step) => (step, true),
            Piece::Rows(rows) => {
                writer.add_rows(&block, &rows)?;
                continue;
            }
        };
        if let Some(mut range) = step.range {
            range.freshness.complete_before = start;
            writer.begin_range(&range)?;
        }

        // Keys with ids are written when their rows come, each before its ids.
        block = step.block;
        if !has_ids {
            block.rows().try_for_each(|(key, state)| writer.add(block.table, key, state))?;
        }

        periods.extend(Some(block.table.scope).filter(|scope| scope.periods.is_some()));
        keys += block.keys.len() as u64;
        progress.set_position(walk.position().0.max(progress.position()));
        progress.set_message(format!("{} keys", HumanCount(keys)));
    }
    progress.suspend(|| walk.left_out().lines().for_each(|line| warn(&line)));
    Ok(periods)
}

/// Writes what the namespaces have forgotten. That follows the keys, because ids and periods may go during the backup.
/// Returns the period after the newest deleted one of each namespace.
fn write_histories(
    client: &mut Client,
    writer: &mut Writer<&File>,
    namespaces: &[Namespace],
) -> anyhow::Result<BTreeMap<NamespaceId, u64>> {
    let periodic = namespaces.iter().filter(|namespace| namespace.periods.is_some());
    let mut deleted_below = BTreeMap::new();
    for result in call_all(client, periodic.map(|namespace| (Scope::default(), ReadHistory(namespace.id).into()))) {
        let history = result.and_then(Answer::into_reply::<ReadHistory>)?;
        writer.add_history(&history)?;
        deleted_below.insert(history.namespace, history.deleted_below);
    }
    Ok(deleted_below)
}

/// The periods that cannot be read any more, and that a shard may have deleted during the backup. A period that is held
/// back after a jump of the clock cannot be read either, but it is complete.
fn expired_periods(
    client: &mut Client,
    tables: &BTreeSet<PartScope>,
    deleted_below: &BTreeMap<NamespaceId, u64>,
) -> anyhow::Result<Vec<TableKey>> {
    let mut expired = Vec::new();
    let is_deleted = |table: &&PartScope| deleted_below.get(&table.namespace).is_some_and(|end| table.period < *end);
    let tables = Vec::from_iter(tables.iter().filter(is_deleted));
    for tables in tables.chunk_by(|one, next| one.namespace == next.namespace) {
        let namespace = Namespace { id: tables[0].namespace, periods: tables[0].periods, ..Namespace::default() };
        // Periods expire in order.
        for period in tables.iter().map(|table| table.period).collect::<BTreeSet<_>>() {
            match has_expired(client, &namespace, period) {
                Ok(true) => expired.push(TableKey { namespace: namespace.id, period }),
                Ok(false) => break,
                Err(error) if error.code() == Some(ErrorCode::NoNamespace) => break,
                Err(error) => return Err(error.into()),
            }
        }
    }
    Ok(expired)
}

/// Asks all shards, because a period that one of them has deleted stays deleted if the retention is raised.
fn has_expired(client: &mut Client, namespace: &Namespace, period: u64) -> Result<bool, ClientError> {
    let Some(retention) = Retention::of(client, namespace)?.filter(|retention| period <= retention.present) else {
        return Ok(false);
    };
    let scope = Scope { namespace: namespace.id, at: Some(retention.periods.start(period)) };
    match in_scope(client, scope, |client| client.top_k(1)) {
        Err(error) if error.code() == Some(ErrorCode::NoPeriod) => Ok(true),
        result => result.map(|_| false),
    }
}
