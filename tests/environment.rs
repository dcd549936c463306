//! Prepares the environment of a test binary: removes the settings of the programs, and chooses the test threads.
//!
//! A user's shell may export variables such as `DKC_CREDENTIALS`. They would reach each program that a test starts,
//! also through a shell or another program, and each command line that a test parses. Every crate with tests includes
//! this file; `tests/tidy` checks that. The variables of the tests themselves stay, such as `DKC_NO_SKIPS`.

#![allow(clippy::disallowed_methods, reason = "it changes the environment of tests")]

/// What `dkc`, `dkc-bench` and the client libraries read.
const CLIENT_VARIABLES: [&str; 5] =
    ["DKC_CREDENTIALS", "DKC_ENDPOINTS", "DKC_OPERATOR_KEY", "DKC_OUTPUT", "DKC_TIMEOUT"];
/// It is generated from the server's flags, and each flag has a variable.
const SERVER_SETTINGS: &str = include_str!("../docs/reference/settings.md");
/// The tests run with the disk back end that this setting names.
const KEPT_SETTING: &str = "DKC_IO";
/// Many tests wait for real processes, so a thread for each core would leave a small machine half idle.
const TEST_THREADS_MIN: usize = 4;

/// The C library calls the functions in this section before `main`.
#[used]
#[unsafe(link_section = ".init_array")]
static BEFORE_MAIN: extern "C" fn() = prepare;

extern "C" fn prepare() {
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_removed)) {
        // SAFETY: before `main` there is no other thread that could read the environment.
        unsafe { std::env::remove_var(name) };
    }

    let has_few_cores = std::thread::available_parallelism().is_ok_and(|cores| cores.get() < TEST_THREADS_MIN);
    if has_few_cores && std::env::var_os("RUST_TEST_THREADS").is_none() {
        // SAFETY: as above.
        unsafe { std::env::set_var("RUST_TEST_THREADS", TEST_THREADS_MIN.to_string()) };
    }
}

/// Whether tests run without this variable.
pub(crate) fn is_removed(variable: &str) -> bool {
    let Some(setting) = variable.strip_prefix("DKC_").filter(|_| variable != KEPT_SETTING) else { return false };
    let flag = setting.trim_start_matches("DEFAULT_").to_lowercase().replace('_', "-");
    let mut flags = SERVER_SETTINGS.lines().filter_map(|row| row.strip_prefix("| `--")?.split([' ', '=', '`']).next());
    CLIENT_VARIABLES.contains(&variable) || flags.any(|known| known == flag)
}
