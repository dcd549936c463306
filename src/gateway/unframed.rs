//! Requests that the server makes itself, for clients of the Redis protocol. Most need no frames.

use super::{Admission, Arrival, ConnectionId, Gateway};
use crate::types::ids::{FormatLevel, Micros};
use crate::wire::client::{NamespacesRequest, Request, decode_request};
use crate::wire::frame::{Frame, FrameKind};

impl ConnectionId {
    /// Stands for the store itself, when it checks whether it reaches any shard.
    pub const PROBE: ConnectionId = ConnectionId(u64::MAX);
}

impl Gateway {
    /// The cluster's format level, as far as this node knows.
    #[must_use]
    pub fn level(&self) -> FormatLevel {
        self.config.level.max(self.cluster.level())
    }

    /// Handles a frame that was translated from another protocol. The reply to a read of counts or a TopK is not encoded,
    /// unless it is an error.
    pub fn translated(&mut self, now: Micros, connection: ConnectionId, frame: Frame<'_>) -> Admission {
        let Frame { request_id: id, kind, payload } = frame;
        let request = decode_request(kind, payload);
        let is_framed = !matches!(request, Ok(Request::Get(_) | Request::TopK { .. } | Request::TopRecent { .. }));
        let arrival = Arrival { connection, id, kind, bytes: payload.len(), is_framed, is_read: false };
        let admission = self.admit(now, (arrival, payload), request);
        if kind == FrameKind::Hello as u8
            && let Some(state) = self.connections.get_mut(&connection)
        {
            state.is_translated = true;
        }
        admission
    }

    /// Handles a request about namespaces. Its reply lists none, which would be slow with many: the caller finds them
    /// with [`Gateway::namespace_named`].
    pub fn namespaces(
        &mut self,
        now: Micros,
        connection: ConnectionId,
        id: u64,
        request: NamespacesRequest,
    ) -> Admission {
        let arrival =
            Arrival { connection, id, kind: FrameKind::Namespaces as u8, bytes: 0, is_framed: false, is_read: false };
        self.admit(now, (arrival, &[]), Ok(Request::Namespaces(request)))
    }
}
