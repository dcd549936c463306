//! Draws saved results as one HTML or SVG file, without scripts and without other files.
//!
//! | module | what it does |
//! |---|---|
//! | `input` | reads and checks a file, and tells which command wrote it |
//! | `latency`, `timeline`, `peers`, `speed_up` | make the sections: by percentile, second by second, side by side, by stores |
//! | `control` | makes the section that compares one server with separate servers |
//! | `chart` | draws axes, lines and bars into a panel |
//! | `page` | lays sections out as HTML or SVG. All text passes through its `escape` |
//!
//! The drawings are our own: they take their colors from one style sheet, so one file fits light and dark themes.

mod chart;
mod control;
mod input;
mod latency;
mod page;
mod peers;
mod speed_up;
#[cfg(test)]
mod tests;
mod timeline;

use anyhow::Context;
use input::{Content, Input};
use page::{Note, Section};
use std::path::PathBuf;

#[derive(clap::Args, Debug)]
pub(crate) struct ReportArgs {
    /// Result files: the output of --save, --json or --hgrm
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,

    /// The file to write; its name must end in .html or .svg
    #[arg(short, long, value_name = "FILE", default_value = "report.html", value_parser = parse_output)]
    output: PathBuf,

    /// For a comparison, chart only the servers, without baselines and variants of dkc's workload
    #[arg(long)]
    servers_only: bool,
}

fn parse_output(text: &str) -> Result<PathBuf, &'static str> {
    let path = PathBuf::from(text);
    let is_known = path.extension().is_some_and(|extension| extension == "html" || extension == "svg");
    is_known.then_some(path).ok_or("the name must end in .html or .svg")
}

/// Reads all files, and writes the report.
///
/// # Errors
/// A file is no result of `dkc-bench`, or cannot be read or written.
pub(crate) fn execute(args: &ReportArgs) -> anyhow::Result<()> {
    let inputs = args.files.iter().map(|path| Input::read(path).with_context(|| format!("cannot read {path:?}")));
    let sections = sections(&inputs.collect::<anyhow::Result<Vec<_>>>()?, args.servers_only);
    let is_svg = args.output.extension().is_some_and(|extension| extension == "svg");
    let text = if is_svg { page::svg(&sections) } else { page::html(&sections) };
    std::fs::write(&args.output, text).with_context(|| format!("cannot write {:?}", args.output))
}

fn sections(inputs: &[Input], servers_only: bool) -> Vec<Section> {
    let own = inputs.iter().flat_map(|input| match &input.content {
        Content::Run(run) => vec![timeline::section(input, run)],
        Content::Histogram(_) => Vec::new(),
        Content::Comparison(comparison) => vec![peers::section(input, comparison, servers_only)],
        Content::Clusters(comparison, clusters) => {
            let mut sections = speed_up::sections(input, clusters);
            sections.extend(control::section(input, &clusters.controls()));
            sections.push(peers::section(input, comparison, servers_only));
            sections
        }
    });
    failed_validations(inputs).into_iter().chain(latency::sections(inputs)).chain(own).collect()
}

/// Wrong counts matter more than any figure, so they come first.
fn failed_validations(inputs: &[Input]) -> Option<Section> {
    let failure = |input: &Input| Some(Note::warning_about(input, input.origin.failed_validation.as_ref()?));
    let notes: Vec<Note> = inputs.iter().filter_map(failure).collect();
    (!notes.is_empty()).then(|| Section {
        title: "Validation failed".to_owned(),
        summary: "The counts of these runs were wrong, or could not be checked.".to_owned(),
        panels: Vec::new(),
        notes,
        tables: Vec::new(),
    })
}
