//! Runs the lines of the prompt or of a script, with the options that `dkc` was started with.

use crate::args::{At, Command, Format, PromptLine, ScopeArgs, ScopeUse, UsageError};
use crate::commands::namespace;
use crate::interactive::usage;
use crate::interrupt::Interrupt;
use crate::{EXIT_USAGE, connect, report_result, warn};
use clap::{ArgMatches, CommandFactory, FromArgMatches};
use dkc::client::Options;
use dkc::client::blocking::Client;
use dkc::types::consistency::ReadConsistency;

/// The result of a line.
pub(crate) enum LineResult {
    /// The line was empty.
    Empty,
    /// A command was run. This is its exit code.
    Done(u8),
    /// The user wants to exit.
    Exit,
}

/// What all lines share.
pub(crate) struct Interpreter {
    client: Client,
    /// The client's options without the operator's login, which depends on the command.
    options: Options,
    scope: ScopeArgs,
    /// How the namespace was selected. `None` if a command may have changed or replaced it since.
    selection: Option<ReadConsistency>,
    format: Format,
}

impl Interpreter {
    /// Selects the namespace and the period for all lines.
    ///
    /// # Errors
    /// As [`namespace::select`].
    pub(crate) fn new(
        mut client: Client,
        options: Options,
        mut scope: ScopeArgs,
        format: Format,
    ) -> anyhow::Result<Interpreter> {
        // Local reads need no majority. The first other command selects the namespace again.
        namespace::select(&mut client, &scope, ReadConsistency::Local)?;
        // `--at 1d` stays the same period after midnight.
        scope.at = client.scope().at.map(At::Time);
        Ok(Interpreter { client, options, scope, selection: Some(ReadConsistency::Local), format })
    }

    pub(crate) fn endpoints(&self) -> &[String] {
        self.client.endpoints()
    }

    /// Runs one line. A signal of `interrupt` cancels it.
    pub(crate) fn run_line(&mut self, line: &str, interrupt: Option<&Interrupt>) -> LineResult {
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
        match PromptLine::command().try_get_matches_from(&words) {
            Ok(matches) => LineResult::Done(report_result(self.run_command(&matches, interrupt))),
            // clap also returns help as an error, and prints it to the right stream. If that is closed, the message is
            // lost.
            Err(error) => {
                let code = if error.use_stderr() { EXIT_USAGE } else { 0 };
                let _ = usage::explain_line(error).print();
                LineResult::Done(code)
            }
        }
    }

    fn run_command(&mut self, matches: &ArgMatches, interrupt: Option<&Interrupt>) -> anyhow::Result<u8> {
        crate::args::refuse_paired_permissions(matches)?;
        let PromptLine { output, mut command } = PromptLine::from_arg_matches(matches)?;
        if let Command::Export(export) = &mut command {
            export.output = output;
        }
        let format = output.unwrap_or(self.format);
        interrupt.iter().for_each(|interrupt| interrupt.stop_calls(&mut self.client));
        let needed = command.consistency();
        let is_selected = self.selection.is_some_and(|made| made == needed || made == ReadConsistency::Linearizable);
        if command.apply_scope(&self.scope)? == ScopeUse::Selected && !is_selected {
            namespace::select(&mut self.client, &self.scope, needed)?;
            self.selection = Some(needed);
        }
        if matches!(command, Command::Namespace(_) | Command::Restore(_)) {
            self.selection = None;
        }
        self.options.reload_credentials();
        let options = connect::with_operator_login(self.options.clone(), Some(&command), matches)?;
        if options.login() == self.client.options().login() {
            return crate::run(&mut self.client, format, &command);
        }
        // The operator's login ends with this command.
        let mut operator = connect::client(&options);
        operator.select(self.client.scope());
        interrupt.iter().for_each(|interrupt| interrupt.stop_calls(&mut operator));
        crate::run(&mut operator, format, &command)
    }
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
}
