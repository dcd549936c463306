//! The call with which an operator confirms the cluster's time.

use super::{Control, Payload};
use crate::payload::PayloadError;

/// Confirms that the cluster's clock is correct. The expired keys, periods and event ids that are held back since a
/// jump of the clock or a long shutdown are then deleted.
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
