//! Reads the restores that versions before 0.12.0 keep in session names. Each name ends with its namespace.
//!
//! ```text
//! dkc-restore-JOB[-missing][ at START][ after REVISION]                  the session of a restore
//! dkc-restored-RUN-of-CLUSTER-FILES-SESSION-PREFIXBYTES-PREFIXHASH-PERIOD  its head: these keys may have their counts,
//! dkc-restored-RUN-only-TOTAL-KEYS                                       but only these, once all TOTAL are listed,
//! dkc-restored-RUN-kept-KEYS                                             and not these, which --missing has left alone,
//! dkc-restored-RUN-skipped-KEYS                                          nor these, which clients had written first
//! ```
//!
//! `KEYS` are hashes in Base64, and `SESSION` is a hash of the session's name. A session without a head, as versions
//! before 0.11.0 leave it, may have covered any key.

use super::earlier::Earlier;
use crate::commands::session::forget_command;
use data_encoding::BASE64_NOPAD;
use dkc::backup::Summary;
use dkc::client::Namespace;
use dkc::types::ids::{NamespaceId, UnixSeconds};
use dkc::types::session::{NamedSession, NamedState, namespace_of_session, restore_of_session};
use dkc::wire::calls::restores::{RestoreMode, RestoreRecord, RestoreState};
use std::collections::{BTreeMap, BTreeSet};
use xxhash_rust::xxh3::xxh3_64;

/// How the names of heads and lists begin.
pub(super) const NAME_PREFIX: &str = "dkc-restored-";

/// The run of a head or a list, and the fields that follow it.
fn fields(name: &[u8]) -> Option<(u64, Vec<&str>)> {
    let mut fields = str::from_utf8(name).ok()?.strip_prefix(NAME_PREFIX)?.split(' ').next()?.split('-');
    Some((u64::from_str_radix(fields.next()?, 16).ok()?, fields.collect()))
}

/// The run of a head, and its numbers.
fn head(name: &[u8]) -> Option<(u64, [u64; 6])> {
    let (run, fields) = fields(name)?;
    let numbers = fields.strip_prefix(&["of"])?.iter().map(|field| u64::from_str_radix(field, 16).ok());
    Some((run, numbers.collect::<Option<Vec<_>>>()?.try_into().ok()?))
}

/// Hashes of the ids of the clusters whose counts are in these files. The cluster of the files comes first.
pub(super) fn clusters_in(files: &[Summary]) -> impl Iterator<Item = u64> {
    let catalogs = || files.iter().flat_map(|file| &file.catalog);
    let own = files.first().map(|file| xxh3_64(&file.header.cluster.0.to_le_bytes()));
    let in_records = catalogs().flat_map(|catalog| &catalog.restores).flat_map(|restore| restore.clusters.clone());
    let in_heads = catalogs().flat_map(|catalog| &catalog.names).filter_map(|saved| Some(head(&saved.name)?.1[0]));
    own.into_iter().chain(BTreeSet::from_iter(in_records.chain(in_heads)))
}

/// Whether all files have a session name that begins like this one, in whichever namespace.
pub(super) fn are_saved(files: &[Summary], name: &[u8]) -> bool {
    let stem = name.split(|byte| *byte == b' ').next().unwrap_or(name);
    files.iter().all(|file| {
        let names = file.catalog.as_ref().map_or(&[][..], |catalog| &catalog.names);
        names.get(names.partition_point(|saved| *saved.name < *stem)).is_some_and(|saved| saved.name.starts_with(stem))
    })
}

/// The restores in `names` that are not among the cluster's `records`: one for each session, and then one for each
/// head, the oldest first.
pub(super) fn restores(
    names: &[NamedSession],
    records: &[RestoreRecord],
    namespaces: &[Namespace],
    wanted: &RestoreRecord,
    files: &[Summary],
) -> Vec<Earlier> {
    let namespace_of = |name: &[u8]| namespaces.iter().find(|one| one.id == namespace_of_session(name));
    let heads: Vec<_> = names.iter().filter_map(|one| Some((&one.name[..], head(&one.name)?))).collect();
    let heads_of = |session: u64| heads.iter().filter(move |(_, (_, numbers))| numbers[2] == session);
    let forget = |session: u64| {
        let own = names.iter().map(|one| &one.name[..]).filter(|name| xxh3_64(name) == session);
        format!("`{}`", forget_command(own.chain(heads_of(session).map(|(name, _)| *name)), namespaces))
    };

    let (mut all, ids) = (Vec::new(), BTreeSet::from_iter(records.iter().map(|record| record.id)));
    for NamedSession { name, state, .. } in names {
        let Some((job, rest)) = restore_of_session(name).filter(|(id, _)| !ids.contains(id)) else { continue };
        let start = rest.split_once(" at ").and_then(|(_, rest)| rest.split(' ').next()?.parse().ok());
        let periods = namespace_of(name).and_then(|namespace| namespace.periods);
        let record = RestoreRecord {
            job,
            mode: if rest.starts_with("-missing") { RestoreMode::Missing } else { RestoreMode::Empty },
            state: match state {
                NamedState::Open | NamedState::Closed => RestoreState::Unfinished,
                NamedState::Complete => RestoreState::Finished,
                NamedState::Expired => RestoreState::Abandoned,
            },
            // A name without a namespace may be that of a full restore.
            namespaces: match namespace_of(name) {
                Some(namespace) => [namespace.name.clone()].into(),
                None => wanted.namespaces.iter().cloned().chain([String::new()]).collect(),
            },
            period: periods.zip(start).map(|(periods, start)| periods.number(UnixSeconds(start))),
            prefix_hash: xxh3_64(b""),
            has_ids: wanted.has_ids,
            ..RestoreRecord::default()
        };
        let concerns_files = heads_of(xxh3_64(name)).next().is_none() && !are_saved(files, name);
        all.push(Earlier { record, concerns_files, forget: forget(xxh3_64(name)) });
    }

    let mut runs = BTreeMap::<(u64, NamespaceId), Earlier>::new();
    for &(name, (run, [cluster, source, session, prefix_bytes, prefix_hash, period])) in &heads {
        let record = RestoreRecord {
            id: run,
            state: RestoreState::Abandoned,
            files: source,
            namespaces: [namespace_of(name).map(|namespace| namespace.name.clone()).unwrap_or_default()].into(),
            period: Some(period).filter(|period| *period != RestoreRecord::ALL_PERIODS),
            prefix_bytes: prefix_bytes as u32,
            prefix_hash,
            ..RestoreRecord::default()
        };
        let concerns_files = wanted.clusters.contains(&cluster) && !are_saved(files, name);
        runs.insert((run, namespace_of_session(name)), Earlier { record, concerns_files, forget: forget(session) });
    }
    add_lists(&mut runs, names);
    all.into_iter().chain(runs.into_values()).collect()
}

/// Narrows the records of heads by their lists. A list of the only keys counts once it is complete.
fn add_lists(runs: &mut BTreeMap<(u64, NamespaceId), Earlier>, names: &[NamedSession]) {
    let mut totals = BTreeMap::new();
    for NamedSession { name, .. } in names {
        let Some((run, fields)) = fields(name) else { continue };
        let id = (run, namespace_of_session(name));
        let Some(Earlier { record, .. }) = runs.get_mut(&id) else { continue };
        let namespace = xxh3_64(record.namespaces.first().map_or(&[], String::as_bytes));
        let (list, keys) = match fields[..] {
            ["only", total, keys] => {
                totals.insert(id, usize::from_str_radix(total, 16).unwrap_or(usize::MAX));
                (&mut record.only, keys)
            }
            ["kept", keys] => (&mut record.kept, keys),
            ["skipped", keys] => (&mut record.skipped, keys),
            _ => continue,
        };
        let bytes = BASE64_NOPAD.decode(keys.as_bytes()).unwrap_or_default();
        list.extend(bytes.as_chunks().0.iter().map(|hash| u64::from_le_bytes(*hash) ^ namespace));
    }
    let incomplete = runs.iter_mut().filter(|(id, one)| totals.get(id).is_some_and(|all| one.record.only.len() < *all));
    incomplete.for_each(|(_, one)| one.record.only.clear());
}
