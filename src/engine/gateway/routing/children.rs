//! Sends a part whose shard was split to the shard's children.
//!
//! A gateway learns of a split from the cluster state, from a child's leader, or from a part that comes back with the
//! reply `Split`. Such a part was never proposed, so even an increment without a session can be sent again.
//!
//! | part | goes to |
//! |---|---|
//! | increments, reads of keys | the children that own its keys, divided |
//! | a call about one hash, such as a range read | the child that owns the hash |
//! | a scan | no child: it ends with `ScanLost`. One child has only half of the keys that the client expects |
//! | the second pass of a TopK | both children, one after the other |
//! | other reads of one-shard namespaces | the children that have these namespaces |
//! | all others | both children |

use std::collections::BTreeMap;

use super::key_order::KeyParts;
use super::{SEARCH_PARTS, SECOND_PASS_PART};
use crate::store::command::IncrementPart;
use crate::store::part::{PartBody, PartRequest, Ticket};
use dkc_cluster::ShardMap;
use dkc_mutant::mutant;
use dkc_types::error::ErrorCode;
use dkc_types::ids::ShardId;
use dkc_types::keys::PackedKeys;
use dkc_types::limits::SHARDS_MAX;
use dkc_types::namespace::PartScope;
use dkc_wire::spec::Route;

/// A part without keys that goes to a child has this number plus the child's, which no other part of its request has.
const CHILD_PARTS_FIRST: usize = SHARDS_MAX;
// Shard numbers are below twice the limit.
const _: () = assert!(CHILD_PARTS_FIRST + 2 * SHARDS_MAX < SEARCH_PARTS.start as usize);

/// The shards that own some keys, each with the offsets of its keys.
type Shares = Vec<(ShardId, Vec<u32>)>;

/// The parts that replace a part whose shard was split. `reply` is the unfinished reply of a request with keys.
///
/// The part comes back from another node, so it may not be the one that was sent. If it does not fit its request,
/// nothing is known about the outcome, and the error is `Unknown`.
pub(crate) fn parts_for_children(
    map: &ShardMap,
    part: PartRequest,
    reply: Option<KeyParts<'_>>,
) -> Result<Vec<PartRequest>, ErrorCode> {
    let PartRequest { ticket, shard: parent, body, .. } = part;
    let mut children: Vec<ShardId> = map.successors_of(parent).iter().map(|child| child.shard).collect();
    if !map.is_split(parent) {
        return Err(ErrorCode::Unknown);
    }

    // A part with keys is divided. For any other part, this chooses the children that get a copy.
    match body.unscoped() {
        PartBody::Increment { .. } => return divide_increments(map, reply, ticket, &body).ok_or(ErrorCode::Unknown),
        PartBody::Get { .. } | PartBody::Lookup { .. } => {
            return divide_gets(map, reply, ticket, body).ok_or(ErrorCode::Unknown);
        }
        PartBody::Scan(..) if mutant!("scans-go-on-in-a-child") => children.truncate(1),
        PartBody::Scan(..) => return Err(ErrorCode::ScanLost),
        // The second pass chooses the shard again, and then knows of the split.
        _ if ticket.part == SECOND_PASS_PART => children.clear(),
        PartBody::Call(call) => match call.spec().route {
            Route::Owner(_) if mutant!("range-reads-go-to-the-lower-child") => children.truncate(1),
            Route::Owner(hash) => children = vec![map.shard_of(hash)],
            Route::AllShards => {}
            _ => return Err(ErrorCode::WrongShard),
        },
        _ if mutant!("upper-child-left-out") => children.truncate(1),
        _ => {}
    }
    if mutant!("one-shard-reads-go-to-the-lower-child")
        && matches!(&body, PartBody::Scoped(scope, _) if scope.is_one_shard)
    {
        children.truncate(1);
    } else {
        children.retain(|child| match &body {
            PartBody::Scoped(scope, _) => !map.excludes(*child, *scope),
            PartBody::Rankings(list) => list.queries.iter().any(|(scope, _)| !map.excludes(*child, *scope)),
            _ => true,
        });
    }

    // A request with keys sends only parts with keys, so this part does not fit its request.
    if reply.is_some() {
        return Err(ErrorCode::Unknown);
    }

    let part = |shard: ShardId| {
        let ticket = Ticket { part: (CHILD_PARTS_FIRST + shard.0 as usize) as u16, ..ticket };
        PartRequest::new(ticket, shard, body.clone())
    };
    Ok(children.into_iter().map(part).collect())
}

fn divide_increments(
    map: &ShardMap,
    reply: Option<KeyParts<'_>>,
    ticket: Ticket,
    body: &PartBody,
) -> Option<Vec<PartRequest>> {
    let PartBody::Increment { encoded, want_values, stamp, .. } = body else { return None };
    let part = IncrementPart::decode(encoded)?;
    let shares = shares(map, part.scope, part.increments.iter().map(|(key, _)| *key));
    divide(reply?, ticket, &shares, |offsets| PartBody::Increment {
        count: offsets.len() as u32,
        encoded: part.select(offsets),
        want_values: *want_values,
        stamp: *stamp,
    })
}

fn divide_gets(
    map: &ShardMap,
    reply: Option<KeyParts<'_>>,
    ticket: Ticket,
    body: PartBody,
) -> Option<Vec<PartRequest>> {
    let (scope, body) = body.scope_and_read();
    let (PartBody::Get { keys, .. } | PartBody::Lookup { keys, .. }) = &body else { return None };
    let shares = shares(map, scope, keys.iter());
    divide(reply?, ticket, &shares, |offsets| {
        let mut own = PackedKeys::default();
        offsets.iter().for_each(|&offset| own.push(keys.key(offset as usize)));
        let own = match &body {
            PartBody::Lookup { digests, .. } => PartBody::Lookup {
                keys: own,
                digests: offsets.iter().map(|&offset| digests[offset as usize]).collect(),
            },
            PartBody::Get { reading, earlier, .. } => {
                PartBody::Get { keys: own, reading: *reading, earlier: earlier.clone() }
            }
            _ => unreachable!("only these two have keys"),
        };
        own.within(scope)
    })
}

fn shares<'a>(map: &ShardMap, scope: PartScope, keys: impl Iterator<Item = &'a [u8]>) -> Shares {
    let scope = if mutant!("keys-divided-by-the-default-seed") { PartScope::DEFAULT } else { scope };
    let hasher = scope.hasher(map.founding().routing_seed);
    let mut shares = BTreeMap::<ShardId, Vec<u32>>::new();
    for (offset, key) in (0..).zip(keys) {
        shares.entry(map.shard_of(hasher.hash(key))).or_default().push(offset);
    }
    shares.into_iter().collect()
}

/// Replaces a part with keys by one for each share, also in the unfinished reply. `body` makes the part of a share.
fn divide(
    reply: KeyParts<'_>,
    ticket: Ticket,
    shares: &Shares,
    body: impl Fn(&[u32]) -> PartBody,
) -> Option<Vec<PartRequest>> {
    let keys: usize = shares.iter().map(|(_, offsets)| offsets.len()).sum();
    if reply.parts.get(usize::from(ticket.part))?.keys as usize != keys {
        return None;
    }

    let numbers = reply.divide(usize::from(ticket.part), shares);
    let part = |(number, (shard, offsets)): (usize, &(ShardId, Vec<u32>))| {
        PartRequest::new(Ticket { part: number as u16, ..ticket }, *shard, body(offsets))
    };
    Some(numbers.into_iter().zip(shares).map(part).collect())
}
