//! Repeats the steps of tests that a busy machine can cut short.

/// The longest timeout that is tried.
const SECONDS_MAX: u64 = 32;
/// How often a command may lose its warning.
const LOST_WARNINGS_MAX: usize = 15;

/// Runs a step whose `--timeout` has to pass, but only after some work is done. `attempt` gets the timeout, and starts
/// its own server. If the time was up before the work was done, it returns what `dkc` has said, and is repeated with
/// twice the time.
#[track_caller]
pub(crate) fn with_short_timeout<T>(mut seconds: u64, mut attempt: impl FnMut(&str) -> Result<T, String>) -> T {
    loop {
        match attempt(&seconds.to_string()) {
            Ok(result) => return result,
            Err(said) => assert!(2 * seconds <= SECONDS_MAX, "also with a timeout of {seconds} s: {said}"),
        }
        seconds *= 2;
    }
}

/// Repeats a command until it has messages, and returns its output and these. `dkc` leaves out some warnings if the
/// nodes do not reply within a fixed time.
#[track_caller]
pub(crate) fn until_it_warns(command: impl FnMut() -> (String, String)) -> (String, String) {
    let mut runs = std::iter::repeat_with(command).take(LOST_WARNINGS_MAX + 1);
    runs.find(|(_, said)| !said.is_empty()).expect("it warns")
}
