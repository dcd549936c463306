//! Tests of logins and rights.

use super::*;
use dkc_types::operator::OperatorKey;

/// A client with a token.
fn with_token(endpoints: &[&str]) -> Script {
    let mut script = Script::new(endpoints);
    script.client = Client::with_options(script.client.options().clone().token(OperatorKey(7).into()), 1);
    script
}

impl Script {
    /// Waits for the next connection, and refuses its login.
    fn refuse_login(&mut self, code: ErrorCode) {
        while self.dials.is_empty() {
            self.wait(CLIENT_DIAL_BACK_OFF_MICROS_MIN);
        }
        let (link, _) = self.dials.remove(0);
        self.step(Event::Connected(link));
        let hello = self.read(link)[0].0;
        self.write(link, |encoder, out| encoder.error(out, hello, code, "no"));
    }

    fn error(&mut self) -> Option<ClientError> {
        self.done.pop().map(|(_, result)| result.expect_err("it has failed"))
    }
}

fn unauthenticated(text: &str) -> Option<ClientError> {
    Some(ClientError::Refused { code: ErrorCode::Unauthenticated, text: text.to_owned() })
}

#[test]
fn a_wrong_token_ends_operations_at_once_and_the_next_one_tries_again() {
    let mut script = with_token(&["s0", "s1"]);
    script.submit("a", LONG).expect("room");
    script.refuse_login(ErrorCode::Unavailable);
    assert_eq!(script.error(), None, "that node may not know the user yet");
    script.refuse_login(ErrorCode::Unauthenticated);
    assert_eq!(script.error(), unauthenticated("s1: no"));
    script.dials.clear();
    script.submit("a", LONG).expect("room");
    script.wait(CLIENT_DIAL_STAGGER_MICROS);
    let link = script.connect(&welcome(1));
    assert_eq!((script.read(link)[0].1.clone(), script.error()), (Said::Open, None));
}

#[test]
fn a_client_without_a_token_gives_up_only_when_all_servers_need_one() {
    let mut script = Script::new(&["s0", "s1"]);
    script.submit("a", LONG).expect("room");
    script.refuse_login(ErrorCode::Unauthenticated);
    assert_eq!(script.error(), None);
    script.refuse_login(ErrorCode::Unauthenticated);
    assert_eq!(script.error(), unauthenticated("s0: no"));
}

#[test]
fn a_dropped_user_leaves_the_outcome_unknown_only_of_what_was_sent() {
    let (mut script, link) = Script::warm();
    let sent = script.submit("sent", LONG).expect("room");
    script.increment(link);
    let queued = script.submit("queued", LONG).expect("room");
    script.write(link, |encoder, out| encoder.error(out, 0, ErrorCode::Unauthenticated, "dropped"));
    assert_eq!(script.done.iter().map(|(id, _)| *id).collect::<Vec<_>>(), [sent, queued]);
    assert_eq!(script.error(), unauthenticated("s0: dropped"));
    let Some(ClientError::Unknown { last, id: Some(_), reason, .. }) = script.error() else { panic!("it was sent") };
    assert!(last == Some(ErrorCode::Unauthenticated) && reason.contains("s0: dropped"), "{reason}");
}

#[test]
fn forbidden_is_a_refusal_unless_an_earlier_attempt_had_no_reply() {
    let forbid = |script: &mut Script, link| {
        let (id, _) = script.increment(link);
        script.write(link, |encoder, out| encoder.error(out, id, ErrorCode::Forbidden, "no"));
        script.error()
    };
    let (mut script, link) = Script::warm();
    script.submit("a", LONG).expect("room");
    assert_eq!(forbid(&mut script, link), Some(ClientError::Refused { code: ErrorCode::Forbidden, text: "no".into() }));
    script.submit("a", LONG).expect("room");
    script.increment(link);
    script.step(Event::Disconnected(link, "reset".to_owned()));
    script.wait(CLIENT_DIAL_BACK_OFF_MICROS_MIN);
    let link = script.connect(&welcome(1));
    let error = forbid(&mut script, link);
    assert!(
        matches!(error, Some(ClientError::Unknown { last: Some(ErrorCode::Forbidden), id: Some(_), .. })),
        "{error:?}"
    );
}

#[test]
fn control_characters_in_the_text_of_an_error_are_replaced() {
    let (mut script, link) = Script::warm();
    script.submit("a", LONG).expect("room");
    let (id, _) = script.increment(link);
    script.write(link, |encoder, out| encoder.error(out, id, ErrorCode::Forbidden, "a\u{1b}[2J\nb\u{9b}"));
    assert_eq!(script.error().expect("refused").to_string(), "refused: a [2J b ");
}
