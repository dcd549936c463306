//! Lists and changes memory quotas.

use dkc::client::blocking::Client;
use dkc::client::{ClientError, ListQuotas, Quota, QuotaChange, SetQuotas};
use dkc::types::error::ErrorCode;
use std::time::{Duration, Instant};

/// How often a change is sent while other operators change the quotas too.
const ATTEMPTS_MAX: u32 = 6;
/// The pause after the first attempt. It doubles after each further one.
const FIRST_PAUSE: Duration = Duration::from_millis(20);

/// The quotas.
///
/// # Errors
/// Those of the cluster.
pub(crate) fn list(client: &mut Client) -> Result<Vec<Quota>, ClientError> {
    Ok(client.control(ListQuotas)?.quotas)
}

/// Makes all changes, or none. Returns the quotas afterwards.
///
/// # Errors
/// Those of the cluster.
pub(crate) fn change(client: &mut Client, changes: &[QuotaChange]) -> Result<Vec<Quota>, ClientError> {
    let mut revision = client.control(ListQuotas)?.revision;
    let mut attempts = 1;
    loop {
        let refusal = match client.control(SetQuotas::new(changes.to_vec(), revision)) {
            Err(refusal @ ClientError::Refused { code: ErrorCode::Refused, .. }) if attempts < ATTEMPTS_MAX => refusal,
            result => return result.map(|list| list.quotas),
        };

        // Only a new revision shows that another operator was faster. Any other refusal would be repeated.
        client.wait_readable(&[], Some(Instant::now() + FIRST_PAUSE * (1 << (attempts - 1))));
        let newest = client.control(ListQuotas)?.revision;
        if newest == revision {
            return Err(refusal);
        }
        revision = newest;
        attempts += 1;
    }
}
