//! Increments that come without a frame.

use super::*;
use dkc_wire::client::IncrementRequest;

fn send(subject: &mut Subject, keys: &[u8], key_ends: &[u32]) -> crate::gateway::Admission {
    let key_ends: Vec<[u8; 4]> = key_ends.iter().map(|end| end.to_le_bytes()).collect();
    let deltas = vec![1i64.to_le_bytes(); key_ends.len()];
    let request = IncrementRequest::of_columns(keys, &key_ends, &deltas, Scope::default());
    subject.gateway.increment(subject.now, CLIENT, 9, request)
}

#[test]
fn the_reply_has_no_frame_either_and_releases_what_the_request_held() {
    let mut subject = Subject::greeted(1);
    let admission = send(&mut subject, b"abc", &[1, 3]);
    let (_, parts) = subject.output();
    let [PartRequest { ticket, shard, .. }] = parts[..] else { panic!("one part: {parts:?}") };
    let values = vec![4, 7];
    let body = PartResult::Incremented { index: Index(1), first_position: 0, refused: Vec::new(), values, limit: None };
    subject.gateway.on_reply(PartReply { ticket, shard, body });
    let output = subject.gateway.take_output();
    let [ReplyFrame { unencoded: Some(0), answers: true, released, .. }] = output.frames[..] else {
        panic!("one reply: {output:?}")
    };
    assert!(released == admission.in_flight_bytes && released > 0 && output.bytes.is_empty());
    assert!(matches!(&output.unencoded[..], [(9, Unencoded::Increment(reply))] if reply.values == [4, 7]));
}

#[test]
fn invalid_keys_are_refused_as_in_a_frame() {
    use ErrorCode::{Malformed, TooLarge};
    let cases =
        [(&b""[..], &[][..], Malformed), (b"a", &[0, 1], TooLarge), (b"ab", &[1], Malformed), (b"a", &[2], Malformed)];
    for (keys, key_ends, expected) in cases {
        let mut subject = Subject::greeted(1);
        assert_eq!(send(&mut subject, keys, key_ends).close, expected == Malformed, "{key_ends:?}");
        let (replies, parts) = subject.output();
        assert!(matches!(replies[..], [(9, Reply::Error { code, .. })] if code == expected), "{replies:?}");
        assert!(parts.is_empty());
    }
}
