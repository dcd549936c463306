//! Lets a slow test be short by default, and keeps its full size for `cargo xtask long`.

#![allow(clippy::disallowed_methods, reason = "only tests call it")]

/// `short`, or `full` if `DKC_FULL_SIZE` is set. A test that must catch a mutant has to catch it at both sizes.
#[must_use]
pub fn size<T>(short: T, full: T) -> T {
    if std::env::var_os("DKC_FULL_SIZE").is_some() { full } else { short }
}
