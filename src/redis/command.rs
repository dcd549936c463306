//! A parsed command.

use super::command_table::CommandEntry;
use super::counter::command::Returned;
use super::counter::plan::KeyedPlan;
use super::event::Event;
use super::login::Login;
use super::request::{ID_OVERHEAD_BYTES, Size};
use super::words::Refusal;
use super::work::Work;
use dkc_wire::resp::{RespVersion, WordsOf};

/// A command.
#[derive(Debug)]
pub(super) enum Command<'a> {
    /// No words.
    Nothing,
    /// A plain increment of a counter.
    Add {
        key: &'a [u8],
        delta: i64,
    },
    /// Any other command that needs the gateway. With a set, its keys are members. See also [`Work::words_per_key`].
    Task {
        set: Option<&'a [u8]>,
        keys: Option<WordsOf<'a>>,
        work: Work,
    },
    /// An event with `ALSO`.
    Linked {
        set: Option<&'a [u8]>,
        keys: Box<[&'a [u8]]>,
        event: Box<Event>,
    },
    /// A command that `prepare` has yet to read, with the words behind its name.
    Unprepared(&'static CommandEntry, WordsOf<'a>),
    /// The words of a command within `MULTI`.
    Queued(WordsOf<'a>),
    /// Conditional operations on one counter.
    Plan(KeyedPlan<'a>),
    /// It is done, and this is its reply.
    Reply(Returned),
    /// It concerns only the connection.
    Local(Local<'a>),
    Refused(Refusal),
}

impl<'a> Command<'a> {
    /// Maximum size in a request. `None` if it needs no request.
    pub(super) fn size(&self) -> Option<Size> {
        match self {
            Command::Add { key, .. } => Some(Size::of_keys([*key].into_iter())),
            Command::Task { keys: Some(keys), work: work @ Work::SetScores(_), .. } => {
                Some(Size::of_members(keys.clone().step_by(work.words_per_key())))
            }
            Command::Task { keys, work, .. } => {
                let id = Size { keys: 0, bytes: work.id_bytes() };
                Some(Size::of_keys(keys.clone().into_iter().flatten()).plus(id))
            }
            Command::Linked { keys, event, .. } => {
                let columns = Size { keys: 0, bytes: keys.len() * (event.id.len() + ID_OVERHEAD_BYTES) };
                Some(Size::of_keys(keys.iter().copied()).plus(columns))
            }
            Command::Plan(plan) => Some(plan.size()),
            _ => None,
        }
    }

    /// Whether it is known before it runs that it gets a [refusal](dkc_wire::resp::Replies::refusal).
    pub(super) fn is_refused(&self) -> bool {
        match self {
            Command::Refused(text) => !text.starts_with("UNAVAILABLE"),
            Command::Local(Local::Select(database)) => *database != 0,
            _ => false,
        }
    }

    /// Whether it is about counts.
    pub(super) fn has_keys(&self) -> bool {
        match self {
            Command::Add { .. } | Command::Linked { .. } | Command::Queued(_) | Command::Plan(_) => true,
            Command::Unprepared(entry, _) => entry.name != "script",
            Command::Task { work, .. } => {
                !(work.is_about_node() || matches!(work, Work::OpenSession | Work::Resolve { .. }))
            }
            Command::Nothing | Command::Reply(_) | Command::Local(_) | Command::Refused(_) => false,
        }
    }

    /// Whether a node that is cut off refuses it.
    pub(super) fn needs_cluster(&self) -> bool {
        match self {
            Command::Add { .. } | Command::Linked { .. } | Command::Local(Local::Ping(_)) => true,
            Command::Task { work, .. } => !work.is_about_node(),
            Command::Plan(plan) => plan.key.is_some(),
            _ => false,
        }
    }
}

/// A command that concerns only the connection.
#[derive(Clone, Copy, Debug)]
pub(super) enum Local<'a> {
    Ping(Option<&'a [u8]>),
    Echo(&'a [u8]),
    /// `OK`, for commands without any effect here.
    NoOp,
    Auth(Login<'a>),
    /// Any command that needs a login which the connection lacks.
    Unauthenticated,
    Quit,
    Reset,
    Select(i64),
    Multi,
    Exec,
    Discard,
    Hello {
        version: Option<RespVersion>,
        name: Option<&'a [u8]>,
        login: Option<Login<'a>>,
    },
    SetName(&'a [u8]),
    GetName,
    Id,
}

impl<'a> Local<'a> {
    /// The login that it carries.
    pub(super) fn login(self) -> Option<Login<'a>> {
        match self {
            Local::Auth(login) => Some(login),
            Local::Hello { login, .. } => login,
            _ => None,
        }
    }

    /// Whether it may change the user, so that the commands before it have to be finished first.
    pub(super) fn changes_user(self) -> bool {
        matches!(self, Local::Reset) || self.login().is_some()
    }
}
