//! Evaluates the leader's metadata status: versions, sizes, lagging servers and disaster recovery.

use crate::advice::Advice;
use crate::servers::format_ids;
use crate::{Answer, Availability, Safety, Step, Verdict, Warning};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use terminal::{escape, units};
use types::NodeId;
use types::plural;
use warning_codes::WarningCode;
use wire::admin::{AffectedFile, FileProblem, MemberStatus, MetadataStatus};
use wire::hello::FEATURE_LEVEL;

/// The share of the memory limit at which `status` starts to warn, in percent.
const MEMORY_WARNING_PERCENT: u64 = 80;
/// The lag, in log entries, beyond which a server is reported. A busy follower lags by less.
const LAG_WARNING: u64 = 16_384;

/// Adds the findings about the metadata to a verdict.
pub(crate) fn evaluate(advice: Advice, s: &MetadataStatus, v: &mut Verdict) {
    let (name, r) = (advice.cluster, &advice.snapshot.report);
    check_memory(name, s, v);
    s.members.iter().filter(|m| r.mds.iter().any(|x| x.id == m.id && x.alive)).for_each(|m| check_member(m, v));
    check_files(advice, s, v);
    check_versions(name, s, v);
    let (held, step) = if !s.servers_ahead.is_empty() {
        let finding = format!(
            "chunk servers {} have seen newer metadata, so a metadata directory was probably restored from a copy",
            format_ids(&s.servers_ahead)
        );
        let remedy = "If newer metadata servers exist, start those instead and restart the chunk servers. Otherwise check the \
                      clock, run `pstorage service mdsd stop` on all hosts, and then `pstorage metadata recover -r DIR` and \
                      `pstorage service mdsd start` on one, where `pstorage service list` shows DIR";
        let warning = Warning::new(WarningCode::MetadataBehind, finding).advise(remedy);
        ("the metadata is older than the data", warning.about_servers(s.servers_ahead.iter().copied()))
    } else if let Some(restore) = s.restore.as_ref().filter(|restore| !restore.is_finished) {
        let ids = format_ids(&restore.awaited);
        let step = match restore.awaited[..] {
            [] => Warning::new(WarningCode::Restoring, "no action needed: the restored metadata is being compared with the chunk servers"),
            _ => Warning::new(WarningCode::Restoring, format!("waiting for chunk servers {ids} to list their replicas"))
                .advise(format!(
                    "Run `pstorage service csd restart` on their hosts, with this release. Only if they are gone for good, give \
                     them up with {}",
                    advice.command(&format!("cs remove --force {}", ids.replace(',', "")))
                ))
                .about_servers(restore.awaited.iter().copied()),
        };
        ("the restore has not finished", step)
    } else {
        return;
    };
    v.safe = Safety::new(Answer::Unknown, held);
    v.available = Availability::No(held.into());
    v.healthy = false;
    v.warn(step);
}

fn check_memory(name: &str, s: &MetadataStatus, v: &mut Verdict) {
    let (used, limit) = (s.usage.memory, s.usage.memory_limit);
    let figures = format!("the metadata uses {} of its limit of {}", units::bytes(used), units::bytes(limit));
    let mib = used.max(limit).div_ceil(1 << 20) * 2;
    let remedy = format!(
        "delete files or, if the hosts have the memory, raise the limit with `pstorage -c {name} config set mds.memory.limit={mib}`"
    );
    if used >= limit {
        v.limit("no files can be created because the metadata is at its memory limit");
        v.warn(Warning::new(WarningCode::MetadataFull, format!("{figures}: {remedy}")));
    } else if used >= limit / 100 * MEMORY_WARNING_PERCENT {
        v.warn(Warning::new(
            WarningCode::MetadataMemory,
            format!("{figures}, at which creating files fails: {remedy}"),
        ));
    }
}

fn check_member(m: &MemberStatus, v: &mut Verdict) {
    let (id, report) = (m.id, &m.report);
    let is_behind = m.needs_snapshot || m.lag.is_some_and(|lag| lag > LAG_WARNING);
    if m.is_stuck {
        v.warn(
            Warning::new(
                WarningCode::MdsBehind,
                format!("metadata server {id} needs a snapshot that is too large for its release: upgrade it"),
            )
            .with_subject(id),
        );
    } else if is_behind {
        v.warn(
            Warning::new(
                WarningCode::MdsBehind,
                format!("metadata server {id} has not caught up ({}): keep the other servers running", lag(m)),
            )
            .with_subject(id),
        );
    }
    if !report.snapshot_error.is_empty() {
        v.warn(Warning::new(WarningCode::SnapshotFailing, format!("the log of metadata server {id} keeps growing: {}. Correct that on its host; the server tries again by itself",
            report.snapshot_error
        )).with_subject(id));
    }
    if !report.backup_error.is_empty() {
        v.warn(Warning::new(WarningCode::BackupFailing, format!("the automatic backup of metadata server {id} failed: {}. Correct that on its host; the server tries again by itself",
            report.backup_error
        )).with_subject(id));
    }
    v.healthy &= !is_behind && report.snapshot_error.is_empty();
}

fn check_files(advice: Advice, s: &MetadataStatus, v: &mut Verdict) {
    let name = advice.cluster;
    let names =
        |problem| s.unreadable.iter().filter(|f| f.problem == problem).map(describe).collect::<Vec<_>>().join(", ");
    let list = format!("`pstorage -c {name} metadata lost` lists all files");
    if s.lost_chunks > 0 {
        v.safe = Safety::new(
            Answer::No,
            format!("{} no usable replica", plural::phrase(s.lost_chunks, "chunk has", "chunks have")),
        );
        v.healthy = false;
        let files = Some(names(FileProblem::Lost))
            .filter(|names| !names.is_empty())
            .map_or(String::new(), |names| format!(" of {names}"));
        v.warn(Warning::new(
            WarningCode::LostChunks,
            format!(
                "reading parts{files} fails; {list}. Bring their servers back if you can. Otherwise `pstorage -c {name} metadata \
             accept-loss --all` continues from the newest replicas that remain, which may lack recent writes. If a chunk has none, \
             restore or delete its file, or fill the gap with `pstorage -c {name} metadata accept-loss --all --zeros`"
            ),
        ).with_step(Step::AcceptLoss));
    } else if let Some(files) = Some(names(FileProblem::Lost)).filter(|files| !files.is_empty()) {
        v.safe = Safety::new(Answer::No, "a restore of the metadata has quarantined files");
        v.healthy = false;
        v.warn(Warning::new(
            WarningCode::Quarantined,
            format!(
                "reading {files} fails, because data was deleted or lost after the restored backup; {list}. \
             Restore or delete the files. For one that was not deleted after that backup, `pstorage -c {name} metadata \
             accept-loss --zeros PATH` accepts the loss instead"
            ),
        ));
    }
    let offline = names(FileProblem::Offline);
    if !offline.is_empty() {
        let remedy = format!("Start the chunk servers that are down; {list}");
        let warning =
            Warning::new(WarningCode::OfflineChunks, format!("reads of {offline} wait for their chunk servers"));
        v.warn(warning.advise(remedy).about_servers(advice.unreadable_servers()));
    }
}

fn check_versions(name: &str, s: &MetadataStatus, v: &mut Verdict) {
    let servers = s.processes.iter().filter(|p| !matches!(p.node, NodeId::Client(_)));
    let releases: BTreeSet<_> = servers.filter_map(|p| p.support).map(|support| support.release).collect();
    if releases.len() > 1 {
        let releases: Vec<String> = releases.iter().map(ToString::to_string).collect();
        v.warn(Warning::new(
            WarningCode::MixedVersions,
            format!("the servers run releases {}; see `pstorage -c {name} upgrade status`", releases.join(" and ")),
        ));
    } else if s.level < FEATURE_LEVEL && s.blockers(FEATURE_LEVEL).next().is_none() {
        v.warn(Warning::new(
            WarningCode::UpgradePending,
            format!(
                "all servers are upgraded: run `pstorage -c {name} upgrade finalize` once you no longer \
             need to roll back"
            ),
        ));
    }
}

/// Names a file by its path, or by its inode number if no path was found.
pub fn describe(file: &AffectedFile) -> String {
    file.path.as_deref().map_or_else(|| format!("inode {}", file.ino), escape::bytes)
}

pub fn file_json(file: &AffectedFile) -> Value {
    let mut object = json!({ "inode": file.ino, "problem": file.problem, "path": null });
    if let Some(path) = &file.path {
        escape::set_json_name(&mut object, "path", path);
    }
    object
}

/// Describes how far a server is behind the leader.
pub fn lag(m: &MemberStatus) -> String {
    match (m.report.receiving.filter(|_| m.needs_snapshot), m.lag) {
        (Some((received, total)), _) => {
            format!("receiving a snapshot, {} %", received.saturating_mul(100) / total.max(1))
        }
        _ if m.needs_snapshot => "needs a snapshot".into(),
        (None, Some(entries)) => plural::count(entries, "entry"),
        (None, None) => "unknown".into(),
    }
}

/// Summarizes the size of the metadata in one line.
pub fn usage(s: &MetadataStatus) -> String {
    let [memory, limit, log] = [s.usage.memory, s.usage.memory_limit, s.usage.log].map(units::bytes);
    format!("feature level {}, {memory} of {limit} memory, log {log}", s.level)
}

pub fn to_json(s: &MetadataStatus) -> Value {
    let member = |m: &MemberStatus| {
        json!({
            "id": m.id, "lag": m.lag, "needs_snapshot": m.needs_snapshot,
            "snapshot_error": m.report.snapshot_error, "backup_error": m.report.backup_error,
        })
    };
    json!({
        "feature_level": s.level, "usage": s.usage, "mds": s.members.iter().map(member).collect::<Value>(),
        "restore": s.restore, "servers_ahead": s.servers_ahead, "lost_chunks": s.lost_chunks,
        "unreadable": s.unreadable.iter().map(file_json).collect::<Value>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{CsId, MdsId};
    use wire::admin::{MemberReport, MetadataUsage, ProcessVersion, Support};
    use wire::hello::Release;
    use wire::status::MdsReport;

    fn verdict(change: impl FnOnce(&mut MetadataStatus)) -> Verdict {
        let (id, addr, vitals) = (MdsId(1), String::new(), Default::default());
        let mds = vec![MdsReport { id, addr, leader: true, alive: true, voter: true, leaving: false, vitals }];
        let member =
            MemberStatus { id, lag: Some(0), needs_snapshot: false, is_stuck: false, report: MemberReport::default() };
        let usage = MetadataUsage { memory: 10, memory_limit: 1000, ..MetadataUsage::default() };
        let mut status =
            MetadataStatus { level: FEATURE_LEVEL, members: vec![member], usage, ..MetadataStatus::default() };
        change(&mut status);
        let mut v = Verdict::healthy();
        let mut snapshot = session::monitor::Snapshot::default();
        snapshot.report.mds = mds;
        evaluate(Advice { cluster: "x", snapshot: &snapshot }, &status, &mut v);
        v
    }
    fn summary(v: Verdict) -> (bool, String) {
        (v.healthy, v.warnings.iter().map(|warning| format!("[{}]", warning.code)).collect())
    }

    #[test]
    fn notes_leave_the_cluster_healthy_and_problems_do_not() {
        let process = |release, level| ProcessVersion {
            node: NodeId::Cs(CsId(1)),
            location: String::new(),
            support: Some(Support { release, level }),
        };
        let (old, new) = (process(Release::FIRST, 1), process(Release::CURRENT, FEATURE_LEVEL));
        assert_eq!(summary(verdict(|_| {})), (true, String::new()));
        assert_eq!(
            summary(verdict(|s| (s.level, s.processes) = (1, vec![old, new.clone()]))),
            (true, "[mixed-versions]".into())
        );
        assert_eq!(summary(verdict(|s| (s.level, s.processes) = (1, vec![new]))), (true, "[upgrade-pending]".into()));
        assert_eq!(summary(verdict(|s| s.usage.memory = 800)), (true, "[metadata-memory]".into()));
        assert_eq!(summary(verdict(|s| s.usage.memory = 1000)), (false, "[metadata-full]".into()));
        assert_eq!(summary(verdict(|s| s.members[0].needs_snapshot = true)), (false, "[mds-behind]".into()));
        assert_eq!(
            summary(verdict(|s| s.members[0].report.snapshot_error = "full".into())),
            (false, "[snapshot-failing]".into())
        );
        assert_eq!(
            verdict(|s| s.servers_ahead = vec![CsId(1)]).safe.to_string(),
            "unknown: the metadata is older than the data"
        );
    }
}
