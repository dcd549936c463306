//! Splits the source of a script into tokens, as Lua 5.1 does.

use super::limits::{Line, LoadError, TOKENS_MAX};

const KEYWORDS: [&str; 21] = [
    "and", "break", "do", "else", "elseif", "end", "false", "for", "function", "if", "in", "local", "nil", "not", "or",
    "repeat", "return", "then", "true", "until", "while",
];
const SPACES: [char; 6] = [' ', '\t', '\n', '\x0b', '\x0c', '\r'];
/// Longer ones come first.
const SYMBOLS: [&str; 26] = [
    "...", "..", "==", "~=", "<=", ">=", "+", "-", "*", "/", "%", "^", "#", "<", ">", "=", "(", ")", "{", "}", "[",
    "]", ";", ":", ",", ".",
];

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Token<'a> {
    /// A keyword or a symbol.
    Fixed(&'static str),
    Name(&'a str),
    Number(f64),
    Text(Vec<u8>),
    End,
}

/// The tokens with their lines. The last one is [`Token::End`].
pub(super) fn tokens(source: &[u8]) -> Result<Vec<(Token<'_>, Line)>, LoadError> {
    let mut lexer = Lexer { rest: source, line: 1 };
    let mut tokens = Vec::new();
    while tokens.len() <= TOKENS_MAX {
        let token = lexer.token().map_err(|what| LoadError { line: lexer.line, what })?;
        let is_end = token == Token::End;
        tokens.push((token, lexer.line));
        if is_end {
            return Ok(tokens);
        }
    }
    Err(LoadError { line: lexer.line, what: format!("it has more than {TOKENS_MAX} names, values and symbols") })
}

/// A number as Lua reads it, in a script or from a string: decimal, or whole and hexadecimal.
pub(super) fn number(text: &[u8]) -> Option<f64> {
    let text = std::str::from_utf8(text).ok()?.trim_matches(SPACES);
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let Some(digits) = unsigned.strip_prefix("0x").or(unsigned.strip_prefix("0X")) else { return text.parse().ok() };

    // `from_str_radix` would accept a sign here.
    if digits.starts_with('+') {
        return None;
    }
    let magnitude = u128::from_str_radix(digits, 16).ok()? as f64;
    Some(if text.starts_with('-') { -magnitude } else { magnitude })
}

/// Whether a text is a hexadecimal float or `nan(...)`. Lua reads these with C's `strtod`, and [`number`] does not.
pub(super) fn is_c_float(text: &[u8]) -> bool {
    let text = String::from_utf8_lossy(text).trim_matches(SPACES).to_ascii_lowercase();
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(&text);
    let Some(float) = unsigned.strip_prefix("0x") else { return unsigned.starts_with("nan(") && text.ends_with(')') };
    let (mantissa, exponent) = float.split_once('p').unwrap_or((float, "0"));
    let is_whole = |digits: &str, radix| !digits.is_empty() && digits.chars().all(|digit| digit.is_digit(radix));
    is_whole(&mantissa.replacen('.', "", 1), 16) && is_whole(exponent.strip_prefix(['-', '+']).unwrap_or(exponent), 10)
}

struct Lexer<'a> {
    rest: &'a [u8],
    line: Line,
}

impl<'a> Lexer<'a> {
    fn take(&mut self, count: usize) -> &'a [u8] {
        let (taken, rest) = self.rest.split_at(count);
        self.rest = rest;
        taken
    }

    fn take_while(&mut self, belongs: impl Fn(&u8) -> bool) -> &'a [u8] {
        self.take(self.rest.iter().take_while(|byte| belongs(byte)).count())
    }

    /// Takes a line break, if one is next.
    fn take_line_break(&mut self) -> bool {
        match self.rest {
            [b'\r', b'\n', ..] | [b'\n', b'\r', ..] => self.take(2),
            [b'\r' | b'\n', ..] => self.take(1),
            _ => return false,
        };
        self.line += 1;
        true
    }

    /// Takes the next token.
    fn token(&mut self) -> Result<Token<'a>, String> {
        loop {
            match self.rest {
                [] => return Ok(Token::End),

                // Spaces and comments are skipped.
                [b'\r' | b'\n', ..] => _ = self.take_line_break(),
                [b' ' | b'\t' | b'\x0b' | b'\x0c', ..] => _ = self.take(1),
                [b'-', b'-', ..] => {
                    self.take(2);
                    if self.long_text()?.is_none() {
                        self.take_while(|byte| !matches!(byte, b'\r' | b'\n'));
                    }
                }

                // The first bytes decide the kind of the token.
                [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => return self.number(),
                [b'"' | b'\'', ..] => return self.quoted_text().map(Token::Text),
                [b'a'..=b'z' | b'A'..=b'Z' | b'_', ..] => {
                    let name = std::str::from_utf8(self.take_while(is_in_name)).unwrap_or_default();
                    let keyword = KEYWORDS.into_iter().find(|keyword| *keyword == name);
                    return Ok(keyword.map_or(Token::Name(name), Token::Fixed));
                }
                [first, ..] => {
                    if let Some(text) = self.long_text()? {
                        return Ok(Token::Text(text));
                    }
                    let symbol = SYMBOLS.into_iter().find(|symbol| self.rest.starts_with(symbol.as_bytes()));
                    let symbol = symbol.ok_or_else(|| format!("`{}` is not valid Lua", first.escape_ascii()))?;
                    self.take(symbol.len());
                    return Ok(Token::Fixed(symbol));
                }
            }
        }
    }

    fn number(&mut self) -> Result<Token<'a>, String> {
        let start = self.rest;
        self.take_while(|byte| byte.is_ascii_digit() || *byte == b'.');
        if let [b'e' | b'E', b'+' | b'-', ..] = self.rest {
            self.take(2);
        }
        self.take_while(is_in_name);
        number(&start[..start.len() - self.rest.len()]).map(Token::Number).ok_or_else(|| "a number is malformed".into())
    }

    fn quoted_text(&mut self) -> Result<Vec<u8>, String> {
        let quote = self.take(1)[0];
        let mut text = Vec::new();
        loop {
            match self.rest {
                [] | [b'\r' | b'\n', ..] | [b'\\'] => return Err("a string does not end".into()),
                [b'\\', ..] => {
                    self.take(1);
                    text.push(self.escaped()?);
                }
                _ => match self.take(1)[0] {
                    byte if byte == quote => return Ok(text),
                    byte => text.push(byte),
                },
            }
        }
    }

    /// The byte for what follows a backslash.
    fn escaped(&mut self) -> Result<u8, String> {
        if self.take_line_break() {
            return Ok(b'\n');
        }
        let digits = self.rest.iter().take(3).take_while(|byte| byte.is_ascii_digit()).count();
        if digits > 0 {
            let code = self.take(digits).iter().fold(0, |code, digit| code * 10 + u32::from(digit - b'0'));
            return u8::try_from(code).map_err(|_| "an escape sequence is above 255".into());
        }
        Ok(match self.take(1)[0] {
            b'a' => 7,
            b'b' => 8,
            b't' => 9,
            b'n' => 10,
            b'v' => 11,
            b'f' => 12,
            b'r' => 13,
            other => other,
        })
    }

    /// The text in `[[ ]]` or `[=[ ]=]`, if such a bracket is next.
    fn long_text(&mut self) -> Result<Option<Vec<u8>>, String> {
        let [b'[', behind @ ..] = self.rest else { return Ok(None) };
        let level = behind.iter().take_while(|byte| **byte == b'=').count();
        if behind.get(level) != Some(&b'[') {
            return Ok(None);
        }

        // As in Lua, a line break right after the opening bracket is not part of the text.
        self.take(level + 2);
        self.take_line_break();

        let end = format!("]{}]", "=".repeat(level));
        let mut text = Vec::new();
        while !self.rest.starts_with(end.as_bytes()) {
            match self.rest {
                [] => return Err("a long string or comment does not end".into()),
                [b'[', b'[', ..] if level == 0 => return Err("long strings or comments are nested".into()),
                [b'\r' | b'\n', ..] => {
                    self.take_line_break();
                    text.push(b'\n');
                }
                _ => text.push(self.take(1)[0]),
            }
        }
        self.take(end.len());
        Ok(Some(text))
    }
}

fn is_in_name(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || *byte == b'_'
}
