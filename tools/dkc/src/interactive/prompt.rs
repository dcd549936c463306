//! The interactive prompt, with line editing, a history and completion of commands. `dkc` starts it on a terminal if
//! there are no arguments.

use crate::EXIT_USAGE;
use crate::args::{Command, Format, PromptLine, UsageError};
use crate::interactive::usage;
use crate::interrupt::Interrupt;
use crate::report_result;
use crate::run as run_command;
use crate::warn;
use clap::{CommandFactory, Parser};
use dkc::client::blocking::Client;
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
pub(crate) fn run(client: &mut Client, format: Format) -> anyhow::Result<u8> {
    let config = Config::builder().max_history_size(HISTORY_LINES_MAX)?.history_ignore_space(true).build();
    let mut editor: Editor<CommandCompleter, FileHistory> = Editor::with_config(config)?;
    editor.set_helper(Some(CommandCompleter::new()));
    let history = history_file();
    if let Some(path) = &history {
        // There is no file the first time.
        let _ = editor.load_history(path);
    }
    let version = env!("CARGO_PKG_VERSION");
    println!("dkc {version} at {}. `help` lists the commands, Ctrl-D ends.", client.endpoints().join(","));
    loop {
        match editor.readline("dkc> ") {
            Ok(line) => {
                let _ = editor.add_history_entry(line.as_str());
                // Ctrl-C cancels the command, but does not end the prompt.
                let interrupt = Interrupt::listen()?;
                interrupt.stop_calls(client);
                if matches!(run_line(client, format, &line), LineResult::Exit) {
                    break;
                }
            }
            Err(ReadlineError::Interrupted) => {}
            Err(ReadlineError::Eof) => break,
            Err(error) => return Err(error.into()),
        }
    }
    if let Some(path) = history
        && let Err(error) = path.parent().map_or(Ok(()), std::fs::create_dir_all).map(|()| editor.save_history(&path))
    {
        warn(&format!("cannot save the command history: {}: {error}", path.display()));
    }
    Ok(0)
}

/// The result of a line.
pub(crate) enum LineResult {
    /// The line was empty.
    Empty,
    /// A command was run. This is its exit code.
    Done(u8),
    /// The user wants to exit.
    Exit,
}

/// Runs one line.
pub(crate) fn run_line(client: &mut Client, format: Format, line: &str) -> LineResult {
    let words = match split_words(line) {
        Ok(words) => words,
        Err(error) => {
            warn(&error.to_string());
            return LineResult::Done(EXIT_USAGE);
        }
    };
    match words.first().map(String::as_str) {
        None => return LineResult::Empty,
        Some("exit" | "quit") => return LineResult::Exit,
        Some(_) => {}
    }
    match PromptLine::try_parse_from(&words) {
        Ok(mut line) => {
            if let Command::Export(export) = &mut line.command {
                export.output = line.output;
            }
            LineResult::Done(report_result(run_command(client, line.output.unwrap_or(format), &line.command)))
        }
        // clap also returns help as an error, and prints it to the right stream. If that is closed, the message is
        // lost.
        Err(error) => {
            let code = if error.use_stderr() { EXIT_USAGE } else { 0 };
            let _ = usage::explain_line(error).print();
            LineResult::Done(code)
        }
    }
}

/// The history file in the user's state directory, if that is known.
fn history_file() -> Option<PathBuf> {
    let folder = |name: &str| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let state = folder("XDG_STATE_HOME").or_else(|| Some(folder("HOME")?.join(".local/state")))?;
    Some(state.join("dkc/history"))
}

/// Splits a line into words at spaces, except within quotes or after a backslash.
fn split_words(line: &str) -> Result<Vec<String>, UsageError> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    let mut characters = line.chars();
    while let Some(character) = characters.next() {
        match (character, quote) {
            (mark, Some(open)) if mark == open => quote = None,
            ('\\', None | Some('"')) => match characters.next() {
                Some(next) => word.get_or_insert_default().push(next),
                None => return Err(UsageError("nothing follows the backslash".to_owned())),
            },
            ('"' | '\'', None) => {
                quote = Some(character);
                word.get_or_insert_default();
            }
            (space, None) if space.is_whitespace() => words.extend(word.take()),
            (other, _) => word.get_or_insert_default().push(other),
        }
    }
    match quote {
        Some(quote) => Err(UsageError(format!("a quotation mark {quote} is not closed"))),
        None => {
            words.extend(word);
            Ok(words)
        }
    }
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

    #[test]
    fn lines_are_split_into_words_as_a_shell_would() {
        let words = |line: &str| split_words(line).expect("valid");
        assert_eq!(words("incr  apples 3 "), ["incr", "apples", "3"]);
        assert_eq!(
            words(r#"get 'two words' "it's" a\ b "\"" '' '\n'"#),
            ["get", "two words", "it's", "a b", "\"", "", "\\n"]
        );
        assert!(words(" \t").is_empty());
        assert!(split_words("get 'open").is_err() && split_words("get \\").is_err());
    }

    #[test]
    fn commands_are_completed() {
        let commands = CommandCompleter::new();
        assert_eq!(commands.candidates("st"), ["status "]);
        assert_eq!(commands.candidates("help t"), ["help top ", "help ttl "]);
        assert!(commands.candidates("").len() > 6);
        assert!(commands.candidates("get st").is_empty());
        assert!(PromptLine::try_parse_from(["incr", "a", "-3"]).is_ok());
        assert!(PromptLine::try_parse_from(["help", "incr"]).is_err(), "help is printed");
        let line = PromptLine::try_parse_from(["top", "3", "-o", "json"]).expect("valid");
        assert_eq!(line.output, Some(Format::Json));
    }
}
