//! The part of a backup that the options select.

use crate::args::{At, RestoreArgs, UsageError};
use crate::output::backups;
use crate::output::keys::{self, escape};
use anyhow::{Result, ensure};
use dkc::backup::{Block, Selection};
use dkc::client::Namespace;
use dkc::types::ids::NamespaceId;
use dkc::types::namespace::PartScope;
use dkc::wire::calls::restores::RestoreRecord;
use std::collections::BTreeSet;
use std::ffi::OsString;
use xxhash_rust::xxh3::Xxh3;

/// What is restored.
#[derive(Clone)]
pub(super) struct Part {
    /// Whether the default namespace is. Otherwise `namespaces` has one, followed by its companions.
    pub(super) has_default: bool,
    /// The other namespaces, with their numbers in the backup.
    pub(super) namespaces: Vec<Namespace>,
    /// Only this period.
    pub(super) at: Option<At>,
    /// Only keys that begin with these bytes.
    pub(super) prefix: Option<Vec<u8>>,
    /// Only exactly these keys, if there are any.
    pub(super) keys: BTreeSet<Vec<u8>>,
    /// With --add-skipped, only the keys with these hashes, once they are known.
    pub(super) skipped: Option<BTreeSet<u64>>,
}

impl Part {
    pub(super) fn new(args: &RestoreArgs, selection: &Selection<'_>) -> Result<Part> {
        let parse = |key: &OsString| keys::from_argument(key, args.escaped);
        let prefix =
            args.prefix.as_ref().map(|it| if it.is_empty() { Ok(Vec::new()) } else { parse(it) }).transpose()?;
        let keys: BTreeSet<_> = args.keys.iter().map(parse).collect::<Result<_, _>>()?;
        let (name, at) = (args.scope.namespace.as_ref(), args.scope.at);
        let is_selected = |own: &str| name.map_or(prefix.is_none() && keys.is_empty(), |name| own == name);
        let is_selected = |one: &&Namespace| name == Some(&one.name) || is_selected(one.owner_name());
        let namespaces: Vec<_> = selection.namespaces.values().filter(is_selected).cloned().collect();
        if let Some(name) = name.map(|name| escape(name.as_bytes())) {
            ensure!(!namespaces.is_empty(), "the backup has no namespace {name}; `dkc inspect backup` lists all");
            let has_periods = namespaces[0].periods.is_some();
            ensure!(at.is_none() || has_periods, "namespace {name} has no periods, so --at does not fit");
            let never_adds = "a restore never adds to limits or top-ups; --missing restores those that do not exist";
            let adds = args.add || args.add_skipped;
            ensure!(!adds || !namespaces[0].metering.is_companion(), UsageError(never_adds.to_owned()));
        } else {
            ensure!(at.is_none(), UsageError("--at needs --namespace: only namespaces have periods".to_owned()));
        }
        Ok(Part { has_default: name.is_none(), namespaces, at, prefix, keys, skipped: None })
    }

    pub(super) fn has_namespace(&self, id: NamespaceId) -> bool {
        if id == NamespaceId::DEFAULT { self.has_default } else { self.namespaces.iter().any(|one| one.id == id) }
    }

    /// Removes the keys that --namespace, --prefix, --key or --add-skipped leave out.
    pub(super) fn filter(&self, block: &mut Block) {
        if !self.has_namespace(block.table.scope.namespace) {
            block.retain(|_| false);
        } else if let Some(skipped) = &self.skipped {
            let table = block.table.scope;
            let name = self.namespaces.iter().find(|one| one.id == table.namespace).map_or("", |one| &one.name);
            block.retain(|key| skipped.contains(&RestoreRecord::key_hash(name, table.period, key)));
        } else if let Some(prefix) = &self.prefix {
            block.retain(|key| key.starts_with(prefix));
        } else if !self.keys.is_empty() {
            block.retain(|key| self.keys.contains(key));
        }
    }

    /// Completes "the backup has no key": where keys were looked for, and where else they could be.
    pub(super) fn describe(&self, selection: &Selection<'_>) -> String {
        let prefix = self.prefix.as_ref().filter(|prefix| !prefix.is_empty());
        let prefix = prefix.map(|prefix| format!(" with the prefix {}", escape(prefix))).unwrap_or_default();
        let period = if self.at.is_some() { " in the period of --at" } else { "" };
        let name = self.namespaces.first().filter(|_| !self.has_default).map(|one| &*one.name);
        let namespace = backups::table(name, PartScope::DEFAULT, None);
        let advice = match selection.namespaces.values().any(|namespace| !self.has_namespace(namespace.id)) {
            true => "; select one of its other namespaces with -n NAME (`dkc inspect backup` lists them)",
            false => "",
        };
        format!("{prefix}{period} in {namespace}{advice}")
    }

    /// Adds the selected keys to the hash of the files. `skipping` are the ids of the restores whose skipped keys
    /// --add-skipped selects. Stored records and session names depend on the result.
    pub(super) fn fingerprint(&self, mut hasher: Xxh3, skipping: Option<BTreeSet<u64>>) -> u64 {
        if let Some(ids) = skipping {
            hasher.update(format!("skipped {} ", ids.len()).as_bytes());
            ids.iter().for_each(|id| hasher.update(&id.to_le_bytes()));
        }
        self.keys.iter().for_each(|key| hasher.update(&[b"key ", &(key.len() as u64).to_le_bytes()[..], key].concat()));
        self.prefix.iter().for_each(|prefix| hasher.update(&[b"prefix ", &prefix[..]].concat()));
        hasher.digest()
    }

    /// The hashes of the keys that --key or --add-skipped select. None if they are too many for a record.
    pub(super) fn key_hashes(&self, namespaces: &BTreeSet<String>) -> BTreeSet<u64> {
        let hash = |key: &Vec<u8>| Some(RestoreRecord::key_hash(namespaces.first()?, RestoreRecord::ALL_PERIODS, key));
        let all = self.skipped.clone().unwrap_or_else(|| self.keys.iter().filter_map(hash).collect());
        if all.len() <= RestoreRecord::CALL_KEYS_MAX { all } else { BTreeSet::new() }
    }

    /// Whether all keys of the selected periods are restored.
    pub(super) fn has_all_keys(&self) -> bool {
        self.prefix.as_ref().is_none_or(Vec::is_empty) && self.keys.is_empty() && self.skipped.is_none()
    }

    /// Whether all keys of the selected namespaces are restored.
    pub(super) fn has_whole_namespaces(&self) -> bool {
        self.prefix.is_none() && self.keys.is_empty() && self.at.is_none()
    }

    pub(super) fn is_everything(&self) -> bool {
        self.has_default && self.has_whole_namespaces()
    }
}
