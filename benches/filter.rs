//! Cargo passes the filter of `cargo bench FILTER` and `cargo test FILTER` to every benchmark.

/// Whether the first argument is a filter that matches none of these names. If so, it prints that. A number is a size.
pub(crate) fn matches_nothing(names: &[&str]) -> bool {
    let Some(filter) = std::env::args().skip(1).find(|word| !word.starts_with('-')) else { return false };
    if filter.parse::<u64>().is_ok() || names.iter().any(|name| name.contains(filter.as_str())) {
        return false;
    }
    println!("nothing to run for {filter:?}");
    true
}
