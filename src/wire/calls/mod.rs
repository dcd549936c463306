//! Calls: control requests that share one path from the client to their handler.
//!
//! ```text
//! client ─────── frame 22 ─► gateway ─ PartBody::Call ─► store/calls.rs ─► handler
//!                            checks its row in `spec`    a write goes through the log as it is
//! ```
//!
//! The layers in between know a call only as an [`AnyControl`], and its reply only as bytes. Clients repeat a call that
//! has no reply, so a write must be idempotent. docs/CONTRIBUTING.md lists the steps to add one.

mod accept_time;
pub mod admission;
pub mod backups;
pub mod calendars;
pub mod closings;
pub mod event_ids;
pub mod extension;
pub mod history;
pub mod holds;
pub mod hot_keys;
pub mod local_state;
mod locate;
mod plan;
pub mod quotas;
pub mod rankings;
pub mod restores;
pub mod rows;
#[cfg(test)]
mod tests;
pub mod user_load;
pub mod users;

pub use accept_time::AcceptTime;
pub use locate::{LocateShards, ShardLocations};
pub use plan::PlanCluster;

use flatbuffers::{FlatBufferBuilder, WIPOffset};

use crate::client::Encoder;
use crate::frame::{FrameKind, push_frame};
use crate::generated::dkc::wire as fb;
use crate::payload::{PayloadError, create_bytes, root};
use admission::Admit;
use backups::{ReadFullCatalog, ReadRange, ResetWindows, RestoreNames};
use calendars::{CreateCalendar, DescribeNamespace, SetZone};
use closings::{CountHolds, ReadClosings};
use dkc_types::error::ErrorCode;
use event_ids::{ReadEventIds, RestoreEventIds, RestoreKeylessIds};
use history::{ReadHistory, RestoreHistory};
use holds::ListHolds;
use hot_keys::SampleKeys;
use local_state::ReadLocalState;
use quotas::{ListQuotas, ReadQuotaUse, SetQuotas};
use rankings::ReadRankings;
use restores::{BeginRestore, ChangeRestore, ListRestores};
use rows::ReadRows;
use user_load::ReadUserLoad;
use users::{ConfirmUsers, CreateUser, DropUser, ListUsers, RestoreUsers, SetUser};

/// The request or the reply of a call.
pub trait Payload: Sized {
    /// The flatbuffer.
    fn encode(&self) -> Vec<u8>;

    /// Verifies and decodes a flatbuffer.
    ///
    /// # Errors
    /// The bytes break a rule or a limit.
    fn decode(bytes: &[u8]) -> Result<Self, PayloadError>;
}

/// A control request.
pub trait Control: Payload + Into<AnyControl> {
    /// What it is answered with.
    type Reply: Payload;

    /// Combines the replies of two shards, if the call goes to several.
    #[must_use]
    fn combine(first: Self::Reply, _next: Self::Reply) -> Self::Reply {
        first
    }
}

/// A reply without content.
impl Payload for () {
    fn encode(&self) -> Vec<u8> {
        Vec::new()
    }

    fn decode(_: &[u8]) -> Result<(), PayloadError> {
        Ok(())
    }
}

macro_rules! calls {
    ($($number:literal => $call:ident,)*) => {
        /// A call of any kind.
        #[derive(Clone, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum AnyControl {
            $(#[doc = concat!("See [`", stringify!($call), "`].")] $call($call),)*
        }

        /// An [`AnyControl`] that other crates can match without a wildcard, so a call without a handler does not compile.
        #[doc(hidden)]
        #[derive(Clone, Copy, Debug)]
        pub enum ControlRef<'a> {
            $($call(&'a $call),)*
        }

        $(impl From<$call> for AnyControl {
            fn from(call: $call) -> AnyControl {
                AnyControl::$call(call)
            }
        })*

        impl AnyControl {
            /// The number and the name of each kind.
            pub const KINDS: &[(u16, &str)] = &[$(($number, stringify!($call)),)*];

            #[doc(hidden)]
            pub fn exhaustive(&self) -> ControlRef<'_> {
                match self {
                    $(AnyControl::$call(call) => ControlRef::$call(call),)*
                }
            }

            /// The name of its kind.
            #[must_use]
            pub fn name(&self) -> &'static str {
                match self {
                    $(AnyControl::$call(_) => stringify!($call),)*
                }
            }

            /// Combines two encoded replies with [`Control::combine`].
            ///
            /// # Errors
            /// One of them is not a reply to this call.
            pub fn merge(&self, first: &[u8], next: &[u8]) -> Result<Vec<u8>, PayloadError> {
                match self {
                    $(AnyControl::$call(_) => {
                        Ok($call::combine(Payload::decode(first)?, Payload::decode(next)?).encode())
                    })*
                }
            }

            fn kind_and_body(&self) -> (u16, Vec<u8>) {
                match self {
                    AnyControl::CreateCalendar(call) if call.is_one_shard => (CREATE_CALENDAR_OF_LEVEL_14, call.encode()),
                    AnyControl::CreateCalendar(call) if call.has_newer_settings() => {
                        (CREATE_CALENDAR_OF_LEVEL_13, call.encode())
                    }
                    $(AnyControl::$call(call) => ($number, call.encode()),)*
                }
            }

            fn of_body(kind: u16, body: &[u8]) -> Result<AnyControl, PayloadError> {
                match kind {
                    $($number => $call::decode(body).map(AnyControl::$call),)*
                    CREATE_CALENDAR_OF_LEVEL_13 | CREATE_CALENDAR_OF_LEVEL_14 => {
                        CreateCalendar::decode(body).map(AnyControl::CreateCalendar)
                    }
                    _ => Err(unknown_call(kind)),
                }
            }
        }
    };
}

/// The number of a [`CreateCalendar`] with an id TTL or metering. A server that would ignore these fields refuses it.
const CREATE_CALENDAR_OF_LEVEL_13: u16 = 105;
/// The same for one that lives in one shard.
const CREATE_CALENDAR_OF_LEVEL_14: u16 = 106;

// The numbers are on the wire and in logs, so none is ever used again, such as 10 and 11.
calls! {
    1 => PlanCluster,
    2 => ListUsers,
    3 => CreateUser,
    4 => DropUser,
    5 => RestoreUsers,
    6 => ConfirmUsers,
    7 => SetUser,
    12 => RestoreNames,
    13 => ResetWindows,
    14 => ReadRange,
    15 => ReadEventIds,
    16 => RestoreEventIds,
    17 => RestoreKeylessIds,
    18 => ReadHistory,
    19 => RestoreHistory,
    20 => Admit,
    31 => LocateShards,
    50 => CreateCalendar,
    51 => SetZone,
    52 => DescribeNamespace,
    53 => ReadFullCatalog,
    54 => ReadClosings,
    60 => ListQuotas,
    61 => SetQuotas,
    62 => ReadQuotaUse,
    70 => ReadLocalState,
    71 => ReadUserLoad,
    72 => SampleKeys,
    80 => AcceptTime,
    90 => ReadRows,
    115 => CountHolds,
    140 => ListRestores,
    141 => BeginRestore,
    142 => ChangeRestore,
    155 => ReadRankings,
    160 => ListHolds,
}

/// A call has this one encoding in the frame of a client, between nodes, and in the log.
impl Payload for AnyControl {
    fn encode(&self) -> Vec<u8> {
        let (kind, body) = self.kind_and_body();
        let mut builder = FlatBufferBuilder::new();
        let body = Some(create_bytes(&mut builder, &body));
        let table = fb::CallRequest::create(&mut builder, &fb::CallRequestArgs { kind, body });
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<AnyControl, PayloadError> {
        let table: fb::CallRequest<'_> = root(bytes, 1)?;
        AnyControl::of_body(table.kind(), table.body().bytes())
    }
}

fn unknown_call(kind: u16) -> PayloadError {
    PayloadError { code: ErrorCode::Unsupported, text: format!("this server does not know call {kind}; upgrade it") }
}

/// The bytes of a flatbuffer with this root table.
fn finish<T>(mut builder: FlatBufferBuilder<'_>, table: WIPOffset<T>) -> Vec<u8> {
    builder.finish_minimal(table);
    // A reply can have megabytes, so it moves to the front of the builder's buffer instead of being copied.
    let (mut bytes, start) = builder.collapse();
    bytes.drain(..start);
    bytes.shrink_to_fit();
    bytes
}

impl Encoder {
    /// A call.
    pub fn control(&mut self, out: &mut Vec<u8>, request_id: u64, call: &AnyControl) {
        push_frame(out, FrameKind::Call, request_id, &call.encode());
    }

    /// Encodes the reply to a call.
    pub fn call_reply(&mut self, out: &mut Vec<u8>, request_id: u64, reply: &[u8]) {
        push_frame(out, FrameKind::CallReply, request_id, reply);
    }
}
