//! The health checks: whether a server should be left running (`/livez`), whether all its replicas are well
//! (`/readyz`), and whether it should get requests (`/readyz?balancer`).

use super::http::Response;
use crate::runtime::reactor::lifecycle::Phase;
use crate::runtime::reactor::metrics::StoreReport;
use crate::types::limits::{LOG_STALL_MICROS_MAX, READY_LEADER_CONTACT_MICROS_MAX};
use crate::types::status::{ShardStatus, StoreStatus};
use crate::types::warning::WarningKind;

/// The checks that were made, each with what it found wrong.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct HealthChecks(Vec<(String, Result<(), String>)>);

impl HealthChecks {
    fn add(&mut self, what: String, wrong: Option<String>) {
        self.0.push((what, wrong.map_or(Ok(()), Err)));
    }

    /// Everything that is wrong, in one line.
    pub(super) fn wrong(&self) -> Option<String> {
        let wrong = self.0.iter().filter_map(|(what, result)| Some(format!("{what}: {}", result.as_ref().err()?)));
        Some(wrong.collect::<Vec<_>>().join("; ")).filter(|wrong| !wrong.is_empty())
    }

    /// The status of [`HealthChecks::response`], without any check.
    pub(super) fn bare_response(&self) -> Response {
        self.verdict(String::new())
    }

    /// Status 200 if all checks have passed, else 503. Lists the checks that have passed only if `is_verbose`.
    pub(super) fn response(&self, is_verbose: bool) -> Response {
        let mut text = String::new();
        for (what, result) in &self.0 {
            match result {
                Ok(()) if is_verbose => text.push_str(&format!("[+] {what}\n")),
                Ok(()) => {}
                Err(wrong) => text.push_str(&format!("[-] {what}: {wrong}\n")),
            }
        }
        self.verdict(text)
    }

    fn verdict(&self, mut text: String) -> Response {
        let is_well = self.0.iter().all(|(_, result)| result.is_ok());
        text.push_str(if is_well { "ok\n" } else { "failed\n" });
        Response::text(if is_well { 200 } else { 503 }, text)
    }
}

/// Liveness: whether all stores answer. A starting server is alive however long it takes, because a restart would only
/// make it begin again.
pub(super) fn live(phase: Phase, reports: &[Option<StoreReport>]) -> HealthChecks {
    let mut findings = HealthChecks::default();
    if phase == Phase::Serving {
        stores(reports, &mut findings).for_each(drop);
    }
    findings
}

/// The check that the server neither starts nor stops.
fn check_phase(phase: Phase) -> HealthChecks {
    let mut findings = HealthChecks::default();
    let wrong = match phase {
        Phase::CreatingLogs | Phase::Starting => Some("the server is starting"),
        Phase::Serving => None,
        Phase::Draining | Phase::Stopped => Some("the server is stopping"),
    };
    findings.add("phase".into(), wrong.map(str::to_owned));
    findings
}

/// For load balancers: whether clients can use this node. A lost shard does not count, because no other node could
/// serve it either. Nor does a stalled log or a lagging replica: the node then serves through the other replicas.
pub(super) fn serving(phase: Phase, reports: &[Option<StoreReport>]) -> HealthChecks {
    let mut findings = check_phase(phase);
    if phase == Phase::Serving {
        stores(reports, &mut findings).for_each(drop);
        let is_cut_off = !reports.iter().flatten().any(|report| report.reaches_leader);
        findings.add("cluster".into(), is_cut_off.then(|| "no store reaches a leader".to_owned()));
    }
    findings
}

/// Readiness: whether the server can serve all requests in time.
pub(super) fn ready(phase: Phase, reports: &[Option<StoreReport>]) -> HealthChecks {
    let mut findings = check_phase(phase);
    if phase != Phase::Serving {
        return findings;
    }

    let stores: Vec<&StoreStatus> = stores(reports, &mut findings).collect();
    let mut warnings = stores.iter().flat_map(|status| &status.warnings);
    if let Some(copy) = warnings.find(|warning| warning.kind == WarningKind::UnconfirmedCopy) {
        // All other checks fail for this reason.
        findings.add("node".into(), Some(copy.text.clone()));
        return findings;
    }
    for status in stores {
        let store = status.store;
        let stalled = status.log_waits_micros > LOG_STALL_MICROS_MAX;
        let wrong = stalled.then(|| format!("a write has been pending for {} ms", status.log_waits_micros / 1_000));
        // A store with a full disk still serves reads, and increments of shards that others lead. To send it no more
        // requests would only load the other nodes.
        let full = if status.disk_full { " (disk full)" } else { "" };
        findings.add(format!("log of store {store}{full}"), wrong);

        // Learners are not checked: a node that receives them serves through the other replicas.
        let voters = || status.shards.iter().filter(|shard| shard.role != "learner");
        let shards_where = |is_wrong: fn(&ShardStatus) -> bool| {
            let wrong = voters().filter(|shard| is_wrong(shard)).map(|shard| shard.shard.to_string());
            Some(wrong.collect::<Vec<_>>().join(", ")).filter(|shards| !shards.is_empty())
        };

        // An election takes a fraction of this time.
        let wrong = shards_where(|shard| shard.word_micros > READY_LEADER_CONTACT_MICROS_MAX)
            .map(|shards| format!("no contact with the leader of shards {shards}"));
        findings.add(format!("leaders of store {store}"), wrong);

        // If the next node were stopped now, a shard might be left without a quorum that has all entries.
        let wrong = shards_where(|shard| !shard.in_step).map(|shards| format!("still catching up: {shards}"));
        findings.add(format!("shards of store {store}"), wrong);
    }
    findings
}

/// The status of each store that answers. Adds a check for each store.
fn stores<'a>(
    reports: &'a [Option<StoreReport>],
    findings: &mut HealthChecks,
) -> impl Iterator<Item = &'a StoreStatus> + use<'a> {
    for (number, report) in reports.iter().enumerate() {
        findings.add(format!("store {number}"), report.is_none().then(|| "it does not respond".to_owned()));
    }
    reports.iter().flatten().map(|report| &report.status)
}

#[cfg(test)]
mod tests {
    use crate::runtime::admin::health::*;
    use crate::types::location::StoreLocation;

    fn report(change: impl Fn(&mut StoreStatus)) -> Option<StoreReport> {
        let shard = ShardStatus { leader: Some(StoreLocation::default()), in_step: true, ..ShardStatus::default() };
        let mut status = StoreStatus { shards: vec![shard], ..StoreStatus::default() };
        change(&mut status);
        Some(StoreReport { status, ..StoreReport::default() })
    }

    #[test]
    fn a_server_is_ready_when_it_can_serve_everything() {
        let code = |phase, report| ready(phase, &[report]).response(false).code;
        assert_eq!(code(Phase::Serving, report(|_| {})), 200);
        assert_eq!(code(Phase::Starting, None), 503);
        assert_eq!(code(Phase::Draining, report(|_| {})), 503);
        assert_eq!(code(Phase::Serving, None), 503);
        assert_eq!(code(Phase::Serving, report(|status| status.disk_full = true)), 200);
        assert_eq!(code(Phase::Serving, report(|status| status.log_waits_micros = 1 << 40)), 503);
        assert_eq!(code(Phase::Serving, report(|status| status.shards[0].leader = None)), 200, "it votes");
        assert_eq!(code(Phase::Serving, report(|status| status.shards[0].word_micros = 1 << 40)), 503);
        assert_eq!(code(Phase::Serving, report(|status| status.shards[0].in_step = false)), 503);
        let learner = |shard: &mut ShardStatus| {
            (shard.role, shard.in_step, shard.word_micros) = ("learner".into(), false, 1 << 40);
        };
        assert_eq!(code(Phase::Serving, report(|status| learner(&mut status.shards[0]))), 200, "others have its shard");
    }

    #[test]
    fn a_load_balancer_drops_a_node_that_starts_stops_hangs_or_is_cut_off() {
        let code = |phase, reports: [_; 2]| serving(phase, &reports).response(false).code;
        let lost_shard = report(|status| (status.shards[0].word_micros, status.shards[0].in_step) = (1 << 40, false));
        let store = |reaches_leader| lost_shard.clone().map(|report| StoreReport { reaches_leader, ..report });
        assert_eq!(code(Phase::Serving, [store(true), store(true)]), 200);
        assert_eq!(code(Phase::Serving, [store(false), store(true)]), 200);
        assert_eq!(code(Phase::Serving, [store(false), store(false)]), 503);
        assert_eq!(code(Phase::Serving, [store(true), None]), 503);
        for phase in [Phase::CreatingLogs, Phase::Starting, Phase::Draining, Phase::Stopped] {
            assert_eq!(code(phase, [store(true), store(true)]), 503);
        }
    }

    #[test]
    fn a_server_is_alive_while_its_stores_answer() {
        let live = |phase, report| live(phase, &[report]).response(true);
        assert_eq!(live(Phase::Starting, None).code, 200, "it may take long");
        assert_eq!(live(Phase::Serving, report(|status| status.disk_full = true)).code, 200, "a restart frees nothing");
        let dead = live(Phase::Serving, None);
        assert_eq!((dead.code, &dead.body[..]), (503, "[-] store 0: it does not respond\nfailed\n"));
    }
}
