//! The call with which an operator confirms the time of a single server.

use super::{Control, Payload};
use crate::wire::payload::PayloadError;

/// Tells a single server that its clock is correct. It then deletes the expired keys, periods and event ids that it has
/// held back since a jump of the clock or a long shutdown. A cluster of several nodes refuses the call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AcceptTime;

impl Control for AcceptTime {
    type Reply = ();
}

impl Payload for AcceptTime {
    fn encode(&self) -> Vec<u8> {
        Vec::new()
    }

    fn decode(_: &[u8]) -> Result<AcceptTime, PayloadError> {
        Ok(AcceptTime)
    }
}
