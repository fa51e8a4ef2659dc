//! Limits on the size of the metadata: the memory limit, and the budget for the contents of small files.

use crate::context::Context;
use crate::log::RaftLog;
use meta_state::{ROOT, messages};
use types::InodeId;
use wire::admin::MetadataUsage;
use wire::file_shares::SHARES_DIRECTORY;
use wire::names::{FileKind, MetaError, MetaOp};
use wire::settings::{INLINE_BUDGET, MEMORY_LIMIT};
use wire::volume::{MIGRATION_XATTR_PREFIX, OPENER_XATTR};

/// The share of the memory limit at which an event is logged, in percent.
const WARNING_PERCENT: u64 = 80;

pub(crate) fn usage(cx: &Context, log: &RaftLog) -> MetadataUsage {
    MetadataUsage {
        memory: cx.state.memory_bytes(),
        memory_limit: memory_limit(cx),
        inline: cx.state.inline_bytes(),
        inline_budget: cx.setting(&INLINE_BUDGET) << 20,
        log: log.raft().log_bytes(),
        snapshot: log.raft().current_snapshot().map_or(0, |s| s.len),
    }
}

fn memory_limit(cx: &Context) -> u64 {
    match cx.setting(&MEMORY_LIMIT) {
        0 => cx.options.host_memory / 2,
        mib => mib << 20,
    }
}

pub(crate) fn is_memory_full(cx: &Context) -> bool {
    cx.state.memory_bytes() >= memory_limit(cx)
}

fn is_share_record(cx: &Context, directory: InodeId) -> bool {
    let shares = cx.state.subdirectory(ROOT, SHARES_DIRECTORY.as_bytes());
    shares.is_some_and(|shares| shares != directory && cx.state.is_within(shares, directory))
}

/// Returns the error for an operation that would exceed a limit.
pub(crate) fn check(cx: &Context, op: &MetaOp) -> Option<MetaError> {
    match op {
        // A gateway sets it before its first write to a volume.
        MetaOp::Setxattr { name, value, .. } if name == OPENER_XATTR.as_bytes() && value.len() <= 64 => None,
        MetaOp::Setxattr { name, value, .. }
            if name.starts_with(MIGRATION_XATTR_PREFIX.as_bytes()) && value.is_empty() =>
        {
            None
        }
        // Revocations, events and notifications must not fail.
        MetaOp::Setxattr { ino, name, .. } if crate::web_tokens::is_record(&cx.state, *ino, name) => None,
        // An NFS server that cannot record its clients makes them lose their locks in the next failover.
        MetaOp::Mkdir { parent: ino, .. }
        | MetaOp::MakeNode { parent: ino, kind: FileKind::Dir, .. }
        | MetaOp::Setxattr { ino, .. }
            if is_memory_full(cx) && is_share_record(cx, *ino) =>
        {
            None
        }
        MetaOp::Create { .. }
        | MetaOp::Mkdir { .. }
        | MetaOp::Mknod { .. }
        | MetaOp::Symlink { .. }
        | MetaOp::Tmpfile { .. }
        | MetaOp::MakeNode { .. }
        | MetaOp::MakeTmpfile { .. }
        | MetaOp::Link { .. }
        | MetaOp::Setxattr { .. } => is_memory_full(cx).then_some(MetaError::NoSpace),
        MetaOp::ChangeSnapshots(change) if matches!(**change, wire::file_snapshots::Change::Take(_)) => {
            is_memory_full(cx).then_some(MetaError::NoSpace)
        }
        MetaOp::SetAcl { value, .. } if !value.is_empty() => is_memory_full(cx).then_some(MetaError::NoSpace),
        // Clients of every release then write the content to a chunk.
        MetaOp::SetBody { ino, body, .. } => {
            let is_full = cx.state.inline_bytes() >= cx.setting(&INLINE_BUDGET) << 20 || is_memory_full(cx);
            let grows = || cx.state.inode(*ino).is_some_and(|i| !i.inline || body.len() as u64 > i.attr.size);
            (is_full && grows()).then_some(MetaError::TooLarge)
        }
        _ => None,
    }
}

/// The limits that the leader has found to be reached.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Pressure {
    is_memory_low: bool,
    is_inline_full: bool,
}

impl Pressure {
    /// Compares the usage with the limits. Returns true if the inline budget is newly used up or has room again.
    pub fn update(&mut self, cx: &Context, log: &mut RaftLog) -> bool {
        let (usage, before) = (usage(cx, log), *self);
        let percent = (u128::from(usage.memory) * 100 / u128::from(usage.memory_limit.max(1))) as u64;
        // The margin keeps a size near the threshold from filling the event log.
        let is_memory_low = percent + if before.is_memory_low { 5 } else { 0 } >= WARNING_PERCENT;
        *self = Pressure { is_memory_low, is_inline_full: usage.inline >= usage.inline_budget };
        if is_memory_low && !before.is_memory_low {
            log.record_event(cx, messages::memory_low(percent));
        }
        self.is_inline_full != before.is_inline_full
    }

    pub fn is_inline_full(&self) -> bool {
        self.is_inline_full
    }
}
