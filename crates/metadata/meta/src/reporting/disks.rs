//! Logs the failing disks that hosts report.

use crate::context::Context;
use crate::log::RaftLog;
use crate::permissions::is_disks_directory;
use meta_state::messages;
use wire::health::DISK_FAILING_XATTR;
use wire::names::MetaOp;

/// Logs an event if an applied operation has marked a disk as failing. Only a server key can change a file in that directory.
pub(crate) fn log_failing_disk(cx: &Context, log: &mut RaftLog, op: &MetaOp) {
    if let MetaOp::Setxattr { ino, name, value, .. } = op
        && name == DISK_FAILING_XATTR.as_bytes()
        && cx.state.covering_directory(*ino).is_some_and(|parent| is_disks_directory(&cx.state, parent))
        && let Some((cs, detail)) = String::from_utf8_lossy(value).split_once(' ')
        && let Ok(cs) = cs.parse::<u32>()
    {
        log.record_event(cx, messages::disk_failing(cs, detail).about(cs));
    }
}
