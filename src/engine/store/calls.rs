//! The handlers of calls (`wire::calls`), and the two moments at which they run.
//!
//! | handler | runs | where |
//! |---|---|---|
//! | read | after ReadIndex, as a long read; for the controller at once | on one replica |
//! | write | when the entry is applied | on every replica |
//!
//! A write is logged as the client has sent it. Like everything that is applied, its handler may depend only on the
//! call and the state.

use std::sync::Arc;

use crate::store::Store;
use crate::store::counting::CountingShard;
use crate::store::counting::backups::{read_closings, read_history, read_range, reset_windows, restore_history};
use crate::store::counting::holds::{count_remaining, list_holds};
use crate::store::counting::id_backups::{read_ids, restore_ids, restore_keyless_ids};
use crate::store::machine::ApplyError;
use crate::store::meta::backups::{read_catalog, restore_names};
use crate::store::meta::{MetaShard, calendars, quotas, restores, users};
use crate::store::output::Broadcast;
use crate::store::part::{PartBody, PartResult};
use crate::store::replica::Replica;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{Index, UnixSeconds};
use dkc_wire::calls::quotas::QuotaUseList;
use dkc_wire::calls::{AnyControl, Control, ControlRef, Payload};

/// The handler of each call.
fn handler(call: &AnyControl) -> Handler<'_> {
    match call.exhaustive() {
        // The controller.
        ControlRef::PlanCluster(call) => store_read(call, Store::plan_cluster),
        ControlRef::LocateShards(call) => store_read(call, |store, _, _| match store.is_controller() {
            true => store.controller.locate_shards(&store.cluster.state),
            false => Err(CallError::Postponed),
        }),

        // Calendar namespaces.
        ControlRef::CreateCalendar(call) => meta_write(call, calendars::create),
        ControlRef::SetZone(call) => meta_write(call, calendars::set_zone),
        ControlRef::DescribeNamespace(call) => meta_read(call, calendars::describe),

        // Holds, and closed periods.
        ControlRef::ListHolds(call) => store_read(call, |store, at, call| list_holds(&store.replicas[at], call)),
        ControlRef::CountHolds(call) => store_read(call, |store, at, call| count_remaining(&store.replicas[at], *call)),

        // Users.
        ControlRef::ListUsers(call) => meta_read(call, users::list),
        ControlRef::CreateUser(call) => meta_write(call, users::create),
        ControlRef::SetUser(call) => meta_write(call, users::set),
        ControlRef::DropUser(call) => meta_write(call, users::remove),
        ControlRef::RestoreUsers(call) => meta_write(call, users::restore),
        ControlRef::ConfirmUsers(call) => Handler::Local(Box::new(|store| encoded(users::confirm(store, call)))),

        // Backup and restore.
        ControlRef::ReadFullCatalog(call) => store_read(call, read_catalog),
        ControlRef::ReadRange(call) => store_read(call, |store, at, call| read_range(&store.replicas[at], call)),
        ControlRef::ReadEventIds(call) => store_read(call, |store, at, call| read_ids(&store.replicas[at], call)),
        ControlRef::RestoreEventIds(call) => shard_write(call, restore_ids),
        ControlRef::RestoreKeylessIds(call) => shard_write(call, restore_keyless_ids),
        ControlRef::ReadHistory(call) => store_read(call, |store, at, call| read_history(&store.replicas[at], *call)),
        ControlRef::ReadClosings(call) => store_read(call, |store, at, _| read_closings(&store.replicas[at])),
        ControlRef::RestoreHistory(call) => shard_write(call, restore_history),
        ControlRef::RestoreNames(call) => meta_write(call, restore_names),
        ControlRef::ListRestores(call) => meta_read(call, restores::list),
        ControlRef::BeginRestore(call) => meta_write(call, restores::begin),
        ControlRef::ChangeRestore(call) => meta_write(call, restores::change),
        ControlRef::ResetWindows(call) => shard_write(call, reset_windows),

        // Memory quotas.
        ControlRef::ListQuotas(call) => meta_read(call, quotas::list),
        ControlRef::SetQuotas(call) => meta_write(call, quotas::set),
        ControlRef::ReadQuotaUse(_) => {
            Handler::Local(Box::new(|store| Ok(QuotaUseList::new(store.quota_uses()).encode())))
        }

        // The cluster's clock.
        ControlRef::AcceptTime(call) => store_read(call, |store, _, _| store.accept_time()),

        // The gateway sends other parts for it.
        ControlRef::ReadRows(_) | ControlRef::ReadRankings(_) => Handler::Gateway,

        // A new node, and what a gateway knows by itself.
        ControlRef::Admit(_)
        | ControlRef::ReadLocalState(_)
        | ControlRef::ReadUserLoad(_)
        | ControlRef::SampleKeys(_) => Handler::Gateway,
    }
}

/// Why a handler has no reply. It has changed nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallError {
    /// The client gets this code and this text.
    Refused(ErrorCode, String),
    /// The gateway tries again in a moment.
    Postponed,
}

impl From<ErrorCode> for CallError {
    fn from(code: ErrorCode) -> CallError {
        CallError::Refused(code, code.advice().to_owned())
    }
}

/// The encoded reply of a handler.
pub(crate) type CallResult = Result<Vec<u8>, CallError>;
/// What the handler of a call returns.
pub(crate) type Handled<C> = Result<<C as Control>::Reply, CallError>;

/// Runs in a store, with the position of the shard's replica.
type InStore<'a> = Box<dyn FnOnce(&mut Store, usize) -> CallResult + 'a>;
type InShard<'a> = Box<dyn FnOnce(&mut CountingShard, Index, Option<UnixSeconds>) -> CallResult + 'a>;

/// A handler, together with its call.
enum Handler<'a> {
    /// The call never leaves the gateway.
    Gateway,
    /// Concerns the store itself, and needs no replica.
    Local(Box<dyn FnOnce(&mut Store) -> CallResult + 'a>),
    Read(InStore<'a>),
    MetaWrite(Box<dyn FnOnce(&mut MetaShard) -> CallResult + 'a>),
    ShardWrite(InShard<'a>),
}

fn encoded<R: Payload>(reply: Result<R, CallError>) -> CallResult {
    reply.map(|reply| reply.encode())
}

/// A read that needs the whole store. It must do a bounded amount of work.
fn store_read<C: Control>(call: &C, read: fn(&mut Store, usize, &C) -> Handled<C>) -> Handler<'_> {
    Handler::Read(Box::new(move |store, position| encoded(read(store, position, call))))
}

fn meta_read<C: Control>(call: &C, read: fn(&MetaShard, &C) -> Handled<C>) -> Handler<'_> {
    Handler::Read(Box::new(move |store, position| {
        encoded(read(store.replicas[position].machine.meta().ok_or(ErrorCode::WrongShard)?, call))
    }))
}

fn meta_write<C: Control>(call: &C, write: fn(&mut MetaShard, &C) -> Handled<C>) -> Handler<'_> {
    Handler::MetaWrite(Box::new(move |meta| encoded(write(meta, call))))
}

/// A write to a counting shard. It also runs in the replay over a fuzzy checkpoint, whose pages may have its effect
/// already.
fn shard_write<C: Control>(
    call: &C,
    write: fn(&mut CountingShard, Index, Option<UnixSeconds>, &C) -> Handled<C>,
) -> Handler<'_> {
    Handler::ShardWrite(Box::new(move |shard, index, time| encoded(write(shard, index, time, call))))
}

/// The answer to the gateway, from a handler that cannot postpone its call.
pub(super) fn answer(result: CallResult) -> PartResult {
    match result {
        Ok(reply) => PartResult::Called(reply),
        Err(CallError::Refused(code, text)) => PartResult::CallRefused { code, text },
        Err(CallError::Postponed) => PartResult::Refused { code: ErrorCode::Unavailable },
    }
}

impl Store {
    /// Answers a call that needs no replica.
    pub(super) fn answer_local_call(&mut self, call: &AnyControl) -> PartResult {
        let Handler::Local(read) = handler(call) else { return PartResult::Refused { code: ErrorCode::Unsupported } };
        answer(read(self))
    }

    /// As the leader of the meta shard. Other nodes learn of it with the time, after the next poll.
    fn accept_time(&mut self) -> Result<(), CallError> {
        self.clock().ok_or(CallError::Postponed)?;
        self.clock.accept();
        self.output.broadcast(Broadcast::TimeAccepted);
        Ok(())
    }

    /// Answers a read from the present state.
    pub(super) fn read_call(&mut self, position: usize, call: &Arc<AnyControl>) -> PartResult {
        let Handler::Read(read) = handler(call) else { return PartResult::Refused { code: ErrorCode::Unsupported } };
        reply_or_postpone(read(self, position), call, &self.replicas[position])
    }

    /// As the leader: answers a call, unless it has to be proposed.
    pub(super) fn lead_call(&mut self, position: usize, call: &Arc<AnyControl>) -> Option<PartResult> {
        let is_meta = self.replicas[position].machine.meta().is_some();
        match handler(call) {
            Handler::Read(read) => Some(reply_or_postpone(read(self, position), call, &self.replicas[position])),
            Handler::MetaWrite(_) if is_meta => None,
            Handler::ShardWrite(_) if !is_meta => None,
            Handler::MetaWrite(_) | Handler::ShardWrite(_) | Handler::Local(_) | Handler::Gateway => {
                Some(answer(Err(ErrorCode::Unsupported.into())))
            }
        }
    }
}

fn reply_or_postpone(result: CallResult, call: &Arc<AnyControl>, replica: &Replica) -> PartResult {
    match result {
        Err(CallError::Postponed) => replica.postpone(PartBody::Call(Arc::clone(call))),
        result => answer(result),
    }
}

impl MetaShard {
    /// Applies a call from the log.
    pub fn apply_call(&mut self, encoded: &[u8]) -> Result<CallResult, ApplyError> {
        let call = AnyControl::decode(encoded).map_err(ApplyError::Call)?;
        let Handler::MetaWrite(write) = handler(&call) else { return Err(ApplyError::WrongShard) };
        Ok(write(self))
    }
}

impl CountingShard {
    /// Applies a call from the log, in the entry with this index and time.
    pub(crate) fn apply_call(
        &mut self,
        index: Index,
        time: Option<UnixSeconds>,
        encoded: &[u8],
    ) -> Result<CallResult, ApplyError> {
        let call = AnyControl::decode(encoded).map_err(ApplyError::Call)?;
        let Handler::ShardWrite(write) = handler(&call) else { return Err(ApplyError::WrongShard) };
        Ok(write(self, index, time))
    }
}
