//! Names the way to write to chunks that have a current replica, but fewer than their minimum.

use crate::advice::{Advice, quote};
use crate::volumes::name_of;
use crate::{Step, Warning};
use session::monitor::Snapshot;
use session::placements::Placement;
use types::CsId;
use types::plural::count;
use warning_codes::WarningCode;
use wire::volume::VolumeSummary;

/// It is a consequence of the outage, whose remedy is the better one. The option is therefore part of the finding.
pub(crate) fn warning(advice: Advice) -> Option<Warning> {
    let report = &advice.snapshot.report;
    let chunks = report.blocked.saturating_sub(report.offline);
    // The servers may have yet to register, or other servers are getting the replicas.
    if chunks == 0 || advice.is_leader_new() || report.joining > 0 {
        return None;
    }
    let step = Step::SetReplicas((report.norm, 1));
    let mut how = format!("{} for a file, with its own first number", advice.run(&step));
    let volumes = Vec::from_iter(advice.snapshot.volumes.iter().flatten().filter(|v| is_blocked(advice.snapshot, v)));
    if let Some(volume) = volumes.first() {
        let arguments = format!("volume set {} --replicas {}:1", quote(&name_of(volume)), volume.layout.norm);
        how = format!("{} for a volume, or {how}", advice.command(&arguments));
    }
    let finding = format!(
        "writes to {} wait, although a current replica exists. If the other servers cannot return soon, lower the minimum \
         with {how}. New writes may then exist on only one disk, and are lost if it fails. Raise the minimum again afterwards",
        count(chunks, "chunk")
    );
    let mut warning = Warning::new(WarningCode::WritesBlocked, finding).with_step(step);
    warning.volumes = volumes.into_iter().map(name_of).collect();
    Some(warning.about_servers(advice.unreadable_servers()))
}

fn is_blocked(snapshot: &Snapshot, volume: &VolumeSummary) -> bool {
    let is_running = |id: &&CsId| snapshot.report.cs.iter().any(|cs| cs.id == **id && cs.alive);
    let lacks_minimum = |chunk: &Placement| {
        chunk.data_shards.is_none()
            && (1..usize::from(volume.layout.min)).contains(&chunk.servers.iter().filter(is_running).count())
    };
    snapshot.degraded_volumes.placements.get(&volume.ino).into_iter().flatten().any(lacks_minimum)
}
