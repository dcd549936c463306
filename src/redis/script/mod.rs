//! Scripts: `EVAL`, `EVALSHA` and `SCRIPT`, for a part of Lua 5.1 without loops and functions.
//!
//! A script runs only in the gateway, which turns it into one conditional operation (`counter`). So no Lua is in the
//! log, and a script on a hot key shares log entries like an increment.
//!
//! A script either does what it would do in Redis, or is refused before anything is applied. What the language lacks is
//! refused when the script is loaded. What no operation can do is refused when it is called: any path that uses a
//! second key, writes a value that comes from the key, or decides by something else than a range.
//!
//! | file | what it does |
//! |---|---|
//! | `lexer`, `parser` | source to syntax tree |
//! | `run` | the interpreter |
//! | `value`, `number` | values, some of them unknown |
//! | `name_use` | which key a call uses, and whether its name matters |
//! | `limits` | the limits of a script, and its refusals |
//! | `cache` | the scripts of a node |

mod cache;
mod lexer;
mod limits;
mod name_use;
mod number;
mod parser;
mod run;
mod value;

use std::iter;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sha1::{Digest, Sha1};

use super::counter::command::Returned;
use super::counter::key::{Key, Stop};
use super::counter::syntax::Rejection;
use super::words::{NOT_A_NUMBER, Refusal, is, is_valid_key, readable};
use cache::ScriptCache;
use dkc_types::keys::PackedKeys;
use dkc_wire::resp;
use limits::{ARGUMENTS_MAX, LoadError, SOURCE_BYTES_MAX};
pub(super) use limits::{STEPS_MAX, refusal, too_long};
pub(super) use name_use::NameUse;
use parser::{Parsed, Script};
pub(super) use run::NO_SCRIPT;

/// About how much memory the syntax tree takes for each token.
const TOKEN_BYTES: usize = 96;
/// Hexadecimal digits of a SHA-1.
const NAME_BYTES: usize = 40;
/// Stands for `KEYS[1]` in an invocation that serves all keys.
const ANY_KEY: &[u8] = b"*";

/// A call of a script, with the words that the client has sent.
pub(super) struct ScriptCall<'a, 'w> {
    script: Arc<Script>,
    /// Its keys, and then its arguments.
    pub(super) words: &'a [&'w [u8]],
    /// How many of the words are `KEYS`.
    key_count: usize,
}

impl<'a, 'w> ScriptCall<'a, 'w> {
    /// From the words behind `EVAL` or `EVALSHA`.
    pub(super) fn parse(is_named: bool, words: &'a [&'w [u8]], scripts: &Scripts) -> Result<Self, Rejection> {
        let invalid = |text: &'static str| Rejection::Invalid(text.into());
        let [script, key_count, arguments @ ..] = words else { return Err(Rejection::NoScript) };
        if is_named && script.len() != NAME_BYTES {
            return Err(Rejection::NoScript);
        }

        let key_count = match usize::try_from(resp::number(key_count).ok_or(invalid(NOT_A_NUMBER))?) {
            Ok(count) if count <= arguments.len() => count,
            Ok(_) => return Err(invalid("ERR Number of keys can't be greater than number of args")),
            Err(_) => return Err(invalid("ERR Number of keys can't be negative")),
        };
        if arguments.len() > ARGUMENTS_MAX {
            return Err(Rejection::Unsupported(refusal(&format!("it has more than {ARGUMENTS_MAX} arguments"))));
        }

        let script = match is_named {
            true => scripts.find(script).ok_or(Rejection::NoScript)?,
            false => scripts.load(script).map_err(Rejection::Unsupported)?,
        };
        Ok(ScriptCall { script, words: arguments, key_count })
    }

    /// The name of its script.
    pub(super) fn name(&self) -> &str {
        &self.script.name
    }

    /// `KEYS[1]`, if it is a key that can exist.
    pub(super) fn first_key(&self) -> Option<&'w [u8]> {
        self.words[..self.key_count].first().copied().filter(|key| is_valid_key(key))
    }

    /// Size of its keys and arguments in an invocation.
    pub(super) fn bytes(&self) -> usize {
        self.words.iter().map(|word| word.len() + size_of::<u32>()).sum()
    }

    /// Whether it differs from an invocation at most in its first word.
    pub(super) fn repeats(&self, earlier: &Invocation) -> bool {
        Arc::ptr_eq(&self.script, &earlier.script)
            && self.key_count == earlier.key_count
            && self.words.iter().copied().skip(1).eq(earlier.words.iter().skip(1))
    }

    pub(super) fn invocation(&self) -> Invocation {
        self.with_words(self.words.iter().copied())
    }

    /// The invocation without the name of its key. See [`NameUse::only_addresses`].
    pub(super) fn invocation_for_any_key(&self) -> Invocation {
        self.with_words(iter::once(ANY_KEY).chain(self.words.iter().copied().skip(1)))
    }

    fn with_words(&self, words: impl Iterator<Item = &'w [u8]> + Clone) -> Invocation {
        let mut packed = PackedKeys::with_capacity(self.words.len(), words.clone().map(<[u8]>::len).sum());
        words.for_each(|word| packed.push(word));
        Invocation { script: Arc::clone(&self.script), words: packed, key_count: self.key_count }
    }
}

/// A script with a copy of its keys and arguments.
#[derive(Debug)]
pub(super) struct Invocation {
    script: Arc<Script>,
    words: PackedKeys,
    /// How many of the words are `KEYS`.
    key_count: usize,
}

impl Invocation {
    /// Runs the script once. All runs of a call share `name`.
    pub(super) fn run<'a>(&'a self, key: &mut Key, name: &mut NameUse<'a>) -> Result<Returned, Stop> {
        run::run(&self.script, &self.words, self.key_count, key, name)
    }

    /// About how much memory it keeps, with its script.
    pub(super) fn memory_bytes(&self) -> usize {
        self.words.size_bytes() + self.script.bytes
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
    pub(super) fn add<'a>(&mut self, invocations: impl Iterator<Item = &'a Invocation>) {
        for Invocation { script, .. } in invocations {
            if !self.scripts.iter().any(|held| Arc::ptr_eq(held, script)) {
                self.scripts.push(Arc::clone(script));
                self.bytes += script.bytes;
            }
        }
    }
}

/// The script cache of a node. All its stores share it, because a client may load a script on one connection and call
/// it on another.
#[derive(Clone, Debug, Default)]
pub struct Scripts(Arc<Mutex<ScriptCache>>);

impl Scripts {
    fn cache(&self) -> MutexGuard<'_, ScriptCache> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn find(&self, name: &[u8]) -> Option<Arc<Script>> {
        let mut name: [u8; NAME_BYTES] = name.try_into().ok()?;
        name.make_ascii_lowercase();
        let name = std::str::from_utf8(&name).ok()?;
        self.cache().find(name)
    }

    fn load(&self, source: &[u8]) -> Result<Arc<Script>, Refusal> {
        if source.len() > SOURCE_BYTES_MAX {
            return Err(refusal(&format!("it has more than {SOURCE_BYTES_MAX} bytes")));
        }
        if let Some(script) = self.cache().find_by_source(source) {
            return Ok(script);
        }

        let digits = Sha1::digest(source).into_iter().flat_map(|byte| [byte >> 4, byte & 15]);
        let name: String = digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect();

        let parsed = lexer::tokens(source).and_then(|tokens| Ok((parser::parse(&tokens)?, tokens.len())));
        let (Parsed { body, slots }, tokens) =
            parsed.map_err(|LoadError { line, what }| refusal(&format!("line {line}: {what}")))?;
        let script = Arc::new(Script { name, body, slots, bytes: source.len() + tokens * TOKEN_BYTES });
        self.cache().insert(source, Arc::clone(&script));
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
