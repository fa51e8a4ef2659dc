//! Turns the warnings of `status` into the causes that notifications report.

use crate::pods::Platform;
use crate::verdict::Availability;
use crate::{Verdict, Warning};
use notification::{Cause, Finding, Level, Status};
use session::monitor::Snapshot;
use session::quorum::NoQuorum;
use warning_codes::{Severity, WarningCode};

/// `status` shows the first code instead of the second, which is therefore not resolved.
const REPLACES: [(WarningCode, WarningCode); 8] = [
    (WarningCode::BackupOverdue, WarningCode::BackupSchedule),
    (WarningCode::MirrorOverdue, WarningCode::MirrorFailing),
    (WarningCode::MirrorConflict, WarningCode::MirrorFailing),
    (WarningCode::MirrorConflict, WarningCode::MirrorOverdue),
    (WarningCode::Full, WarningCode::SpaceLow),
    (WarningCode::TooFewCs, WarningCode::SpaceLow),
    (WarningCode::TooFewCs, WarningCode::Full),
    (WarningCode::CsUnreachable, WarningCode::CsSlow),
];

/// `host` is the one that observes the cluster.
pub fn of_cluster(snapshot: &Snapshot, verdict: &Verdict, host: &str) -> Status {
    let own = crate::hosts::hosts_of(snapshot).into_iter().find(|other| other.name == host);
    Status::Known {
        findings: findings(verdict),
        is_complete: snapshot.volumes.is_some() && snapshot.backup_schedules.is_some() && snapshot.mirrors.is_some(),
        own_server: own.and_then(|own| own.mds.first().map(|server| server.id)),
    }
}

/// An outage is one cause, although its warnings change as servers come and go. The host may only be cut off from the others.
pub fn of_outage(outage: &NoQuorum, host: &str, platform: Platform) -> Status {
    let message = format!("host {host} reaches no metadata leader ({}), so its operations wait", outage.cause());
    let advice = match platform {
        Platform::Host => outage.steps().first().map(|step| step.text.clone()),
        Platform::Pod => Verdict::of_outage(outage).on(platform).warnings.first().map(Warning::message),
    };
    let advice = advice.map(|text| format!("Next step: {text}"));
    Status::Outage {
        cause: Cause::new(WarningCode::NoQuorum.name(), host, Level::Critical, &message, advice.as_deref()),
        responding: outage.members.iter().filter(|member| member.alive).filter_map(|member| member.id).collect(),
    }
}

fn findings(verdict: &Verdict) -> Vec<Finding> {
    let is_unavailable = verdict.available != Availability::Yes;
    let is_critical = |warning: &Warning| match warning.code.severity() {
        Severity::Critical => true,
        Severity::CriticalIfUnavailable => is_unavailable,
        Severity::Warning | Severity::Notice => false,
    };
    let mut all = Vec::new();
    for (index, warning) in
        verdict.warnings.iter().enumerate().filter(|(_, warning)| warning.code.severity() != Severity::Notice)
    {
        let mut consequences = verdict.warnings.iter().filter(|other| other.cause == Some(index));
        let level =
            if is_critical(warning) || consequences.any(is_critical) { Level::Critical } else { Level::Warning };
        for (subject, message) in warning.subjects() {
            let cause = |code: WarningCode| Cause::new(code.name(), subject, level, message, warning.remedy());
            all.push(Finding { cause: cause(warning.code), is_consequence: warning.cause.is_some() });
            let replaced = REPLACES.iter().filter(|(code, _)| *code == warning.code);
            all.extend(replaced.map(|(_, code)| Finding { cause: cause(*code), is_consequence: true }));
        }
    }
    // No warning states these, and the warnings that lead to them may all have been announced before.
    let effects = [
        (!verdict.safe.is_yes(), "unsafe", format!("data is lost or at risk. Safe: {}", verdict.safe)),
        (is_unavailable, "unavailable", format!("data is unavailable. Available: {}", verdict.available)),
    ];
    for (_, code, message) in effects.into_iter().filter(|(applies, ..)| *applies) {
        all.push(Finding { cause: Cause::new(code, "", Level::Critical, &message, None), is_consequence: false });
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verdict::Answer;
    use types::CsId;
    use wire::status::{ClusterReport, CsReport};

    fn announced(verdict: &Verdict) -> Vec<String> {
        let causes =
            findings(verdict).into_iter().filter(|finding| !finding.is_consequence).map(|finding| finding.cause);
        causes.map(|Cause { id, level, .. }| format!("{} {} {}", level.name(), id.code, id.subject)).collect()
    }

    #[test]
    fn an_earlier_loss_does_not_hide_blocked_writes() {
        let mut verdict = Verdict::healthy();
        (verdict.safe.answer, verdict.healthy) = (Answer::No, false);
        assert_eq!(announced(&verdict), ["critical unsafe "]);
        verdict.limit("writes to 7 chunks are blocked");
        assert_eq!(announced(&verdict), ["critical unsafe ", "critical unavailable "]);
    }

    #[test]
    fn each_server_is_a_cause_and_blocked_writes_make_it_critical() {
        let with = |down: u32, blocked| {
            let server = |n| CsReport {
                id: CsId(n),
                alive: n > down,
                host: "h".into(),
                free: 9,
                capacity: 9,
                ..CsReport::default()
            };
            let report = ClusterReport {
                current: true,
                norm: 3,
                min: 2,
                blocked,
                cs: (1..=5).map(server).collect(),
                ..Default::default()
            };
            announced(&crate::status::evaluate("c", &Snapshot { report: Box::new(report), ..Snapshot::default() }))
        };
        assert_eq!(with(1, 0), ["warning cs-unreachable 1"]);
        assert_eq!(with(2, 7), ["critical cs-unreachable 1", "critical cs-unreachable 2", "critical unavailable "]);
    }

    #[test]
    fn a_failing_schedule_is_not_resolved_by_becoming_overdue() {
        let mut verdict = Verdict::healthy();
        verdict.warn(Warning::new(WarningCode::BackupOverdue, "late").with_subject("daily"));
        assert_eq!(announced(&verdict), ["critical backup-overdue daily"]);
        let kept = findings(&verdict).pop().unwrap().cause.id;
        assert_eq!((&*kept.code, &*kept.subject), ("backup-schedule", "daily"));
    }
}
