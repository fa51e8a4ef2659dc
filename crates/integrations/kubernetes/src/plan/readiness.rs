//! Decides when a pod that has started is ready. A rollout then goes on to stop the next node.

use types::CsId;
use wire::jobs::Job;
use wire::status::{ClusterReport, CsState};

/// Returns what the node with the chunk servers `own` is waiting for.
pub fn obstacle(report: &ClusterReport, own: &[CsId]) -> Option<&'static str> {
    let (own, others): (Vec<_>, Vec<_>) = report.cs.iter().partition(|server| own.contains(&server.id));
    let running = Vec::from_iter(own.iter().filter(|server| server.alive && server.state != CsState::Failed));
    if running.is_empty() {
        return Some("waiting for a chunk server on this node");
    } else if running.iter().any(|server| server.unclean > 0) {
        return Some("waiting until this node's replicas have been verified");
    } else if report.healthy == report.chunks {
        return None;
    } else if running.len() < own.len() {
        return Some("waiting until the data of this node's failed disk has been re-replicated; see `pstorage status`");
    }
    // Replicas that no running server can take are no reason to wait.
    let repair = report.jobs.iter().find(|job| job.job == Job::Replicate);
    let has_other_cause = others.iter().any(|server| !server.alive) || repair.is_some_and(|job| job.stuck > 0);
    let is_idle = report.joining == 0 && repair.is_none_or(|job| job.copies <= job.stuck);
    (!has_other_cause || !is_idle).then_some("waiting for the replicas to catch up; see `pstorage jobs`")
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::status::CsReport;

    fn is_ready(change: impl Fn(&mut ClusterReport)) -> bool {
        let cs = (0..4).map(|id| CsReport { id: CsId(id), alive: true, ..CsReport::default() }).collect();
        let mut report = ClusterReport { cs, chunks: 9, healthy: 9, ..ClusterReport::default() };
        change(&mut report);
        obstacle(&report, &[CsId(0), CsId(1)]).is_none()
    }

    #[test]
    fn a_pod_waits_for_its_own_replicas_but_not_for_other_nodes() {
        assert!(is_ready(|_| ()));
        assert!(!is_ready(|r| r.healthy = 8));
        assert!(!is_ready(|r| r.cs[0].unclean = 1));
        assert!(!is_ready(|r| (r.cs[0].alive, r.cs[1].alive) = (false, false)));
        assert!(is_ready(|r| r.cs[0].alive = false), "the dead disk's data has been re-replicated");
        assert!(!is_ready(|r| (r.cs[0].alive, r.cs[3].alive, r.healthy) = (false, false, 8)));
        assert!(is_ready(|r| (r.cs[3].alive, r.healthy) = (false, 0)));
        assert!(!is_ready(|r| (r.cs[3].alive, r.healthy, r.joining) = (false, 0, 1)));
    }
}
