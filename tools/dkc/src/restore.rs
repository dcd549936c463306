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
//! | `companions` | finds the saved payments that skipped top-ups lack |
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
mod companions;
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
use crate::{EXIT_REFUSED, warn};
use anyhow::{Context, bail};
use dkc::backup::Catalog;
use dkc::client::Scope;
use dkc::client::blocking::Client;
use dkc::types::plural::counted;
use dkc::wire::calls::restores::RestoreMode;
use indicatif::HumanCount;
use plan::Plan;
use sources::Sources;
use std::io::Write;
use tally::Tally;
use target::Target;

/// How often a restore is planned. Each further plan means that another restore has begun first.
const PLANS_MAX: usize = 1_000;

/// What the command line asks for, and where that goes.
struct Restore<'a> {
    args: &'a RestoreArgs,
    mode: RestoreMode,
    sources: Sources<'a>,
    target: Target,
}

/// Restores files, or lists or ends restores. Returns the exit code.
///
/// # Errors
/// The files or the cluster do not pass the checks. Later errors are printed here.
pub(crate) fn run(client: &mut Client, out: &mut impl Write, format: Format, args: &RestoreArgs) -> anyhow::Result<u8> {
    if args.files.is_empty() {
        return crate::commands::operator::restores::run(client, out, format, args);
    }
    in_scope(client, Scope::default(), |client| follow_plan(client, args)).context("nothing was restored")
}

fn follow_plan(client: &mut Client, args: &RestoreArgs) -> anyhow::Result<u8> {
    let (files, summaries) = input::check_all(&args.files)?;
    let sources = Sources::choose(&files, &summaries, args)?;
    sources.report(args.partial)?;
    let mode = match (args.missing, args.add || args.add_skipped) {
        (true, _) => RestoreMode::Missing,
        (false, true) => RestoreMode::Add,
        (false, false) => RestoreMode::Empty,
    };
    let tally = Tally::new(mode, args.skipped.as_deref())?;
    for _ in 0..PLANS_MAX {
        let mut restore = Restore { args, mode, sources: sources.clone(), target: Target::find(client, &sources)? };
        let survey = restore.survey(client)?;
        let journal = match plan::plan(&survey) {
            Plan::Refuse(why) => return Err(refusal(why)),
            Plan::Finished(own) => return restore.repeat(client, &survey.earlier, own, tally),
            Plan::Resume(own) => Some(restore.resume(client, own)?),
            Plan::Begin { replaces } => restore.begin(client, &survey, replaces)?,
        };
        if let Some(journal) = journal {
            return restore.execute(client, journal, tally);
        }
    }
    bail!("other restores keep beginning first; run this command again")
}

/// A number with its noun, such as `1,000 keys`.
fn amount(count: u64, noun: &str) -> String {
    counted(HumanCount(count), noun)
}

/// Warns of an incomplete result, if there is one. Returns the exit code.
fn refuse_if(is_incomplete: bool, warning: &str) -> u8 {
    if is_incomplete {
        warn(warning);
    }
    if is_incomplete { EXIT_REFUSED } else { 0 }
}

impl<'a> Restore<'a> {
    /// The catalog, if this is a full restore: only that brings back settings, quotas and users.
    fn full_catalog(&self) -> Option<&'a Catalog> {
        let is_full = self.sources.part.is_everything() && self.mode == RestoreMode::Empty;
        self.sources.selection.catalog.filter(|_| is_full).map(|(_, catalog)| catalog)
    }
}
