//! The damaged files of a store, from their discovery until their repair, and what operators are told about them.

use super::{ScrubFile, ScrubNotice, ScrubStatus};
use crate::store::meta::cluster_view::ClusterView;
use dkc_types::warning::{Warning, WarningKind};

/// How many files a warning names.
const NAMED_FILES_MAX: usize = 3;

/// The results of scrubbing in a store.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    passes: u64,
    damaged_files: u64,
    unrepaired: Vec<ScrubFile>,
    /// Files that were repaired since the last pass without damage.
    repaired: Vec<ScrubFile>,
    /// Whether the current pass has found damage.
    is_pass_damaged: bool,
}

impl Findings {
    /// The counters for metrics.
    pub(crate) fn status(&self) -> ScrubStatus {
        let Findings { passes, damaged_files, ref unrepaired, .. } = *self;
        ScrubStatus { passes, damaged_files, unrepaired_files: unrepaired.len() as u64 }
    }

    /// The files whose repair is under way.
    pub(super) fn unrepaired(&self) -> &[ScrubFile] {
        &self.unrepaired
    }

    /// All files were read. A pass without damage ends the warning.
    pub(super) fn end_pass(&mut self) {
        self.passes += 1;
        if !std::mem::take(&mut self.is_pass_damaged) && self.unrepaired.is_empty() {
            self.repaired.clear();
        }
    }

    /// Notes a damaged file. Returns `None` if its repair is under way already.
    pub(super) fn begin_repair(
        &mut self,
        cluster: &ClusterView,
        file: &ScrubFile,
        what: String,
    ) -> Option<ScrubNotice> {
        if self.unrepaired.contains(file) {
            return None;
        }
        self.damaged_files += 1;
        self.is_pass_damaged = true;
        self.unrepaired.push(file.clone());
        Some(ScrubNotice::Damaged { file: file.clone(), what, advice: advice_during_repair(cluster) })
    }

    /// Notes an intact file. Returns `None` unless it was damaged.
    pub(super) fn end_repair(&mut self, cluster: &ClusterView, file: &ScrubFile) -> Option<ScrubNotice> {
        let position = self.unrepaired.iter().position(|one| one == file)?;
        self.unrepaired.remove(position);
        self.repaired.retain(|one| one != file);
        self.repaired.insert(0, file.clone());
        // One more than is named shows that there are more.
        self.repaired.truncate(NAMED_FILES_MAX + 1);
        Some(ScrubNotice::Repaired { file: file.clone(), advice: advice_after_repair(cluster) })
    }

    /// A warning while files are damaged. It stays after their repair until a whole pass has found no damage, because
    /// the disk may be failing.
    pub(crate) fn warning(&self, cluster: &ClusterView) -> Option<Warning> {
        let name = |file: &ScrubFile| match file {
            ScrubFile::Other(name) => name.clone(),
            own => format!("{own} of store {}", cluster.here.store),
        };
        let names = |files: &[ScrubFile]| {
            let named: Vec<String> = files.iter().take(NAMED_FILES_MAX).map(name).collect();
            named.join(", ") + if files.len() > NAMED_FILES_MAX { " and more" } else { "" }
        };
        let text = match (&self.unrepaired[..], &self.repaired[..]) {
            ([], []) => return None,
            ([], files) => format!("damage in {} was repaired: {}", names(files), advice_after_repair(cluster)),
            (files, _) => format!("damage in {} is not repaired yet: {}", names(files), advice_during_repair(cluster)),
        };
        Some(Warning { kind: WarningKind::DamagedFile, text })
    }
}

fn advice_during_repair(cluster: &ClusterView) -> String {
    let remedy = match cluster.is_single_server() {
        true => "run `dkc backup` now; if the server does not start again, run `dkc-server salvage`",
        false => "stop the node and run `dkc-server rebuild`",
    };
    format!(
        "keep the server running while it repairs this from memory. If that does not end, free disk space, or {remedy}"
    )
}

fn advice_after_repair(cluster: &ClusterView) -> &'static str {
    match cluster.is_single_server() {
        true => "nothing was lost, but check the disk, and run `dkc backup`",
        false => "nothing was lost, but check the disk; `dkc node decommission` moves the replicas off it",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::tests::fixtures::view_of;

    #[test]
    fn damage_counts_once_and_its_warning_stays_until_a_clean_pass() {
        let (cluster, mut findings, file) = (view_of(1), Findings::default(), ScrubFile::Other("a".into()));
        assert_eq!([(); 2].map(|()| findings.begin_repair(&cluster, &file, String::new()).is_some()), [true, false]);
        assert_eq!(findings.status(), ScrubStatus { passes: 0, damaged_files: 1, unrepaired_files: 1 });
        assert_eq!([(); 2].map(|()| findings.end_repair(&cluster, &file).is_some()), [true, false]);
        findings.end_pass();
        assert!(findings.warning(&cluster).unwrap().text.starts_with("damage in a was repaired"));
        findings.end_pass();
        assert!(findings.warning(&cluster).is_none());
    }

    #[test]
    fn a_warning_names_a_few_files_and_the_remedy_that_fits_the_cluster() {
        let mut findings = Findings::default();
        for name in ["a", "b", "c", "d"] {
            findings.begin_repair(&view_of(1), &ScrubFile::Other(name.into()), String::new());
        }
        for (nodes, remedy) in [(1, "salvage`"), (3, "rebuild`")] {
            let text = findings.warning(&view_of(nodes)).unwrap().text;
            assert!(text.starts_with("damage in a, b, c and more is not repaired") && text.ends_with(remedy), "{text}");
        }
    }
}
