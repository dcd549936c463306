//! Token buckets: the request and the result that all clients share.

use super::ClientError;
use super::batch::Batch;
use super::expiry::single_outcome;
use dkc_types::error::ErrorCode;
use dkc_types::throttle::durations::Decision;
use dkc_types::throttle::{Throttle, ThrottleError};
use dkc_wire::client::IncrementReply;

pub(super) fn batch(key: &[u8], throttle: Throttle) -> Result<Batch, ClientError> {
    let mut batch = Batch::new();
    batch.push_throttle(key, throttle)?;
    Ok(batch)
}

pub(super) fn decision(throttle: Throttle, reply: &IncrementReply) -> Result<Decision, ClientError> {
    Ok(throttle.decision(single_outcome(reply)?)?)
}

impl From<ThrottleError> for ClientError {
    fn from(error: ThrottleError) -> ClientError {
        let code = if error == ThrottleError::NotABucket { ErrorCode::Refused } else { ErrorCode::Malformed };
        ClientError::Refused { code, text: error.to_string() }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::TimeToLive;
    use crate::blocking::Client;
    use dkc_engine::host::Server;
    use dkc_types::limits::DEADLINE_MILLIS_MAX;

    const SECOND: Duration = Duration::from_secs(1);
    const HOUR: Duration = Duration::from_secs(3_600);

    #[test]
    fn numbers_out_of_range_are_refused() {
        for (rate, period, burst, error) in [
            (0, SECOND, 1, ThrottleError::Rate),
            (1 << 63, SECOND, 1, ThrottleError::Rate),
            (1, Duration::ZERO, 1, ThrottleError::Period),
            (1 << 62, Duration::from_millis(DEADLINE_MILLIS_MAX + 1), 1, ThrottleError::Period),
            (1, Duration::MAX, 1, ThrottleError::Period),
            (1, SECOND, 0, ThrottleError::Burst),
            (1, SECOND, 1 << 63, ThrottleError::Burst),
            (1, SECOND, 1 << 40, ThrottleError::Refill),
        ] {
            assert_eq!(Throttle::new(rate, period, burst), Err(error));
        }
    }

    #[test]
    fn a_throttle_takes_its_tokens_once_although_connections_break() {
        let server = Server::start_breaking(5);
        let mut client = Client::connect(&[server.endpoint()], Duration::from_secs(60)).expect("connected");
        let throttle = Throttle::new(1, 24 * HOUR, 20).expect("valid").cost(2);
        for attempt in 1..=12u64 {
            let decision = client.throttle("bucket", throttle).expect("answered");
            assert_eq!((decision.allowed, decision.remaining), (attempt <= 10, 20u64.saturating_sub(2 * attempt)));
        }

        assert_eq!(client.increment("counter", 7), Ok(7));
        assert_eq!(client.throttle("counter", throttle), Err(ThrottleError::NotABucket.into()));
        assert_eq!(client.ttl("counter"), Ok(Some(TimeToLive { count: 7, time_left: None })));
    }

    /// Memory stays full, so a call that retries never ends.
    #[test]
    fn full_memory_ends_a_throttle_at_once_and_the_session_goes_on() {
        let server = Server::start();
        let mut client = Client::connect(&[server.endpoint()], HOUR).expect("connected");
        let throttle = Throttle::new(1, 24 * HOUR, 5).expect("valid");
        server.fill_memory_after(Some(0));
        let refused = client.throttle("bucket", throttle);
        assert!(matches!(refused, Err(ClientError::Refused { code: ErrorCode::MemoryFull, .. })), "{refused:?}");
        server.fill_memory_after(None);
        assert_eq!(client.throttle("bucket", throttle).map(|decision| decision.remaining), Ok(4));
    }
}
