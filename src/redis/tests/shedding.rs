//! Commands that are refused unread.

use super::*;
use crate::Shed;

/// Sheds these commands. Returns what is left of them.
fn shed<'a>(subject: &mut Subject, commands: &'a str) -> &'a str {
    let Shed { taken, .. } = subject.session.shed(commands.as_bytes(), &mut subject.scratch);
    &commands[taken..]
}

/// The first word of each reply to these commands.
fn words(subject: &mut Subject, commands: &str) -> Vec<String> {
    subject.ask(commands).lines().filter_map(|line| line.split(' ').next().map(str::to_owned)).collect()
}

#[test]
fn errors_follow_the_replies_to_earlier_commands_and_nothing_of_them_is_applied() {
    let mut subject = Subject::new();
    subject.send("INCR a\r\nINCR b\r\n");
    assert_eq!(shed(&mut subject, "INCR a\r\n\r\nPING\r\nINCR"), "INCR");
    assert_eq!(words(&mut subject, "INCR a\r\n"), [":1", ":1", "-UNAVAILABLE", "-UNAVAILABLE", ":2"]);
}

#[test]
fn a_transaction_is_applied_whole_or_not_at_all_wherever_shedding_begins_and_ends() {
    let commands = ["MULTI\r\n", "INCR a\r\n", "INCR a\r\n", "EXEC\r\n"];
    for (first, end) in (0..4).flat_map(|first| (first + 1..=4).map(move |end| (first, end))) {
        let mut subject = Subject::new();
        subject.send(commands[..first].concat());
        assert_eq!(shed(&mut subject, &commands[first..end].concat()), "");
        let replies = words(&mut subject, &(commands[end..].concat() + "INCR a\r\n"));
        assert!(replies.len() == 5 && replies[3].starts_with('-') && replies[4] == ":1", "{replies:?}");
    }
}

#[test]
fn a_command_that_changes_the_connection_is_not_shed() {
    for command in ["AUTH secret\r\n", "HELLO 3\r\n", "SELECT 1\r\n", "RESET\r\n", "QUIT\r\n"] {
        assert_eq!(shed(&mut Subject::new(), &format!("INCR a\r\n{command}")), command);
    }
}

#[test]
fn a_limited_batch_takes_little_memory_and_all_commands_are_answered() {
    let mut subject = Subject::new();
    subject.ask("ZINCRBY s 1 m\r\n");
    let pipeline = "ZREVRANK s m\r\n".repeat(1_500);
    for (bytes_max, expected) in [(usize::MAX, 100_000..1_000_000), (4_096, 1..8_192)] {
        subject.session.limit_batches(bytes_max, usize::MAX);
        subject.send(&pipeline);
        assert!(expected.contains(&subject.session.memory_bytes()), "{}", subject.session.memory_bytes());
        assert_eq!((subject.ask(""), subject.session.memory_bytes()), (":0\r\n".repeat(1_500), 0));
    }
}

#[test]
fn a_long_run_of_increments_is_not_cut_into_small_batches() {
    for (increments, batch_commands) in [(7, 8), (8, 0), (100, 0)] {
        let mut subject = Subject::new();
        subject.ask("PING\r\n");
        subject.session.limit_batches(usize::MAX, 8);
        subject.send(&("INCR a\r\n".repeat(increments) + &"PING\r\n".repeat(2)));
        assert_eq!(subject.session.batch_commands(), batch_commands);
        let counts: String = (1..=increments).map(|count| format!(":{count}\r\n")).collect();
        assert_eq!(subject.ask(""), counts + "+PONG\r\n+PONG\r\n");
    }
}
