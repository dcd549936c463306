//! The switch with which tests inject known bugs, called mutants, to show that their checks can fail.
//!
//! `mutant!("name")` is the condition under which the code misbehaves. Without the feature `enabled` it is always
//! false, and the compiler removes it. The macro reads [`ENABLED`], so one feature decides for all crates.
//!
//! Nearly every crate depends on `dkc-mutant`, so it may not have dependencies or list any bug. The list is in `tests/kit/mutant`.

use std::cell::Cell;
use std::mem::DropGuard;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

/// Whether the bugs are compiled in.
pub const ENABLED: bool = cfg!(feature = "enabled");

/// Whether a named bug is active; constantly false without the feature `enabled`.
#[macro_export]
macro_rules! mutant {
    ($name:literal) => {
        $crate::ENABLED && $crate::is_active($name)
    };
}

std::thread_local! {
    static ACTIVE: Cell<Option<&'static str>> = const { Cell::new(None) };
}

/// Whether any thread has ever had a bug. The compiler does not always inline the access to a thread-local, which
/// would then change the instruction counts of benchmarks by a percent.
static WAS_ANY_ACTIVE: AtomicBool = AtomicBool::new(false);

/// Whether a bug is active on this thread.
#[inline(always)]
#[must_use]
pub fn is_active(name: &str) -> bool {
    #[cold]
    #[inline(never)]
    fn is_active_here(name: &str) -> bool {
        ACTIVE.get() == Some(name)
    }
    WAS_ANY_ACTIVE.load(Relaxed) && is_active_here(name)
}

/// Whether any bug is active on this thread. An assertion may then leave the finding to the simulator's checks.
#[must_use]
pub fn is_any_active() -> bool {
    ACTIVE.get().is_some()
}

/// Runs a function with a bug injected on this thread. Without the feature `enabled` the bug has no effect.
pub fn with<T>(name: &'static str, run: impl FnOnce() -> T) -> T {
    WAS_ANY_ACTIVE.store(true, Relaxed);
    let _restored = DropGuard::new(ACTIVE.replace(Some(name)), |previous| ACTIVE.set(previous));
    run()
}
