//! Handles a named session that has no digest of its input. Nothing can be compared, so nothing is sent under it.

use crate::count::report::{Report, forget_command};
use crate::output::keys::escape;
use crate::{EXIT_REFUSED, warn};
use dkc::client::blocking::Client;
use dkc::client::core::Named;

/// Says why nothing is counted under a session that was just opened. Returns the exit code.
pub(crate) fn count_nothing(client: &mut Client, name: &str, named: &Named, report: &Report<'_>) -> u8 {
    let (forget, name) = (forget_command(name), escape(name.as_bytes()));
    if named.resumed {
        warn(&format!(
            "nothing was counted: session {name} is unfinished, and did not record its input; finish it with the \
             program that began it, or give it up and keep its counts: {forget}"
        ));
        return EXIT_REFUSED;
    }

    // If it stayed open, it would look unfinished.
    if let Err(error) = client.close() {
        return report.write_failure(&error);
    }
    warn(&format!(
        "nothing was counted: session {name} has ended, and did not record its input; if this is other input, use \
         another --session, or free the name: {forget}"
    ));
    0
}
