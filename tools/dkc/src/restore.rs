//! `dkc restore`: checks backup files, and then adds what they hold to a cluster.
//!
//! ```text
//! survey ──► plan ──► refuse
//!              ├────► finished: check that the result is still there
//!              └────► begin a record, or resume one ──► run
//! ```
//!
//! A restore is an ordinary client. The cluster keeps a record of it, which names its session. So an interrupted
//! restore resumes, a finished one adds nothing, and no other restore adds the same counts. A record begins only if no
//! other has begun since the survey.
//!
//! | file | what it does |
//! |---|---|
//! | `part` | says what the options select |
//! | `sources` | chooses among the files, and reads them |
//! | `survey` | reads what the plan needs to know of the cluster |
//! | `plan` | decides whether the restore is refused, has finished, resumes or begins |
//! | `earlier`, `legacy` | read the records of restores, also those that older versions keep in session names |
//! | `target` | says where each table goes, and which periods the cluster cannot take |
//! | `compare` | finds the keys that an earlier restore has applied or skipped, or that are gone again |
//! | `run` | has the steps that change the cluster |
//! | `journal` | keeps the record up to date |
//! | `names` | translates the session names in the backup |
//! | `sender` | sends blocks as numbered increments |
//! | `tally` | says what happens to each key, and counts the outcomes |
//! | `event_ids` | sends the event ids of the keys that were restored, and finds events that were counted twice |
//! | `history` | restores the event ids of keys that are gone, and what namespaces have forgotten |
//! | `room` | checks that there is memory for these ids |
//! | `closings` | closes the periods that were closed |
//! | `cluster` | restores settings, memory quotas and users |

mod closings;
mod cluster;
mod compare;
mod earlier;
mod event_ids;
mod history;
mod journal;
mod legacy;
mod names;
mod part;
mod plan;
mod room;
mod run;
mod sender;
mod sources;
mod survey;
mod tally;
mod target;

use crate::args::{Format, RestoreArgs};
use crate::import::refusal;
use crate::input::backups as input;
use crate::requests::periods::in_scope;
use anyhow::{Context, bail};
use dkc::backup::Catalog;
use dkc::client::Scope;
use dkc::client::blocking::Client;
use dkc::wire::calls::restores::RestoreMode;
use part::Part;
use plan::Plan;
use sources::Sources;
use std::io::Write;
use tally::Tally;

const UNCHANGED: &str = "nothing was restored";
/// How often a restore is planned. Each further plan means that another restore has begun first.
const PLANS_MAX: usize = 1_000;

/// What the command line asks for.
struct Restore<'a> {
    args: &'a RestoreArgs,
    mode: RestoreMode,
    sources: Sources<'a>,
    part: Part,
}

/// Restores files, or lists or ends restores. Returns the exit code.
///
/// # Errors
/// The files or the cluster do not pass the checks. Later errors are printed here.
pub(crate) fn run(client: &mut Client, out: &mut impl Write, format: Format, args: &RestoreArgs) -> anyhow::Result<u8> {
    if args.files.is_empty() {
        return crate::commands::operator::restores::run(client, out, format, args);
    }
    let (files, summaries) = input::check_all(&args.files).context(UNCHANGED)?;
    let sources = Sources::choose(&files, &summaries, args.prefer).context(UNCHANGED)?;
    let part = Part::new(args, &sources.selection).context(UNCHANGED)?;
    sources.report(args.partial).context(UNCHANGED)?;
    let mode = match (args.missing, args.add || args.add_skipped) {
        (true, _) => RestoreMode::Missing,
        (false, true) => RestoreMode::Add,
        (false, false) => RestoreMode::Empty,
    };
    let tally = Tally::new(mode, args.skipped.as_deref()).context(UNCHANGED)?;
    in_scope(client, Scope::default(), |client| Restore { args, mode, sources, part }.follow_plan(client, tally))
}

impl Restore<'_> {
    fn follow_plan(mut self, client: &mut Client, tally: Tally) -> anyhow::Result<u8> {
        for _ in 0..PLANS_MAX {
            let (survey, target) = self.survey(client).context(UNCHANGED)?;
            let journal = match plan::plan(&survey) {
                Plan::Refuse(why) => return Err(refusal(why.to_string()).context(UNCHANGED)),
                Plan::Finished(own) => return self.repeat(client, &survey, own, target, tally).context(UNCHANGED),
                Plan::Resume(own) => Some(self.resume(client, own, target).context(UNCHANGED)?),
                Plan::Begin { replaces } => self.begin(client, &survey, replaces, target).context(UNCHANGED)?,
            };
            if let Some(journal) = journal {
                self.sources.filled_at = journal.record.fills.then_some(journal.record.began);
                return self.execute(client, journal, tally);
            }
        }
        bail!("{UNCHANGED}: other restores keep beginning first; run this command again")
    }

    /// The catalog, if this is a full restore: only that brings back settings, quotas and users.
    fn full_catalog(&self) -> Option<&Catalog> {
        let is_full = self.part.is_everything() && self.mode == RestoreMode::Empty;
        self.sources.selection.catalog.filter(|_| is_full).map(|(_, catalog)| catalog)
    }
}
