//! Reads all that the [plan](super::plan) of a restore depends on. It changes nothing.

use super::compare::Listed;
use super::earlier::{self, Earlier};
use super::{Restore, legacy};
use crate::output::keys::escape;
use crate::requests::event_ids;
use anyhow::Result;
use dkc::backup::Walk;
use dkc::client::blocking::Client;
use dkc::wire::calls::restores::{RestoreMode, RestoreRecord, RestoreState};
use std::hash::{BuildHasher, RandomState};
use xxhash_rust::xxh3::xxh3_64;

#[derive(Default)]
pub(super) struct Survey {
    /// The record that the restore gets if it begins now.
    pub(super) wanted: RestoreRecord,
    pub(super) is_everything: bool,
    pub(super) is_partial: bool,
    /// The oldest first.
    pub(super) earlier: Vec<Earlier>,
    pub(super) contents: Contents,
}

/// What the cluster has in the part that is restored. Each field is read only if the plan can depend on it.
#[derive(Default)]
pub(super) struct Contents {
    /// Says that keys exist, if any do.
    pub(super) keys: Option<String>,
    pub(super) has_ids: bool,
    /// The keys that --add would give their saved counts again, if there are any.
    pub(super) covered: Option<Listed>,
    /// How many events in the counts of --add-skipped the cluster has counted too.
    pub(super) replayed: u64,
    /// Describes the lack of memory for the event ids of deleted keys, if there is one.
    pub(super) shortage: Option<String>,
}

impl Survey {
    /// The last run of the same restore. One with --add can continue one without, and the other way round.
    pub(super) fn own(&self) -> Option<&Earlier> {
        fn identity(one: &RestoreRecord) -> impl PartialEq {
            (one.job, one.mode == RestoreMode::Missing, one.namespaces.first(), one.period)
        }
        let is_same = |record: &RestoreRecord| identity(record) == identity(&self.wanted);
        self.earlier.iter().rfind(|one| one.record.state != RestoreState::Abandoned && is_same(&one.record))
    }
}

impl Restore<'_> {
    /// Reads the records before the contents. So whatever another restore has written comes with its record, or that
    /// restore has taken the wanted number.
    pub(super) fn survey(&mut self, client: &mut Client) -> Result<Survey> {
        let mut wanted = self.record();
        let (earlier, last) = earlier::read(client, &wanted, self.sources.summaries)?;
        wanted.number = last + 1;

        // After another restore has skipped keys, --add-skipped is a new restore.
        let skipping = earlier.iter().filter(|one| one.has_skipped_keys_of(&wanted)).map(|one| one.record.id);
        let skipping = self.args.add_skipped.then(|| skipping.collect());
        wanted.job = self.sources.part.fingerprint(self.sources.hasher(), skipping);
        let (is_everything, is_partial) = (self.sources.part.is_everything(), self.args.partial);
        let mut survey = Survey { wanted, is_everything, is_partial, earlier, contents: Contents::default() };
        self.follow_unfinished_run(&mut survey);
        if self.args.add_skipped {
            self.sources.part.skipped = Some(self.find_skipped(&survey)?);
            survey.wanted.only = self.sources.part.key_hashes(&survey.wanted.namespaces);
        }
        survey.contents = self.read_contents(client, &survey)?;
        Ok(survey)
    }

    fn record(&self) -> RestoreRecord {
        let prefix = self.sources.part.prefix.as_deref().unwrap_or_default();
        let namespaces = self.target.namespaces.values().map(|namespace| namespace.name.clone()).collect();
        let mut command = self.command(self.args.mode_option());
        command.truncate(command.floor_char_boundary(RestoreRecord::COMMAND_BYTES_MAX));
        RestoreRecord {
            id: RandomState::new().hash_one(0),
            mode: self.mode,
            began: self.target.now,
            command,
            files: self.sources.hasher().digest(),
            clusters: legacy::clusters_in(self.sources.summaries).take(RestoreRecord::CLUSTERS_MAX).collect(),
            only: self.sources.part.key_hashes(&namespaces),
            namespaces,
            period: self.target.period,
            prefix_bytes: prefix.len() as u32,
            prefix_hash: xxh3_64(prefix),
            fills: self.mode == RestoreMode::Empty && self.sources.part.has_all_keys(),
            has_ids: self.sources.has_ids(),
            ..RestoreRecord::default()
        }
    }

    fn read_contents(&self, client: &mut Client, survey: &Survey) -> Result<Contents> {
        let state = survey.own().filter(|_| self.mode != RestoreMode::Missing).map(|own| own.record.state);
        let mut contents = Contents::default();
        let tables = self.target.tables(survey.is_everything);
        if self.mode == RestoreMode::Empty
            && let Some(tables) = &tables
            && self.has_keys(client, tables.clone())?
        {
            contents.keys = Some(match (&self.sources.part.prefix, self.target.only_namespace()) {
                (Some(_), _) => "keys with this prefix exist".to_owned(),
                (None, Some(one)) => format!("namespace {} has keys", escape(one.name.as_bytes())),
                (None, None) => "the cluster has keys; use an empty one, or select a part with -n or --prefix".into(),
            });
        }
        // The rest concerns only a new restore. One that has begun has added keys and ids itself.
        let is_repeated = self.mode == RestoreMode::Add || survey.is_everything || contents.keys.is_some();
        if state.is_some_and(|state| state != RestoreState::Finished || is_repeated) {
            return Ok(contents);
        }

        if self.args.prefer.is_none() {
            self.sources.check_complete()?;
        }
        self.sources.check_keys(self.target.period)?;
        if self.args.add_skipped {
            contents.replayed = self.count_replayed(client)?;
        } else if let Some(tables) = tables {
            contents.has_ids = event_ids::exist(client, Walk::new(tables, Vec::new()), |_| true)?;
        }
        if self.args.add {
            contents.covered = self.find_covered(client, survey)?;
        }
        contents.shortage = self.find_shortage(client)?;
        Ok(contents)
    }
}
