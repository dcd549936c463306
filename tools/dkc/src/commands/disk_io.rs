//! The line of `dkc status` about the nodes' disk back ends.

use dkc::types::disk_io::DiskIo;
use dkc::types::ids::NodeNumber;
use std::collections::BTreeMap;

/// Describes the back ends of the reachable nodes. `None` if no node tells its back end.
pub(super) fn describe(nodes: impl Iterator<Item = (NodeNumber, Option<DiskIo>)>) -> Option<String> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for (number, disk_io) in nodes {
        groups.entry(disk_io).or_default().push(number.to_string());
    }
    let describe_group = |(disk_io, numbers): (&Option<DiskIo>, &Vec<String>)| {
        disk_io.map(|disk_io| match &numbers[..] {
            _ if groups.len() == 1 => disk_io.to_string(),
            [number] => format!("{disk_io} on node {number}"),
            _ => format!("{disk_io} on nodes {}", numbers.join(", ")),
        })
    };
    let parts: Vec<_> = groups.iter().filter_map(describe_group).collect();
    (!parts.is_empty()).then(|| parts.join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_named_only_if_their_back_ends_differ() {
        let line = |nodes: [Option<DiskIo>; 3]| describe((1..).map(NodeNumber).zip(nodes));
        let (uring, threads) = (Some(DiskIo::Uring), Some(DiskIo::Threads));
        assert_eq!(line([None; 3]), None);
        assert_eq!(line([threads; 3]).as_deref(), Some("threads"));
        assert_eq!(line([uring, threads, uring]).as_deref(), Some("io_uring on nodes 1, 3; threads on node 2"));
        assert_eq!(line([None, threads, None]).as_deref(), Some("threads on node 2"));
    }
}
