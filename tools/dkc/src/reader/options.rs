//! What the command line and the name of a file say about reading it.

use crate::args::{Column, CountArgs, FieldFormat, FileFormat, ImportArgs, ReadingArgs, Separator, inner_extension};
use std::path::Path;

/// What a key is read from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Unit {
    Lines,
    Words,
    /// One field of each line.
    Fields,
    /// The rows of an import, which have counts.
    #[default]
    Rows,
}

/// How to read an input.
#[derive(Clone, Debug, Default)]
pub struct Options {
    pub unit: Unit,
    /// The columns that make up a key. An import detects them if there are none.
    pub keys: Vec<Column>,
    pub count: Option<Column>,
    pub separator: Option<Separator>,
    /// Whether the first row is a header, if the user has said so.
    pub has_header: Option<bool>,
    pub format: Option<FileFormat>,
    /// The format comes from `--format`, not from the file's extension.
    pub is_format_given: bool,
    /// The number of lines at the start that are left out.
    pub skip_lines: u64,
    pub reading: ReadingArgs,
    /// The file belongs to an export of all namespaces, so nothing is detected or doubted.
    pub is_export: bool,
    /// The input is counted while it is read, so a doubt cannot wait for later rows to resolve it.
    pub is_stream: bool,
    /// The input comes from a pipe, and a part of a line must not count. If the program that feeds the pipe dies,
    /// `b,2500` may arrive as `b,25`.
    pub may_be_cut: bool,
}

impl Options {
    /// The options of `dkc import`.
    #[must_use]
    pub fn of_import(args: &ImportArgs) -> Options {
        let columns = &args.columns;
        let format = args.format();
        let mut reading = args.reading.clone();
        // A database that escapes its separator needs no quotes, so it leaves those in a key as they are.
        reading.no_quotes |= reading.unescape && args.format == Some(FileFormat::Text);
        Options {
            keys: columns.key_column.clone(),
            count: columns.count_column.clone(),
            separator: columns.separator,
            has_header: (columns.header || columns.no_header).then_some(columns.header),
            format: Some(format),
            is_format_given: args.format.is_some(),
            skip_lines: args.skip_lines,
            reading,
            ..Options::default()
        }
    }

    /// The options for a file that `dkc export --all` has written.
    #[must_use]
    pub fn of_export(format: FileFormat) -> Options {
        Options { format: Some(format), is_export: true, ..Options::default() }
    }

    /// The options of `dkc count` for its file with this index.
    #[must_use]
    pub fn of_count(args: &CountArgs, index: usize, path: &Path) -> Options {
        let fields = &args.fields;
        let extension = inner_extension(path);
        let is = |name| extension.as_deref() == Some(name);
        let format = fields.format.map(|format| match format {
            FieldFormat::Csv => FileFormat::Csv,
            FieldFormat::Json => FileFormat::Json,
            FieldFormat::Text => FileFormat::Text,
        });
        let mut reading = args.reading.clone();
        reading.no_quotes |= format == Some(FileFormat::Text);
        Options {
            unit: match (args.words, &fields.field) {
                (true, _) => Unit::Words,
                (false, Some(_)) => Unit::Fields,
                (false, None) => Unit::Lines,
            },
            keys: fields.field.iter().cloned().collect(),
            separator: fields.separator.or((is("tsv") || is("tab")).then_some(Separator::TAB)),
            has_header: (fields.header || fields.no_header).then_some(fields.header),
            format: format.or(is("csv").then_some(FileFormat::Csv)),
            is_format_given: format.is_some(),
            skip_lines: if index == 0 { args.skip_lines } else { 0 },
            reading,
            ..Options::default()
        }
    }

    pub(super) fn is_import(&self) -> bool {
        self.unit == Unit::Rows
    }

    /// The columns that the user has selected.
    pub(super) fn selected(&self) -> impl Iterator<Item = &Column> {
        self.keys.iter().chain(&self.count)
    }

    /// Whether any option describes the columns.
    pub(super) fn has_column_options(&self) -> bool {
        self.selected().next().is_some() || self.separator.is_some() || self.has_header == Some(true)
    }

    pub(super) fn is_csv(&self) -> bool {
        self.format == Some(FileFormat::Csv)
    }

    /// Whether the user has said how quotes are read.
    pub(super) fn is_quoting_given(&self) -> bool {
        self.is_format_given || self.reading.no_quotes
    }
}
