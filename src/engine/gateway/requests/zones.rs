//! Calls that name a time zone. The runtime reads the zone's offsets, and the gateway puts them into the call. So they
//! are in the log, and no other node needs a tz database.
//!
//! A call whose zone was not found goes on without offsets. The meta shard refuses it, unless it changes nothing.

use super::RequestState;
use super::calls::PendingCall;
use crate::gateway::routing::PartSender;
use crate::gateway::view::GatewayView;
use dkc_types::calendar::UtcOffsets;
use dkc_wire::calls::AnyControl;
use dkc_wire::calls::calendars::{CreateCalendar, SetZone};
use dkc_wire::frame::FrameKind;

/// A [`CreateCalendar`] or a [`SetZone`] that was not sent yet.
pub(crate) struct ZoneCall(pub(super) Box<AnyControl>);

impl ZoneCall {
    /// The zone to read, unless the client has sent the offsets.
    pub(crate) fn missing_zone(&self) -> Option<&str> {
        match &*self.0 {
            AnyControl::CreateCalendar(CreateCalendar { zone, offsets: None, .. })
            | AnyControl::SetZone(SetZone { zone, offsets: None, .. }) => Some(zone),
            _ => None,
        }
    }

    /// Sends the call to the meta shard, as one part.
    pub(crate) fn send(
        &self,
        sender: &mut PartSender<'_>,
        view: &GatewayView,
        read: Option<UtcOffsets>,
    ) -> RequestState {
        let mut call = (*self.0).clone();
        match &mut call {
            AnyControl::CreateCalendar(call) => call.offsets = call.offsets.take().or(read),
            AnyControl::SetZone(call) => {
                call.offsets = call.offsets.take().or(read);
                call.time = view.unix_time(sender.now);
            }
            _ => {}
        }
        RequestState::Call(PendingCall::start(sender, view, call, FrameKind::CallReply))
    }
}
