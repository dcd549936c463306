//! A session's view of its node.

use std::collections::BTreeMap;

use dkc_types::calendar::Calendar;
use dkc_types::ids::{Micros, UnixSeconds};
use dkc_types::load::Load;
use dkc_types::metering::Metering;
use dkc_types::namespace::Namespace;
use dkc_types::user::{LoginError, Right, Token};

/// The node that a session runs on.
pub trait Node {
    /// The namespace with this name, as far as the node knows. It knows all that were in earlier replies.
    fn namespace(&self, name: &str) -> Option<&Namespace>;
    /// Whether it is certain, without a lookup, that the node knows every namespace that a client can have seen.
    fn knows_all_namespaces(&self) -> bool {
        false
    }
    /// The calendar of a namespace, if it has one.
    fn calendar(&self, _: &Namespace) -> Option<&Calendar> {
        None
    }
    /// The cluster's time, if the node knows it.
    fn time(&self, _now: Micros) -> Option<UnixSeconds> {
        None
    }
    /// Whether the node has reached no leader for some seconds.
    fn is_cut_off(&self) -> bool;
    /// Whether there is memory for replies of this size for which the gateway reserves none.
    fn has_room_for(&self, _reply_bytes: usize) -> bool {
        true
    }

    /// The statistics of all its stores.
    fn statistics(&self) -> Statistics;
    /// Whether the port is secure, so that clients have to log in.
    fn requires_login(&self) -> bool;
    /// Whether a user has this token.
    fn knows(&self, token: Token) -> bool;
    /// Logs the connection in. `name` is the user that the client claims to be; `token` is `None` for any other
    /// password.
    ///
    /// # Errors
    /// Why the login stays as it was.
    fn log_in(&mut self, name: Option<&[u8]>, token: Option<Token>) -> Result<(), LoginError>;
    /// Adds commands, keys and refusals to the present user of the connection.
    fn add_load(&mut self, _: Load) {}
    /// Logs the connection out.
    fn log_out(&mut self);
    /// The name of the namespace that the login selects for the counters. `None` if they are in the default namespace.
    fn login_namespace(&self) -> Option<&str> {
        None
    }
    /// Whether the connection may use only its login namespace.
    fn has_one_namespace(&self) -> bool {
        false
    }
    /// Whether the connection has a right in a namespace; `None` is the default one. The gateway checks each
    /// request anyway. This serves the commands that would be answered without one.
    fn may(&self, right: Right, set: Option<&str>) -> bool;
}

/// The start of the period that a time belongs to. `None` if the namespace has no periods.
pub(super) fn period_start(node: &dyn Node, namespace: &Namespace, time: UnixSeconds) -> Option<UnixSeconds> {
    let periods = namespace.periods?;
    Some(
        node.calendar(namespace)
            .map_or_else(|| periods.start(periods.number(time)), |calendar| calendar.start(time, 0)),
    )
}

/// Whether this is the name of a companion, or may be that of one which the node has not learned of.
#[inline]
pub(super) fn may_be_companion(node: &dyn Node, name: &[u8]) -> bool {
    let known = || node.namespace(std::str::from_utf8(name).ok()?);
    Metering::parent_name(name).is_some() && known().is_none_or(|namespace| namespace.metering.is_companion())
}

/// The statistics of a node since its start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Statistics {
    /// Commands that were read.
    pub commands: u64,
    /// Connections that were accepted.
    pub connections: u64,
    /// Refused commands, by name.
    pub refused: BTreeMap<&'static str, u64>,
}

/// The node, as a task sees it when it makes a call.
pub(super) struct Context<'a> {
    pub(super) node: &'a dyn Node,
    /// Whether the node knows all namespaces that existed when the command came.
    pub(super) has_looked_up: bool,
}

impl Context<'_> {
    /// The set with this name, if the user may read it.
    pub(super) fn set(&self, name: &[u8]) -> Option<&Namespace> {
        let name = str::from_utf8(name).ok()?;
        self.node.namespace(name).filter(|_| self.node.may(Right::Read, Some(name)))
    }

    /// Whether the user has a right in the set with this name.
    pub(super) fn may(&self, right: Right, name: &[u8]) -> bool {
        match str::from_utf8(name) {
            Ok(name) => self.node.may(right, Some(name)),
            // Patterns can match the start of such a name.
            Err(_) => self.node.may(right, Some(&String::from_utf8_lossy(name))),
        }
    }
}
