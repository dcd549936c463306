//! A network namespace for one case, in which the kernel delays or drops packets.

use std::process::{Command, Stdio};

use super::report::Report;

/// This variable is set for the process in the namespace.
const IN_NAMESPACE: &str = "DKC_NETWORK_IN_NAMESPACE";

/// Proof that this process has a network of its own, which it may change.
pub(super) struct Namespace(());

impl Namespace {
    /// `None` in the first process, after a second one has run the whole case.
    pub(super) fn enter(report: &mut Report) -> Option<Namespace> {
        if std::env::var_os(IN_NAMESPACE).is_none() {
            run_in_namespace(report);
            return None;
        }
        let namespace = Namespace(());
        namespace.run("ip link set lo up");
        Some(namespace)
    }

    /// Runs a command whose words are separated by spaces.
    pub(super) fn run(&self, line: &str) {
        let (program, args) = line.split_once(' ').expect("it has arguments");
        let status = Command::new(program).args(args.split(' ')).status();
        assert!(status.is_ok_and(|status| status.success()), "this case needs root and {program}: {line}");
    }
}

/// Runs this case again in a namespace of its own, and prints its figures.
fn run_in_namespace(report: &mut Report) {
    let output = Command::new("unshare")
        .arg("--net")
        .arg(std::env::current_exe().expect("this program has a path"))
        .args(["--ignored", "--nocapture", "--exact", &format!("network::{}", report.case)])
        .env(IN_NAMESPACE, "1")
        .stderr(Stdio::inherit())
        .output()
        .expect("this case needs root and unshare");
    let printed = String::from_utf8_lossy(&output.stdout);
    let figures = printed.lines().skip_while(|line| !line.starts_with("  "));
    figures.take_while(|line| !line.starts_with("  after")).for_each(|line| println!("{line}"));
    report.check("the run in a network namespace", output.status, printed.contains("ok. 1 passed"));
}
