//! The files of a restore, and which of them each key comes from.

use super::amount;
use super::part::Part;
use crate::args::RestoreArgs;
use crate::import::refusal;
use crate::input::backups::{CHUNK_BYTES, Checked};
use crate::input::source::shown;
use crate::output::backups;
use crate::output::keys::escape;
use crate::warn;
use anyhow::{Context, Result, ensure};
use dkc::backup::{Block, IdBlock, Item, KeylessIds, Prefer, Reader, Selection, SourceId, Summary};
use dkc::client::Namespace;
use dkc::types::ids::UnixSeconds;
use dkc::types::namespace::PartScope;
use dkc::wire::calls::history::History;
use std::io::{BufReader, Seek};
use xxhash_rust::xxh3::Xxh3;

/// What a restore reads from its files.
pub(super) enum Content<'a> {
    /// The selected keys of a block.
    Keys(&'a Block),
    /// That block again, with some of its event ids. They include those of keys that are not selected.
    Ids(&'a Block, IdBlock),
    /// Event ids without a key, also of tables that the options leave out. Nothing shows whether they are among a
    /// selection of keys, so that has none.
    KeylessIds(KeylessIds),
}

#[derive(Clone)]
pub(super) struct Sources<'a> {
    files: &'a [Checked],
    pub(super) summaries: &'a [Summary],
    pub(super) selection: Selection<'a>,
    pub(super) part: Part,
    /// The value of --prefer, if it changes the selection. Otherwise the restore is the same as without it.
    preference: Option<Prefer>,
    /// When the restore began, if it fills empty namespaces.
    pub(super) filled_at: Option<UnixSeconds>,
}

impl<'a> Sources<'a> {
    pub(super) fn choose(files: &'a [Checked], summaries: &'a [Summary], args: &RestoreArgs) -> Result<Self> {
        let (selection, usual) = (Selection::preferring(summaries, args.prefer)?, Selection::of(summaries)?);
        let preference = args.prefer.filter(|_| !selection.has_sources_of(&usual));
        Ok(Sources { files, summaries, part: Part::new(args, &selection)?, selection, preference, filled_at: None })
    }

    /// A hash of the files, and of the choice among them. Stored records and session names depend on it.
    pub(super) fn hasher(&self) -> Xxh3 {
        let mut hasher = Xxh3::new();
        hasher.update(&(self.summaries.len() as u64).to_le_bytes());
        self.summaries.iter().for_each(|file| hasher.update(&file.totals.digest.to_le_bytes()));
        hasher.update(match self.preference {
            Some(Prefer::Complete) => b"complete ",
            Some(Prefer::Newest) => b"newest ",
            None => b"",
        });
        hasher
    }

    /// The tables in the files that are not outdated.
    pub(super) fn tables(&self) -> impl Iterator<Item = PartScope> {
        self.summaries.iter().enumerate().flat_map(move |(file, summary)| {
            summary.tables.keys().filter(move |table| self.selection.includes(file, **table)).map(|table| table.scope)
        })
    }

    /// How many seconds later the event ids of a source expire. In empty namespaces they get back the time since the
    /// backup, so that a replay from before the backup finds them. One second tells any restored id from a replayed one.
    fn delay(&self, source: SourceId) -> u32 {
        let age =
            self.filled_at.zip(self.selection.saved_at(source)).map_or(0, |(now, then)| now.0.saturating_sub(then.0));
        u32::try_from(age).unwrap_or(u32::MAX).max(1)
    }

    /// What a namespace has forgotten, and when it forgets the delayed ids at the earliest.
    pub(super) fn history(&self, namespace: &Namespace) -> History {
        let history = self.selection.history(namespace);
        let delay = self.selection.spans.iter().filter_map(|span| Some(self.delay(span.source?))).min();
        History { event_times: history.event_times.delayed(delay.unwrap_or(0)), ..history }
    }

    /// Refuses to take a damaged source in the place of a complete one.
    pub(super) fn check_complete(&self) -> Result<()> {
        if Selection::preferring(self.summaries, Some(Prefer::Complete))?.has_sources_of(&self.selection) {
            return Ok(());
        }
        Err(refusal(format!(
            "the newest source is damaged, and may lack counts that an older, complete source has; choose what to take \
             there:\n  --prefer complete: {}, without the later changes\n  --prefer newest: {}, without what the \
             damage took",
            self.size(Prefer::Complete)?,
            self.size(Prefer::Newest)?
        )))
    }

    /// Fails if the options select no key, or the files lack a key of --key: in this period, or else in all. A whole
    /// namespace may be empty.
    pub(super) fn check_keys(&self, period: Option<u64>) -> Result<()> {
        let part = &self.part;
        let has_none = part.skipped.as_ref().is_some_and(|keys| keys.is_empty());
        ensure!(!has_none, "no restore of these files has skipped a key that still lacks its saved count");
        if part.skipped.is_some() || part.has_whole_namespaces() {
            return Ok(());
        }
        let (mut absent, mut has_matched) = (part.keys.clone(), false);
        self.read_keys("searching", |block| {
            if period.is_none_or(|period| period == block.table.scope.period) {
                has_matched |= !block.keys.is_empty();
                block.keys.iter().for_each(|key| _ = absent.remove(key));
            }
        })?;
        let shown: Vec<_> = absent.iter().map(|key| format!("no key {}", escape(key))).collect();
        ensure!(shown.is_empty(), "the backup has {}{}", shown.join(", "), part.describe(&self.selection));
        ensure!(has_matched, "the backup has no key{}", part.describe(&self.selection));
        Ok(())
    }

    /// Whether the selected namespaces have event ids.
    pub(super) fn has_ids(&self) -> bool {
        self.summaries.iter().flat_map(|file| file.ids.keys()).any(|it| self.part.has_namespace(it.scope.namespace))
    }

    /// Whether the files have event ids without a key.
    pub(super) fn has_keyless_ids(&self) -> bool {
        self.summaries.iter().any(|file| file.keyless_ids > 0)
    }

    /// Describes how much of the part the files have with a preference, in all periods.
    fn size(&self, prefer: Prefer) -> Result<String> {
        let other = Sources { selection: Selection::preferring(self.summaries, Some(prefer))?, ..self.clone() };
        let (mut keys, names) = (0, other.selection.names().count() as u64);
        other.read_keys("counting", |block| keys += block.keys.len() as u64)?;
        Ok(format!("{} and {}", amount(keys, "key"), amount(names, "session name")))
    }

    /// Prints where each range of hashes comes from, and what may be missing.
    pub(super) fn report(&self, is_partial: bool) -> Result<()> {
        let selection = &self.selection;
        let path = |file: usize| shown(&self.files[file].path);

        // A single backup with all hashes needs only one line.
        if let ([Summary { header, catalog: Some(catalog), .. }], false) = (self.summaries, selection.has_gaps())
            && header.salvaged.is_none()
        {
            warn(&format!("{}: {}; {}", path(0), backups::origin(header), backups::completeness(&catalog.freshness)));
            return Ok(());
        }

        for span in &selection.spans {
            let source = span.source.map_or("NO SOURCE".to_owned(), |source| {
                format!("from {}, {}", path(source.file), backups::freshness(&selection.range(source).freshness))
            });
            warn(&format!("{}: {source}", backups::hashes(span.first, span.last)));
        }
        warn(&match selection.catalog {
            Some((file, catalog)) => {
                format!("names and settings: from {}, {}", path(file), backups::freshness(&catalog.freshness))
            }
            None => "names and settings: NO SOURCE; namespaces are called salvaged-N".to_owned(),
        });

        let mut sources = selection.spans.iter().filter_map(|span| span.source);
        if sources.any(|source| self.summaries[source.file].header.salvaged.is_some()) {
            warn(backups::SALVAGE_NOTE);
        }
        if selection.has_unknown_sessions() {
            warn("the counts are newer than the session names: the last jobs would be counted again if repeated");
        }
        ensure!(
            is_partial || !selection.has_gaps(),
            "some hashes have no source; add the files of other nodes or an older backup, or do without their keys: \
             --partial"
        );
        Ok(())
    }

    /// Like [`Sources::read`], without the event ids.
    pub(super) fn read_keys(&self, activity: &str, mut each: impl FnMut(&Block)) -> Result<()> {
        self.read(activity, |content| {
            if let Content::Keys(block) = content {
                each(block);
            }
            Ok(())
        })
    }

    /// Reads the files again. Calls `each` for every block, with only the keys that are selected. Event
    /// ids are delayed, but not filtered. Fails if a file has changed since it was checked.
    pub(super) fn read(&self, activity: &str, mut each: impl FnMut(Content<'_>) -> Result<()>) -> Result<()> {
        let bytes = self.summaries.iter().map(|summary| summary.totals.bytes).sum();
        let progress =
            backups::progress(&[activity, " {wide_bar} {bytes} of {total_bytes}, {eta} left"].concat(), bytes);

        for (position, (Checked { path, file }, summary)) in self.files.iter().zip(self.summaries).enumerate() {
            let changed = || format!("{} has changed since it was checked", shown(path));
            let mut file = file;
            file.rewind().with_context(|| shown(path))?;
            let input = BufReader::with_capacity(CHUNK_BYTES, progress.wrap_read(file));
            let mut reader = Reader::new(input).with_context(changed)?;
            let (mut ranges, mut delay, mut last) = (0, 0, Block::default());

            loop {
                match reader.next_item().with_context(changed)? {
                    Item::Range(_) => {
                        ranges += 1;
                        ensure!(ranges <= summary.ranges.len(), changed());
                        delay = self.delay(SourceId { file: position, range: ranges - 1 });
                    }
                    Item::Block(block) => {
                        last = block;
                        self.selection.filter(SourceId { file: position, range: ranges - 1 }, &mut last);
                        self.part.filter(&mut last);
                        each(Content::Keys(&last))?;
                    }
                    Item::Ids(mut ids) => {
                        ids.delay(delay);
                        each(Content::Ids(&last, ids))?;
                    }
                    Item::KeylessIds(mut block) if self.part.has_all_keys() => {
                        self.selection.filter_keyless(SourceId { file: position, range: ranges - 1 }, &mut block);
                        block.delay(delay);
                        each(Content::KeylessIds(block))?;
                    }
                    Item::KeylessIds(_) | Item::History(_) => {}
                    Item::End(_, totals) => break ensure!(totals == summary.totals, changed()),
                }
            }
        }
        Ok(())
    }
}
