//! An increment with any options. All clients and `dkc incr` take the rules for bounds from here.

use super::batch::Batch;
use super::expiry::{ExpiringCount, ExpiringIncrement};
use super::{BoundedCount, ClientError, Limit, SaturatedCount, Scope, bounded_count, saturated_count};
use dkc_types::error::ErrorCode;
use dkc_types::ids::NamespaceId;
use dkc_types::update::{Bounds, OwnBound, Update};
use dkc_wire::client::IncrementReply;
use std::ops::{RangeFrom, RangeInclusive, RangeToInclusive};
use std::time::Duration;

/// The bounds that a call gives. An open range, such as `..=50`, keeps the namespace's other bound. A closed range and
/// [`Bounds`] override both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallBounds {
    minimum: Option<i64>,
    maximum: Option<i64>,
}

impl From<Bounds> for CallBounds {
    fn from(Bounds { minimum, maximum }: Bounds) -> CallBounds {
        CallBounds { minimum: Some(minimum), maximum: Some(maximum) }
    }
}

impl From<RangeInclusive<i64>> for CallBounds {
    fn from(range: RangeInclusive<i64>) -> CallBounds {
        Bounds::from(range).into()
    }
}

impl From<RangeFrom<i64>> for CallBounds {
    fn from(range: RangeFrom<i64>) -> CallBounds {
        CallBounds { minimum: Some(range.start), maximum: None }
    }
}

impl From<RangeToInclusive<i64>> for CallBounds {
    fn from(range: RangeToInclusive<i64>) -> CallBounds {
        CallBounds { minimum: None, maximum: Some(range.end) }
    }
}

impl CallBounds {
    pub(super) fn options(self) -> IncrementOptions {
        IncrementOptions::default().minimum(self.minimum).maximum(self.maximum)
    }

    /// The options of `increment_expiring`, where [`Bounds::NONE`] stands for the bounds of the namespace.
    pub(super) fn with_ttl(self, ttl: Duration) -> IncrementOptions {
        if self == Bounds::NONE.into() { IncrementOptions::default() } else { self.options() }.ttl(ttl)
    }
}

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
    /// After an increment with a TTL, even a refused one: the time until the key expires. `None` if there is no key,
    /// or it has no TTL.
    pub time_left: Option<Duration>,
    /// What has refused or capped it.
    pub limit: Option<Limit>,
    /// The sum of the key's holds, if a maximum has applied to the increment. Otherwise it may be 0.
    pub held: i64,
}

impl Incremented {
    pub(super) fn saturated(self) -> SaturatedCount {
        let (BoundedCount::Applied(count) | BoundedCount::OutOfBounds(count)) = self.count;
        SaturatedCount { count, added: self.added }
    }

    pub(super) fn expiring(self) -> ExpiringCount {
        ExpiringCount { count: self.count, time_left: self.time_left }
    }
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

    /// Caps the count at the bounds instead of refusing the increment. The count never moves against the sign of the
    /// delta. Not with a TTL.
    #[must_use]
    pub fn saturate(self, saturates: bool) -> IncrementOptions {
        IncrementOptions { saturates, ..self }
    }

    /// Gives the key a TTL if it has none. A refused increment changes nothing.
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

    /// Fills in the bounds that a step of `delta` would inherit. The result does not follow later changes of the namespace.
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
    pub fn empty_batch(self, mut deltas: impl Iterator<Item = i64>) -> Result<Batch, ClientError> {
        let refused = |code, text: &str| Err(ClientError::Refused { code, text: text.to_owned() });
        if let Some((minimum, maximum)) = self.minimum.zip(self.maximum).filter(|(low, high)| low > high) {
            return refused(ErrorCode::Malformed, &format!("the minimum {minimum} is above the maximum {maximum}"));
        }

        Ok(Batch::of(match (self.update(), self.ttl) {
            (update, None) => update,
            _ if self.saturates => return refused(ErrorCode::Malformed, "a capped increment cannot have a TTL"),
            // The cases check the own bounds. Of the namespace's bounds, a shard checks the one that a step moves
            // towards, so steps towards the inherited bound need nothing more, at any format level.
            (Update::AddInheriting(OwnBound::Minimum(_)), _) if deltas.all(i64::is_positive) => Update::Add,
            (Update::AddInheriting(OwnBound::Maximum(_)), _) if deltas.all(i64::is_negative) => Update::Add,
            (Update::AddWithin(_), _) => Update::AddWithin(Bounds::NONE),
            (update, _) => update,
        }))
    }

    /// The limit that has applied, given the one in the reply.
    #[must_use]
    pub fn limit(self, reported: Option<Limit>) -> Limit {
        Limit::of(self.update(), reported)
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
        let held = reply.held(0);
        if self.saturates {
            let capped = saturated_count(reply, delta)?;
            let count = BoundedCount::Applied(capped.count);
            let limit = (capped.added != delta).then_some(limit);
            return Ok(Incremented { count, added: capped.added, time_left: None, limit, held });
        }

        let ExpiringCount { count, time_left } = match self.expiring(delta) {
            Some(increment) => increment.result(reply)?,
            None => ExpiringCount { count: bounded_count(reply)?, time_left: None },
        };
        let is_known = reply.limit.is_some() || self.update() != Update::Add;
        Ok(match count {
            BoundedCount::Applied(_) => Incremented { count, added: delta, time_left, limit: None, held },
            BoundedCount::OutOfBounds(_) => {
                Incremented { count, added: 0, time_left, limit: is_known.then_some(limit), held }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Namespace;
    use crate::blocking::{Client, Connection};
    use crate::core::{Delivery, Op};
    use dkc_engine::host::Server;

    const HOUR: Duration = Duration::from_secs(3_600);

    #[test]
    fn an_inherited_bound_acts_like_one_that_the_caller_has_filled_in() {
        let server = Server::start();
        let mut client = bounded(&server);
        let bounds = Bounds::from(0..=10);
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

    /// A client in a namespace that allows 0 to 10.
    fn bounded(server: &Server) -> Client {
        let mut client = Client::connect(&[server.endpoint()], HOUR).expect("connected");
        let namespace = Namespace { name: "a".into(), bounds: (0..=10).into(), ..Namespace::default() };
        let namespace = client.ensure_namespace(namespace).expect("created");
        client.select(namespace.scope());
        client
    }

    #[test]
    fn an_open_range_keeps_the_other_bound_and_a_closed_range_overrides_both() {
        let server = Server::start();
        let mut client = bounded(&server);
        let refused = BoundedCount::OutOfBounds(0);
        assert_eq!(
            [client.increment_within("a", -5, ..=50), client.increment_within("a", 11, 0..)],
            [Ok(refused), Ok(refused)]
        );
        assert_eq!(client.increment_expiring("a", -5, ..=50, HOUR).map(|result| result.count), Ok(refused));
        assert_eq!(client.increment_expiring("a", -5, Bounds::NONE, HOUR).map(|result| result.count), Ok(refused));
        assert_eq!(client.increment_saturating("a", -5, ..=50), Ok(SaturatedCount { count: 0, added: 0 }));
        assert_eq!(client.increment_within("a", 50, ..=50), Ok(BoundedCount::Applied(50)));
        assert_eq!(client.increment_saturating("a", 5, 0..), Ok(SaturatedCount { count: 50, added: 0 }));
        assert_eq!(client.increment_within("a", -55, i64::MIN..=50), Ok(BoundedCount::Applied(-5)));
    }

    #[test]
    fn a_batch_with_a_ttl_inherits_a_bound_for_deltas_of_any_sign() {
        let server = Server::start();
        let mut client = bounded(&server);
        let own = IncrementOptions::default().ttl(HOUR);
        let (applied, refused) = (BoundedCount::Applied, BoundedCount::OutOfBounds);
        for (key, options, deltas, expected) in [
            (
                "a",
                own.maximum(50),
                [-5, 30, 0, 21, -1],
                [refused(0), applied(30), applied(30), refused(30), applied(29)],
            ),
            (
                "b",
                own.minimum(-9),
                [11, -5, 0, -5, 1],
                [refused(0), applied(-5), applied(-5), refused(-5), applied(-4)],
            ),
        ] {
            let increments = deltas.map(|delta| options.expiring(delta).expect("it has a TTL"));
            let mut batch = options.empty_batch(deltas.into_iter()).expect("valid");
            increments.iter().for_each(|one| batch.push_operation(key.as_bytes(), one.cases()).expect("it fits"));
            let op = Op::Increment { batch, want_values: true, delivery: Delivery::ExactlyOnce };
            let reply = client.call(op).and_then(|answer| answer.into_increments()).expect("answered");
            let count =
                |nth: usize| increments[nth].count(reply.operation(nth).expect("applied")).expect("small").count;
            assert_eq!(std::array::from_fn(count), expected);
        }
    }

    #[test]
    fn a_connection_sends_the_bounds_and_the_deletes_of_a_batch() {
        let server = Server::start();
        let mut connection = Connection::connect(&[server.endpoint()], HOUR).expect("connected");
        for (update, delta, count) in [(Update::Saturate((..=5).into()), 9, Some(5)), (Update::Delete, 0, None)] {
            let mut batch = Batch::of(update);
            batch.push(b"a", delta).expect("it fits");
            connection.send_increment(&batch, false).expect("queued");
            connection.receive().expect("answered");
            assert_eq!(connection.get(&["a"]), Ok(vec![count]));
        }
    }
}
