//! The options of `dkc import` and `dkc count` that choose between two readings of an input.

use clap::ValueEnum;
use encoding_rs::Encoding;

/// How to read what is doubtful.
#[derive(clap::Args, Clone, Debug, Default, PartialEq, Eq)]
#[command(next_help_heading = "Doubtful input")]
pub struct ReadingArgs {
    /// Strip leading and trailing spaces and tabs from each key
    #[arg(long)]
    pub trim: bool,
    /// Spaces around a cell of a table belong to its key
    #[arg(long, conflicts_with = "trim")]
    pub no_trim: bool,
    /// Decode the backslash escapes that MySQL, ClickHouse and PostgreSQL's COPY write, such as \t, \\ and \". A line
    /// or cell that is \N is null
    #[arg(long)]
    pub unescape: bool,
    /// Backslashes are plain characters, even if they look like escapes
    #[arg(long, conflicts_with = "unescape")]
    pub plain: bool,
    /// Quotes are plain characters, even if they seem to enclose a cell
    #[arg(long)]
    pub no_quotes: bool,
    /// What to do with a row that looks like a total [default: refuse the file]
    #[arg(long, value_enum, value_name = "ACTION")]
    pub totals: Option<TotalRows>,
    /// Encoding of text without a byte order mark, such as windows-1252 or utf-16le. With `bytes`, keys that are not
    /// UTF-8 keep their bytes [default: UTF-8]
    #[arg(long, value_name = "NAME", value_parser = parse_encoding)]
    pub encoding: Option<TextEncoding>,
    /// Accept a last line without a line end from a pipe. `import` and `count --session` otherwise refuse it, because
    /// the input may have been cut off
    #[arg(long)]
    pub accept_last_line: bool,
}

impl ReadingArgs {
    /// These options as they are typed, each after a space.
    #[must_use]
    pub fn to_options(&self) -> String {
        let flags = [
            (" --trim", self.trim),
            (" --no-trim", self.no_trim),
            (" --unescape", self.unescape),
            (" --plain", self.plain),
            (" --no-quotes", self.no_quotes),
            (" --totals skip", self.totals == Some(TotalRows::Skip)),
            (" --totals keep", self.totals == Some(TotalRows::Keep)),
            (" --accept-last-line", self.accept_last_line),
        ];
        let encoding =
            self.encoding.map(|encoding| format!(" --encoding {}", encoding.0.map_or("bytes", Encoding::name)));
        flags.into_iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag).chain(encoding.as_deref()).collect()
    }
}

/// What to do with rows that look like totals.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum TotalRows {
    /// Leave them out
    Skip,
    /// Read them like any other row
    Keep,
}

/// The encoding of a text; `None` if its bytes are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TextEncoding(pub Option<&'static Encoding>);

fn parse_encoding(name: &str) -> Result<TextEncoding, &'static str> {
    match Encoding::for_label_no_replacement(name.as_bytes()) {
        None if name == "bytes" => Ok(TextEncoding(None)),
        None => Err("expected `bytes`, or the name of an encoding such as windows-1252"),
        encoding => Ok(TextEncoding(encoding)),
    }
}
