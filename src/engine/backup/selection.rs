//! Decides what a restore takes from one or more files of a cluster.
//!
//! Each hash has one source: the newest range that contains it, by term and index. An older one wins only if the newest
//! is damaged, and certainly has less data for that reason. Two sources are never added. Ranges are compared by their
//! hashes and not by their shards, so files may divide the hashes differently. The child of a split is newer than its
//! parent, whatever their terms: a replica of the parent may have entries of a later term that were never committed.
//!
//! The number of entries says little about the number of keys. So if a damaged source wins over a complete one, the
//! operator has to decide ([`Prefer`]).
//!
//! Session names and settings come from the newest catalog. A salvaged replica of the meta shard may lag behind the
//! counting shards, so their knowledge of namespaces counts too.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::content::{Block, Catalog, Freshness, Range, Table};
use super::ids::KeylessIds;
use super::summary::{RangeSummary, Summary};
use dkc_mutant::mutant;
use dkc_types::calendar::{Calendar, Calendars};
use dkc_types::closing::Closing;
use dkc_types::ids::{KeyHash, NamespaceId, Revision, UnixSeconds};
use dkc_types::limits::NAMESPACE_PERIODS_MAX;
use dkc_types::metering::Metering;
use dkc_types::namespace::{Namespace, NamespaceList, PartScope};
use dkc_types::session::{SavedName, namespace_of_session};
use dkc_types::update::Bounds;
use dkc_wire::calls::history::History;

/// How many of the newest sources of a hash are compared. More can only come from a forged file.
const CANDIDATES_MAX: usize = 64;

/// The files are not of one cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the files come from different clusters")]
pub struct MixedClusters;

/// What to take where the newest source has lost entries, and an older one is complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Prefer {
    /// The complete source. Later changes are lost.
    Complete,
    /// The newest source, however much it has lost.
    Newest,
}

/// A range of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SourceId {
    /// The position of the file.
    pub file: usize,
    /// The position of the range in the file.
    pub range: usize,
}

/// Consecutive hashes with the same source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// The first hash.
    pub first: KeyHash,
    /// The last hash.
    pub last: KeyHash,
    /// `None` if no file has these hashes.
    pub source: Option<SourceId>,
}

/// What a restore takes from its files. It does not depend on their order.
#[derive(Clone, Debug)]
pub struct Selection<'a> {
    files: &'a [Summary],
    /// All hashes, in ascending order.
    pub spans: Vec<Span>,
    /// The newest catalog, and the position of its file.
    pub catalog: Option<(usize, &'a Catalog)>,
    /// The namespaces to restore, by their numbers in the files, without the default one. If the catalog lacks a
    /// namespace that has keys, it is called `salvaged-N`. A metered namespace always has its companions, and they
    /// have their parent.
    pub namespaces: BTreeMap<NamespaceId, Namespace>,
    /// Their calendars.
    pub calendars: Calendars,
}

impl<'a> Selection<'a> {
    /// Chooses among files.
    ///
    /// # Errors
    /// They come from different clusters.
    pub fn of(files: &'a [Summary]) -> Result<Selection<'a>, MixedClusters> {
        Selection::preferring(files, None)
    }

    /// Chooses among files as the operator has decided.
    ///
    /// # Errors
    /// They come from different clusters.
    pub fn preferring(files: &'a [Summary], prefer: Option<Prefer>) -> Result<Selection<'a>, MixedClusters> {
        let origin = |file: &Summary| (file.header.cluster, file.header.routing_seed);
        if files.windows(2).any(|pair| origin(&pair[0]) != origin(&pair[1])) {
            return Err(MixedClusters);
        }

        let catalogs = files.iter().enumerate().filter_map(|(position, file)| Some((position, file.catalog.as_ref()?)));
        let mut catalogs: Vec<_> = catalogs.collect();
        catalogs.sort_by_key(|(position, catalog)| Reverse(preference(&files[*position], &catalog.freshness)));
        let catalog = best(catalogs.into_iter(), prefer, |(_, catalog)| catalog.freshness);

        let namespaces = namespaces(files, catalog.map(|(_, catalog)| catalog));
        let calendar = |one: &Namespace| Some((one.id, calendar(files, catalog.map(|(_, catalog)| catalog), one)?));
        let calendars = namespaces.values().filter_map(calendar).collect();
        Ok(Selection { files, spans: spans(files, prefer), catalog, namespaces, calendars })
    }

    /// Whether another selection among the same files takes the same.
    #[must_use]
    pub fn has_sources_of(&self, other: &Selection<'_>) -> bool {
        self.spans == other.spans && self.catalog.map(|(file, _)| file) == other.catalog.map(|(file, _)| file)
    }

    /// The session names of the catalog, except in namespaces that were cleared or dropped after it.
    pub fn names(&self) -> impl Iterator<Item = &'a SavedName> {
        let catalog = self.catalog.map(|(_, catalog)| catalog);
        let is_outdated =
            |saved: &&Namespace| self.namespaces.get(&saved.id).is_none_or(|now| now.cleared > saved.cleared);
        let outdated: BTreeSet<_> =
            catalog.iter().flat_map(|catalog| &catalog.namespaces).filter(is_outdated).map(|saved| saved.id).collect();
        let names = catalog.into_iter().flat_map(|catalog| &catalog.names);
        names.filter(move |saved| !outdated.contains(&namespace_of_session(&saved.name)))
    }

    /// The range with this id.
    #[must_use]
    pub fn range(&self, source: SourceId) -> &'a Range {
        &self.files[source.file].ranges[source.range].range
    }

    /// Whether some hashes have no source.
    #[must_use]
    pub fn has_gaps(&self) -> bool {
        self.spans.iter().any(|span| span.source.is_none())
    }

    /// Whether counts may include sessions that the catalog does not know. Their jobs would count again.
    #[must_use]
    pub fn has_unknown_sessions(&self) -> bool {
        let known = self.catalog.map(|(_, catalog)| catalog.last_session).unwrap_or_default();
        self.spans.iter().filter_map(|span| span.source).any(|source| self.range(source).last_session > known)
    }

    /// Whether a table of a file is restored: it was not dropped or cleared, and did not expire while the file was
    /// written.
    #[must_use]
    pub fn includes(&self, file: usize, Table { scope, cleared }: Table) -> bool {
        let has_expired = |catalog: &Catalog| catalog.expired.contains(&scope.table_key());
        let is_current = self.namespaces.get(&scope.namespace).is_some_and(|namespace| namespace.cleared == cleared);
        scope.is_default() || (is_current && !self.files[file].catalog.as_ref().is_some_and(has_expired))
    }

    /// Removes the keys that are not restored from a block of this range.
    pub fn filter(&self, source: SourceId, block: &mut Block) {
        if !self.includes(source.file, block.table) {
            return block.retain(|_| false);
        }
        let Range { first, last, .. } = *self.range(source);
        if *self.span_of(first) != (Span { first, last, source: Some(source) }) {
            let hasher = block.table.scope.hasher(self.files[source.file].header.routing_seed);
            block.retain(|key| self.span_of(hasher.hash(key)).source == Some(source));
        }
    }

    /// The same for event ids without a key.
    pub fn filter_keyless(&self, source: SourceId, block: &mut KeylessIds) {
        let is_included = self.includes(source.file, block.table);
        block.ids.retain(|(hash, _)| is_included && self.span_of(*hash).source == Some(source));
    }

    /// What a namespace has forgotten, according to the files that are the source of any hash.
    #[must_use]
    pub fn history(&self, namespace: &Namespace) -> History {
        let files: BTreeSet<usize> = self.spans.iter().filter_map(|span| Some(span.source?.file)).collect();
        let saved = files.into_iter().filter_map(|file| self.files[file].histories.get(&namespace.id));
        let mut history = History { namespace: namespace.id, cleared: namespace.cleared, ..History::default() };
        saved.filter(|saved| saved.cleared == namespace.cleared).for_each(|saved| history.merge(saved));
        history
    }

    /// The newest closing of a namespace in any file, as far as it was complete.
    #[must_use]
    pub fn newest_closing(&self, id: NamespaceId) -> Closing {
        let in_list = |file: &Summary| file.namespaces.settings_of(id).map(|settings| settings.closing);
        let all = self.files.iter().flat_map(|file| [Some(closing_in_catalog(file, id)), in_list(file)]).flatten();
        // Of two with the same revision, a backup may have left periods out of one.
        let newest = all.max_by_key(|closing| (closing.revision, closing.through, closing.reopened.is_none()));
        newest.unwrap_or_default().with_pending(None)
    }

    /// The periods of a namespace that a restore closes: those whose final counts are in the source of every hash.
    #[must_use]
    pub fn closing(&self, id: NamespaceId) -> Closing {
        let newest = self.newest_closing(id);
        let of_source = |source: SourceId| {
            let file = &self.files[source.file];
            let range = self.range(source);
            match file.header.salvaged {
                _ if mutant!("closings-restored-over-any-counts") => newest,
                // The writer has checked that its closing held while it read the counts.
                None => newest.held_since(closing_in_catalog(file, id)),
                Some(_) if !is_intact(range) => newest.without_periods(),
                Some(_) if range.committed_list >= newest.revision || self.majority_has(range, newest.revision) => {
                    newest
                }
                Some(_) => newest.held_since(range.committed_closings.get(&id).copied().unwrap_or_default()),
            }
        };

        // Without a reopening between them, the closings are nested. So the one with the fewest periods holds for all.
        let all = self.spans.iter().map(|span| span.source.map_or(newest.without_periods(), of_source));
        all.min_by_key(|closing| (closing.through, closing.reopened.is_none())).unwrap_or_default()
    }

    /// Whether a majority of a shard's voters have a list of namespaces, in logs that the log of `source` continues.
    /// Then no write that the shard has acknowledged is missing before that list. A log learns of a commit only with its
    /// next record, so the last list of an idle shard has no other proof.
    fn majority_has(&self, source: &Range, list: Revision) -> bool {
        let agrees = |other: &RangeSummary| {
            let (last, Range { shard, quorum, freshness, .. }) = (source.freshness.last, &other.range);
            (*shard, *quorum, freshness.last.term) == (source.shard, source.quorum, last.term)
                && freshness.last.index <= last.index
                && is_intact(&other.range)
                && other.list >= list
        };
        let files = self.files.iter().filter(|file| file.ranges.iter().any(agrees));
        let nodes: BTreeSet<_> = files.filter_map(|file| file.header.salvaged).collect();
        source.quorum > 0 && nodes.len() >= source.quorum.into()
    }

    /// Up to when a source has all that was acknowledged. An idle shard may not know; then the newest time in its file
    /// stands in.
    #[must_use]
    pub fn saved_at(&self, source: SourceId) -> Option<UnixSeconds> {
        let in_file = || self.files[source.file].ranges.iter().map(|one| one.range.freshness.complete_before).max();
        self.range(source).freshness.complete_before.or_else(|| in_file()?)
    }

    fn span_of(&self, hash: KeyHash) -> &Span {
        &self.spans[self.spans.partition_point(|span| span.last < hash)]
    }
}

impl Block {
    /// Keeps only the keys for which `keep` is true.
    pub fn retain(&mut self, keep: impl Fn(&[u8]) -> bool) {
        let mut kept = Block { table: self.table, ..Block::default() };
        self.rows().filter(|(key, _)| keep(key)).for_each(|(key, state)| kept.push(key, state));
        *self = kept;
    }
}

fn is_intact(range: &Range) -> bool {
    range.freshness.is_complete() && !range.freshness.may_lack_more
}

fn closing_in_catalog(file: &Summary, id: NamespaceId) -> Closing {
    let namespaces = file.catalog.as_ref().map_or(&[][..], |catalog| &catalog.namespaces);
    namespaces.binary_search_by_key(&id, |one| one.id).map(|at| namespaces[at].closing).unwrap_or_default()
}

/// Orders sources. Of two with the same rank, an undamaged one is better. So is a backup, which
/// may include later entries. The digest decides the rest, so that the order of the files does not.
fn preference(file: &Summary, freshness: &Freshness) -> impl Ord + Copy + use<> {
    let is_backup = file.header.salvaged.is_none();
    (freshness.rank(), Reverse(freshness.entries_lost), is_backup, freshness.complete_before, file.totals.digest)
}

/// The best of some sources, which come in descending order of [`preference`].
fn best<T: Copy>(
    sources: impl Iterator<Item = T>,
    prefer: Option<Prefer>,
    freshness: impl Fn(&T) -> Freshness,
) -> Option<T> {
    let better = |best, next| if freshness(&next).certainly_has_more_than(&freshness(&best)) { next } else { best };
    let sources: Vec<T> = sources.take(CANDIDATES_MAX).collect();
    let all = || sources.iter().copied();
    let largest = all().reduce(better)?;

    let preferred = match prefer {
        None => None,
        Some(Prefer::Complete) => {
            let complete = all().filter(|source| freshness(source).is_complete()).reduce(better);
            // Times prove nothing: a backup has counts from after its start.
            if freshness(&largest).entries_lost > 0 { complete } else { None }
        }
        Some(Prefer::Newest) => {
            let end = |source: &T| (freshness(source).last.term, freshness(source).last.index);
            let is_later = |source: &T| end(source) > end(&largest) && end(source).1 > end(&largest).1;
            all().filter(|source| !freshness(source).is_complete() && is_later(source)).rev().max_by_key(end)
        }
    };
    preferred.or(Some(largest))
}

/// Divides all hashes into spans, each with its best source. It sweeps over the hashes, and keeps track of the ranges
/// that contain the present one.
fn spans(files: &[Summary], prefer: Option<Prefer>) -> Vec<Span> {
    // An *edge* is the first hash of a range, or the hash after its last. The best source changes only at an edge.
    let mut edges = BTreeMap::from([(KeyHash(0), Vec::new())]);
    for (file, summary) in files.iter().enumerate() {
        for (position, range) in summary.ranges.iter().map(|summary| &summary.range).enumerate() {
            // Of two shards with a common hash, the one with the higher number descends from the other.
            let shard = if mutant!("parents-outrank-children") { None } else { Some(range.shard) };
            let candidate = ((shard, preference(summary, &range.freshness)), SourceId { file, range: position });
            let after = range.last.0.checked_add(1).map(KeyHash);
            for edge in [range.first].into_iter().chain(after) {
                edges.entry(edge).or_default().push(candidate);
            }
        }
    }

    let freshness = |source: &SourceId| files[source.file].ranges[source.range].range.freshness;
    let mut containing = BTreeSet::new();
    let mut spans = Vec::<Span>::new();
    for (first, candidates) in edges {
        for candidate in candidates {
            // A range begins at its first edge, and ends at its second.
            if !containing.remove(&candidate) {
                containing.insert(candidate);
            }
        }

        // A span reaches to the last hash, until an edge with another source ends it.
        let source = best(containing.iter().rev().map(|(_, source)| *source), prefer, freshness);
        match spans.last_mut() {
            Some(before) if before.source == source => continue,
            Some(before) => before.last = KeyHash(first.0 - 1),
            None => {}
        }
        spans.push(Span { first, last: KeyHash(u64::MAX), source });
    }
    spans
}

/// The namespaces that no file knows as dropped, each with the last clear that any file knows.
fn namespaces(files: &[Summary], catalog: Option<&Catalog>) -> BTreeMap<NamespaceId, Namespace> {
    let no_list = NamespaceList::default();
    let list = files.iter().map(|file| &file.namespaces).max_by_key(|list| list.version()).unwrap_or(&no_list);

    let last_known = catalog.map(|catalog| catalog.last_namespace).unwrap_or_default();
    let known = catalog.into_iter().flat_map(|catalog| &catalog.namespaces);
    let names: BTreeSet<&str> = known.clone().map(|namespace| namespace.name.as_str()).collect();
    let mut namespaces: BTreeMap<_, _> = known.map(|namespace| (namespace.id, namespace.clone())).collect();

    // The catalog may lag behind the counting shards. A namespace that is newer than the catalog gets a substitute
    // name, and the settings that the shards know.
    let substitute = |id: NamespaceId, scope: PartScope, metering| {
        let mut name = format!("salvaged-{id}");
        let is_taken = |name: &str, role: &Metering| names.contains(format!("{name}{}", role.suffix()).as_str());
        while Metering::COMPANIONS.iter().chain([&Metering::Off]).any(|role| is_taken(&name, role)) {
            name.push('+');
        }
        let settings = list.settings_of(id);
        let periods = settings.and_then(|settings| settings.periods).or(scope.periods);
        let bounds = settings.map_or(Bounds::NONE, |settings| settings.bounds);
        Namespace { id, name, periods, bounds, metering, is_one_shard: scope.is_one_shard, ..Namespace::default() }
    };
    let tables: BTreeSet<&Table> = files.iter().flat_map(|file| file.tables.keys()).collect();
    for &Table { scope, cleared } in tables {
        let (id, parent) = (scope.namespace, scope.metering.parent(scope.namespace));
        if id > last_known {
            namespaces.entry(id).or_insert_with(|| substitute(id, scope, scope.metering));
        }
        if parent != id && parent > last_known {
            let found = namespaces.entry(parent).or_insert_with(|| substitute(parent, scope, Metering::Usage));
            found.periods = found.periods.or(scope.periods);
        }
        namespaces.entry(id).and_modify(|namespace| namespace.cleared = namespace.cleared.max(cleared));
    }

    // The newest list of a counting shard may know of later clears and drops.
    namespaces.retain(|id, namespace| {
        namespace.cleared = namespace.cleared.max(list.cleared(*id).unwrap_or_default());
        !list.was_dropped(*id)
    });
    join_companions(&mut namespaces);
    namespaces
}

/// Gives each metered namespace its companions. If damage has left only a part of such a family, or one that no cluster
/// would create, its members become ordinary namespaces.
fn join_companions(namespaces: &mut BTreeMap<NamespaceId, Namespace>) {
    let members = |parent: &Namespace| Metering::COMPANIONS.map(|role| (role.id(parent.id), role));
    let is_whole = |parent: &&Namespace| {
        let fits = |(id, role): (NamespaceId, Metering)| namespaces.get(&id).is_none_or(|one| one.metering == role);
        parent.metering == Metering::Usage && members(parent).into_iter().all(fits)
    };
    let parents: Vec<Namespace> = namespaces.values().filter(is_whole).cloned().collect();
    namespaces.values_mut().for_each(|one| one.metering = Metering::Off);
    for parent in parents {
        for (id, metering) in members(&parent) {
            let one = namespaces.entry(id).or_insert_with(|| Namespace { id, ..Namespace::default() });
            one.name = format!("{}{}", parent.name, metering.suffix());
            (one.metering, one.periods) = (metering, parent.periods.filter(|_| metering == Metering::TopUps));
        }
        namespaces.insert(parent.id, parent);
    }
}

/// The calendar of a namespace. If no catalog has it, only its slots are known. They can be too many for periods of a
/// fixed length; then it gets a calendar that fits its tables.
fn calendar(files: &[Summary], catalog: Option<&Catalog>, namespace: &Namespace) -> Option<Calendar> {
    if let Some(catalog) = catalog.filter(|catalog| namespace.id <= catalog.last_namespace) {
        return catalog.calendars.get(&namespace.id).cloned();
    }
    let slots = namespace
        .periods
        .filter(|slots| namespace.may_have_calendar() && slots.kept as usize >= NAMESPACE_PERIODS_MAX)?;
    // Top-ups have the calendar of their parent.
    let is_own = |Table { scope, .. }: &&Table| {
        scope.periods.is_some() && scope.metering.parent(scope.namespace) == namespace.metering.parent(namespace.id)
    };
    let tables = files.iter().flat_map(|file| file.tables.keys()).filter(is_own);
    let starts: BTreeSet<_> = tables.map(|table| slots.start(table.scope.period)).collect();
    Calendar::fitting("Salvaged", slots, &Vec::from_iter(starts))
}
