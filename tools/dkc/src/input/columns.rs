//! Finds columns of tables and fields of JSON values, and lists them for messages. `dkc import` and `dkc count` share
//! these rules.

use crate::args::{Column, Separator};
use crate::output::keys::{escape, excerpt};
use serde_json::Value;
use std::borrow::Cow;

/// Columns or fields that a message lists, at most.
const LISTED_MAX: usize = 30;
/// Maximum size of a JSON object, or of a row that `dkc count` takes a field from.
pub(crate) const OBJECT_BYTES_MAX: usize = 1 << 20;

/// Removes spaces, and quotes that the CSV reader left because a space preceded them.
pub(crate) fn trim(cell: &[u8]) -> &[u8] {
    let cell = trim_spaces(cell);
    unquote(cell).map_or(cell, trim_spaces)
}

/// The text between the quotes, if a cell begins and ends with one.
pub(crate) fn unquote(cell: &[u8]) -> Option<&[u8]> {
    cell.strip_prefix(b"\"")?.strip_suffix(b"\"")
}

fn trim_spaces(cell: &[u8]) -> &[u8] {
    let no_break: &[u8] = "\u{a0}".as_bytes();
    let mut cell = cell.trim_ascii();
    while let Some(inner) = cell.strip_prefix(no_break).or(cell.strip_suffix(no_break)) {
        cell = inner.trim_ascii();
    }
    cell
}

/// Splits a line at runs of spaces and tabs, as awk does.
pub(crate) fn split_at_spaces(line: &[u8]) -> impl Iterator<Item = &[u8]> {
    line.split(|byte| matches!(byte, b' ' | b'\t')).filter(|cell| !cell.is_empty())
}

/// Whether a cell is probably meant as a number.
pub(crate) fn looks_like_number(cell: &[u8]) -> bool {
    let cell = trim(cell);
    let start = cell.strip_prefix(b"-").or(cell.strip_prefix(b"+")).unwrap_or(cell);
    start.first().is_some_and(u8::is_ascii_digit)
}

/// Whether a cell may be the name of a column, such as `Page views`, `count(*)` or `p95`. Numbers, paths and the usual
/// marks for a missing number are not names.
pub(crate) fn is_name(cell: &[u8]) -> bool {
    const MISSING: [&str; 10] = ["nan", "inf", "infinity", "na", "n/a", "null", "none", "nil", "true", "false"];
    let text = String::from_utf8_lossy(trim(cell));
    let is_missing = MISSING.iter().any(|mark| text.trim_start_matches('#').eq_ignore_ascii_case(mark));
    let is_allowed = |character: char| !character.is_control() && !"!,;|\\".contains(character);
    let begins_like_a_name = text.starts_with(|first: char| first.is_alphabetic() || "#_-%?(".contains(first));
    begins_like_a_name && text.contains(char::is_alphabetic) && text.chars().all(is_allowed) && !is_missing
}

/// Whether a cell may be a year, which is a common name of a column.
pub(crate) fn is_year(cell: &[u8]) -> bool {
    matches!(trim(cell), [b'1', b'9', b'0'..=b'9', b'0'..=b'9'] | [b'2', b'0', b'0'..=b'9', b'0'..=b'9'])
}

/// Whether a cell looks like the label of a total.
pub(crate) fn is_total(cell: &[u8]) -> bool {
    let names = ["total", "sum", "grand total", "all", "gesamt", "summe", "somme", "suma"];
    cell.len() < 16 && names.iter().any(|name| cell.trim_ascii().eq_ignore_ascii_case(name.as_bytes()))
}

/// Like [`is_total`], but also for labels such as `Total of all titles`. `TotalEnergies` and `total:7` are keys.
pub(crate) fn begins_with_total(cell: &[u8]) -> bool {
    let Some((start, rest)) = cell.trim_ascii_start().split_at_checked("total".len()) else { return is_total(cell) };
    let rest = rest.strip_prefix(b"s").or(rest.strip_prefix(b"S")).unwrap_or(rest);
    let ends_word = matches!(rest, [] | [b':'] | [b' ', ..] | [b':', b' ', ..]);
    (start.eq_ignore_ascii_case(b"total") && ends_word) || is_total(cell)
}

/// Whether a line or its first cell is a comment. `#rust` is not: it may be a key.
pub(crate) fn is_comment(start: &[u8]) -> bool {
    matches!(start, [b'#'] | [b'#', b' ' | b'#' | b'-' | b'=', ..])
}

/// The separator that a first line such as `sep=;` announces. Excel reads this hint.
pub(crate) fn separator_hint(line: &[u8]) -> Option<Separator> {
    match line {
        [b's', b'e', b'p', b'=', byte] | [b'S', b'E', b'P', b'=', byte] => Some(Separator::Byte(*byte)),
        _ => None,
    }
}

/// The indexes of the columns with this name. An exact match is preferred to one that ignores case and a leading `#`.
pub(crate) fn named(header: &[impl AsRef<[u8]>], name: &str) -> Vec<usize> {
    let matching = |is_match: &dyn Fn(&[u8]) -> bool| -> Vec<usize> {
        (0..header.len()).filter(|&index| is_match(trim(header[index].as_ref()))).collect()
    };
    let exact = matching(&|cell| cell == name.as_bytes());
    if !exact.is_empty() {
        return exact;
    }
    let name = name.to_lowercase();
    matching(&|cell| String::from_utf8_lossy(cell).trim_start_matches(['#', ' ']).to_lowercase() == name)
}

/// Lists the cells of a row with their numbers: `1 "page", 2 "views"`.
pub(crate) fn list_cells(cells: &[impl AsRef<[u8]>]) -> String {
    list(cells.iter().zip(1_usize..).map(|(cell, number)| format!("{number} {}", excerpt(cell.as_ref()))))
}

fn list(items: impl Iterator<Item = String>) -> String {
    let mut items: Vec<String> = items.take(LISTED_MAX + 1).collect();
    if let Some(last) = items.get_mut(LISTED_MAX) {
        "...".clone_into(last);
    }
    if items.is_empty() { "none".to_owned() } else { items.join(", ") }
}

/// The name of a separator, for messages: "a comma".
pub(crate) fn separator_name(separator: Separator) -> String {
    match separator {
        Separator::Spaces | Separator::TAB | Separator::COMMA | Separator::SEMICOLON => format!("a {separator}"),
        Separator::Byte(byte) => excerpt(&[byte]),
    }
}

/// A field of a JSON value. A name may be a path as in jq, such as `request.path` or `.tags[0]`. A number selects a
/// column of a line that is an array. An array of one value stands for that value.
pub(crate) fn json_field<'a>(value: &'a Value, field: &Column) -> Option<&'a Value> {
    let found = match value {
        Value::Array(elements) => elements.get(field.index()?),
        _ => at_path(value, &field.0).or_else(|| at_path(value, field.0.strip_prefix('.')?)),
    };
    found.map(only_element)
}

/// The element of an array that has exactly one; otherwise the value itself.
fn only_element(value: &Value) -> &Value {
    match value.as_array().map(Vec::as_slice) {
        Some([element]) => element,
        _ => value,
    }
}

/// Names may contain dots and brackets themselves, so each is tried as the end of the first name.
fn at_path<'a>(value: &'a Value, path: &str) -> Option<&'a Value> {
    let object = value.as_object()?;
    let nested = |(end, _)| descend(object.get(&path[..end])?, &path[end..]);
    object.get(path).or_else(|| path.match_indices(['.', '[']).find_map(nested))
}

/// Follows the rest of a path, which is empty or begins with `.name` or `[index]`.
fn descend<'a>(value: &'a Value, rest: &str) -> Option<&'a Value> {
    if rest.is_empty() || value.is_null() {
        return Some(value);
    }
    if let Some(path) = rest.strip_prefix('.') {
        return at_path(only_element(value), path);
    }
    let (index, rest) = rest.strip_prefix('[')?.split_once(']')?;
    descend(value.get(index.parse::<usize>().ok()?)?, rest)
}

/// The key for a JSON value. It is empty for null.
///
/// # Errors
/// Says what the value is instead.
pub(crate) fn json_key(value: &Value) -> Result<Cow<'_, str>, &'static str> {
    match value {
        Value::Null => Ok("".into()),
        Value::String(text) => Ok(text.into()),
        Value::Array(elements) if elements.is_empty() => Err("an array without elements"),
        Value::Array(_) => Err("an array; [0] after a name selects its first element"),
        Value::Object(_) => Err("an object"),
        _ if may_be_rounded(value) => Err("a number that is too large to be read exactly"),
        Value::Bool(_) | Value::Number(_) => Ok(value.to_string().into()),
    }
}

/// Whether a value is a floating-point number so large that parsing may have changed its whole part.
pub(crate) fn may_be_rounded(value: &Value) -> bool {
    value.is_f64() && value.as_f64().is_some_and(|number| number.abs() >= (1_u64 << f64::MANTISSA_DIGITS) as f64)
}

/// Lists the fields of a JSON value, as the options name them.
pub(crate) fn list_fields(value: &Value) -> String {
    fn collect(prefix: &str, value: &Value, paths: &mut Vec<String>) {
        for (name, inner) in value.as_object().into_iter().flatten() {
            match inner {
                _ if paths.len() > LISTED_MAX => return,
                Value::Object(_) => collect(&format!("{prefix}{name}."), inner, paths),
                Value::Array(elements) if !elements.is_empty() => paths.push(format!("{prefix}{name}[0]")),
                _ => paths.push(format!("{prefix}{name}")),
            }
        }
    }
    if let Value::Array(elements) = value {
        return list_cells(&elements.iter().take(LISTED_MAX + 1).map(Value::to_string).collect::<Vec<_>>());
    }
    let mut paths = Vec::new();
    collect("", value, &mut paths);
    list(paths.iter().map(|path| excerpt(path.as_bytes())))
}

/// A column as the user has written it, for messages.
pub(crate) fn column_name(column: &Column) -> String {
    let name = escape(column.0.as_bytes());
    if column.index().is_some() { name } else { format!("\"{name}\"") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn names_are_told_from_values() {
        for name in ["count(*)", "COUNT(DISTINCT id)", "p95", "visits_7d", "?column?", "# of hits", "Größe", "a/b"] {
            assert!(is_name(name.as_bytes()), "{name}");
        }
        for value in ["", "12", "5 hits", "/shop", "n/a", "#N/A", "#DIV/0!", "NULL", "\\N", "-", "$12", "(35)"] {
            assert!(!is_name(value.as_bytes()), "{value}");
        }
    }

    #[test]
    fn an_exact_name_is_preferred() {
        let header = ["# Page", "hits", " Hits", "GRÖSSE", "x", "x"];
        let found = ["page", "Hits", "HITS", "grösse", "x", "y"].map(|name| named(&header, name));
        assert_eq!(found, [vec![0], vec![2], vec![1, 2], vec![3], vec![4, 5], vec![]]);
    }

    #[test]
    fn json_fields_are_found_by_their_path() {
        let value = json!({"a": {"b.c": {"d": 1}}, "http.status": 404, "user": null, "7": true});
        let found = |path: &str| json_field(&value, &Column(path.to_owned())).cloned();
        assert_eq!([found("a.b.c.d"), found(".http.status")], [Some(json!(1)), Some(json!(404))]);
        assert_eq!([found("user.id"), found("7")], [Some(Value::Null), Some(json!(true))]);
        assert_eq!([found("a.b"), found("a."), found(".")], [None, None, None]);
        assert_eq!(list_fields(&value), r#""7", "a.b.c.d", "http.status", "user""#);
    }
}
