//! Lays out sections as an HTML page, or as one SVG picture without the tables.

use super::chart::{CHARACTER_WIDTH, Panel, WIDTH, fitted};
use super::input::Input;

const DRAWING_STYLE: &str = include_str!("drawing.css");
const PAGE_STYLE: &str = include_str!("page.css");
const TITLE: &str = "dkc-bench report";
/// In a picture: its margin, the height of a line of text, and the width of the labels of notes, in pixels.
const MARGIN: f64 = 20.0;
const LINE: f64 = 16.0;
const LABEL_WIDTH: f64 = 72.0;

/// Drawings that belong together. All its strings are plain text.
pub(super) struct Section {
    pub(super) title: String,
    pub(super) summary: String,
    /// They fill rows from left to right.
    pub(super) panels: Vec<Panel>,
    pub(super) notes: Vec<Note>,
    pub(super) tables: Vec<Table>,
}

pub(super) struct Table {
    /// With a title, the table is hidden until the reader opens it.
    pub(super) folded_title: Option<String>,
    pub(super) header: Vec<String>,
    pub(super) rows: Vec<Vec<String>>,
}

/// How the results of one file were measured: labels, and their texts.
pub(super) struct Note(Vec<(&'static str, String)>);

impl Note {
    pub(super) fn of(input: &Input, with_name: bool) -> Note {
        let origin = &input.origin;
        let name = with_name.then_some(("File", &input.name));
        let facts = [("Command", &origin.command), ("Machine", &origin.machine), ("Durability", &origin.durability)];
        let facts = facts.into_iter().chain(origin.facts.iter().map(|(label, text)| (*label, text)));
        let lines = name.into_iter().chain(facts).chain(origin.warnings.iter().map(|warning| (WARNING, warning)));
        Note(lines.map(|(label, text)| (label, text.clone())).collect())
    }

    /// Only the name of a file, and one warning.
    pub(super) fn warning_about(input: &Input, warning: &str) -> Note {
        Note(vec![("File", input.name.clone()), (WARNING, warning.to_owned())])
    }
}

const WARNING: &str = "Warning";

fn class_of(label: &str) -> &'static str {
    if label == WARNING { "warning" } else { "muted" }
}

/// Makes text safe for elements and quoted attributes. Characters that XML forbids, and those that reverse the direction
/// of the text after them, are replaced.
pub(super) fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '&' => escaped += "&amp;",
            '<' => escaped += "&lt;",
            '>' => escaped += "&gt;",
            '"' => escaped += "&quot;",
            '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{fffe}' | '\u{ffff}' => escaped.push('\u{fffd}'),
            _ => escaped.push(if character.is_control() { '\u{fffd}' } else { character }),
        }
    }
    escaped
}

pub(super) fn html(sections: &[Section]) -> String {
    let sections: String = sections.iter().map(html_section).collect();
    format!(
        "<!DOCTYPE html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <meta http-equiv=\"Content-Security-Policy\" content=\"default-src 'none'; style-src 'unsafe-inline'\">\n\
         <title>{TITLE}</title>\n<style>\n{DRAWING_STYLE}{PAGE_STYLE}</style>\n</head>\n\
         <body>\n<h1>{TITLE}</h1>\n{sections}</body>\n</html>\n"
    )
}

fn html_section(section: &Section) -> String {
    let panel = |Panel { width, height, label, body }: &Panel| {
        let (class, label) = (if *width < WIDTH { "half" } else { "full" }, escape(label));
        format!(
            "<svg class=\"{class}\" viewBox=\"0 0 {width} {height}\" role=\"img\" aria-label=\"{label}\">\n{body}</svg>\n"
        )
    };
    let note = |Note(lines): &Note| {
        let line = |(label, text): &(&str, String)| {
            format!("<dt class=\"{0}\">{label}</dt><dd class=\"{0}\">{1}</dd>\n", class_of(label), escape(text))
        };
        format!("<dl>\n{}</dl>\n", lines.iter().map(line).collect::<String>())
    };
    format!(
        "<section>\n<h2>{}</h2>\n<p>{}</p>\n<div class=\"panels\">\n{}</div>\n{}{}</section>\n",
        escape(&section.title),
        escape(&section.summary),
        section.panels.iter().map(panel).collect::<String>(),
        section.tables.iter().map(html_table).collect::<String>(),
        section.notes.iter().map(note).collect::<String>(),
    )
}

fn html_table(table: &Table) -> String {
    let row = |tag: &str, cells: &[String]| {
        let cells: Vec<String> = cells.iter().map(|cell| format!("<{tag}>{}</{tag}>", escape(cell))).collect();
        format!("<tr>{}</tr>\n", cells.concat())
    };
    let rows: String = table.rows.iter().map(|cells| row("td", cells)).collect();
    let html = format!("<div class=\"table\"><table>\n{}{rows}</table></div>\n", row("th", &table.header));
    match &table.folded_title {
        Some(title) => format!("<details><summary>{}</summary>\n{html}</details>\n", escape(title)),
        None => html,
    }
}

/// The picture has its own background, so it is readable on any page.
pub(super) fn svg(sections: &[Section]) -> String {
    let mut picture = Panel::new(WIDTH, -MARGIN, TITLE);
    sections.iter().for_each(|section| draw_section(&mut picture, section));
    let (width, height, body) = (WIDTH + 2.0 * MARGIN, picture.height + 2.0 * MARGIN, picture.body);
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{width}\" height=\"{height}\" viewBox=\"0 0 {width} {height}\" role=\"img\">\n\
         <title>{TITLE}</title>\n<style>\n{DRAWING_STYLE}</style>\n\
         <rect class=\"card\" x=\"0.5\" y=\"0.5\" width=\"{}\" height=\"{}\" rx=\"8\"/>\n\
         <g transform=\"translate({MARGIN} {MARGIN})\">\n{body}</g>\n</svg>\n",
        width - 1.0,
        height - 1.0,
    )
}

/// Adds a section at the bottom of a picture, which grows.
fn draw_section(picture: &mut Panel, section: &Section) {
    picture.height += MARGIN + LINE;
    picture.text("heading", (0.0, picture.height), &fitted(&section.title, WIDTH * 0.7));
    picture.height += 4.0;
    draw_wrapped(picture, "muted", 0.0, &section.summary);
    picture.height += 6.0;
    let mut x = 0.0;
    for Panel { width, height, body, .. } in &section.panels {
        picture.body += &format!("<g transform=\"translate({x} {})\">\n{body}</g>\n", picture.height);
        x += width;
        if x >= WIDTH {
            (x, picture.height) = (0.0, picture.height + height);
        }
    }
    for Note(lines) in &section.notes {
        picture.height += 8.0;
        for (label, text) in lines {
            picture.text(class_of(label), (0.0, picture.height + LINE), label);
            draw_wrapped(picture, class_of(label), LABEL_WIDTH, text);
        }
    }
}

/// Adds a text from `x` on, in as many lines as it needs. It breaks at spaces, and within words that fill a line.
fn draw_wrapped(picture: &mut Panel, class: &str, x: f64, text: &str) {
    let room = ((WIDTH - x) / CHARACTER_WIDTH) as usize;
    let mut rest = text;
    loop {
        let end = match rest.char_indices().nth(room) {
            Some((end, _)) => rest[..end].rfind(' ').map_or(end, |space| space + 1),
            None => rest.len(),
        };
        picture.height += LINE;
        picture.text(class, (x, picture.height), rest[..end].trim_end());
        rest = &rest[end..];
        if rest.is_empty() {
            return;
        }
    }
}
