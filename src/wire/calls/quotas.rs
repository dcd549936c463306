//! The calls that list and change memory quotas, and that read their use.

use flatbuffers::{FlatBufferBuilder, WIPOffset};

use super::{Control, Payload, fb, finish};
use crate::payload::{PayloadError, number, root};
use dkc_types::ids::{Revision, StoreId};
use dkc_types::limits::{QUOTA_BYTES_MAX, QUOTAS_MAX};
use dkc_types::quota::{Quota, QuotaChange, QuotaList, QuotaSize, QuotaUse};

/// Maximum size of the reply to each of these calls.
pub(crate) const REPLY_BYTES_MAX: usize = QUOTAS_MAX * QUOTA_BYTES_MAX;

/// Lists the quotas. It is linearizable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ListQuotas;

/// Sets and removes quotas, all or none. Quotas of other patterns stay.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SetQuotas {
    /// Up to [`QUOTAS_MAX`] changes, each for another pattern.
    pub changes: Vec<QuotaChange>,
    /// [`QuotaList::revision`]. After a later change the call changes nothing, so a late attempt undoes nothing.
    pub revision: Revision,
}

impl SetQuotas {
    /// Changes of the quotas that were listed with this revision.
    #[must_use]
    pub fn new(changes: Vec<QuotaChange>, revision: Revision) -> SetQuotas {
        SetQuotas { changes, revision }
    }
}

/// Asks a node for the use of each quota in its fullest store. A user without the `monitor` permission gets only the
/// quotas of its own namespaces.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadQuotaUse;

/// The reply to [`ReadQuotaUse`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct QuotaUseList {
    /// The quotas, by pattern.
    pub quotas: Vec<QuotaUse>,
}

impl QuotaUseList {
    #[doc(hidden)]
    pub fn new(quotas: Vec<QuotaUse>) -> QuotaUseList {
        QuotaUseList { quotas }
    }
}

impl Control for ListQuotas {
    type Reply = QuotaList;
}

impl Control for SetQuotas {
    type Reply = QuotaList;
}

impl Control for ReadQuotaUse {
    type Reply = QuotaUseList;

    /// Keeps the fuller store for each pattern. If one store has not learned a change yet, the newer size counts.
    fn combine(mut all: QuotaUseList, next: QuotaUseList) -> QuotaUseList {
        for new in next.quotas {
            match all.quotas.binary_search_by(|known| known.quota.pattern.cmp(&new.quota.pattern)) {
                Ok(position) => {
                    let known = &mut all.quotas[position];
                    let is_same_size = new.quota.revision == known.quota.revision;
                    if new.quota.revision > known.quota.revision || (is_same_size && new.is_fuller_than(known)) {
                        *known = new;
                    }
                }
                Err(position) if all.quotas.len() < QUOTAS_MAX => all.quotas.insert(position, new),
                Err(_) => {}
            }
        }
        all
    }
}

impl Payload for ListQuotas {
    fn encode(&self) -> Vec<u8> {
        Vec::new()
    }

    fn decode(_: &[u8]) -> Result<ListQuotas, PayloadError> {
        Ok(ListQuotas)
    }
}

impl Payload for ReadQuotaUse {
    fn encode(&self) -> Vec<u8> {
        Vec::new()
    }

    fn decode(_: &[u8]) -> Result<ReadQuotaUse, PayloadError> {
        Ok(ReadQuotaUse)
    }
}

impl Payload for SetQuotas {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let create = |change: &QuotaChange| create_quota(&mut builder, change.pattern.as_str(), change.size, 0);
        let changes: Vec<_> = self.changes.iter().map(create).collect();
        let args = fb::SetQuotasArgs { changes: Some(builder.create_vector(&changes)), revision: self.revision.0 };
        let table = fb::SetQuotas::create(&mut builder, &args);
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<SetQuotas, PayloadError> {
        let table: fb::SetQuotas<'_> = root(bytes, QUOTAS_MAX + 1)?;
        let changes = table.changes().iter().map(change).collect::<Result<_, _>>()?;
        Ok(SetQuotas { changes, revision: Revision(table.revision()) })
    }
}

impl Payload for QuotaList {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let table = create_list(&mut builder, self);
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<QuotaList, PayloadError> {
        decode_list(root(bytes, QUOTAS_MAX + 1)?)
    }
}

impl Payload for QuotaUseList {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let create = |&QuotaUse { ref quota, store, used_bytes, bytes_max, .. }: &QuotaUse| {
            let quota = Some(create_quota(&mut builder, quota.pattern.as_str(), Some(quota.size), quota.revision.0));
            fb::QuotaUse::create(&mut builder, &fb::QuotaUseArgs { quota, store: store.0, used_bytes, bytes_max })
        };
        let quotas: Vec<_> = self.quotas.iter().map(create).collect();
        let args = fb::QuotaUseListArgs { quotas: Some(builder.create_vector(&quotas)) };
        let table = fb::QuotaUseList::create(&mut builder, &args);
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<QuotaUseList, PayloadError> {
        let table: fb::QuotaUseList<'_> = root(bytes, 2 * QUOTAS_MAX + 1)?;
        let quota_use = |table: fb::QuotaUse<'_>| {
            Ok(QuotaUse::of_quota(quota(table.quota())?, StoreId(table.store()), table.used_bytes(), table.bytes_max()))
        };
        Ok(QuotaUseList { quotas: table.quotas().iter().map(quota_use).collect::<Result<_, PayloadError>>()? })
    }
}

pub(super) fn create_list<'a>(builder: &mut FlatBufferBuilder<'a>, list: &QuotaList) -> WIPOffset<fb::QuotaList<'a>> {
    let create = |quota: &Quota| create_quota(builder, quota.pattern.as_str(), Some(quota.size), quota.revision.0);
    let quotas: Vec<_> = list.quotas.iter().map(create).collect();
    let args = fb::QuotaListArgs { quotas: Some(builder.create_vector(&quotas)), revision: list.revision.0 };
    fb::QuotaList::create(builder, &args)
}

pub(super) fn decode_list(table: fb::QuotaList<'_>) -> Result<QuotaList, PayloadError> {
    if table.quotas().len() > QUOTAS_MAX {
        return Err(PayloadError::too_large("memory quotas", table.quotas().len(), QUOTAS_MAX));
    }
    let quotas: Vec<Quota> = table.quotas().iter().map(quota).collect::<Result<_, _>>()?;
    if !quotas.is_sorted_by(|one, next| one.pattern < next.pattern) {
        return Err(PayloadError::malformed("quotas must be sorted by their patterns"));
    }
    Ok(QuotaList::new(quotas, Revision(number(table.revision())?)))
}

fn create_quota<'a>(
    builder: &mut FlatBufferBuilder<'a>,
    pattern: &str,
    size: Option<QuotaSize>,
    revision: u64,
) -> WIPOffset<fb::Quota<'a>> {
    let (bytes, share) = size.map(QuotaSize::numbers).unwrap_or_default();
    let args = fb::QuotaArgs { pattern: Some(builder.create_string(pattern)), bytes, share, revision };
    fb::Quota::create(builder, &args)
}

fn change(table: fb::Quota<'_>) -> Result<QuotaChange, PayloadError> {
    let size = match (table.bytes(), table.share()) {
        (None, None) => None,
        (Some(bytes), None) => Some(QuotaSize::Bytes(bytes)),
        (None, Some(share)) => Some(QuotaSize::Share(share)),
        (Some(_), Some(_)) => return Err(PayloadError::malformed("a quota has bytes or a share, not both")),
    };
    if size.is_some_and(|size| !size.is_valid()) {
        return Err(PayloadError::malformed("a quota has at least 1 byte, or a share from 0.01% to 100%"));
    }
    Ok(QuotaChange::new(table.pattern().parse().map_err(|why: String| PayloadError::malformed(why))?, size))
}

fn quota(table: fb::Quota<'_>) -> Result<Quota, PayloadError> {
    let QuotaChange { pattern, size, .. } = change(table)?;
    let size = size.ok_or_else(|| PayloadError::malformed("a quota lacks its size"))?;
    Ok(Quota::new(pattern, size, Revision(number(table.revision())?)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use dkc_types::limits::NAMESPACE_NAME_BYTES_MAX;

    fn used(pattern: &str, revision: u64, used_bytes: u64, bytes_max: u64) -> QuotaUse {
        let size = QuotaSize::Bytes(u64::MAX);
        let quota = Quota::new(pattern.parse().expect("a pattern"), size, Revision(revision));
        QuotaUse::of_quota(quota, StoreId(7), used_bytes, bytes_max)
    }

    #[test]
    fn the_most_quotas_fit_into_a_reply() {
        let longest = |nth: usize| used(&format!("{nth:0NAMESPACE_NAME_BYTES_MAX$}"), 1, 1, 1);
        let uses = QuotaUseList { quotas: (0..QUOTAS_MAX).map(longest).collect() };
        assert!(uses.encode().len() <= REPLY_BYTES_MAX);
        assert_eq!(QuotaUseList::decode(&uses.encode()).as_ref(), Ok(&uses));

        let list = QuotaList::new(uses.quotas.into_iter().map(|one| one.quota).collect(), Revision(9));
        assert_eq!(QuotaList::decode(&list.encode()), Ok(list));
    }

    #[test]
    fn a_size_of_zero_is_refused_and_removes_nothing() {
        let set = |size| SetQuotas::new(vec![QuotaChange::new(Default::default(), size)], Revision(3));
        for size in [None, Some(QuotaSize::Bytes(1)), Some(QuotaSize::Share(10_000))] {
            assert_eq!(SetQuotas::decode(&set(size).encode()), Ok(set(size)));
        }
        for size in [QuotaSize::Bytes(0), QuotaSize::Share(0), QuotaSize::Share(10_001)] {
            assert!(SetQuotas::decode(&set(Some(size)).encode()).is_err(), "{size:?}");
        }
    }

    #[test]
    fn the_fullest_store_with_the_newest_size_is_reported() {
        let first = vec![used("a", 1, 5, 10), used("b", 2, 9, 10), used("d", 4, 3, 10)];
        let next = vec![used("a", 1, 6, 10), used("b", 5, 9, 99), used("c", 3, 0, 10), used("d", 4, 4, 20)];
        let expected = [next[0].clone(), next[1].clone(), next[2].clone(), first[2].clone()];
        let all = ReadQuotaUse::combine(QuotaUseList { quotas: first }, QuotaUseList { quotas: next });
        assert_eq!(all.quotas, expected);
    }
}
