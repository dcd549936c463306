//! Lists the holds of a key, page by page.

use super::{Report, ShardStarts};
use crate::core::{Answer, AnyOp};
use crate::{ClientError, ListedHold, Scope, pack};
use dkc_wire::calls::holds::{HoldList, ListHolds};

/// Reads all live holds of a key.
#[derive(Debug)]
pub struct HoldsReport {
    call: ListHolds,
    holds: Vec<ListedHold>,
}

impl HoldsReport {
    /// Fails if the key breaks a limit.
    pub fn new(scope: Scope, key: &[u8]) -> Result<HoldsReport, ClientError> {
        pack(&[key])?;
        Ok(HoldsReport { call: ListHolds::new(scope, key), holds: Vec::new() })
    }
}

impl Report for HoldsReport {
    type Output = Vec<ListedHold>;

    fn request(&self) -> (Scope, AnyOp) {
        (self.call.scope, self.call.clone().into())
    }

    fn step(
        &mut self,
        result: Result<Answer, ClientError>,
        _: &ShardStarts,
    ) -> Result<Option<Self::Output>, ClientError> {
        let HoldList { holds, next } = result?.into_reply::<ListHolds>()?;
        self.holds.extend(holds);
        self.call.from = next;
        Ok(next.is_none().then(|| std::mem::take(&mut self.holds)))
    }
}
