//! An increment with any options. All clients and `dkc incr` take the rules for bounds from here.

use super::batch::Batch;
use super::expiry::{ExpiringCount, ExpiringIncrement};
use super::{BoundedCount, ClientError, Limit, Scope, bounded_count, saturated_count};
use crate::types::error::ErrorCode;
use crate::types::ids::NamespaceId;
use crate::types::update::{Bounds, OwnBound, Update};
use crate::wire::client::IncrementReply;
use std::time::Duration;

/// The options of an increment. A bound that is not set is the namespace's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IncrementOptions {
    minimum: Option<i64>,
    maximum: Option<i64>,
    saturates: bool,
    ttl: Option<Duration>,
}

/// The result of an increment with options.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Incremented {
    /// Whether it was applied, and the count.
    pub count: BoundedCount,
    /// What was added.
    pub added: i64,
    /// After an increment with a TTL: the time until the key expires.
    pub time_left: Option<Duration>,
    /// What has refused or capped it. Below format level 4, the bounds of the namespace are not reported.
    pub limit: Option<Limit>,
}

impl IncrementOptions {
    /// Overrides the namespace's minimum.
    #[must_use]
    pub fn minimum(self, minimum: impl Into<Option<i64>>) -> IncrementOptions {
        IncrementOptions { minimum: minimum.into(), ..self }
    }

    /// Overrides the namespace's maximum.
    #[must_use]
    pub fn maximum(self, maximum: impl Into<Option<i64>>) -> IncrementOptions {
        IncrementOptions { maximum: maximum.into(), ..self }
    }

    /// Caps the count at the bounds instead of refusing the increment. Not with a TTL.
    #[must_use]
    pub fn saturate(self, saturates: bool) -> IncrementOptions {
        IncrementOptions { saturates, ..self }
    }

    /// Gives the key a TTL if it has none. With only one bound in a namespace, the delta cannot be 0.
    #[must_use]
    pub fn ttl(self, ttl: impl Into<Option<Duration>>) -> IncrementOptions {
        IncrementOptions { ttl: ttl.into(), ..self }
    }

    /// What the increment does to its key, apart from the TTL.
    #[must_use]
    pub fn update(self) -> Update {
        match Update::adding(self.minimum, self.maximum) {
            update if !self.saturates => update,
            Update::AddWithin(bounds) => Update::Saturate(bounds),
            update => Update::SaturateInheriting(update.own_bound().unwrap_or(OwnBound::Neither)),
        }
    }

    /// Fills in the bounds that a step of `delta` would inherit. The result works below format level 7, but does not
    /// follow later changes of the namespace.
    #[must_use]
    pub fn filled_in(self, namespace: Bounds, delta: i64) -> IncrementOptions {
        let Some(own) = self.update().own_bound() else { return self };
        let bounds = own.or(if self.saturates { namespace } else { namespace.ahead_of(delta) });
        self.minimum(bounds.minimum).maximum(bounds.maximum)
    }

    /// An empty batch for increments with these options and deltas. With a TTL, it takes [`ExpiringIncrement::cases`].
    ///
    /// # Errors
    /// The options contradict each other, or do not work with these deltas.
    pub fn empty_batch(self, mut deltas: impl ExactSizeIterator<Item = i64>) -> Result<Batch, ClientError> {
        let refused = |code, text: &str| Err(ClientError::Refused { code, text: text.to_owned() });
        if let Some((minimum, maximum)) = self.minimum.zip(self.maximum).filter(|(low, high)| low > high) {
            return refused(ErrorCode::Malformed, &format!("the minimum {minimum} is above the maximum {maximum}"));
        }

        // `inherits` says whether the shard has to apply the bounds of the namespace to the cases of a TTL.
        let inherits = match (self.update(), self.ttl) {
            // A reply has the bounds of only one shard, and a capped count is read from them.
            (Update::SaturateInheriting(_), None) if deltas.len() > 1 => {
                return refused(ErrorCode::Unsupported, "to cap several keys in one request, give both bounds");
            }
            (update, None) => return Ok(Batch::of(update)),
            _ if self.saturates => return refused(ErrorCode::Malformed, "a capped increment cannot have a TTL"),
            // The cases check the own bound. Of the namespace's bounds, a shard checks the one that a step moves
            // towards.
            (Update::AddInheriting(_), _) => {
                let sign = deltas.next().map_or(0, i64::signum);
                if sign == 0 || deltas.any(|delta| delta.signum() != sign) {
                    let text = "with a TTL and an inherited bound, all deltas must be positive, or all negative";
                    return refused(ErrorCode::Unsupported, text);
                }
                if sign > 0 { self.maximum.is_none() } else { self.minimum.is_none() }
            }
            (update, _) => update == Update::Add,
        };
        Ok(Batch::of(if inherits { Update::Add } else { Update::AddWithin(Bounds::NONE) }))
    }

    /// The limit that has applied, given the one in the reply.
    #[must_use]
    pub fn limit(self, reported: Option<Limit>) -> Limit {
        let Limit { bounds, resets_at } = reported.unwrap_or(Limit { bounds: Bounds::NONE, resets_at: None });
        Limit { bounds: self.update().bounds_in(bounds), resets_at }
    }

    /// The conditional operation for a step of `delta`, if there is a TTL.
    #[must_use]
    pub fn expiring(self, delta: i64) -> Option<ExpiringIncrement> {
        self.ttl.map(|ttl| ExpiringIncrement::new(delta, self.update().bounds_in(Bounds::NONE), ttl))
    }

    pub(super) fn batch(self, scope: Scope, key: &[u8], delta: i64) -> Result<Batch, ClientError> {
        let options = if scope.namespace == NamespaceId::DEFAULT { self.filled_in(Bounds::NONE, delta) } else { self };
        let mut batch = options.empty_batch(std::iter::once(delta))?;
        match options.expiring(delta) {
            Some(increment) => batch.push_operation(key, increment.cases())?,
            None => batch.push(key, delta)?,
        }
        Ok(batch)
    }

    pub(super) fn result(self, delta: i64, reply: &IncrementReply) -> Result<Incremented, ClientError> {
        let limit = self.limit(reply.limit);
        if self.saturates {
            let capped = saturated_count(reply, delta, limit.bounds)?;
            let count = BoundedCount::Applied(capped.count);
            let limit = (capped.added != delta).then_some(limit);
            return Ok(Incremented { count, added: capped.added, time_left: None, limit });
        }

        let ExpiringCount { count, time_left } = match self.expiring(delta) {
            Some(increment) => increment.result(reply)?,
            None => ExpiringCount { count: bounded_count(reply)?, time_left: None },
        };
        let is_known = reply.limit.is_some() || self.update() != Update::Add;
        Ok(match count {
            BoundedCount::Applied(_) => Incremented { count, added: delta, time_left, limit: None },
            BoundedCount::OutOfBounds(_) => {
                Incremented { count, added: 0, time_left, limit: is_known.then_some(limit) }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::Namespace;
    use crate::client::blocking::{Client, Connection};
    use crate::sim::host::Server;

    const HOUR: Duration = Duration::from_secs(3_600);

    #[test]
    fn an_inherited_bound_acts_like_one_that_the_caller_has_filled_in() {
        let server = Server::start();
        let mut client = Client::connect(&[server.endpoint()], HOUR).expect("connected");
        let bounds = Bounds::from(0..=10);
        let namespace = client.ensure_namespace(Namespace { name: "a".into(), bounds, ..Namespace::default() });
        client.select(namespace.expect("created").scope());
        let none = IncrementOptions::default();
        let sides = [none, none.minimum(-5), none.minimum(3), none.maximum(7), none.maximum(i64::MAX)];
        for (nth, options) in sides.into_iter().flat_map(|own| [own, own.saturate(true), own.ttl(HOUR)]).enumerate() {
            for delta in [11, 4, 5, -2, -9, -20] {
                let [inherited, given] =
                    [("a", options), ("b", options.filled_in(bounds, delta))].map(|(key, options)| {
                        let result = client.increment_with(format!("{key}{nth}"), delta, options).expect("answered");
                        (result.count, result.added)
                    });
                assert_eq!(inherited, given, "{options:?} {delta}");
            }
        }
        let refused = client.increment_with("c", 11, none.minimum(-5)).expect("answered");
        assert_eq!(refused.limit.map(|limit| limit.bounds), Some((-5..=10).into()));
        let crossed = client.increment_with("c", 1, none.minimum(20).saturate(true)).expect("answered");
        assert_eq!((crossed.count, client.get(&["c"])), (BoundedCount::Applied(10), Ok(vec![Some(10)])));
    }

    #[test]
    fn a_batch_that_cannot_inherit_a_bound_is_refused() {
        let own = IncrementOptions::default().minimum(0);
        for (options, deltas) in [(own.ttl(HOUR), [1, -1]), (own.ttl(HOUR), [0, 0]), (own.saturate(true), [1, 1])] {
            assert!(options.empty_batch(deltas.into_iter()).is_err(), "{options:?} {deltas:?}");
            assert!(options.maximum(9).empty_batch(deltas.into_iter()).is_ok());
        }
    }

    #[test]
    fn a_connection_sends_the_bounds_and_the_deletes_of_a_batch() {
        let server = Server::start();
        let mut connection = Connection::connect(&[server.endpoint()], HOUR).expect("connected");
        for (update, delta, count) in [(Update::Saturate((..=5).into()), 9, Some(5)), (Update::Delete, 0, None)] {
            let batch = crate::client::single(update, b"a", delta).expect("it fits");
            connection.send_increment(&batch, false).expect("queued");
            connection.receive().expect("answered");
            assert_eq!(connection.get(&["a"]), Ok(vec![count]));
        }
    }
}
