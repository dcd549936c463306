//! The sessions of earlier restores. A restore with other options has another session, and could add the same counts
//! again.

use super::names;
use super::target::refused;
use crate::commands::session;
use crate::output::shell;
use anyhow::bail;
use dkc::backup::Prefer;
use dkc::client::blocking::Client;
use dkc::types::session::{NamedSession, NamedState, RESTORE_NAME_PREFIX};

/// How to undo a restore. A deleted key keeps its event ids.
pub(super) const UNDO_ADVICE: &str =
    "delete what it has added (with event ids, clear the namespace or use a new cluster)";

pub(super) struct Earlier {
    sessions: Vec<NamedSession>,
}

impl Earlier {
    pub(super) fn list(client: &mut Client) -> anyhow::Result<Earlier> {
        Ok(Earlier { sessions: session::with_prefix(client, RESTORE_NAME_PREFIX.as_bytes())? })
    }

    pub(super) fn state(&self, name: &str) -> Option<NamedState> {
        self.sessions.iter().find(|session| session.name == name.as_bytes()).map(|session| session.state)
    }

    /// Fails if a restore that adds is unfinished. When it resumes, it would add to the keys that --missing creates.
    pub(super) fn check_none_is_adding(&self) -> anyhow::Result<()> {
        for session in &self.sessions {
            let name = String::from_utf8_lossy(&session.name);
            if session.state != NamedState::Complete && !names::is_of_missing_keys(&name) {
                bail!(refused(format!(
                    "another restore is unfinished, and would add to the keys that --missing restores; first resume it \
                     with its own command, or abandon it with {}",
                    forget_command(&name)
                )));
            }
        }
        Ok(())
    }

    /// Fails if another restore is unfinished. Its last keys may lack their event ids, and --missing would skip these
    /// keys.
    pub(super) fn check_none_lacks_ids(&self, own_name: &str) -> anyhow::Result<()> {
        let is_other =
            |session: &&NamedSession| session.state != NamedState::Complete && session.name != own_name.as_bytes();
        let Some(other) = self.sessions.iter().find(is_other) else { return Ok(()) };
        bail!(refused(format!(
            "another restore is unfinished, so its last keys may lack their event ids; first resume it with its own \
             command; if you abandon it with {}, the events of these keys may be counted twice",
            forget_command(&String::from_utf8_lossy(&other.name))
        )))
    }

    /// Fails if the restore has a session with any value of --prefer.
    pub(super) fn check_no_preference_has_run(
        &self,
        name_with: impl Fn(Option<Prefer>) -> String,
    ) -> anyhow::Result<()> {
        for (preference, option) in [
            (None, "without --prefer"),
            (Some(Prefer::Complete), "with --prefer complete"),
            (Some(Prefer::Newest), "with --prefer newest"),
        ] {
            let name = name_with(preference);
            if self.state(&name).is_some() {
                bail!(refused(format!(
                    "this restore has run with another choice of sources, and would add its counts again; to finish \
                     it, run it {option}; to change the choice, {UNDO_ADVICE}, and run {}",
                    forget_command(&name)
                )));
            }
        }
        Ok(())
    }
}

/// The command that forgets a session, for messages.
pub(super) fn forget_command(name: &str) -> String {
    format!("`dkc session forget {}`", shell::quote(name))
}
