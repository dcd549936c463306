//! Scripts: `EVAL`, `EVALSHA` and `SCRIPT`, for a part of Lua 5.1 without loops and functions.
//!
//! A script runs only in the gateway, which turns it into one conditional operation (`counter`). So no Lua is in the log,
//! and a script on a hot key shares log entries like an increment.
//!
//! A script either does what it would do in Redis, or is refused before anything is applied. What the language lacks is
//! refused when the script is loaded. What no operation can do is refused when it is called: any path that uses a second
//! key, writes a value that comes from the key, or decides by something else than a range.
//!
//! | file | what it does |
//! |---|---|
//! | `lexer`, `parser` | source to syntax tree |
//! | `run` | the interpreter |
//! | `value`, `number` | values, some of them unknown |
//! | `limits` | the limits of a script, and its refusals |
//! | `cache` | the scripts of a node |

mod cache;
mod lexer;
mod limits;
mod number;
mod parser;
mod run;
mod value;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sha1::{Digest, Sha1};

use super::counter::command::Returned;
use super::counter::key::{Key, Stop};
use super::counter::syntax::{Rejection, canonical};
use super::words::{NOT_A_NUMBER, Refusal, is, readable};
use crate::types::keys::PackedKeys;
use cache::ScriptCache;
use limits::{ARGUMENTS_MAX, LoadError, SOURCE_BYTES_MAX};
pub(super) use limits::{STEPS_MAX, refusal, too_long};
use parser::Script;

/// About how much memory the syntax tree takes for each token.
const TOKEN_BYTES: usize = 96;
/// Hexadecimal digits of a SHA-1.
const NAME_BYTES: usize = 40;

/// A script with its keys and arguments.
#[derive(Debug)]
pub(super) struct Invocation {
    script: Arc<Script>,
    words: PackedKeys,
    /// How many of the words are `KEYS`.
    key_count: usize,
}

impl Invocation {
    /// From the words behind `EVAL` or `EVALSHA`.
    pub(super) fn parse(is_named: bool, words: &[&[u8]], scripts: &Scripts) -> Result<Invocation, Rejection> {
        let invalid = |text: &'static str| Rejection::Invalid(text.into());
        let no_script = || invalid("NOSCRIPT No matching script. Please use EVAL.");
        let [script, key_count, arguments @ ..] = words else { return Err(no_script()) };
        if is_named && script.len() != NAME_BYTES {
            return Err(no_script());
        }
        let key_count = match usize::try_from(canonical(key_count).ok_or(invalid(NOT_A_NUMBER))?) {
            Ok(count) if count <= arguments.len() => count,
            Ok(_) => return Err(invalid("ERR Number of keys can't be greater than number of args")),
            Err(_) => return Err(invalid("ERR Number of keys can't be negative")),
        };
        if arguments.len() > ARGUMENTS_MAX {
            return Err(Rejection::Unsupported(refusal(&format!("it has more than {ARGUMENTS_MAX} arguments"))));
        }
        let script = match is_named {
            true => scripts.find(script).ok_or_else(no_script)?,
            false => scripts.load(script).map_err(Rejection::Unsupported)?,
        };
        let mut words = PackedKeys::default();
        arguments.iter().for_each(|word| words.push(word));
        Ok(Invocation { script, words, key_count })
    }

    /// Runs the script once. `name` is the key that it has used so far.
    pub(super) fn run(&self, key: &mut Key, name: &mut Option<Vec<u8>>) -> Result<Returned, Stop> {
        run::run(&self.script, &self.words, self.key_count, key, name)
    }

    /// Size of its keys and arguments.
    pub(super) fn bytes(&self) -> usize {
        self.words.size_bytes()
    }

    pub(super) fn script(&self) -> HeldScripts {
        HeldScripts { scripts: vec![Arc::clone(&self.script)], bytes: self.script.bytes }
    }
}

/// The scripts that waiting commands keep in memory, even if the cache drops them. Each counts once.
#[derive(Debug, Default)]
pub(super) struct HeldScripts {
    scripts: Vec<Arc<Script>>,
    /// About how much memory they take.
    pub(super) bytes: usize,
}

impl HeldScripts {
    pub(super) fn add(&mut self, other: &HeldScripts) {
        for script in &other.scripts {
            if !self.scripts.iter().any(|held| Arc::ptr_eq(held, script)) {
                self.scripts.push(Arc::clone(script));
                self.bytes += script.bytes;
            }
        }
    }
}

/// The script cache of a node. All its stores share it, because a client may load a script on one connection and call it
/// on another.
#[derive(Clone, Debug, Default)]
pub struct Scripts(Arc<Mutex<ScriptCache>>);

impl Scripts {
    fn cache(&self) -> MutexGuard<'_, ScriptCache> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn find(&self, name: &[u8]) -> Option<Arc<Script>> {
        let name = std::str::from_utf8(name).ok().filter(|name| name.len() == NAME_BYTES)?.to_ascii_lowercase();
        self.cache().find(&name)
    }

    fn load(&self, source: &[u8]) -> Result<Arc<Script>, Refusal> {
        if source.len() > SOURCE_BYTES_MAX {
            return Err(refusal(&format!("it has more than {SOURCE_BYTES_MAX} bytes")));
        }
        let digits = Sha1::digest(source).into_iter().flat_map(|byte| [byte >> 4, byte & 15]);
        let name: String = digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect();
        if let Some(script) = self.cache().find(&name) {
            return Ok(script);
        }
        let parsed = lexer::tokens(source).and_then(|tokens| Ok((parser::parse(&tokens)?, tokens.len())));
        let ((body, slots), tokens) =
            parsed.map_err(|LoadError { line, what }| refusal(&format!("line {line}: {what}")))?;
        let script = Arc::new(Script { name, body, slots, bytes: source.len() + tokens * TOKEN_BYTES });
        self.cache().insert(Arc::clone(&script));
        Ok(script)
    }

    /// Runs `SCRIPT`, with the words behind it.
    pub(super) fn command(&self, words: &[&[u8]]) -> Result<Returned, Refusal> {
        let is_mode = |word| is(word, "SYNC") || is(word, "ASYNC");
        let (word, rest) = words.split_first().map_or((&[][..], words), |(word, rest)| (*word, rest));
        match rest {
            [source] if is(word, "LOAD") => Ok(Returned::Text(self.load(source)?.name.clone().into_bytes())),
            names if is(word, "EXISTS") && names.len() > ARGUMENTS_MAX => {
                Err(format!("ERR SCRIPT EXISTS takes at most {ARGUMENTS_MAX} names").into())
            }
            [_, ..] if is(word, "EXISTS") => {
                Ok(Returned::List(rest.iter().map(|name| Returned::number(self.find(name).is_some())).collect()))
            }
            _ if is(word, "LOAD") || is(word, "EXISTS") => {
                let name = readable(word).to_lowercase();
                Err(format!("ERR wrong number of arguments for 'script|{name}' command").into())
            }
            [] | [_] if is(word, "FLUSH") && rest.iter().all(|mode| is_mode(mode)) => {
                self.cache().clear();
                Ok(Returned::OK)
            }
            _ if is(word, "FLUSH") => Err("ERR SCRIPT FLUSH only support SYNC|ASYNC option".into()),
            _ => Err("UNSUPPORTED SCRIPT has only LOAD, EXISTS and FLUSH".into()),
        }
    }
}
