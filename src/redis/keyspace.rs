//! `DEL` and `EXISTS`, whose keys may name counters or sorted sets.
//!
//! A name means its counter if there is one, and else its set. As in Redis, a set without members does not exist; `DEL`
//! still deletes it, which frees the place of a set that Redis clients have created (`cluster/state/sets.rs`).
//!
//! `DEL` refuses a set with periods or bounds before it deletes any key, and the meta shard checks that again. It also
//! refuses the login namespace, where deleting a missing counter of that name would erase all counters.
//!
//! Sets that the user may not read do not exist here. For a user without counters, names mean only sets. So does the
//! name of the login namespace in an `EXISTS` without other keys.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use super::node::Context;
use super::reply::{self, Effect, Failure, KeyResult, Outcome};
use super::request::{Arguments, Call};
use dkc_types::error::ErrorCode;
use dkc_types::ids::NamespaceId;
use dkc_types::limits::NAMESPACE_NAME_BYTES_MAX;
use dkc_types::load::Load;
use dkc_types::namespace::Namespace;
use dkc_types::update::Update;
use dkc_types::user::Right;
use dkc_wire::client::Reply;
use dkc_wire::resp::Replies;

/// The progress of a `DEL` or an `EXISTS`.
#[derive(Debug)]
pub(super) struct Keyspace {
    pub(super) deletes: bool,
    /// Whether its counter is deleted by an operation, which shares a request with others.
    pub(super) is_operation: bool,
    /// Whether a counter or a set was deleted.
    has_deleted: bool,
    /// Whether the user has no set other than its login namespace, so that missing keys need no lookup.
    has_one_namespace: bool,
    /// Whether the namespaces were looked up for this command, and not only for an earlier one of its pipeline.
    has_own_lookup: bool,
    stage: Stage,
    /// How many of the keys were found.
    found: u32,
    /// Positions of the keys that have no counter, and may be sets.
    unmatched: Vec<u32>,
    /// The position of the key whose set is being read or deleted.
    current: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// If any key names a set that cannot be deleted, reads which keys have counters.
    Check,
    /// Refuses if such a key has no counter.
    Verify,
    Counters,
    /// Reads the size of the next set.
    Sets,
    Delete,
}

impl Keyspace {
    pub(super) fn exists() -> Keyspace {
        Keyspace {
            deletes: false,
            is_operation: false,
            has_deleted: false,
            has_one_namespace: false,
            has_own_lookup: false,
            stage: Stage::Counters,
            found: 0,
            unmatched: Vec::new(),
            current: 0,
        }
    }

    /// With a single key, nothing is deleted before its set is looked at. So it needs no check.
    pub(super) fn delete(keys: usize) -> Keyspace {
        Keyspace { deletes: true, stage: if keys > 1 { Stage::Check } else { Stage::Counters }, ..Keyspace::exists() }
    }

    /// Whether it has yet to look at the counters.
    pub(super) fn needs_counters(&self) -> bool {
        matches!(self.stage, Stage::Check | Stage::Verify | Stage::Counters)
    }

    /// The namespaces were looked up for it.
    pub(super) fn note_lookup(&mut self) {
        self.has_own_lookup = true;
    }

    /// The next call, with the counters in `namespace`. `None` if it has written its reply instead.
    pub(super) fn call(
        &mut self,
        namespace: NamespaceId,
        arguments: &Arguments<'_>,
        context: &Context<'_>,
        replies: &mut Replies<'_>,
        load: &mut Load,
    ) -> Option<Call> {
        self.next_call(namespace, arguments, context, replies).unwrap_or_else(|failure| {
            failure.count(arguments.keys.len(), load);
            self.fail(&failure, replies);
            None
        })
    }

    /// Like [`Keyspace::call`], but returns a refusal.
    fn next_call(
        &mut self,
        namespace: NamespaceId,
        arguments: &Arguments<'_>,
        context: &Context<'_>,
        replies: &mut Replies<'_>,
    ) -> Result<Option<Call>, Failure> {
        let refusal_of = |key: &[u8]| context.set(key).and_then(|set| refusal(set, context));
        let counters = match self.deletes {
            true if self.is_operation => Call::Operate(namespace),
            true => Call::Write(namespace, Update::Delete),
            false => Call::Read(namespace, None),
        };
        let right = if self.deletes { Right::Count } else { Right::Read };
        self.has_one_namespace = context.node.has_one_namespace();
        let has_no_counters = || arguments.login_namespace.is_some() || !context.node.may(Right::Read, None);

        match self.stage {
            // The default namespace does not hold this user's counters, so all keys can only be sets.
            Stage::Check | Stage::Counters if namespace == NamespaceId::DEFAULT && has_no_counters() => {
                let failure = match arguments.keys().all(|key| context.may(right, key)) {
                    true if !context.has_looked_up => return Ok(Some(Call::Lookup)),
                    true if self.deletes => arguments.keys().find_map(refusal_of),
                    true => None,
                    false => Some(Failure::lacks(right)),
                };
                if let Some(failure) = failure {
                    return Err(failure);
                }
                self.unmatched = (0..arguments.keys.len() as u32).collect();
                self.stage = Stage::Sets;
            }

            // Before anything is deleted: a key that names a protected set must have a counter, which it then means.
            Stage::Check if !context.has_looked_up => return Ok(Some(Call::Lookup)),
            Stage::Check if arguments.keys().any(|key| refusal_of(key).is_some()) => {
                return Ok(Some(Call::Read(namespace, None)));
            }
            Stage::Verify
                if let Some(why) = self.unmatched.iter().find_map(|at| refusal_of(arguments.key(*at as usize))) =>
            {
                return Err(why);
            }

            // It must not fail the increments that share its request.
            Stage::Counters if self.is_operation && !context.node.may(right, context.node.login_namespace()) => {
                return Err(Failure::lacks(right));
            }
            Stage::Check | Stage::Verify | Stage::Counters => {
                self.stage = Stage::Counters;
                return Ok(Some(counters));
            }
            // The deletion names the set's last clear, and does nothing after a later one. So it must know every clear
            // that came before the earlier commands of the pipeline.
            Stage::Delete if !self.has_own_lookup => return Ok(Some(Call::Lookup)),
            Stage::Delete => match context.set(arguments.key(self.current as usize)) {
                Some(set) => return Ok(Some(Call::Delete(set.id, set.cleared))),
                None => self.stage = Stage::Sets,
            },
            Stage::Sets if !context.has_looked_up => return Ok(Some(Call::Lookup)),
            Stage::Sets => {}
        }

        // The keys without a counter may be sets. One call reads the size of one set.
        while let Some(position) = self.unmatched.pop() {
            let Some(set) = context.set(arguments.key(position as usize)) else { continue };
            if self.deletes
                && let Some(why) = refusal(set, context)
            {
                return Err(why);
            }
            self.current = position;
            return Ok(Some(Call::size_of(set.id, None)));
        }

        replies.integer(self.found.into());
        Ok(None)
    }

    /// Takes the outcome of its call. Breaks if it has written its reply.
    pub(super) fn take(
        &mut self,
        call: &Call,
        outcome: Outcome<'_>,
        arguments: &Arguments<'_>,
        replies: &mut Replies<'_>,
    ) -> ControlFlow<()> {
        match (call, outcome) {
            // The counters were read or deleted.
            (_, Outcome::Keys(results, _)) if self.stage == Stage::Check => {
                self.unmatched = unmatched(results, arguments, self.has_one_namespace);
                self.stage = Stage::Verify;
            }
            (_, Outcome::Keys(results, _)) => match reply::deleted(results) {
                Ok(found) => {
                    self.found = found as u32;
                    self.has_deleted = self.deletes && found > 0;
                    self.unmatched = unmatched(results, arguments, self.has_one_namespace);
                    self.stage = Stage::Sets;
                }
                Err(text) => {
                    replies.error(&text);
                    return ControlFlow::Break(());
                }
            },

            // A set counts as found only if it has members. `DEL` deletes it in any case.
            (Call::Top { .. }, Outcome::Reply(Reply::TopK(top))) => {
                self.found += u32::from(!top.counts.is_empty());
                self.stage = if self.deletes { Stage::Delete } else { Stage::Sets };
            }
            // Another client has deleted the set.
            (Call::Top { .. }, Outcome::Failed(Failure::Code(ErrorCode::NoNamespace))) => {}
            (Call::Delete(..), Outcome::Reply(_)) => {
                self.has_deleted = true;
                self.stage = Stage::Sets;
            }

            // The call has failed. The error must say whether anything may have been deleted.
            (_, outcome) => {
                let failure = if let Outcome::Failed(failure) = outcome { failure } else { &Failure::Late };
                // Deleting a set takes two steps, and the first may have been done.
                self.has_deleted |=
                    matches!((call, failure), (Call::Delete(..), Failure::Code(_) | Failure::NoClusterTime));
                let is_read = !matches!(call, Call::Write(..) | Call::Operate(_) | Call::Delete(..));
                let is_late = is_read && matches!(failure, Failure::Code(ErrorCode::Unknown));
                self.fail(if is_late { &Failure::Late } else { failure }, replies);
                return ControlFlow::Break(());
            }
        }

        if self.stage == Stage::Sets && self.unmatched.is_empty() {
            replies.integer(self.found.into());
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    }

    fn fail(&self, failure: &Failure, replies: &mut Replies<'_>) {
        match (self.has_deleted, self.deletes) {
            (true, _) => replies.error(&reply::partly_deleted(failure)),
            (false, true) => failure.write(Effect::Deletes, replies),
            (false, false) => failure.write(Effect::Reads, replies),
        }
    }
}

/// The positions of the keys that have no counter, and may be sets. A key may be there twice, and found only once.
fn unmatched(results: &[KeyResult], arguments: &Arguments<'_>, has_one_namespace: bool) -> Vec<u32> {
    let with = |code| (0..results.len()).filter(move |at| results[*at].code == code);
    let counters: BTreeSet<&[u8]> = with(ErrorCode::Ok).map(|at| arguments.key(at)).collect();
    let is_name = |key: &[u8]| match arguments.login_namespace.filter(|_| has_one_namespace) {
        Some(name) => key == name,
        None => (1..=NAMESPACE_NAME_BYTES_MAX).contains(&key.len()),
    };
    let may_be_set = |key: &[u8]| is_name(key) && !counters.contains(key);
    with(ErrorCode::NoKey).filter(|at| may_be_set(arguments.key(*at))).map(|at| at as u32).collect()
}

/// Why `DEL` cannot delete a set.
fn refusal(set: &Namespace, context: &Context<'_>) -> Option<Failure> {
    let name = &set.name;
    if !context.may(Right::Manage, name.as_bytes()) {
        Some(Failure::lacks(Right::Manage))
    } else if context.node.login_namespace() == Some(name.as_str()) {
        Some(Failure::Refused(format!(
            "there is no such counter, and DEL does not delete the namespace that holds all counters of this login: \
             '{name}'; use `dkc namespace clear`"
        )))
    } else if !set.is_plain() {
        Some(Failure::Refused(format!(
            "this is a sorted set with periods or limits, which DEL does not delete: '{name}'; use ZREM, \
             `dkc namespace clear` or `dkc namespace drop`"
        )))
    } else {
        None
    }
}
