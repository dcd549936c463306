//! What an answer means for a request that was sent several times.
//!
//! An *attempt* is one sending of a request: the first one, a retry or a hedged request. All attempts have the same
//! sequence number and the same content. An attempt is *in doubt* if it may have been applied, or may still be, and the
//! client does not know: all of it was sent, and no answer has come that is definite about all of it. All other
//! attempts were refused.
//!
//! | # | event | other attempts | the request |
//! |--:|---|---|---|
//! | 1 | every increment decided | any | ends with this answer |
//! | 2 | `Fenced` as a whole | any | ends refused: nothing was applied, nothing will be |
//! | 3 | some increments `Unknown`, or refused temporarily | any | is retried as a whole |
//! | 4 | refused as a whole, temporarily | any | is retried |
//! | 5 | `Unknown` as a whole | any | is retried; this attempt stays in doubt |
//! | 6 | some increments refused permanently, the rest decided | none in doubt | ends with this answer |
//! | 7 | the same | some in doubt | ends unknown, once none of them is in flight |
//! | 8 | refused as a whole, permanently | none in doubt, nothing applied | ends refused |
//! | 9 | `SessionExpired` as a whole | none in doubt, nothing applied | gets a new number in a new session |
//! | 10 | refused as a whole, permanently | some in doubt | ends unknown, once none of them is in flight |
//! | 11 | refused as a whole, permanently | none in doubt, an earlier one applied in part | ends with that answer |
//! | 12 | the deadline | none in doubt | ends with what was applied in part, else refused, else unreachable |
//! | 13 | the deadline | some in doubt | ends unknown |
//! | 14 | the connection breaks before all of an attempt was sent | | is retried; that attempt does not count |
//! | 15 | the connection breaks later, or no answer comes in time | | is retried; that attempt stays in doubt |
//!
//! - Row 1: *decided* means `Ok`, `Overflow`, `Fenced`, `OutOfBounds`, `NoKey`, or a known event id. The shards speak
//!   of the sequence number, and so of every attempt.
//! - Row 3: shards that have applied their part repeat their answer.
//! - Rows 3 and 4: if memory or a disk is full, `patience` may end the request instead, as its deadline would.
//! - Rows 6 and 9: what was refused was not applied.
//! - Row 10 includes `SessionExpired` and `Forgotten`. In a new session the request might count twice.
//! - Row 14: no server acts on half a frame.
//!
//! Rows 6 and 8 to 11 rest on [`ErrorCode::is_definite`], rows 1 and 2 on [`ErrorCode::settles`].

use dkc_mutant::mutant;
use dkc_types::error::ErrorCode;
use dkc_wire::client::IncrementReply;

/// What is known about all attempts of a request.
#[derive(Debug, Default)]
pub(super) struct AttemptHistory {
    /// How many attempts are in doubt.
    in_doubt: u32,
    /// An answer that some shards decided and others refused. The refused increments were not applied by that attempt.
    partial: Option<IncrementReply>,
    /// The last refusal as a whole.
    refusal: Option<(ErrorCode, String)>,
    /// Why the last answer asks to try again.
    hindrance: Option<ErrorCode>,
    /// Whether the last answer also had a temporary error other than full memory or a full disk.
    has_other_hindrance: bool,
}

/// What happens next to a request.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// It ends with an answer; what is refused in it was not applied.
    Done(IncrementReply),
    /// It ends, and nothing was applied.
    Refused(ErrorCode, String),
    /// It ends, and nothing was sent that could have been applied.
    Unreachable,
    /// It ends, and some of it may have been applied.
    Unknown(String, Option<ErrorCode>),
    /// It is retried.
    Retry,
    /// It was not applied, and its session has ended.
    Expired,
}

impl AttemptHistory {
    /// An attempt was sent.
    pub(super) fn sent(&mut self) {
        self.in_doubt += 1;
    }

    /// An attempt was not sent completely after all.
    pub(super) fn never_left(&mut self) {
        self.in_doubt -= 1;
    }

    /// Whether some attempt was applied, or may have been.
    pub(super) fn may_be_applied(&self) -> bool {
        self.in_doubt > 0 || self.partial.is_some()
    }

    /// Whether it holds no reply and no message.
    pub(super) fn is_bare(&self) -> bool {
        self.partial.is_none() && self.refusal.is_none()
    }

    /// Whether some attempt has no definite answer.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.in_doubt > 0
    }

    /// Whether some shards have applied their part, and others have refused theirs.
    pub(super) fn is_partial(&self) -> bool {
        self.partial.is_some()
    }

    /// An attempt was answered, increment by increment.
    pub(super) fn answered(&mut self, reply: IncrementReply) -> Verdict {
        let codes = || (0..reply.len()).map(|position| reply.outcome(position));
        if reply.outcomes.is_empty() || codes().all(is_decided) {
            return Verdict::Done(reply);
        }

        let retry = codes().any(ErrorCode::is_transient);
        self.hindrance = codes().find(|code| is_full(*code)).or_else(|| codes().find(|code| code.is_transient()));
        self.has_other_hindrance = codes().any(|code| code.is_transient() && !is_full(code));

        if codes().all(|code| code.is_definite() || code == ErrorCode::Ok) {
            self.in_doubt = self.in_doubt.saturating_sub(1);
        }

        if codes().any(is_decided) {
            self.keep_partial(reply);
        } else {
            let code = codes().find(|code| !is_decided(*code)).unwrap_or(ErrorCode::Unknown);
            self.refusal = Some((code, code.advice().to_owned()));
        }
        if retry { Verdict::Retry } else { self.end() }
    }

    /// An attempt was refused as a whole.
    pub(super) fn refused(&mut self, code: ErrorCode, text: String) -> Verdict {
        if code.is_definite() {
            self.not_applied();
        }
        if code == ErrorCode::Fenced {
            return Verdict::Refused(code, text);
        }
        self.note_refusal(code, text);
        match code {
            code if code.is_transient() => Verdict::Retry,
            ErrorCode::SessionExpired if !self.may_be_applied() || mutant!("expired-sent-again") => Verdict::Expired,
            _ => self.end(),
        }
    }

    /// An attempt has a definite refusal.
    pub(super) fn not_applied(&mut self) {
        self.in_doubt = self.in_doubt.saturating_sub(1);
    }

    /// Records the last refusal as a whole.
    pub(super) fn note_refusal(&mut self, code: ErrorCode, text: String) {
        self.has_other_hindrance = false;
        self.refusal = Some((code, text));
        self.hindrance = Some(code).filter(|code| code.is_transient());
    }

    /// Why the last answer asks to try again. `None` if it does not, or none has come.
    pub(super) fn hindrance(&self) -> Option<ErrorCode> {
        self.hindrance
    }

    /// Whether the last answer said that memory or a disk is full.
    pub(super) fn is_storage_full(&self) -> bool {
        self.hindrance.is_some_and(is_full)
    }

    /// Whether that was its only temporary error. Otherwise a retry may still apply other keys.
    pub(super) fn is_only_storage_full(&self) -> bool {
        self.is_storage_full() && !self.has_other_hindrance
    }

    /// No more answers are awaited.
    pub(super) fn end(&mut self) -> Verdict {
        if self.in_doubt > 0 && !mutant!("doubt-forgotten") {
            let last = self.refusal.as_ref().map(|(code, _)| *code);
            // Not the server's message: what it says about the attempt that was refused may be wrong for the others.
            let said = self.refusal.as_ref().map(|(code, text)| format!("; last error: {}", code.cause_in(text)));
            return Verdict::Unknown(format!("no definite reply arrived{}", said.unwrap_or_default()), last);
        }
        if let Some(reply) = self.partial.take() {
            return Verdict::Done(reply);
        }
        match self.refusal.take() {
            Some((code, text)) => Verdict::Refused(code, text),
            None => Verdict::Unreachable,
        }
    }

    /// Keeps the answer that decides more increments. A shard never changes its decision. But if each of two answers
    /// decides something that the other does not, the one that is kept is incomplete, so the request stays in doubt.
    fn keep_partial(&mut self, reply: IncrementReply) {
        match &self.partial {
            Some(kept) if !covers(&reply, kept) => self.in_doubt += u32::from(!covers(kept, &reply)),
            _ => self.partial = Some(reply),
        }
    }
}

/// Whether the shard has decided about the increment, in any attempt.
fn is_decided(code: ErrorCode) -> bool {
    code == ErrorCode::Ok || code.settles()
}

fn is_full(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::MemoryFull | ErrorCode::DiskFull)
}

/// Whether `more` decides every increment that `less` decides.
fn covers(more: &IncrementReply, less: &IncrementReply) -> bool {
    (0..less.len()).all(|position| !is_decided(less.outcome(position)) || is_decided(more.outcome(position)))
}

#[cfg(test)]
mod tests {
    use crate::core::verdict::*;
    use dkc_wire::client::Part;

    const OK: ErrorCode = ErrorCode::Ok;

    fn reply(codes: &[ErrorCode]) -> IncrementReply {
        let part = Part { keys: codes.len() as u32, ..Part::default() };
        let outcomes = codes.iter().map(|code| *code as u8).collect();
        IncrementReply { parts: vec![part], outcomes, ..IncrementReply::default() }
    }

    /// A request that was sent this many times.
    fn sent(attempts: u32) -> AttemptHistory {
        AttemptHistory { in_doubt: attempts, ..AttemptHistory::default() }
    }

    fn refused(code: ErrorCode) -> Verdict {
        Verdict::Refused(code, "text".to_owned())
    }

    fn is_unknown(verdict: &Verdict) -> bool {
        matches!(verdict, Verdict::Unknown(..))
    }

    /// Errors that are permanent, and do not speak of the sequence number.
    const FOR_GOOD: [ErrorCode; 10] = [
        ErrorCode::NoNamespace,
        ErrorCode::NoPeriod,
        ErrorCode::Malformed,
        ErrorCode::TooLarge,
        ErrorCode::Unsupported,
        ErrorCode::Forgotten,
        ErrorCode::SessionExpired,
        ErrorCode::OtherContent,
        ErrorCode::SessionTaken,
        ErrorCode::BadSession,
    ];
    const FOR_THE_MOMENT: [ErrorCode; 6] = [
        ErrorCode::Overloaded,
        ErrorCode::Unavailable,
        ErrorCode::DiskFull,
        ErrorCode::MemoryFull,
        ErrorCode::WrongShard,
        ErrorCode::ShuttingDown,
    ];

    #[test]
    fn row_1_a_reply_that_decides_every_increment_ends_the_request_despite_other_attempts() {
        for codes in [vec![], vec![OK, OK], vec![OK, ErrorCode::Overflow], vec![ErrorCode::Fenced, OK]] {
            for attempts in [1, 3] {
                assert_eq!(sent(attempts).answered(reply(&codes)), Verdict::Done(reply(&codes)));
            }
        }
    }

    #[test]
    fn an_unknown_outcome_names_the_clock_if_the_last_refusal_did() {
        let mut history = sent(2);
        history.refused(ErrorCode::Unavailable, dkc_types::error::NO_CLUSTER_TIME.into());
        assert!(
            matches!(history.end(), Verdict::Unknown(why, Some(ErrorCode::Unavailable)) if why.contains("clocks must agree"))
        );
    }

    #[test]
    fn row_2_a_fenced_reply_settles_every_attempt() {
        for attempts in [1, 3] {
            assert_eq!(sent(attempts).refused(ErrorCode::Fenced, "text".into()), refused(ErrorCode::Fenced));
        }
    }

    #[test]
    fn row_3_a_request_that_is_temporarily_refused_in_part_is_retried() {
        for code in FOR_THE_MOMENT.into_iter().chain([ErrorCode::Unknown]) {
            let mut attempts = sent(1);
            assert_eq!(attempts.answered(reply(&[OK, code])), Verdict::Retry);
            attempts.sent();
            assert_eq!(attempts.answered(reply(&[OK, OK])), Verdict::Done(reply(&[OK, OK])));
        }
    }

    #[test]
    fn row_4_a_temporary_refusal_is_retried_and_leaves_no_doubt() {
        for code in FOR_THE_MOMENT {
            let mut attempts = sent(1);
            assert_eq!(attempts.refused(code, "text".into()), Verdict::Retry);
            assert_eq!(attempts.end(), refused(code));
        }
    }

    #[test]
    fn row_5_an_attempt_with_an_unknown_outcome_stays_in_doubt() {
        let mut attempts = sent(1);
        assert_eq!(attempts.refused(ErrorCode::Unknown, "text".into()), Verdict::Retry);
        attempts.sent();
        assert_eq!(attempts.refused(ErrorCode::Overloaded, "nothing was applied".into()), Verdict::Retry);
        let Verdict::Unknown(reason, Some(ErrorCode::Overloaded)) = attempts.end() else { panic!("in doubt") };
        assert!(reason.contains("the server is overloaded") && !reason.contains("nothing"), "{reason}");
    }

    #[test]
    fn row_6_a_permanent_partial_refusal_of_the_only_attempt_ends_the_request() {
        for code in FOR_GOOD {
            assert_eq!(sent(1).answered(reply(&[OK, code])), Verdict::Done(reply(&[OK, code])));
            let advice = Verdict::Refused(code, code.advice().to_owned());
            assert_eq!(sent(1).answered(reply(&[code, code])), advice, "nothing was decided");
        }
    }

    #[test]
    fn row_7_a_permanent_partial_refusal_does_not_settle_other_attempts() {
        for code in FOR_GOOD {
            assert!(is_unknown(&sent(2).answered(reply(&[OK, code]))), "{code:?}");
        }
    }

    #[test]
    fn rows_8_and_9_a_refusal_of_the_only_attempt_means_not_applied() {
        for code in FOR_GOOD {
            let expected = if code == ErrorCode::SessionExpired { Verdict::Expired } else { refused(code) };
            assert_eq!(sent(1).refused(code, "text".into()), expected);
            let mut second = sent(1);
            assert_eq!(second.refused(ErrorCode::Overloaded, "busy".into()), Verdict::Retry);
            second.sent();
            assert_eq!(second.refused(code, "text".into()), expected, "the first was refused, too");
        }
    }

    #[test]
    fn row_10_a_refusal_of_one_attempt_does_not_settle_another() {
        for code in FOR_GOOD {
            assert!(is_unknown(&sent(2).refused(code, "text".into())), "{code:?}");
        }
    }

    #[test]
    fn row_11_a_refused_retry_returns_the_partial_result_of_an_earlier_attempt() {
        for code in FOR_GOOD {
            let mut attempts = sent(1);
            let mixed = reply(&[OK, ErrorCode::Overloaded]);
            assert_eq!(attempts.answered(mixed.clone()), Verdict::Retry);
            attempts.sent();
            assert_eq!(attempts.refused(code, "text".into()), Verdict::Done(mixed), "{code:?}");
        }
    }

    #[test]
    fn row_12_a_timeout_with_no_attempt_in_doubt_reports_what_was_applied() {
        assert_eq!(sent(0).end(), Verdict::Unreachable);
        let busy = ErrorCode::Overloaded;
        let mut attempts = sent(1);
        assert_eq!(attempts.answered(reply(&[OK, busy, busy])), Verdict::Retry);
        attempts.sent();
        assert_eq!(attempts.refused(busy, "text".into()), Verdict::Retry);
        attempts.sent();
        assert_eq!(attempts.answered(reply(&[OK, OK, busy])), Verdict::Retry);
        attempts.sent();
        assert_eq!(attempts.answered(reply(&[OK, busy, busy])), Verdict::Retry, "less than what is known");
        assert_eq!(attempts.end(), Verdict::Done(reply(&[OK, OK, busy])));
    }

    #[test]
    fn row_12_answers_that_cannot_be_put_together_are_unknown() {
        let busy = ErrorCode::Overloaded;
        let mut attempts = sent(1);
        assert_eq!(attempts.answered(reply(&[OK, busy])), Verdict::Retry);
        attempts.sent();
        assert_eq!(attempts.answered(reply(&[busy, OK])), Verdict::Retry);
        assert!(is_unknown(&attempts.end()));
    }

    #[test]
    fn row_13_a_timeout_with_an_attempt_in_doubt_is_unknown() {
        assert!(is_unknown(&sent(1).end()));
        let mut attempts = sent(1);
        assert_eq!(attempts.answered(reply(&[OK, ErrorCode::Unknown])), Verdict::Retry);
        assert!(is_unknown(&attempts.end()), "a part may yet be applied");
    }

    #[test]
    fn rows_14_and_15_an_attempt_is_in_doubt_only_if_it_was_sent_completely() {
        let mut attempts = sent(2);
        attempts.never_left();
        assert!(attempts.may_be_applied());
        attempts.never_left();
        assert!(!attempts.may_be_applied());
        assert_eq!(attempts.end(), Verdict::Unreachable);
    }
}
