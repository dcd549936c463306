//! Explains why an import is refused whose session has read the file in another way, and how to undo the earlier run.
//!
//! Another name, or a forgotten one, would add the file a second time. So the earlier counts are subtracted first.
//!
//! The subtraction has a session of its own. A name from its content would not do: two files can need the same
//! subtraction.

use super::target::Naming;
use crate::args::FileFormat;
use crate::commands::namespace;
use crate::count::report::forget_command;
use crate::input::sink::{Difference, Outcome};
use dkc::client::blocking::Client;
use xxhash_rust::xxh3::xxh3_64;

/// Changes the sign of each count in the text output. Keys have their tabs escaped there.
const NEGATE: &str = r"sed 's/\t/\t-/; s/\t--/\t/'";

/// The advice that follows the report, if earlier runs may have read the same input in another way. If that is certain,
/// it also becomes the difference of the outcome. `unescape` says whether this run has that option, which a note of
/// the earlier run may have advised.
pub(super) fn explain(
    client: &Client,
    outcome: &mut Outcome,
    name: &str,
    naming: Naming<'_>,
    unescape: bool,
) -> Option<String> {
    let difference = outcome.difference.as_mut()?;
    let condition = match naming {
        Naming::Content(_) => {
            *difference = Difference::SameFile;
            ""
        }
        Naming::Given(_) if outcome.other_format.is_some() || unescape => "if the input is the same, ",
        Naming::Given(_) => return None,
    };

    let (cause, earlier) = match outcome.other_format {
        Some(FileFormat::Csv) => ("took a quoted text for one column", "--format csv"),
        Some(_) => ("took quotes for plain characters, as --format csv could before version 0.6.0", "--format text"),
        None => (
            "had another version of dkc, or other options, such as --trim, --plain or --unescape",
            "that version and those options",
        ),
    };
    let scope = namespace::options();
    let forget = forget_command(name);
    // The name of the import may be too long for a prefix.
    let undo = format!("undo-{:016x}", xxh3_64(name.as_bytes()));
    let forget_undo = forget_command(&namespace::session_name(client, &undo));
    Some(format!(
        "{condition}the earlier run probably {cause}; if its counts are wrong, undo it:\n  \
         1. run this import with {earlier}; that finishes the earlier run, and must not be refused\n  \
         2. repeat step 1 with this at its end: --dry-run -o text | {NEGATE} > undo.tsv\n  \
         3. subtract these counts, in the same period: dkc{scope} import --session {undo} undo.tsv\n  \
         4. free the name: {forget}\n  \
         5. free the name of step 3: {forget_undo}\n\
         then run this import again"
    ))
}
