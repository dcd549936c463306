//! Rules for documents: links, the contents page, and the names that pages and code use for each other.

use super::{check, paths, read, root};

const CONTENTS: &str = "docs/README.md";

fn manual_pages() -> impl Iterator<Item = String> {
    paths().into_iter().filter(|path| path.starts_with("docs/") && path.ends_with(".md") && path != CONTENTS)
}

#[test]
fn links_between_documents_lead_somewhere() {
    let mut violations = Vec::new();
    for path in paths().into_iter().filter(|path| path.ends_with(".md")) {
        let folder = path.rsplit_once('/').map_or(".", |(folder, _)| folder);
        for link in relative_links(&read(&path)) {
            let (file, anchor) = link.split_once('#').unwrap_or((&link, ""));
            let target = if file.is_empty() { path.clone() } else { format!("{folder}/{file}") };
            let exists = root().join(&target).exists() && (anchor.is_empty() || has_anchor(&read(&target), anchor));
            if !exists {
                violations.push(format!("{path}: links to {link}, which does not exist"));
            }
        }
    }
    check(violations);
}

#[test]
fn the_contents_list_every_page() {
    let listed: Vec<String> = relative_links(&read(CONTENTS)).iter().map(|link| format!("docs/{link}")).collect();
    check(manual_pages().filter(|path| !listed.contains(path)).map(|path| format!("{CONTENTS} does not list {path}")));
}

#[test]
fn messages_alerts_and_comments_name_pages_that_exist() {
    let mut violations = Vec::new();
    for path in paths().into_iter().filter(|path| path.ends_with(".rs") || path.ends_with(".yml")) {
        let text = read(&path);
        let words = text.split([' ', '\n', '`', '(']).filter(|word| word.starts_with("docs/"));
        let pages = words.filter_map(|word| Some(format!("{}.md", word.split_once(".md")?.0)));
        let missing = pages.filter(|page| !root().join(page).exists());
        violations.extend(missing.map(|page| format!("{path}: there is no page {page}")));
    }
    check(violations);
}

#[test]
fn the_manual_names_metrics_that_exist() {
    // A test of the server compares that page with the exported metrics.
    let metrics = read("docs/reference/metrics.md");
    let text: String = manual_pages().filter(|path| !path.ends_with("/metrics.md")).map(|path| read(&path)).collect();
    let words = text.split(|letter: char| !letter.is_ascii_lowercase() && letter != '_');
    // Tokens and the file of the package begin like a metric.
    let names: Vec<&str> = words.filter(|word| word.starts_with("dkc_") && *word != "dkc_").collect();
    assert!(names.len() > 10, "only these metrics were found: {names:?}");
    let unknown = names.iter().filter(|name| !metrics.contains(&format!("`{name}`")));
    check(unknown.map(|name| format!("there is no metric {name}")));
}

#[test]
fn links_are_found_outside_of_code() {
    let text = "[a](a.md) [b](https://b) [c](#c) [d](d.md#part)\n`[e](e.md)`\n```\n[f](f.md)\n```\n![g](<g h.png>)\n";
    assert_eq!(relative_links(text), ["a.md", "#c", "d.md#part", "g h.png"]);
}

#[test]
fn anchors_come_from_whole_headings() {
    let text = "## From `--insecure`, to 0.1\ntext\n";
    assert!(has_anchor(text, "from---insecure-to-01"));
    assert!(!has_anchor(text, "from") && !has_anchor(text, "text"));
}

/// Whether a heading has this anchor, by the rules of GitHub.
fn has_anchor(text: &str, anchor: &str) -> bool {
    text.lines().filter(|line| line.starts_with('#')).any(|heading| {
        let heading = heading.trim_start_matches(['#', ' ']).to_lowercase().replace(' ', "-");
        heading.chars().filter(|letter| letter.is_alphanumeric() || "-_".contains(*letter)).eq(anchor.chars())
    })
}

/// Targets of the Markdown links within the repository.
fn relative_links(text: &str) -> Vec<String> {
    let mut links = Vec::new();
    let mut fenced = false;
    for line in text.lines() {
        fenced ^= line.trim_start().starts_with("```");
        if fenced {
            continue;
        }
        let prose: String = line.split('`').step_by(2).collect();
        for rest in prose.split("](").skip(1) {
            let target = match rest.strip_prefix('<') {
                Some(quoted) => quoted.split('>').next(),
                None => rest.split([')', ' ']).next(),
            };
            let target = target.unwrap_or_default();
            if !target.is_empty() && !target.contains("://") && !target.starts_with("mailto:") {
                links.push(target.to_owned());
            }
        }
    }
    links
}
