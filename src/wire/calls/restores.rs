//! The records that the meta shard keeps of restores, and the calls that read and change them.

use std::collections::BTreeSet;

use flatbuffers::{FlatBufferBuilder, ForwardsUOffset, Vector, WIPOffset};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::{Control, Payload, fb, finish};
use crate::payload::{PayloadError, root};
use dkc_types::ids::UnixSeconds;
use dkc_types::limits::{NAMESPACE_NAME_BYTES_MAX, NAMESPACES_MAX};
use dkc_types::session::RESTORE_NAME_PREFIX;

/// What a restore does with keys that exist.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum RestoreMode {
    /// It does not begin. Keys that clients write after its beginning are skipped, and it fails at its end.
    #[default]
    Empty = 0,
    /// It adds their saved counts.
    Add = 1,
    /// It skips them. The shard decides that, so no increment can come in between.
    Missing = 2,
}

/// How far a restore has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum RestoreState {
    /// It is running, or was interrupted.
    #[default]
    Unfinished = 0,
    /// It is unfinished and cannot resume, for example because one of its namespaces was cleared.
    Stranded = 1,
    /// It has done all its work.
    Finished = 2,
    /// An operator has given it up. Any of its keys may have their saved counts.
    Abandoned = 3,
}

/// What a restore has selected, from where, and what has become of it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoreRecord {
    /// A random number. It names the restore's session, and identifies it in calls and backups.
    pub id: u64,
    /// The number that operators see. Later restores have higher ones.
    pub number: u64,
    /// How far it has come.
    pub state: RestoreState,
    /// The mode that it began in.
    pub mode: RestoreMode,
    /// The cluster's time when it began.
    pub began: UnixSeconds,
    /// The command that resumes it, for messages.
    pub command: String,
    /// A fingerprint of the files.
    pub files: u64,
    /// A fingerprint of the files and the selected keys.
    pub job: u64,
    /// Hashes of the ids of the clusters whose counts are in the files.
    pub clusters: BTreeSet<u64>,
    /// The names of the namespaces that it writes to. That of the default namespace is empty.
    pub namespaces: BTreeSet<String>,
    /// The number of the only period that it writes to.
    pub period: Option<u64>,
    /// The length of the prefix of its keys.
    pub prefix_bytes: u32,
    /// The XXH3-64 of that prefix.
    pub prefix_hash: u64,
    /// If there are any, it covers only the keys with these [hashes](RestoreRecord::key_hash).
    pub only: BTreeSet<u64>,
    /// The keys that a restore of missing keys has left alone.
    pub kept: BTreeSet<u64>,
    /// The keys that clients had written before a restore into empty namespaces reached them.
    pub skipped: BTreeSet<u64>,
    /// Whether it restores all keys of namespaces, or of a period, that were empty.
    pub fills: bool,
    /// Whether it restores event ids.
    pub has_ids: bool,
    /// Whether it leaves out the event ids that every shard would need a copy of.
    pub omits_copies: bool,
    /// Whether it has found events that were counted twice.
    pub has_doubled: bool,
    /// Whether it has skipped limits or top-ups that clients wrote first. Only version 0.12.0 sets it.
    pub was_preceded: bool,
}

/// What a restore has done to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyFate {
    /// The key may have got its saved count.
    Covered,
    /// A client had written the key first.
    Skipped,
}

impl RestoreRecord {
    /// Maximum number of key hashes in a record.
    pub const KEYS_MAX: usize = 1 << 18;
    /// Maximum number of key hashes that one call should carry.
    pub const CALL_KEYS_MAX: usize = 100_000;
    /// Maximum number of clusters.
    pub const CLUSTERS_MAX: usize = 256;
    /// Maximum length of the command.
    pub const COMMAND_BYTES_MAX: usize = 4_096;
    /// The period in the hash of a key that is selected in all periods.
    pub const ALL_PERIODS: u64 = u64::MAX;
    /// What a record takes without its texts and lists.
    const FIXED_BYTES: usize = 256;

    /// How records name a key. Stored records depend on it.
    #[must_use]
    pub fn key_hash(namespace: &str, period: u64, key: &[u8]) -> u64 {
        xxh3_64(namespace.as_bytes()) ^ xxh3_64_with_seed(key, period)
    }

    /// The name of the session of the restore with this id.
    #[must_use]
    pub fn session_name(id: u64) -> String {
        format!("{RESTORE_NAME_PREFIX}{id:016x}")
    }

    /// Whether counts may be missing because of it.
    #[must_use]
    pub fn is_unfinished(&self) -> bool {
        matches!(self.state, RestoreState::Unfinished | RestoreState::Stranded)
    }

    /// What it has done to a key, if anything.
    #[must_use]
    pub fn fate(&self, namespace: &str, period: u64, key: &[u8]) -> Option<KeyFate> {
        let has = |list: &BTreeSet<u64>, period| list.contains(&RestoreRecord::key_hash(namespace, period, key));
        let is_selected = self.namespaces.contains(namespace)
            && self.period.is_none_or(|only| only == period)
            && key.get(..self.prefix_bytes as usize).is_some_and(|prefix| xxh3_64(prefix) == self.prefix_hash)
            && (self.only.is_empty() || has(&self.only, period) || has(&self.only, RestoreRecord::ALL_PERIODS));
        (is_selected && !has(&self.kept, period))
            .then(|| if has(&self.skipped, period) { KeyFate::Skipped } else { KeyFate::Covered })
    }

    /// Number of its key hashes.
    #[must_use]
    pub fn key_count(&self) -> usize {
        self.only.len() + self.kept.len() + self.skipped.len()
    }

    /// An upper bound of its encoded size.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        let names: usize = self.namespaces.iter().map(|name| name.len() + 16).sum();
        Self::FIXED_BYTES + self.command.len() + names + size_of::<u64>() * (self.clusters.len() + self.key_count())
    }
}

/// Records of restores.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoreList {
    /// Ascending by number.
    pub records: Vec<RestoreRecord>,
    /// The number of the last restore that has begun, even if its record is gone.
    pub last: u64,
}

impl RestoreList {
    /// A page ends with the record that takes it beyond this size.
    const PAGE_BYTES: usize = 256 << 10;
    /// Maximum size of an encoded page.
    pub const PAGE_BYTES_MAX: usize = Self::PAGE_BYTES + RestoreRecord::KEYS_MAX * size_of::<u64>() + (256 << 10);

    /// The next records after a number. The page has none if there are no more.
    #[must_use]
    pub fn page_after(&self, number: u64) -> RestoreList {
        let mut bytes = 0;
        let fits = |record: &&RestoreRecord| {
            let before = bytes;
            bytes += record.size_bytes();
            before < Self::PAGE_BYTES
        };
        let rest = &self.records[self.records.partition_point(|record| record.number <= number)..];
        RestoreList { records: rest.iter().take_while(fits).cloned().collect(), last: self.last }
    }

    /// Appends the next page.
    ///
    /// # Errors
    /// Its records do not follow those of the list.
    pub fn add_page(&mut self, page: RestoreList) -> Result<(), &'static str> {
        self.last = self.last.max(page.last);
        for record in page.records {
            if record.number <= self.records.last().map_or(0, |last| last.number) || record.number > self.last {
                return Err("the records of restores are out of order");
            }
            self.records.push(record);
        }
        Ok(())
    }
}

/// Makes gateways refuse events in the namespaces that a restore is filling. Otherwise an event that is replayed between
/// the restore of its count and that of its id would be counted twice.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EventBlock {
    /// The number of the restore.
    pub restore: u64,
    /// The names of the namespaces. They need not exist yet.
    pub namespaces: BTreeSet<String>,
    /// The number of the only period that is blocked.
    pub period: Option<u64>,
    /// When the restore last made progress.
    pub renewed: UnixSeconds,
}

impl EventBlock {
    /// The time without progress after which a block expires, in seconds.
    pub const LAPSE_SECONDS: u64 = 60;

    /// Whether it refuses events in a period of a namespace. A clock that is set back does not prolong it.
    #[must_use]
    pub fn refuses(&self, namespace: &str, period: u64, now: Option<UnixSeconds>) -> bool {
        now.is_none_or(|now| now.0.abs_diff(self.renewed.0) < Self::LAPSE_SECONDS)
            && self.period.is_none_or(|only| only == period)
            && self.namespaces.contains(namespace)
    }
}

/// Reads a [page](RestoreList::page_after) of the records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ListRestores {
    /// Only records with higher numbers.
    pub after: u64,
}

/// Adds a record, and the name of its session, unless another restore has begun since the client read the records. So
/// whatever the client has concluded from them still holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BeginRestore {
    /// The record. Its number follows the last one that the client has read.
    pub record: Box<RestoreRecord>,
    /// The id of an unfinished restore that is abandoned in the same step.
    pub replaces: Option<u64>,
}

/// The reply to [`BeginRestore`]: whether the restore has begun. If not, the client has to read the records again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RestoreBegun(pub bool);

/// Changes the record with an id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeRestore(pub u64, pub RestoreChange);

/// A change of a record. All but the last two are refused unless the restore can still run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RestoreChange {
    /// The restore is making progress at this time, so its [`EventBlock`] stays.
    Progress(UnixSeconds),
    /// It has skipped these keys.
    Skip(BTreeSet<u64>),
    /// It has found events that were counted twice.
    Doubled,
    /// It has skipped limits or top-ups that clients wrote first.
    Preceded,
    /// It has finished.
    Finish(Narrowing),
    /// It is given up, unless it has finished.
    Abandon,
    /// The record is removed.
    Forget,
}

/// What a restore of missing keys has not restored after all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Narrowing {
    /// The namespaces in which it has restored no key.
    pub untouched: BTreeSet<String>,
    /// If there are any, they replace [`RestoreRecord::only`].
    pub only: BTreeSet<u64>,
    /// [`RestoreRecord::kept`].
    pub kept: BTreeSet<u64>,
}

impl Control for ListRestores {
    type Reply = RestoreList;
}

impl Control for BeginRestore {
    type Reply = RestoreBegun;
}

impl Control for ChangeRestore {
    type Reply = ();
}

impl Payload for ListRestores {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let table = fb::ListRestores::create(&mut builder, &fb::ListRestoresArgs { after: self.after });
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<ListRestores, PayloadError> {
        root::<fb::ListRestores<'_>>(bytes, 1).map(|table| ListRestores { after: table.after() })
    }
}

impl Payload for RestoreList {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let records: Vec<_> = self.records.iter().map(|record| create_record(&mut builder, record)).collect();
        let args = fb::RestoreListArgs { records: Some(builder.create_vector(&records)), last: self.last };
        let table = fb::RestoreList::create(&mut builder, &args);
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<RestoreList, PayloadError> {
        let table: fb::RestoreList<'_> = root(bytes, 2 + RestoreList::PAGE_BYTES / RestoreRecord::FIXED_BYTES)?;
        let records = table.records().iter().map(decode_record).collect::<Result<_, _>>()?;
        Ok(RestoreList { records, last: table.last() })
    }
}

impl Payload for BeginRestore {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let record = Some(create_record(&mut builder, &self.record));
        let table = fb::BeginRestore::create(&mut builder, &fb::BeginRestoreArgs { record, replaces: self.replaces });
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<BeginRestore, PayloadError> {
        let table: fb::BeginRestore<'_> = root(bytes, 2)?;
        Ok(BeginRestore { record: Box::new(decode_record(table.record())?), replaces: table.replaces() })
    }
}

impl Payload for RestoreBegun {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let table = fb::RestoreBegun::create(&mut builder, &fb::RestoreBegunArgs { has_begun: self.0 });
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<RestoreBegun, PayloadError> {
        root::<fb::RestoreBegun<'_>>(bytes, 1).map(|table| RestoreBegun(table.has_begun()))
    }
}

impl Payload for ChangeRestore {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let mut args = fb::ChangeRestoreArgs { id: self.0, ..Default::default() };
        args.kind = match &self.1 {
            RestoreChange::Progress(time) => {
                args.time = time.0;
                fb::RestoreChangeKind::Progress
            }
            RestoreChange::Skip(keys) => {
                args.skipped = create_hashes(&mut builder, keys);
                fb::RestoreChangeKind::Skip
            }
            RestoreChange::Doubled => fb::RestoreChangeKind::Doubled,
            RestoreChange::Preceded => fb::RestoreChangeKind::Preceded,
            RestoreChange::Finish(Narrowing { untouched, only, kept }) => {
                args.untouched = Some(create_names(&mut builder, untouched));
                args.only = create_hashes(&mut builder, only);
                args.kept = create_hashes(&mut builder, kept);
                fb::RestoreChangeKind::Finish
            }
            RestoreChange::Abandon => fb::RestoreChangeKind::Abandon,
            RestoreChange::Forget => fb::RestoreChangeKind::Forget,
        };
        let table = fb::ChangeRestore::create(&mut builder, &args);
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<ChangeRestore, PayloadError> {
        let table: fb::ChangeRestore<'_> = root(bytes, 1)?;
        let change = match table.kind() {
            fb::RestoreChangeKind::Progress => RestoreChange::Progress(UnixSeconds(table.time())),
            fb::RestoreChangeKind::Skip => RestoreChange::Skip(hashes(table.skipped())),
            fb::RestoreChangeKind::Doubled => RestoreChange::Doubled,
            fb::RestoreChangeKind::Preceded => RestoreChange::Preceded,
            fb::RestoreChangeKind::Finish => RestoreChange::Finish(Narrowing {
                untouched: names(table.untouched())?,
                only: hashes(table.only()),
                kept: hashes(table.kept()),
            }),
            fb::RestoreChangeKind::Abandon => RestoreChange::Abandon,
            fb::RestoreChangeKind::Forget => RestoreChange::Forget,
            _ => return Err(PayloadError::malformed("the change of a restore is of an unknown kind")),
        };
        Ok(ChangeRestore(table.id(), change))
    }
}

impl EventBlock {
    pub(super) fn create<'a>(&self, builder: &mut FlatBufferBuilder<'a>) -> WIPOffset<fb::EventBlock<'a>> {
        let namespaces = Some(create_names(builder, &self.namespaces));
        let args =
            fb::EventBlockArgs { restore: self.restore, namespaces, period: self.period, renewed: self.renewed.0 };
        fb::EventBlock::create(builder, &args)
    }

    pub(super) fn of_table(table: fb::EventBlock<'_>) -> Result<EventBlock, PayloadError> {
        let (restore, period, renewed) = (table.restore(), table.period(), UnixSeconds(table.renewed()));
        Ok(EventBlock { restore, namespaces: names(table.namespaces())?, period, renewed })
    }
}

fn create_record<'a>(builder: &mut FlatBufferBuilder<'a>, record: &RestoreRecord) -> WIPOffset<fb::RestoreRecord<'a>> {
    let args = fb::RestoreRecordArgs {
        id: record.id,
        number: record.number,
        state: fb::RestoreState(record.state as u8),
        mode: fb::RestoreMode(record.mode as u8),
        began: record.began.0,
        command: Some(builder.create_string(&record.command)),
        files: record.files,
        job: record.job,
        clusters: create_hashes(builder, &record.clusters),
        namespaces: Some(create_names(builder, &record.namespaces)),
        period: record.period,
        prefix_bytes: record.prefix_bytes,
        prefix_hash: record.prefix_hash,
        only: create_hashes(builder, &record.only),
        kept: create_hashes(builder, &record.kept),
        skipped: create_hashes(builder, &record.skipped),
        fills: record.fills,
        has_ids: record.has_ids,
        omits_copies: record.omits_copies,
        has_doubled: record.has_doubled,
        was_preceded: record.was_preceded,
    };
    fb::RestoreRecord::create(builder, &args)
}

fn decode_record(table: fb::RestoreRecord<'_>) -> Result<RestoreRecord, PayloadError> {
    use RestoreState::{Abandoned, Finished, Stranded, Unfinished};
    let state = [Unfinished, Stranded, Finished, Abandoned].get(usize::from(table.state().0)).copied();
    let mode = [RestoreMode::Empty, RestoreMode::Add, RestoreMode::Missing].get(usize::from(table.mode().0)).copied();
    let (state, mode) =
        state.zip(mode).ok_or_else(|| PayloadError::malformed("the state or the mode of a restore is unknown"))?;
    let record = RestoreRecord {
        id: table.id(),
        number: table.number(),
        state,
        mode,
        began: UnixSeconds(table.began()),
        command: table.command().unwrap_or_default().to_owned(),
        files: table.files(),
        job: table.job(),
        clusters: hashes(table.clusters()),
        namespaces: names(table.namespaces())?,
        period: table.period(),
        prefix_bytes: table.prefix_bytes(),
        prefix_hash: table.prefix_hash(),
        only: hashes(table.only()),
        kept: hashes(table.kept()),
        skipped: hashes(table.skipped()),
        fills: table.fills(),
        has_ids: table.has_ids(),
        omits_copies: table.omits_copies(),
        has_doubled: table.has_doubled(),
        was_preceded: table.was_preceded(),
    };
    at_most("bytes of the command of a restore", record.command.len(), RestoreRecord::COMMAND_BYTES_MAX)?;
    at_most("clusters of a restore", record.clusters.len(), RestoreRecord::CLUSTERS_MAX)?;
    at_most("keys in the record of a restore", record.key_count(), RestoreRecord::KEYS_MAX)?;
    Ok(record)
}

type Names<'a> = Vector<'a, ForwardsUOffset<&'a str>>;

fn create_names<'a>(builder: &mut FlatBufferBuilder<'a>, names: &BTreeSet<String>) -> WIPOffset<Names<'a>> {
    let names: Vec<_> = names.iter().map(|name| builder.create_string(name)).collect();
    builder.create_vector(&names)
}

fn names(names: Option<Names<'_>>) -> Result<BTreeSet<String>, PayloadError> {
    // With the default namespace.
    at_most("namespaces", names.map_or(0, |names| names.len()), NAMESPACES_MAX + 1)?;
    let owned =
        |name: &str| at_most("bytes of a namespace's name", name.len(), NAMESPACE_NAME_BYTES_MAX).map(|()| name.into());
    names.into_iter().flatten().map(owned).collect()
}

fn create_hashes<'a>(builder: &mut FlatBufferBuilder<'a>, all: &BTreeSet<u64>) -> Option<WIPOffset<Vector<'a, u64>>> {
    (!all.is_empty()).then(|| builder.create_vector_from_iter(all.iter().copied()))
}

fn hashes(all: Option<Vector<'_, u64>>) -> BTreeSet<u64> {
    all.into_iter().flatten().collect()
}

fn at_most(what: &str, number: usize, limit: usize) -> Result<(), PayloadError> {
    if number > limit { Err(PayloadError::too_large(what, number, limit)) } else { Ok(()) }
}
