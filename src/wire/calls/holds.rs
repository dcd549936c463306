//! The call that lists the holds of a key.

use flatbuffers::FlatBufferBuilder;

use super::{Control, Payload, fb, finish};
use crate::payload::{PayloadError, create_bytes, root};
use dkc_types::event::EventDigest;
use dkc_types::ids::{KeyHash, NamespaceId, UnixSeconds};
use dkc_types::limits::{HOLDS_LISTED_MAX, KEY_BYTES_MAX};
use dkc_types::namespace::Scope;
use dkc_types::reservation::{HoldHandle, ListedHold};

/// Lists a page of the live holds of a key. It is linearizable.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ListHolds {
    /// The counters.
    pub scope: Scope,
    /// The key.
    pub key: Vec<u8>,
    /// The [`HoldList::next`] of the previous page.
    pub from: Option<EventDigest>,
    /// The number of the period. The gateway sets it.
    #[doc(hidden)]
    pub period: u64,
    /// The hash of the key. The gateway sets it.
    #[doc(hidden)]
    pub hash: KeyHash,
}

impl ListHolds {
    /// Asks for the first page.
    #[must_use]
    pub fn new(scope: Scope, key: &[u8]) -> ListHolds {
        ListHolds { scope, key: key.to_vec(), from: None, period: 0, hash: KeyHash(0) }
    }
}

/// The reply to [`ListHolds`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HoldList {
    /// At most [`HOLDS_LISTED_MAX`], in the order of their handles.
    pub holds: Vec<ListedHold>,
    /// Where the next page begins; `None` on the last page.
    pub next: Option<EventDigest>,
}

impl HoldList {
    /// Maximum size when encoded.
    pub(crate) const BYTES_MAX: usize = HOLDS_LISTED_MAX * size_of::<fb::ListedHold>() + 128;
}

impl Control for ListHolds {
    type Reply = HoldList;
}

impl Payload for ListHolds {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let args = fb::ListHoldsArgs {
            key: Some(create_bytes(&mut builder, &self.key)),
            namespace: self.scope.namespace.0,
            at: self.scope.at.map_or(0, |at| at.0.max(1)),
            from: self.from.map(|from| create_bytes(&mut builder, &from.0)),
            period: self.period,
            hash: self.hash.0,
        };
        let table = fb::ListHolds::create(&mut builder, &args);
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<ListHolds, PayloadError> {
        let table: fb::ListHolds<'_> = root(bytes, 1)?;
        let key = match table.key().bytes() {
            [] => return Err(PayloadError::malformed("the key is empty")),
            key if key.len() > KEY_BYTES_MAX => {
                return Err(PayloadError::too_large("bytes of a key", key.len(), KEY_BYTES_MAX));
            }
            key => key.to_vec(),
        };
        let at = (table.at() > 0).then_some(UnixSeconds(table.at()));
        let scope = Scope { namespace: NamespaceId(table.namespace()), at };
        Ok(ListHolds { scope, key, from: digest(table.from())?, period: table.period(), hash: KeyHash(table.hash()) })
    }
}

impl Payload for HoldList {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let hold = |hold: &ListedHold| fb::ListedHold::new(hold.amount, hold.deadline.0 as u32, &hold.handle.0);
        let args = fb::HoldListArgs {
            holds: Some(builder.create_vector_from_iter(self.holds.iter().map(hold))),
            next: self.next.map(|next| create_bytes(&mut builder, &next.0)),
        };
        let table = fb::HoldList::create(&mut builder, &args);
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<HoldList, PayloadError> {
        let table: fb::HoldList<'_> = root(bytes, 1)?;
        let hold = |hold: &fb::ListedHold| {
            ListedHold::new(HoldHandle(hold.handle().into()), hold.amount(), UnixSeconds(hold.deadline().into()))
        };
        Ok(HoldList { holds: table.holds().iter().map(hold).collect(), next: digest(table.next())? })
    }
}

fn digest(bytes: Option<flatbuffers::Vector<'_, u8>>) -> Result<Option<EventDigest>, PayloadError> {
    let digest = bytes.map(|bytes| bytes.bytes().try_into().map(EventDigest)).transpose();
    digest.map_err(|_| PayloadError::malformed("a position in a list of holds has 12 bytes"))
}
