//! Reads commands from a pipe or a file, one per line. This is what `dkc` does without arguments if there is no
//! terminal.

use crate::args::{Args, UsageError};
use crate::interactive::interpreter::{Interpreter, LineResult};
use crate::interrupt::{self, Interrupt};
use crate::warn;
use clap::CommandFactory;
use clap::error::ErrorKind;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsFd;

/// Maximum length of a line, in bytes: more than any command needs.
const LINE_BYTES_MAX: usize = 1 << 20;

/// Runs commands up to the first that fails or that a signal stops, so that it is known which ones ran. Returns the
/// exit code of the last one.
///
/// # Errors
/// A line is too long or not text.
pub(crate) fn run(interpreter: &mut Interpreter) -> anyhow::Result<u8> {
    let mut is_any = false;
    for number in 1_u64.. {
        let Some(line) = read_line(number)? else { break };
        // A script may consist of comments.
        is_any = true;
        if line.trim_start().starts_with('#') {
            continue;
        }
        // Without this, a signal would end the program, and nobody would know the id of a request in flight. If signals
        // cannot be caught, that is what happens.
        let interrupt = Interrupt::listen().ok();
        let result = interpreter.run_line(&line, interrupt.as_ref());
        let signal = interrupt.as_ref().and_then(Interrupt::signal);
        match result {
            LineResult::Exit => return Ok(0),
            LineResult::Empty | LineResult::Done(0) if signal.is_none() => {}
            LineResult::Empty | LineResult::Done(0) => {
                warn(&format!("stopped after line {number}"));
                return Ok(interrupt::exit_code_after(signal, 0));
            }
            LineResult::Done(code) => {
                warn(&format!("stopped at line {number}"));
                return Ok(interrupt::exit_code_after(signal, code));
            }
        }
    }
    if is_any { Ok(0) } else { no_command() }
}

/// Ends the program because there is no command.
pub(crate) fn no_command() -> ! {
    let text = "no command; give one as an argument or on standard input, or start dkc on a terminal";
    Args::command().error(ErrorKind::MissingSubcommand, text).exit()
}

/// Reads the next line byte by byte, as shells read scripts: the lines after a `count` are its input, so they must not
/// be buffered here.
fn read_line(number: u64) -> anyhow::Result<Option<String>> {
    let mut input = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    let mut line = Vec::new();
    let mut byte = [0];
    while line.last() != Some(&b'\n') && input.read(&mut byte)? > 0 {
        line.push(byte[0]);
        if line.len() == LINE_BYTES_MAX {
            return Err(UsageError(format!("line {number} is longer than {LINE_BYTES_MAX} bytes")).into());
        }
    }
    let is_any = !line.is_empty();
    let text = String::from_utf8(line);
    let text = text.map_err(|_| UsageError(format!("line {number} is not UTF-8; write such keys with --escaped")))?;
    Ok(is_any.then_some(text))
}
