//! Which connections between nodes use TLS, also while a cluster changes from open to secure ports, or back.
//!
//! | the dialer's own peer port | it dials |
//! |---|---|
//! | secure | always with TLS |
//! | open | in plain text, because older versions hang up on TLS. If that is refused: with TLS, until an attempt gets no reply |
//!
//! Without the second rule, a rolling restart would cut off the first secure node. A relayed connection has two hops,
//! each with its own TLS. The relay keeps no state about destinations: it encrypts the second hop if the first one is
//! encrypted. So the origin reacts to a refusal in the same way, whether it comes from the relay or from the
//! destination.

use dkc_mutant::mutant;

/// What a port for clients or peers accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortSecurity {
    /// Plain text and TLS. Nobody has to log in.
    Open,
    /// Only TLS. Clients log in, and nodes show a certificate.
    Secure,
}

impl PortSecurity {
    /// Whether the port serves a connection.
    #[must_use]
    pub fn accepts(self, is_encrypted: bool) -> bool {
        is_encrypted || self == PortSecurity::Open || mutant!("secure-port-takes-plain-text")
    }
}

/// Whether the next connection of one link uses TLS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TlsChoice {
    is_required: bool,
}

impl TlsChoice {
    /// For the second hop of a relayed connection.
    #[must_use]
    pub fn of_relay(is_first_hop_encrypted: bool) -> TlsChoice {
        TlsChoice { is_required: is_first_hop_encrypted && !mutant!("relay-drops-tls") }
    }

    /// Whether a node with this peer port dials with TLS.
    #[must_use]
    pub fn uses_tls(self, own_port: PortSecurity) -> bool {
        own_port == PortSecurity::Secure || self.is_required
    }

    /// Plain text was refused. Returns whether that is news; then the link connects again without backoff.
    pub fn note_required(&mut self) -> bool {
        !mutant!("tls-request-ignored") && !std::mem::replace(&mut self.is_required, true)
    }

    /// A connection has ended without a welcome or a refusal. An older version may run there now.
    pub fn note_no_reply(&mut self) {
        self.is_required &= mutant!("tls-never-given-up");
    }
}

/// A model of the rolling change. It tries all programs at both ends and at a relay, with all states that earlier
/// restarts may have left in the link.
#[cfg(test)]
mod tests {
    use crate::store::peer::handshake::encryption::*;
    use dkc_testkit::mutant::assert_caught;

    /// A node's peer port; `None` for a version without TLS.
    type Program = Option<PortSecurity>;
    const PROGRAMS: [Program; 3] = [None, Some(PortSecurity::Open), Some(PortSecurity::Secure)];

    #[derive(Debug, PartialEq)]
    enum Outcome {
        Welcome,
        TlsRequired,
        NoReply,
    }

    /// One attempt to connect along a path of two or three nodes.
    fn attempt(path: &[Program], mut choice: TlsChoice) -> Outcome {
        for hop in path.windows(2) {
            let is_encrypted = hop[0].is_some_and(|port| choice.uses_tls(port));
            match hop[1] {
                None if is_encrypted => return Outcome::NoReply,
                Some(port) if !port.accepts(is_encrypted) => return Outcome::TlsRequired,
                _ => assert!(is_encrypted || !hop.contains(&Some(PortSecurity::Secure)), "plain text on {path:?}"),
            }
            choice = TlsChoice::of_relay(is_encrypted);
        }
        Outcome::Welcome
    }

    #[test]
    fn every_link_opens_at_the_second_attempt_and_no_secure_node_speaks_plain_text() {
        let direct = || PROGRAMS.into_iter().flat_map(|from| PROGRAMS.map(|to| vec![from, to]));
        let relayed = direct().flat_map(|ends| PROGRAMS.map(|relay| vec![ends[0], relay, ends[1]]));
        for (path, is_required) in direct().chain(relayed).flat_map(|path| [(path.clone(), false), (path, true)]) {
            let mut choice = TlsChoice { is_required };
            match attempt(&path, choice) {
                Outcome::Welcome => continue,
                Outcome::TlsRequired => drop(choice.note_required()),
                Outcome::NoReply => choice.note_no_reply(),
            }
            // All nodes are upgraded before the first one becomes secure.
            let is_supported = !(path.contains(&None) && path.contains(&Some(PortSecurity::Secure)));
            assert_eq!(attempt(&path, choice) == Outcome::Welcome, is_supported, "{path:?}");
        }
    }

    #[test]
    fn the_model_notices_each_missing_rule() {
        for name in ["secure-port-takes-plain-text", "relay-drops-tls", "tls-request-ignored", "tls-never-given-up"] {
            assert_caught(name, every_link_opens_at_the_second_attempt_and_no_secure_node_speaks_plain_text);
        }
    }
}
