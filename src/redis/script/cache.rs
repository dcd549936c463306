//! The scripts that a node knows by name.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::parser::Script;

/// How many scripts a node keeps. With the limits of a script, they take less than 64 MiB.
const SCRIPTS_MAX: usize = 256;

/// The scripts that were used last. It is neither saved nor replicated: after `NOSCRIPT`, libraries load a script again.
#[derive(Debug, Default)]
pub(super) struct ScriptCache {
    /// By name, with the number of its last use.
    scripts: BTreeMap<String, (Arc<Script>, u64)>,
    uses: u64,
}

impl ScriptCache {
    /// The script with this name, in lower case.
    pub(super) fn find(&mut self, name: &str) -> Option<Arc<Script>> {
        let (script, last_use) = self.scripts.get_mut(name)?;
        self.uses += 1;
        *last_use = self.uses;
        Some(Arc::clone(script))
    }

    /// Adds a script. If the cache is full, the least recently used one goes.
    pub(super) fn insert(&mut self, script: Arc<Script>) {
        self.uses += 1;
        self.scripts.insert(script.name.clone(), (script, self.uses));
        if self.scripts.len() > SCRIPTS_MAX {
            let oldest = self.scripts.values().map(|(_, last_use)| *last_use).min();
            self.scripts.retain(|_, (_, last_use)| Some(*last_use) != oldest);
        }
    }

    pub(super) fn clear(&mut self) {
        self.scripts.clear();
    }
}
