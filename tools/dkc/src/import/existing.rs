//! Refuses a new import whose keys exist, because it would add to their counts.

use super::file::CheckedFile;
use super::{open_session, refusal};
use crate::count::call;
use crate::input::sink::REQUEST_KEYS;
use crate::interrupt::Interrupt;
use crate::output::keys::excerpt;
use crate::reader::{Error, Event};
use crate::requests::split;
use anyhow::Context;
use dkc::client::ClientError;
use dkc::client::blocking::Client;
use dkc::client::core::Op;
use dkc::types::error::ErrorCode;
use dkc::types::ids::Sequence;
use dkc::types::session::InputProgress;

const ADVICE: &str =
    "to add to existing counts, use --add; to replace them, delete the keys or clear the namespace first";

/// Checks that no key of the file exists, unless its import under the session `name` has already begun. Another
/// import that is about to create the keys is a `conflict`.
///
/// # Errors
/// A key exists, or the keys cannot be looked up. Also after a signal.
pub(super) fn check(
    client: &mut Client,
    file: &CheckedFile,
    name: &str,
    conflict: Option<String>,
    interrupt: &Interrupt,
) -> anyhow::Result<()> {
    let reason = match find(client, file, interrupt) {
        Ok(None) if let Some(conflict) = conflict => conflict,
        Ok(None) => return Ok(()),
        Ok(Some((key, count))) => format!("the key {} already exists, with the count {count}; {ADVICE}", excerpt(&key)),
        Err(error) if error.downcast_ref().and_then(ClientError::code) == Some(ErrorCode::Forbidden) => {
            format!("the user may not read, so the keys may already exist; {ADVICE}")
        }
        Err(error) => return Err(error),
    };

    // Only opening a session shows whether it has sent anything, and needs no permission for other namespaces.
    let named = match open_session(client, interrupt, name).context("stopped")? {
        // It has begun, and the import explains why it cannot continue.
        Err(error) if error.code() == Some(ErrorCode::SessionExpired) => return Ok(()),
        named => named?,
    };
    match named.input {
        Some(input) if input.is_complete || named.settled.max(named.reached) > Sequence(0) => Ok(()),
        Some(_) => {
            // A session that has counted an empty input is forgotten.
            let input = InputProgress { digest: 0, is_complete: true };
            call(client, interrupt, Op::CloseTracked { input }).context("stopped")??;
            Err(refusal(reason))
        }
        // Nothing is sent under a session without a digest. It stays as it was, so that the import sees its state.
        None if named.resumed => Ok(()),
        None => Ok(client.close()?),
    }
}

/// The first key of the file that exists, with its count.
fn find(client: &mut Client, file: &CheckedFile, interrupt: &Interrupt) -> anyhow::Result<Option<(Vec<u8>, i64)>> {
    if file.rows == 0 || (file.rows > REQUEST_KEYS as u64 && client.top_k(1)?.keys.is_empty()) {
        return Ok(None);
    }
    let mut keys: Vec<Vec<u8>> = Vec::new();
    let mut found = Ok(None);
    let mut rows_left = file.rows;
    let read = file.read(interrupt, |_| {}, &mut |event| {
        let Event::Key { key, .. } = event else { return Ok(()) };
        keys.push(key.to_vec());
        rows_left = rows_left.saturating_sub(1);
        if keys.len() == 4 * REQUEST_KEYS || rows_left == 0 {
            found = first_existing(client, &std::mem::take(&mut keys));
        }
        if matches!(found, Ok(None)) { Ok(()) } else { Err(Error::Stopped) }
    });
    match read {
        Ok(true) | Err(Error::Stopped) => Ok(found?),
        Ok(false) => anyhow::bail!("another program changed the file while it was checked"),
        Err(error) => Err(error.into()),
    }
}

fn first_existing(client: &mut Client, keys: &[Vec<u8>]) -> Result<Option<(Vec<u8>, i64)>, ClientError> {
    for request in split(keys) {
        if let Some(found) = request.iter().zip(client.get(request)?).find_map(|(key, count)| Some((key, count?))) {
            return Ok(Some((found.0.clone(), found.1)));
        }
    }
    Ok(None)
}
