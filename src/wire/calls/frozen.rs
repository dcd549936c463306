//! The calls of version 0.1.0, as its API names them. Programs may match [`AnyCall`] exhaustively, so it gets no new
//! kind.

use super::{
    Admit, AnyControl, CallRef, ConfirmUsers, Control, CreateUser, DropUser, ListUsers, LocateShards, Payload,
    PlanCluster, ReadCatalog, ReadRange, ResetWindows, RestoreNames, RestoreUsers, unknown_call,
};
use crate::wire::client::Encoder;
use crate::wire::payload::PayloadError;
use crate::wire::spec::Spec;

/// A control request of version 0.1.0. [`Control`] covers all versions.
pub trait Call: Payload + Into<AnyCall> {
    /// What it is answered with.
    type Reply: Payload;

    /// Combines the replies of two shards, if the call goes to several.
    #[must_use]
    fn merge(first: Self::Reply, _next: Self::Reply) -> Self::Reply {
        first
    }
}

macro_rules! frozen_calls {
    ($($number:literal => $call:ident,)*) => {
        /// A call of version 0.1.0. [`AnyControl`] covers all versions.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum AnyCall {
            $(#[doc = concat!("See [`", stringify!($call), "`].")] $call($call),)*
        }

        $(impl Call for $call {
            type Reply = <$call as Control>::Reply;

            fn merge(first: Self::Reply, next: Self::Reply) -> Self::Reply {
                $call::combine(first, next)
            }
        }

        impl From<$call> for AnyCall {
            fn from(call: $call) -> AnyCall {
                AnyCall::$call(call)
            }
        })*

        impl From<AnyCall> for AnyControl {
            fn from(call: AnyCall) -> AnyControl {
                match call {
                    $(AnyCall::$call(call) => call.into(),)*
                }
            }
        }

        impl AnyCall {
            /// The number and the name of each kind.
            pub const KINDS: &[(u16, &str)] = &[$(($number, stringify!($call)),)*];

            /// The name of its kind.
            #[must_use]
            pub fn name(&self) -> &'static str {
                match self {
                    $(AnyCall::$call(_) => stringify!($call),)*
                }
            }

            /// The row of this call.
            #[must_use]
            pub fn spec(&self) -> Spec<'_> {
                match self {
                    $(AnyCall::$call(call) => CallRef::$call(call).spec(),)*
                }
            }

            /// Combines two encoded replies with [`Call::merge`].
            ///
            /// # Errors
            /// One of them is not a reply to this call.
            pub fn merge(&self, first: &[u8], next: &[u8]) -> Result<Vec<u8>, PayloadError> {
                AnyControl::from(self.clone()).merge(first, next)
            }
        }

        impl Payload for AnyCall {
            fn encode(&self) -> Vec<u8> {
                AnyControl::from(self.clone()).encode()
            }

            fn decode(bytes: &[u8]) -> Result<AnyCall, PayloadError> {
                match AnyControl::decode(bytes)? {
                    $(AnyControl::$call(call) => Ok(call.into()),)*
                    newer => Err(unknown_call(newer.kind_and_body().0)),
                }
            }
        }
    };
}

frozen_calls! {
    1 => PlanCluster,
    2 => ListUsers,
    3 => CreateUser,
    4 => DropUser,
    5 => RestoreUsers,
    6 => ConfirmUsers,
    10 => ReadRange,
    11 => ReadCatalog,
    12 => RestoreNames,
    13 => ResetWindows,
    20 => Admit,
    31 => LocateShards,
}

impl Encoder {
    /// Like [`Encoder::control`], for a call of version 0.1.0.
    pub fn call(&mut self, out: &mut Vec<u8>, request_id: u64, call: &AnyCall) {
        self.control(out, request_id, &call.clone().into());
    }
}
