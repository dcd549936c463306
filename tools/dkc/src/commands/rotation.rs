//! The lines of `dkc status` about the cluster's secret, which differs between nodes only during a rotation.

use dkc::client::blocking::NodeReport;
use dkc::client::blocking::health::is_rotation_unfinished;
use std::collections::BTreeMap;
use std::io::{self, Write};

/// The fingerprints of the secrets that the reachable nodes have.
pub(super) struct Rotation<'a> {
    /// For each list of fingerprints, the nodes that have it. A node signs with the first of its list.
    nodes: BTreeMap<&'a [String], Vec<String>>,
    is_unfinished: bool,
}

impl<'a> Rotation<'a> {
    pub(super) fn of(reports: &'a [NodeReport]) -> Rotation<'a> {
        let mut nodes: BTreeMap<&[String], Vec<String>> = BTreeMap::new();
        for report in reports {
            let store = report.status.as_ref().ok().and_then(|status| status.stores.first());
            if let Some(store) = store.filter(|store| !store.secret_fingerprints.is_empty()) {
                nodes.entry(&store.secret_fingerprints).or_default().push(format!("node {}", report.number));
            }
        }
        Rotation { nodes, is_unfinished: is_rotation_unfinished(reports) }
    }

    pub(super) fn write(&self, out: &mut impl Write) -> io::Result<()> {
        if !self.is_unfinished {
            let only = self.nodes.keys().copied().flatten().next();
            return only.map_or(Ok(()), |only| writeln!(out, "secret     fingerprint {}", only));
        }
        writeln!(
            out,
            "ROTATION NOT FINISHED: `dkc-server secret` has the steps add, use and prune; finish each on all nodes"
        )?;
        for (fingerprints, nodes) in &self.nodes {
            writeln!(out, "  {}: signs with {}", nodes.join(", "), fingerprints.join(", also accepts "))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dkc::types::ids::{NodeId, NodeNumber};
    use dkc::types::status::StoreStatus;
    use dkc::wire::client::Status;

    /// Each letter is the fingerprint of a secret.
    fn status(nodes: [&str; 2]) -> (bool, String) {
        let report = |(number, secrets): (u32, &str)| {
            let secret_fingerprints = secrets.chars().map(String::from).collect();
            let stores = vec![StoreStatus { secret_fingerprints, ..StoreStatus::default() }];
            let status = Ok(Status { stores, ..Status::default() });
            NodeReport { number: NodeNumber(number), node: NodeId(1), address: String::new(), status }
        };
        let (reports, mut text): (Vec<_>, _) = ((1..).zip(nodes).map(report).collect(), Vec::new());
        let rotation = Rotation::of(&reports);
        rotation.write(&mut text).expect("a Vec takes everything");
        (rotation.is_unfinished, String::from_utf8(text).expect("text"))
    }

    #[test]
    fn a_rotation_is_unfinished_until_there_is_one_secret() {
        assert_eq!(status(["", ""]), (false, String::new()));
        assert_eq!(status(["a", ""]), (false, "secret     fingerprint a\n".into()));
        for nodes in [["ab", "a"], ["ab", "ab"], ["ba", "ba"], ["b", "ba"], ["a", "b"]] {
            assert!(status(nodes).0, "{nodes:?}");
        }
        assert!(status(["b", "ba"]).1.ends_with("  node 1: signs with b\n  node 2: signs with b, also accepts a\n"));
    }
}
