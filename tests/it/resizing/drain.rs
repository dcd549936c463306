//! `dkc node drain` on a cluster of real processes.

use std::process::Stdio;

use crate::harness::cluster::{Cluster, Setup};
use crate::harness::server::{TEST_TIMEOUT, bare_command_of, dkc};

#[test]
fn of_three_drains_at_once_one_succeeds_and_its_node_leads_nothing() {
    let cluster = Cluster::start(Setup::default());
    cluster.client(TEST_TIMEOUT).increment(b"key", 1).expect("it counts");
    cluster.await_agreement();
    let drain = |number: usize| {
        let mut command = bare_command_of(dkc());
        command.args(["--endpoints", &cluster.endpoints().join(","), "--timeout", &TEST_TIMEOUT.as_secs().to_string()]);
        command.args(["node", "drain", &(number + 1).to_string(), "--for", "1h"]);
        command.env("DKC_OPERATOR_KEY", cluster.operator_key().to_string());
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("dkc runs")
    };
    let outputs = [0, 1, 2].map(drain).map(|child| child.wait_with_output().expect("it ends"));
    let (drained, refused): (Vec<usize>, Vec<usize>) = (0..3).partition(|number| outputs[*number].status.success());
    assert_eq!(drained.len(), 1, "{outputs:?}");
    assert_eq!(cluster.led_by(drained[0]), []);
    for number in refused {
        let said = String::from_utf8_lossy(&outputs[number].stderr);
        // 5 if an attempt was lost while the controller moved away from the drained node.
        assert!(matches!(outputs[number].status.code(), Some(4 | 5)) && said.contains("is not safe to stop"), "{said}");
    }
}
