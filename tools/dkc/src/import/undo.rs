//! Explains why an import is refused whose session has read the file in another way, and how to undo the earlier run.
//!
//! Another name, or a forgotten one, would add the file a second time. So the earlier counts are subtracted first.
//!
//! The subtraction has a session of its own. A name from its content would not do: two files can need the same
//! subtraction.

use crate::args::{ImportArgs, ReadingArgs};
use crate::commands::namespace;
use crate::count::report::forget_command;
use crate::input::sink::{Difference, Outcome};
use dkc::client::blocking::Client;
use xxhash_rust::xxh3::xxh3_64;

/// Changes the sign of each count in the text output. Keys have their tabs escaped there.
const NEGATE: &str = r"sed 's/\t/\t-/; s/\t--/\t/'";
/// The options that read every row of the text output as a key and its count.
const AS_WRITTEN: &str = "--no-quotes --totals keep";

/// The advice that follows the report, if earlier runs may have read the same input in another way. If that is certain,
/// it also becomes the difference of the outcome.
pub(super) fn explain(client: &Client, outcome: &mut Outcome, name: &str, args: &ImportArgs) -> Option<String> {
    let difference = outcome.difference.as_mut()?;
    let condition = match args.session {
        _ if matches!(difference, Difference::OtherPeriod { .. }) => return None,
        None => {
            *difference = Difference::SameFile;
            ""
        }
        Some(_) if args.format.is_some() || args.reading != ReadingArgs::default() => "if the input is the same, ",
        Some(_) => return None,
    };

    let scope = namespace::options();
    let forget = forget_command(name);
    // The name of the import may be too long for a prefix.
    let undo = format!("undo-{:016x}", xxh3_64(name.as_bytes()));
    let forget_undo = forget_command(&namespace::session_name(client, &undo));
    Some(format!(
        "{condition}the earlier run probably had another version of dkc, or other options, such as --format, --trim or \
         --unescape; if its counts are wrong, undo it:\n  \
         1. run this import with that version and those options; that finishes the earlier run, and must not be refused\n  \
         2. repeat step 1 with this at its end: --dry-run -o text | {NEGATE} > undo.tsv\n  \
         3. subtract these counts, in the same period: dkc{scope} import --session {undo} {AS_WRITTEN} undo.tsv\n  \
         4. free the name: {forget}\n  \
         5. free the name of step 3: {forget_undo}\n\
         then run this import again, with --add"
    ))
}
