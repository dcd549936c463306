//! When to try again to save a file, and which failures to log.

use std::fmt::Display;

use crate::types::ids::Micros;

/// How long a file that could not be saved is left alone. What causes the next attempt may come several times a second,
/// such as another node that connects, and each attempt waits for the disk.
pub(crate) const SAVE_RETRY_MICROS: u64 = 5_000_000;

/// The last failure to save a file, until it is saved.
#[derive(Debug, Default)]
pub(crate) struct SaveAttempts {
    failed: Option<(Micros, String)>,
}

impl SaveAttempts {
    /// Saves the file, unless that failed a moment ago.
    ///
    /// # Errors
    /// If it is not saved: the reason, if it is a new one and has to be logged.
    pub(crate) fn attempt<E: Display>(
        &mut self,
        now: Micros,
        save: impl FnOnce() -> Result<(), E>,
    ) -> Result<(), Option<String>> {
        if self.failed.as_ref().is_some_and(|(at, _)| now < at.plus(SAVE_RETRY_MICROS)) {
            return Err(None);
        }
        let before = self.failed.take();
        save().map_err(|error| {
            let error = error.to_string();
            self.failed = Some((now, error.clone()));
            Some(error).filter(|error| before.is_none_or(|(_, before)| before != *error))
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::runtime::server::save_attempts::*;

    #[test]
    fn a_full_disk_is_tried_and_logged_rarely() {
        let mut attempts = SaveAttempts::default();
        let mut tries = 0;
        let mut attempt = |at: u64, result: Result<(), &str>| {
            let saved = attempts.attempt(Micros(at), || {
                tries += 1;
                result
            });
            (saved, tries)
        };
        let logged = |error: &str| Err(Some(error.to_owned()));
        assert_eq!(attempt(7, Err("full")), (logged("full"), 1));
        assert_eq!(attempt(6 + SAVE_RETRY_MICROS, Ok(())), (Err(None), 1), "too early");
        assert_eq!(attempt(7 + SAVE_RETRY_MICROS, Err("full")), (Err(None), 2), "known");
        assert_eq!(attempt(7 + 2 * SAVE_RETRY_MICROS, Err("broken")), (logged("broken"), 3));
        assert_eq!(attempt(7 + 3 * SAVE_RETRY_MICROS, Ok(())), (Ok(()), 4));
        assert_eq!(attempt(8 + 3 * SAVE_RETRY_MICROS, Err("broken")), (logged("broken"), 5), "it was saved meanwhile");
    }
}
