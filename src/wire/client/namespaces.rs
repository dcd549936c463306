//! Requests about namespaces, and their replies.

use flatbuffers::{FlatBufferBuilder, WIPOffset};

use super::encode::Encoder;
use super::{NamespacesRequest, PayloadError, Request, fb};
use crate::frame::FrameKind;
use dkc_types::closing::{Closing, ClosingChange, PendingClosing};
use dkc_types::error::ErrorCode;
use dkc_types::ids::{NamespaceId, Revision, UnixSeconds};
use dkc_types::limits::{EVENT_TTL_SECONDS_DEFAULT, NAMESPACE_NAME_BYTES_MAX, NAMESPACES_MAX};
use dkc_types::metering::Metering;
use dkc_types::namespace::{Namespace, NamespaceChange, Periods};
use dkc_types::update::Bounds;

impl Encoder {
    /// Lists or changes the namespaces.
    pub fn namespaces(&mut self, out: &mut Vec<u8>, request_id: u64, request: &NamespacesRequest) {
        let args = match request {
            NamespacesRequest::List => fb::NamespacesRequestArgs::default(),
            NamespacesRequest::Create(Namespace {
                name,
                periods,
                bounds,
                id_ttl_seconds,
                metering,
                is_one_shard,
                ..
            }) => {
                let (period_seconds, periods_kept) = Periods::numbers(*periods);
                fb::NamespacesRequestArgs {
                    // A server that would ignore a setting must refuse the request.
                    verb: match *id_ttl_seconds {
                        _ if *is_one_shard => fb::NamespacesVerb::CreateInOneShard,
                        _ if *metering == Metering::Usage => fb::NamespacesVerb::CreateMetered,
                        EVENT_TTL_SECONDS_DEFAULT => fb::NamespacesVerb::Create,
                        _ => fb::NamespacesVerb::CreateWithIdTtl,
                    },
                    id_ttl_seconds: *id_ttl_seconds,
                    is_metered: *is_one_shard && *metering == Metering::Usage,
                    name: Some(self.builder.create_string(name)),
                    period_seconds,
                    periods_kept,
                    minimum: bounds.minimum,
                    maximum: bounds.maximum,
                    ..Default::default()
                }
            }
            NamespacesRequest::Clear { id, after } => fb::NamespacesRequestArgs {
                verb: fb::NamespacesVerb::Clear,
                namespace: id.0,
                cleared: after.0,
                ..Default::default()
            },
            NamespacesRequest::CreateSet(name) => fb::NamespacesRequestArgs {
                verb: fb::NamespacesVerb::CreateSet,
                name: Some(self.builder.create_string(name)),
                ..Default::default()
            },
            NamespacesRequest::DeleteSet { id, after } => fb::NamespacesRequestArgs {
                verb: fb::NamespacesVerb::DeleteSet,
                namespace: id.0,
                cleared: after.0,
                ..Default::default()
            },
            NamespacesRequest::Drop(id) => {
                fb::NamespacesRequestArgs { verb: fb::NamespacesVerb::Drop, namespace: id.0, ..Default::default() }
            }
            NamespacesRequest::DropPlain(id) => {
                fb::NamespacesRequestArgs { verb: fb::NamespacesVerb::DropPlain, namespace: id.0, ..Default::default() }
            }
            NamespacesRequest::Set { id, change, nonce } => fb::NamespacesRequestArgs {
                verb: change.id_ttl_seconds.map_or(fb::NamespacesVerb::Set, |_| fb::NamespacesVerb::SetWithIdTtl),
                id_ttl_seconds: change.id_ttl_seconds.unwrap_or(EVENT_TTL_SECONDS_DEFAULT),
                namespace: id.0,
                minimum: change.minimum.unwrap_or(i64::MIN),
                maximum: change.maximum.unwrap_or(i64::MAX),
                periods_kept: change.kept.unwrap_or_default(),
                sets_minimum: change.minimum.is_some(),
                sets_maximum: change.maximum.is_some(),
                sets_periods_kept: change.kept.is_some(),
                nonce: *nonce,
                ..Default::default()
            },
            NamespacesRequest::Closing { id, change, after } => {
                let (verb, UnixSeconds(at)) = match *change {
                    ClosingChange::Close(time) => (fb::NamespacesVerb::Close, time),
                    ClosingChange::ForceClose(time) => (fb::NamespacesVerb::ForceClose, time),
                    ClosingChange::Reopen(time) => (fb::NamespacesVerb::Reopen, time),
                    ClosingChange::ReopenAll => (fb::NamespacesVerb::ReopenAll, UnixSeconds(0)),
                };
                fb::NamespacesRequestArgs { verb, namespace: id.0, at, closing_revision: after.0, ..Default::default() }
            }
        };

        let root = fb::NamespacesRequest::create(&mut self.builder, &args);
        self.finish(out, FrameKind::Namespaces, request_id, root);
    }

    /// Encodes the reply to `Namespaces`.
    pub fn namespaces_reply(&mut self, out: &mut Vec<u8>, request_id: u64, namespaces: &[Namespace]) {
        let root = create_reply(&mut self.builder, namespaces);
        self.finish(out, FrameKind::NamespacesReply, request_id, root);
    }
}

pub(crate) fn create_reply<'a>(
    builder: &mut FlatBufferBuilder<'a>,
    namespaces: &[Namespace],
) -> WIPOffset<fb::NamespacesReply<'a>> {
    let tables: Vec<_> = namespaces.iter().map(|namespace| create_namespace(builder, namespace)).collect();
    let args = fb::NamespacesReplyArgs { namespaces: Some(builder.create_vector(&tables)) };
    fb::NamespacesReply::create(builder, &args)
}

pub(crate) fn create_namespace<'a>(
    builder: &mut FlatBufferBuilder<'a>,
    Namespace { id, name, periods, bounds, id_ttl_seconds, cleared, closing, metering, is_one_shard }: &Namespace,
) -> WIPOffset<fb::Namespace<'a>> {
    let (period_seconds, periods_kept) = Periods::numbers(*periods);
    let pending = closing.pending.map(|pending| fb::PendingClosing::new(pending.through.0, pending.is_forced));
    let closing = (*closing != Closing::default()).then(|| encode_closing(closing));
    let args = fb::NamespaceArgs {
        namespace: id.0,
        name: Some(builder.create_string(name)),
        period_seconds,
        periods_kept,
        minimum: bounds.minimum,
        maximum: bounds.maximum,
        cleared: cleared.0,
        closing: closing.as_ref(),
        id_ttl_seconds: *id_ttl_seconds,
        pending_closing: pending.as_ref(),
        metering: fb::Metering(*metering as u8),
        is_one_shard: *is_one_shard,
    };
    fb::Namespace::create(builder, &args)
}

/// Decodes a request that lists or changes the namespaces. Its verb says which fields count.
pub(super) fn decode_request(table: fb::NamespacesRequest<'_>) -> Result<Request<'_>, PayloadError> {
    let id = NamespaceId(table.namespace());
    let closing = |change| NamespacesRequest::Closing { id, change, after: Revision(table.closing_revision()) };
    let has_id_ttl = matches!(table.verb(), fb::NamespacesVerb::CreateWithIdTtl | fb::NamespacesVerb::SetWithIdTtl);
    let is_one_shard = table.verb() == fb::NamespacesVerb::CreateInOneShard;
    let is_metered = table.verb() == fb::NamespacesVerb::CreateMetered || (is_one_shard && table.is_metered());
    let id_ttl_seconds = (has_id_ttl || is_metered || is_one_shard).then(|| table.id_ttl_seconds());
    let request = match table.verb() {
        fb::NamespacesVerb::List => NamespacesRequest::List,
        fb::NamespacesVerb::Create
        | fb::NamespacesVerb::CreateWithIdTtl
        | fb::NamespacesVerb::CreateMetered
        | fb::NamespacesVerb::CreateInOneShard => {
            let name = checked_name(table.name())?;
            let periods = Periods::of_numbers(table.period_seconds(), table.periods_kept());
            let bounds = Bounds { minimum: table.minimum(), maximum: table.maximum() };
            let id_ttl_seconds = id_ttl_seconds.unwrap_or(EVENT_TTL_SECONDS_DEFAULT);
            let metering = if is_metered { Metering::Usage } else { Metering::Off };
            NamespacesRequest::Create(Namespace {
                name,
                periods,
                bounds,
                id_ttl_seconds,
                metering,
                is_one_shard,
                ..Namespace::default()
            })
        }
        fb::NamespacesVerb::Clear => NamespacesRequest::Clear { id, after: Revision(table.cleared()) },
        fb::NamespacesVerb::CreateSet => NamespacesRequest::CreateSet(checked_name(table.name())?),
        fb::NamespacesVerb::DeleteSet => NamespacesRequest::DeleteSet { id, after: Revision(table.cleared()) },
        fb::NamespacesVerb::Drop => NamespacesRequest::Drop(id),
        fb::NamespacesVerb::DropPlain => NamespacesRequest::DropPlain(id),
        fb::NamespacesVerb::Set | fb::NamespacesVerb::SetWithIdTtl if table.nonce() == 0 => {
            return Err(PayloadError::malformed("a change of a namespace needs a random nonce other than 0"));
        }
        fb::NamespacesVerb::Set | fb::NamespacesVerb::SetWithIdTtl => {
            let change = NamespaceChange {
                minimum: table.sets_minimum().then(|| table.minimum()),
                maximum: table.sets_maximum().then(|| table.maximum()),
                kept: table.sets_periods_kept().then(|| table.periods_kept()),
                id_ttl_seconds,
            };
            NamespacesRequest::Set { id, change, nonce: table.nonce() }
        }
        fb::NamespacesVerb::Close => closing(ClosingChange::Close(UnixSeconds(table.at()))),
        fb::NamespacesVerb::ForceClose => closing(ClosingChange::ForceClose(UnixSeconds(table.at()))),
        fb::NamespacesVerb::Reopen => closing(ClosingChange::Reopen(UnixSeconds(table.at()))),
        fb::NamespacesVerb::ReopenAll => closing(ClosingChange::ReopenAll),
        _ => {
            let text = "this change of the namespaces is not known to this server; upgrade it".to_owned();
            return Err(PayloadError { code: ErrorCode::Unsupported, text });
        }
    };
    Ok(Request::Namespaces(request))
}

pub(crate) fn decode_reply(table: fb::NamespacesReply<'_>) -> Result<Vec<Namespace>, PayloadError> {
    let tables = table.namespaces();
    if tables.len() > NAMESPACES_MAX {
        return Err(PayloadError::too_large("namespaces", tables.len(), NAMESPACES_MAX));
    }
    tables.iter().map(decode_namespace).collect()
}

pub(crate) fn decode_namespace(one: fb::Namespace<'_>) -> Result<Namespace, PayloadError> {
    Ok(Namespace {
        id: NamespaceId(one.namespace()),
        name: checked_name(one.name())?,
        periods: Periods::of_numbers(one.period_seconds(), one.periods_kept()),
        bounds: Bounds { minimum: one.minimum(), maximum: one.maximum() },
        id_ttl_seconds: one.id_ttl_seconds(),
        cleared: Revision(one.cleared()),
        metering: decode_metering(one.metering().0)?,
        is_one_shard: one.is_one_shard(),
        closing: one
            .closing()
            .map(decode_closing)
            .unwrap_or_default()
            .with_pending(one.pending_closing().map(decode_pending)),
    })
}

#[doc(hidden)]
pub fn decode_metering(number: u8) -> Result<Metering, PayloadError> {
    Metering::of_number(number).ok_or_else(|| PayloadError::malformed("the role of a namespace in metering is unknown"))
}

fn decode_pending(pending: &fb::PendingClosing) -> PendingClosing {
    PendingClosing::new(UnixSeconds(pending.through()), pending.is_forced())
}

/// Leaves out what is pending.
pub(crate) fn encode_closing(Closing { through, reopened, revision, opened, .. }: &Closing) -> fb::Closing {
    let [first, second] = [through, reopened].map(|start| start.unwrap_or_default().0);
    fb::Closing::new(first, second, revision.0, opened.0, through.is_some(), reopened.is_some())
}

pub(crate) fn decode_closing(closing: &fb::Closing) -> Closing {
    let through = closing.has_through().then(|| UnixSeconds(closing.through()));
    let reopened = closing.has_reopened().then(|| UnixSeconds(closing.reopened()));
    Closing::new(through, reopened, Revision(closing.revision()), Revision(closing.opened()))
}

pub(crate) fn checked_name(name: Option<&str>) -> Result<String, PayloadError> {
    let name = name.unwrap_or_default();
    if name.len() > NAMESPACE_NAME_BYTES_MAX {
        return Err(PayloadError::too_large("bytes of a namespace's name", name.len(), NAMESPACE_NAME_BYTES_MAX));
    }
    Ok(name.to_owned())
}
