//! The state of a connection, and the commands that concern nothing else.

use std::sync::Arc;

use super::command::{Command, Local};
use super::facts::REDIS_VERSION;
use super::login::NO_LOGIN;
use super::prepare::Transaction;
use super::reply::{Effect, Failure};
use dkc_types::limits::CLIENT_NAME_BYTES_MAX;
use dkc_wire::resp::{Replies, RespVersion};

const NO_DATABASES: &str =
    "ERR another database was selected, but only 0 exists; send SELECT 0, and use a prefix for your keys instead";

/// What the commands of a connection have set.
#[derive(Debug, Default)]
pub(super) struct ConnectionState {
    id: u64,
    pub(super) version: RespVersion,
    /// The client's name, cut to [`CLIENT_NAME_BYTES_MAX`].
    name: Vec<u8>,
    /// `SELECT` has failed, because only database 0 exists. Some clients ignore that error, so their commands are
    /// refused.
    has_other_database: bool,
    /// From `MULTI` until `EXEC` or `DISCARD`.
    pub(super) transaction: Option<Transaction>,
    /// The port is secure, and the client has not logged in.
    pub(super) lacks_login: bool,
    /// See [`Node::login_namespace`](super::Node::login_namespace). It holds until the next login: the gateway
    /// closes the connection if the user's home changes.
    pub(super) login_namespace: Option<Arc<str>>,
}

impl ConnectionState {
    pub(super) fn new(id: u64) -> ConnectionState {
        ConnectionState { id, ..ConnectionState::default() }
    }

    /// Whether a plain increment counts at once, in the default namespace.
    pub(super) fn counts_in_default_namespace(&self) -> bool {
        !(self.has_other_database || self.transaction.is_some() || self.lacks_login || self.login_namespace.is_some())
    }

    /// The command, or a refusal if nothing may be counted in this state.
    pub(super) fn admitted<'a>(&self, command: Command<'a>) -> Command<'a> {
        let needs_login = match &command {
            Command::Nothing | Command::Refused(_) => false,
            Command::Local(local) => !(local.changes_user() || matches!(local, Local::Quit)),
            _ => true,
        };
        if self.lacks_login && needs_login {
            return Command::Local(Local::Unauthenticated);
        }
        if self.has_other_database && command.has_keys() {
            return Command::Refused(NO_DATABASES.into());
        }
        command
    }

    /// Runs a command, and writes its reply.
    pub(super) fn run(&mut self, local: Local<'_>, is_cut_off: bool, out: &mut Vec<u8>) {
        // The state changes first: the reply to `HELLO` has the new version of the protocol already.
        let was_in_transaction = self.transaction.is_some();
        match local {
            Local::Reset => *self = ConnectionState::new(self.id),
            Local::Select(database) => self.has_other_database = database != 0,
            Local::Multi => _ = self.transaction.get_or_insert_with(Transaction::new),
            Local::Discard => self.transaction = None,
            Local::Hello { version: Some(version), .. } => self.version = version,
            _ => {}
        }
        if let Local::SetName(name) | Local::Hello { name: Some(name), .. } = local {
            self.name = name[..name.len().min(CLIENT_NAME_BYTES_MAX)].to_vec();
        }

        let mut replies = Replies::new(out, self.version);
        match local {
            // Pools and proxies check a node's health with it.
            Local::Ping(_) if is_cut_off => replies.error(&Failure::CutOff.text(Effect::Reads)),
            Local::Ping(None) => replies.simple("PONG"),
            Local::Ping(Some(text)) | Local::Echo(text) => replies.string(text),
            Local::Select(database) if database != 0 => replies.error("ERR DB index is out of range: there is only 0"),
            Local::Multi if was_in_transaction => replies.error("ERR MULTI calls can not be nested"),
            Local::Exec => replies.error("ERR EXEC without MULTI"),
            Local::Discard if !was_in_transaction => replies.error("ERR DISCARD without MULTI"),
            Local::Reset => replies.simple("RESET"),
            Local::Unauthenticated => replies.error(NO_LOGIN),
            Local::NoOp
            | Local::Auth(_)
            | Local::Quit
            | Local::Select(_)
            | Local::Multi
            | Local::Discard
            | Local::SetName(_) => {
                replies.simple("OK");
            }
            Local::GetName if self.name.is_empty() => replies.nil(),
            Local::GetName => replies.string(&self.name),
            Local::Id => replies.integer(self.id as i64),
            Local::Hello { .. } => self.hello(&mut replies),
        }
    }

    fn hello(&self, replies: &mut Replies<'_>) {
        let version = if self.version == RespVersion::Three { 3 } else { 2 };
        replies.map(7);
        for (field, value) in
            [("server", "redis"), ("version", REDIS_VERSION), ("mode", "standalone"), ("role", "master")]
        {
            replies.string(field.as_bytes());
            replies.string(value.as_bytes());
        }
        for (field, value) in [("proto", version), ("id", self.id as i64)] {
            replies.string(field.as_bytes());
            replies.integer(value);
        }
        replies.string(b"modules");
        replies.array(0);
    }
}
