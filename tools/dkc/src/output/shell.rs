//! Quotes the arguments of commands that messages suggest, so that a shell reads them unchanged.

use crate::output::keys::escape;
use std::borrow::Cow;

/// Quotes the name of a file.
pub(crate) fn quote_path(text: &str) -> Cow<'_, str> {
    // A leading dash would be read as an option.
    if text.starts_with('-') { quote(&format!("./{text}")).into_owned().into() } else { quote(text) }
}

/// The option that selects a namespace.
pub(crate) fn namespace_option(name: &str) -> String {
    format!("-n{}{}", if name.starts_with('-') { '=' } else { ' ' }, quote(name))
}

/// Quotes an argument. Characters that would disturb a terminal are escaped, in the quotes `$'...'`.
pub(crate) fn quote(text: &str) -> Cow<'_, str> {
    if text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_./+,:=@%-".contains(&byte)) {
        return text.into();
    }
    let escaped = escape(text.as_bytes());
    if escaped == text.replace('\\', r"\\") {
        return format!("'{}'", text.replace('\'', r"'\''")).into();
    }
    format!("$'{}'", escaped.replace('\'', r"\'")).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_quoted_where_needed() {
        assert_eq!(["logs/a.gz", "-x", r"it's a\b"].map(quote), ["logs/a.gz", "-x", r"'it'\''s a\b'"]);
        assert_eq!(quote("'\\\x1b"), r"$'\'\\\x1b'");
        assert_eq!(["-x", "-x y"].map(quote_path), ["./-x", "'./-x y'"]);
    }
}
