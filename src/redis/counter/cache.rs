//! The operations of recent commands and scripts, for calls that differ only in their key.
//!
//! A rate limiter sends the same script and arguments for all its keys. Finding the paths takes many runs of the
//! script, and the reply takes at most one.
//!
//! An operation depends only on its program: not on a user, a namespace, the time or the state of a key. So no entry is
//! ever out of date, and all connections of a store share the cache. It holds no name of a key that a call addresses.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::command::KeyCommand;
use super::operation::{Operation, Paths, Program};
use super::plan::{KeyedPlan, Plan};
use super::syntax::{self, Rejection};
use super::templates::ReplyTemplates;
use crate::script::{self, NameUse, ScriptCall};
use crate::words::Refusal;
use dkc_mutant::mutant;

/// How many operations a store keeps.
pub(crate) const OPERATIONS_MAX: usize = 1_024;
/// How much memory they may keep. A script counts for each of its operations.
pub(crate) const MEMORY_BYTES_MAX: usize = 8 << 20;

/// Makes plans, and reuses their operations. The work is added to `steps`.
#[derive(Debug, Default)]
pub(crate) struct OperationCache {
    /// By the hash of the call without its key. A collision is only a miss, because programs are compared.
    operations: BTreeMap<u64, Arc<Operation>>,
    memory_bytes: usize,
}

impl OperationCache {
    /// The plan of a command about counters. `words` follow its name.
    pub(crate) fn command<'w>(
        &mut self,
        name: &str,
        words: &[&'w [u8]],
        steps: &mut usize,
    ) -> Result<KeyedPlan<'w>, Rejection> {
        let (key, command) = syntax::parse(name, words)?;
        Ok(KeyedPlan { key: Some(key.into()), plan: self.plan(hash_without_key(name, words), command, steps) })
    }

    fn plan(&mut self, hash: u64, command: KeyCommand, steps: &mut usize) -> Plan {
        let is_same = |cached: &Operation| matches!(&cached.program, Program::Command(cached) if *cached == command);
        let operation = self.find(hash, steps, is_same).unwrap_or_else(|| {
            let operation = Arc::new(Operation::command(command, steps));
            self.insert(hash, Arc::clone(&operation));
            operation
        });
        Plan::single(operation, 0)
    }

    /// The plan of a script. Its operation is kept if all paths use `KEYS[1]` only to address the key.
    pub(crate) fn script<'w>(
        &mut self,
        call: &ScriptCall<'_, 'w>,
        steps: &mut usize,
    ) -> Result<KeyedPlan<'w>, Refusal> {
        let hash = hash_without_key(call.name(), call.words);
        let is_same = |cached: &Operation| cached.invocation().is_some_and(|cached| call.repeats(cached));
        if let Some(key) = call.first_key()
            && let Some(operation) = self.find(hash, steps, is_same)
        {
            return Ok(KeyedPlan { key: Some(key.into()), plan: Plan::single(operation, call.bytes()) });
        }

        // Find the paths. The replies of complete runs become templates, up to a limit on number and size.
        let invocation = call.invocation();
        let mut name = NameUse::default();
        let mut templates = ReplyTemplates::default();
        let paths =
            Paths::explore(steps, |key| invocation.run(key, &mut name).inspect(|reply| templates.add(key, reply)))
                .map_err(|why| script::refusal(&why))?;

        if name.only_addresses() || mutant!("scripts-cached-despite-key-names") {
            let program = Program::Script(call.invocation_for_any_key());
            self.insert(hash, Arc::new(Operation { program, paths: Paths { templates, ..paths.clone() } }));
        }

        let key = name.into_key().map(Cow::Owned);
        let operation = Arc::new(Operation { program: Program::Script(invocation), paths });
        Ok(KeyedPlan { key, plan: Plan::single(operation, call.bytes()) })
    }

    fn find(&self, hash: u64, steps: &mut usize, is_same: impl Fn(&Operation) -> bool) -> Option<Arc<Operation>> {
        let operation = self.operations.get(&hash).filter(|operation| is_same(operation))?;
        // The replies of a batch are computed without a pause, so they count as its work.
        *steps += operation.paths.reply_steps_max;
        Some(Arc::clone(operation))
    }

    /// A full cache is emptied. That costs each frequent call one miss, and a hit needs no bookkeeping.
    fn insert(&mut self, hash: u64, operation: Arc<Operation>) {
        let bytes = operation.memory_bytes();
        if self.operations.len() == OPERATIONS_MAX || self.memory_bytes + bytes > MEMORY_BYTES_MAX {
            *self = OperationCache::default();
        }
        self.memory_bytes += bytes;
        if let Some(replaced) = self.operations.insert(hash, operation) {
            self.memory_bytes -= replaced.memory_bytes();
        }
    }
}

/// The hash of the name of a command or a script, and of all its words but the first.
fn hash_without_key(name: &str, words: &[&[u8]]) -> u64 {
    words.iter().skip(1).fold(xxh3_64(name.as_bytes()), |hash, word| xxh3_64_with_seed(word, hash))
}
