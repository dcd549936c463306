//! The interactive prompt, with line editing, a history and completion of commands. `dkc` starts it on a terminal if
//! there are no arguments.

use crate::args::PromptLine;
use crate::interactive::interpreter::{Interpreter, LineResult};
use crate::interrupt::Interrupt;
use crate::warn;
use clap::CommandFactory;
use rustyline::completion::Completer;
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::history::FileHistory;
use rustyline::validate::Validator;
use rustyline::{Config, Context, Editor, Helper};
use std::path::PathBuf;

/// Length of the history, in lines.
const HISTORY_LINES_MAX: usize = 1_000;

/// Reads and runs commands until the user ends the prompt.
pub(crate) fn run(interpreter: &mut Interpreter) -> anyhow::Result<u8> {
    let config = Config::builder().max_history_size(HISTORY_LINES_MAX)?.history_ignore_space(true).build();
    let mut editor: Editor<CommandCompleter, FileHistory> = Editor::with_config(config)?;
    editor.set_helper(Some(CommandCompleter::new()));
    let history = history_file();
    if let Some(path) = &history {
        // There is no file the first time.
        let _ = editor.load_history(path);
    }

    let version = env!("CARGO_PKG_VERSION");
    println!("dkc {version} at {}. `help` lists the commands, Ctrl-D ends.", interpreter.endpoints().join(","));
    loop {
        match editor.readline("dkc> ") {
            Ok(line) => {
                let _ = editor.add_history_entry(line.as_str());
                // Ctrl-C cancels the command, but does not end the prompt.
                let interrupt = Interrupt::listen()?;
                if matches!(interpreter.run_line(&line, Some(&interrupt)), LineResult::Exit) {
                    break;
                }
            }
            Err(ReadlineError::Interrupted) => {}
            Err(ReadlineError::Eof) => break,
            Err(error) => return Err(error.into()),
        }
    }

    if let Some(path) = history {
        let has_folder = path.parent().map_or(Ok(()), std::fs::create_dir_all).map_err(ReadlineError::from);
        if let Err(error) = has_folder.and_then(|()| editor.save_history(&path)) {
            warn(&format!("cannot save the command history: {}: {error}", path.display()));
        }
    }
    Ok(0)
}

/// The history file in the user's state directory, if that is known.
fn history_file() -> Option<PathBuf> {
    let folder = |name: &str| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let state = folder("XDG_STATE_HOME").or_else(|| Some(folder("HOME")?.join(".local/state")))?;
    Some(state.join("dkc/history"))
}

/// The names of all commands, for completion.
struct CommandCompleter {
    names: Vec<String>,
}

impl CommandCompleter {
    fn new() -> CommandCompleter {
        let mut names: Vec<String> =
            PromptLine::command().get_subcommands().map(|command| command.get_name().to_owned()).collect();
        names.extend(["exit", "help", "quit"].map(str::to_owned));
        names.sort();
        CommandCompleter { names }
    }
}

impl Completer for CommandCompleter {
    type Candidate = String;

    fn complete(&self, line: &str, position: usize, _: &Context<'_>) -> rustyline::Result<(usize, Vec<String>)> {
        Ok((0, self.candidates(&line[..position])))
    }
}

impl CommandCompleter {
    /// Completions of a line: the first word is a command, and so is the argument of `help`.
    fn candidates(&self, line: &str) -> Vec<String> {
        let (before, start) = match line.strip_prefix("help ") {
            Some(rest) => ("help ", rest),
            None => ("", line),
        };
        let names = self.names.iter().filter(|name| !start.contains(' ') && name.starts_with(start));
        names.map(|name| format!("{before}{name} ")).collect()
    }
}

impl Hinter for CommandCompleter {
    type Hint = String;
}

impl Highlighter for CommandCompleter {}
impl Validator for CommandCompleter {}
impl Helper for CommandCompleter {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Format;
    use clap::Parser;

    #[test]
    fn commands_are_completed() {
        let commands = CommandCompleter::new();
        assert_eq!(commands.candidates("st"), ["status "]);
        assert_eq!(commands.candidates("help t"), ["help throttle ", "help top ", "help ttl "]);
        assert!(commands.candidates("").len() > 6);
        assert!(commands.candidates("get st").is_empty());
        assert!(PromptLine::try_parse_from(["incr", "a", "-3"]).is_ok());
        assert!(PromptLine::try_parse_from(["help", "incr"]).is_err(), "help is printed");
        let line = PromptLine::try_parse_from(["top", "3", "-o", "json"]).expect("valid");
        assert_eq!(line.output, Some(Format::Json));
    }
}
