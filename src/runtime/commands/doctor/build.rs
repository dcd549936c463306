//! How this program was built.

use std::hint::black_box;

use super::finding::Finding;

pub(super) fn of_this_program() -> Finding {
    // A profile only fits the code that made it, so the compiler must not remove a branch for the value.
    describe(black_box(crate::types::PGO_STEP), cfg!(debug_assertions))
}

fn describe(pgo_step: Option<&str>, is_debug: bool) -> Finding {
    let version = env!("CARGO_PKG_VERSION");
    let slow = |kind| Finding::Warning(format!("{version}, {kind}, which is slow; use `cargo xtask package`"));
    match pgo_step {
        _ if is_debug => slow("a debug build"),
        Some("generate") => slow("instrumented for training"),
        Some("use") => Finding::Passed(format!("{version}, optimized with a profile (PGO)")),
        _ => Finding::Passed(format!("{version}, optimized without a profile; `cargo xtask package` uses one (PGO)")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_final_build_of_a_package_claims_a_profile_and_slow_builds_warn() {
        let has_profile = |finding| matches!(finding, Finding::Passed(text) if text.contains("with a profile"));
        assert!(has_profile(describe(Some("use"), false)));
        assert!(matches!(describe(None, false), Finding::Passed(text) if text.contains("without a profile")));
        for (pgo_step, is_debug) in [(Some("generate"), false), (Some("use"), true), (None, true)] {
            assert!(matches!(describe(pgo_step, is_debug), Finding::Warning(_)), "{pgo_step:?}");
        }
    }
}
