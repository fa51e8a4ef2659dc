//! Limits on the size of the metadata: the memory limit, and the budget for the contents of small files.

use crate::MetaServer;
use host::node::Effects;
use meta_state::messages;
use wire::admin::MetadataUsage;
use wire::names::{MetaError, MetaOp};
use wire::settings::{INLINE_BUDGET, MEMORY_LIMIT};
use wire::volume::OPENER_XATTR;

/// The share of the memory limit at which an event is logged, in percent.
const WARNING_PERCENT: u64 = 80;

/// The limits that the leader has found to be reached.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Pressure {
    is_memory_low: bool,
    pub is_inline_full: bool,
}

pub(crate) fn usage(m: &MetaServer) -> MetadataUsage {
    MetadataUsage {
        memory: m.state.memory_bytes(),
        memory_limit: memory_limit(m),
        inline: m.state.inline_bytes(),
        inline_budget: m.setting_value(&INLINE_BUDGET) << 20,
        log: m.consensus.log_bytes(),
        snapshot: m.consensus.current_snapshot().map_or(0, |s| s.len),
    }
}

fn memory_limit(m: &MetaServer) -> u64 {
    match m.setting_value(&MEMORY_LIMIT) {
        0 => m.options.host_memory / 2,
        mib => mib << 20,
    }
}

pub(crate) fn is_memory_full(m: &MetaServer) -> bool {
    m.state.memory_bytes() >= memory_limit(m)
}

/// Returns the error for an operation that would exceed a limit.
pub(crate) fn check(m: &MetaServer, op: &MetaOp) -> Option<MetaError> {
    match op {
        // A gateway sets it before its first write to a volume.
        MetaOp::Setxattr { name, value, .. } if name == OPENER_XATTR.as_bytes() && value.len() <= 64 => None,
        MetaOp::Create { .. }
        | MetaOp::Mkdir { .. }
        | MetaOp::Mknod { .. }
        | MetaOp::Symlink { .. }
        | MetaOp::Tmpfile { .. }
        | MetaOp::MakeNode { .. }
        | MetaOp::MakeTmpfile { .. }
        | MetaOp::Link { .. }
        | MetaOp::Setxattr { .. } => is_memory_full(m).then_some(MetaError::NoSpace),
        MetaOp::SetAcl { value, .. } if !value.is_empty() => is_memory_full(m).then_some(MetaError::NoSpace),
        // Clients of every release then write the content to a chunk.
        MetaOp::SetBody { ino, body, .. } => {
            let is_full = m.state.inline_bytes() >= m.setting_value(&INLINE_BUDGET) << 20 || is_memory_full(m);
            let grows = || m.state.inode(*ino).is_some_and(|i| !i.inline || body.len() as u64 > i.attr.size);
            (is_full && grows()).then_some(MetaError::TooLarge)
        }
        _ => None,
    }
}

/// Logs an event when memory gets low, and tells the clients when the inline budget is used up or has room again.
pub(crate) fn sweep(m: &mut MetaServer, fx: &mut Effects) {
    let usage = usage(m);
    let percent = (u128::from(usage.memory) * 100 / u128::from(usage.memory_limit.max(1))) as u64;
    let Some(l) = &mut m.leader else { return };
    let before = l.pressure;
    // The margin keeps a size near the threshold from filling the event log.
    let is_memory_low = percent + if before.is_memory_low { 5 } else { 0 } >= WARNING_PERCENT;
    l.pressure = Pressure { is_memory_low, is_inline_full: usage.inline >= usage.inline_budget };
    if l.pressure.is_inline_full != before.is_inline_full {
        m.notify_clients(fx);
    }
    if is_memory_low && !before.is_memory_low {
        m.record_event(messages::memory_low(percent));
    }
}
