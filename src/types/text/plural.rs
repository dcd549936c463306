//! Numbers with their nouns, for messages.

use std::fmt::Display;

/// A number with a regular noun: `1 node`, `3 nodes`, `2 entries`.
pub fn counted(count: impl Display, noun: &str) -> String {
    let count = count.to_string();
    match noun.strip_suffix('y') {
        _ if count == "1" => format!("1 {noun}"),
        Some(stem) if !stem.ends_with(['a', 'e', 'o', 'u']) => format!("{count} {stem}ies"),
        _ => format!("{count} {noun}s"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_is_singular() {
        let texts = [(0, "node"), (1, "entry"), (2, "entry"), (11, "key")].map(|(count, noun)| counted(count, noun));
        assert_eq!(texts, ["0 nodes", "1 entry", "2 entries", "11 keys"]);
    }
}
