//! The simulator notices bugs in expiry.

use crate::{Sabotage, World, run};
use dkc_testkit::mutant;

/// Bugs that a single node can show.
const OF_ONE_NODE: [&str; 11] = [
    "due-keys-are-incremented",
    "namespaces-keep-due-keys",
    "replicas-expire-by-their-clocks",
    "entry-time-never-goes-back",
    "reads-hide-due-keys",
    "top-lists-due-keys",
    "sweeps-delete",
    "block-bounds-not-lowered",
    "deadlines-not-saved",
    "cases-not-in-the-digest",
    "set-not-reported",
];
const RUNS_MAX: usize = 500;

#[test]
#[ignore = "runs hundreds of worlds"]
fn worlds_of_one_node_notice_bugs_in_expiry_at_full_size() {
    for name in OF_ONE_NODE {
        let seeds = (0..).step_by(4).filter(|seed| World::new(*seed, Sabotage::None, None).has_deadlines());
        let violation = |seed| (0, run(seed).err().map(|found| found.what));
        let search = mutant::search(mutant::caught_here(name), seeds.take(RUNS_MAX), violation);
        println!("{name}: {} runs, {:?}", search.runs, search.found);
        assert!(search.found.is_some(), "{name} is not noticed");
    }
}
