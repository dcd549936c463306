//! The scripts that a node knows by name.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::parser::Script;

/// How many scripts a node keeps. With the limits of a script, they take less than 64 MiB.
const SCRIPTS_MAX: usize = 256;

/// The scripts that were used last. It is neither saved nor replicated: after `NOSCRIPT`, libraries load a script
/// again.
#[derive(Debug, Default)]
pub(super) struct ScriptCache {
    /// By name.
    scripts: BTreeMap<String, Entry>,
    /// The names by source. It saves `EVAL` the SHA-1.
    names: BTreeMap<Arc<[u8]>, String>,
    uses: u64,
}

#[derive(Debug)]
struct Entry {
    script: Arc<Script>,
    source: Arc<[u8]>,
    last_use: u64,
}

impl Entry {
    fn touch(&mut self, uses: &mut u64) -> Arc<Script> {
        *uses += 1;
        self.last_use = *uses;
        Arc::clone(&self.script)
    }
}

impl ScriptCache {
    /// The script with this name, in lower case.
    pub(super) fn find(&mut self, name: &str) -> Option<Arc<Script>> {
        Some(self.scripts.get_mut(name)?.touch(&mut self.uses))
    }

    pub(super) fn find_by_source(&mut self, source: &[u8]) -> Option<Arc<Script>> {
        Some(self.scripts.get_mut(self.names.get(source)?)?.touch(&mut self.uses))
    }

    /// Adds a script, unless its name is known. If the cache is full, the least recently used script goes.
    pub(super) fn insert(&mut self, source: &[u8], script: Arc<Script>) {
        if self.scripts.contains_key(&script.name) {
            return;
        }
        let source = Arc::from(source);
        self.uses += 1;
        self.names.insert(Arc::clone(&source), script.name.clone());
        self.scripts.insert(script.name.clone(), Entry { script, source, last_use: self.uses });
        if self.scripts.len() > SCRIPTS_MAX
            && let Some(oldest) = self.scripts.values().min_by_key(|entry| entry.last_use)
            && let Some(name) = self.names.remove(&oldest.source)
        {
            self.scripts.remove(&name);
        }
    }

    pub(super) fn clear(&mut self) {
        *self = ScriptCache::default();
    }
}
