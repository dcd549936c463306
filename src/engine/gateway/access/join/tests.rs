//! Small models of joining and of rotation, explored completely. They run the gateway's rules, the cluster state and the
//! secrets of the product.

use super::{JoinError, check, grant};
use crate::sessions::join::identity_of;
use crate::sessions::secrets::Secrets;
use crate::sessions::token::SessionSecret;
use dkc_cluster::state::{ClusterCommand, ClusterState};
use dkc_testkit::mutant::assert_caught;
use dkc_types::cluster::{ClusterChange, NodeDescription};
use dkc_types::ids::{FormatLevel, NodeId, UnixSeconds};
use dkc_types::operator::{Invitation, InvitationPurpose, JoinProof};
use dkc_wire::calls::admission::{Admit, GrantedSecrets};

const OLD: SessionSecret = SessionSecret([1; 16]);
const NEW: SessionSecret = SessionSecret([2; 16]);
/// The number of events in a history of the join model.
const EVENTS: usize = 4;

/// What a gateway replies if the meta shard agrees.
fn approve(
    secrets: &Secrets,
    now: Option<UnixSeconds>,
    is_encrypted: bool,
    call: &Admit,
) -> Result<Option<GrantedSecrets>, JoinError> {
    let accepted: Vec<SessionSecret> = secrets.accepted().cloned().collect();
    check(&accepted, now, is_encrypted, call).map(|()| grant(secrets.session(), &accepted, call.purpose))
}

fn request(maker: &SessionSecret, number: u64, purpose: InvitationPurpose, proof: JoinProof) -> Admit {
    let (node, incarnation) = identity_of(proof);
    let invitation = Invitation { number, replaces: None, mac: maker.admission_code(number, None, purpose) };
    let description = NodeDescription { node, incarnation, stores: 1, ..NodeDescription::default() };
    Admit { invitation, purpose, proof, description }
}

/// Invitation `n` expires at second `n`.
fn join_request(number: u64, machine: u128) -> Admit {
    request(&OLD, number, InvitationPurpose::Join { expires: UnixSeconds(number) }, JoinProof(machine))
}

/// A cluster, two invitations, and two machines that have both files.
#[derive(Clone)]
struct Joining {
    state: ClusterState,
    now: UnixSeconds,
    /// Which machine has got the secret with which invitation.
    granted: Vec<(u64, JoinProof)>,
}

impl Joining {
    fn new() -> Joining {
        let founder = NodeDescription { node: NodeId(1), stores: 1, ..NodeDescription::default() };
        let mut state = ClusterState::default();
        state.apply(&ClusterCommand::Found(vec![founder], 1)).expect("the first node");
        state.raise_level(FormatLevel::CALLS);
        Joining { state, now: UnixSeconds(0), granted: Vec::new() }
    }

    /// Whether the reply has the secret.
    fn send(&mut self, call: &Admit, is_encrypted: bool) -> bool {
        let Ok(granted) = approve(&Secrets::new(OLD), Some(self.now), is_encrypted, call) else { return false };
        let description = call.description.clone();
        let join = ClusterChange::Join { invitation: call.invitation.number, replaces: None, description };
        self.state.apply(&ClusterCommand::Change(join)).is_ok() && granted.is_some()
    }

    /// A machine sends its own request. A crash before it saves the reply is the same as sending it again later.
    fn join(&mut self, invitation: u64, machine: u128) {
        let call = join_request(invitation, machine);
        let is_taken = self.granted.iter().any(|(used, by)| *used == invitation && *by != call.proof);
        let is_valid = self.now < UnixSeconds(invitation) && !is_taken;
        assert_eq!(self.send(&call, true), is_valid, "invitation {invitation} after {:?}", self.granted);
        self.granted.extend(is_valid.then_some((invitation, call.proof)));
        let admitted = [1, 2].map(|machine| self.granted.iter().any(|(_, by)| *by == JoinProof(machine)));
        assert_eq!(self.state.nodes().len(), 1 + admitted.iter().filter(|is| **is).count(), "one node per machine");
    }

    /// Requests that never get the secret, whatever has happened.
    fn check_refusals(&self) {
        for invitation in [1, 2] {
            let own = join_request(invitation, 1);
            let later = InvitationPurpose::Join { expires: UnixSeconds(9) };
            assert!(!self.clone().send(&own, false), "in plain text");
            for (what, call) in [
                ("with the id and incarnation of another node", Admit { proof: JoinProof(3), ..own.clone() }),
                ("with a later expiry", Admit { purpose: later, ..own.clone() }),
                ("for a rebuild", request(&OLD, invitation, InvitationPurpose::Rebuild, JoinProof(1))),
            ] {
                assert!(!self.clone().send(&call, true), "{what}");
            }
        }
    }

    fn explore(&self, events: usize) {
        self.check_refusals();
        let Some(left) = events.checked_sub(1) else { return };
        Joining { now: UnixSeconds(self.now.0 + 1), ..self.clone() }.explore(left);
        for (invitation, machine) in [(1, 1), (1, 2), (2, 1), (2, 2)] {
            let mut next = self.clone();
            next.join(invitation, machine);
            next.explore(left);
        }
    }
}

#[test]
fn an_invitation_gives_the_secret_to_one_node_until_it_expires() {
    Joining::new().explore(EVENTS);
}

#[test]
fn each_rule_of_joining_is_needed() {
    for mutant in [
        "admitted-in-plain-text",
        "id-taken-for-proof",
        "expired-invitations-accepted",
        "second-invitation-stays-valid",
    ] {
        assert_caught(mutant, an_invitation_gives_the_secret_to_one_node_until_it_expires);
    }
}

#[test]
fn an_invitation_is_valid_only_in_the_25_hours_before_it_expires() {
    const HOUR: u64 = 3_600;
    let check_with = |seconds_left: u64| {
        approve(&Secrets::new(OLD), Some(UnixSeconds(1_000)), true, &join_request(1_000 + seconds_left, 1)).err()
    };
    assert_eq!([0, 1, 24 * HOUR, 25 * HOUR].map(check_with), [Some(JoinError::Expired), None, None, None]);
    assert_eq!(check_with(25 * HOUR + 1), Some(JoinError::ClockAhead { hours_ahead: 1 }));
    assert_eq!(check_with(31 * 24 * HOUR), Some(JoinError::ClockAhead { hours_ahead: 30 * 24 }));
}

#[test]
fn a_long_invitation_is_noticed() {
    assert_caught("long-invitations-accepted", an_invitation_is_valid_only_in_the_25_hours_before_it_expires);
}

#[test]
fn a_node_without_the_clusters_time_admits_only_rebuilds() {
    let secrets = Secrets::new(OLD);
    assert_eq!(approve(&secrets, None, true, &join_request(1, 1)), Err(JoinError::NoClock));
    assert!(approve(&secrets, None, true, &request(&OLD, 1, InvitationPurpose::Rebuild, JoinProof(1))).is_ok());
}

/// The secrets of a node after this many steps of a rotation.
fn after(steps: usize) -> Secrets {
    let mut secrets = Secrets::new(OLD);
    for step in 0..steps {
        match step {
            0 => secrets.add(&NEW).expect("in order"),
            1 => secrets.sign_with(&NEW).expect("in order"),
            _ => assert_eq!(secrets.prune(), Some(OLD)),
        }
    }
    secrets
}

#[test]
fn nodes_accept_each_other_if_they_are_at_most_one_rotation_step_apart() {
    let accepts = |one: &Secrets, other: &Secrets| one.accepted().any(|secret| secret == other.signing());
    for (one, other) in (0..4_usize).flat_map(|one| (0..4).map(move |other| (one, other))) {
        let are_linked = accepts(&after(one), &after(other)) && accepts(&after(other), &after(one));
        assert_eq!(are_linked, one.abs_diff(other) <= 1, "after {one} and {other} steps");
        let rebuild = request(after(one).signing(), 1, InvitationPurpose::Rebuild, JoinProof(1));
        assert!(!are_linked || approve(&after(other), None, true, &rebuild).is_ok());
    }
}

#[test]
fn an_old_disk_never_gets_the_new_secret() {
    for steps in 0..4 {
        for purpose in [InvitationPurpose::Join { expires: UnixSeconds(1) }, InvitationPurpose::Rebuild] {
            let approved = approve(&after(steps), Some(UnixSeconds(0)), true, &request(&OLD, 1, purpose, JoinProof(1)));
            assert!(steps < 3 || approved.is_err(), "admitted after the rotation");
            let granted = approved.ok().flatten();
            assert!(granted.is_none_or(|granted| granted.signing != NEW.0), "after {steps} steps");
        }
    }
    let invited = request(&NEW, 1, InvitationPurpose::Join { expires: UnixSeconds(1) }, JoinProof(1));
    let granted = approve(&after(3), Some(UnixSeconds(0)), true, &invited).expect("a new invitation");
    assert_eq!(granted.map(|granted| (granted.session, granted.signing)), Some((OLD.0, NEW.0)));
}

#[test]
fn each_rule_of_rotation_is_needed() {
    assert_caught("admitted-during-a-rotation", an_old_disk_never_gets_the_new_secret);
    assert_caught("first-secret-accepted-for-ever", an_old_disk_never_gets_the_new_secret);
}
