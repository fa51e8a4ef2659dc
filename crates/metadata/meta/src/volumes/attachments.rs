//! Keeps everything but an exclusive volume's writer from changing it. See `docs/internals/protocols/attachments.md`.

use super::stores::lookup;
use super::{EventBudgets, EventClass, is_responding};
use crate::context::Context;
use crate::log::RaftLog;
use crate::requests::{InFlightOp, OpResult};
use crate::sessions::Sessions;
use meta_state::{State, messages};
use types::{InodeId, SessionId};
use wire::locks::LockFamily;
use wire::names::{MetaError, MetaOp, MetaOutcome};
use wire::volume::VolumeMsg;
use wire::volume::attachment::{
    ATTACHMENT_LEVEL, AttachmentReply, Change, EXCHANGE_LEVEL, MAINTENANCE_BYTE, SHARED_WRITERS_LEVEL,
};

const ATTACHMENTS_PER_PAGE: usize = 256;

pub(crate) fn is_exclusive(state: &State, ino: InodeId) -> bool {
    state.attachments().get(ino).is_some_and(|attachment| attachment.is_exclusive())
}

/// Whether the file's attachment and its mirror let the session have a write lease.
pub(crate) fn may_write(cx: &Context, ino: InodeId, session: SessionId) -> bool {
    if super::mirrors::is_read_only(&cx.state, ino, session) {
        return false;
    }
    let is_maintaining = || {
        let held = cx.state.locks().file(ino, LockFamily::Bytes).map_or(&[][..], |(held, _)| held);
        held.iter().any(|lock| (lock.owner.session, lock.start) == (session, MAINTENANCE_BYTE))
    };
    cx.state.attachments().get(ino).is_none_or(|attachment| attachment.admits(session) || is_maintaining())
        || !cx.rules.owners_alone_write
}

/// Refuses to remove, rename or shrink a volume that has an owner, and attachments below their feature level.
pub(crate) fn check(state: &State, op: &MetaOp) -> Option<MetaError> {
    let is_owned = |ino: InodeId| state.attachments().get(ino).is_some_and(|attachment| attachment.owner.is_some());
    let is_refused = match op {
        MetaOp::ChangeAttachment { .. } if state.feature_level() < ATTACHMENT_LEVEL => {
            return Some(MetaError::LevelTooLow);
        }
        _ if op.needs_owner_exchange() && state.feature_level() < EXCHANGE_LEVEL => {
            return Some(MetaError::LevelTooLow);
        }
        _ if op.needs_shared_writers() && state.feature_level() < SHARED_WRITERS_LEVEL => {
            return Some(MetaError::LevelTooLow);
        }
        _ if state.attachments().is_empty() => false,
        MetaOp::Unlink { .. } | MetaOp::Rename { .. } => {
            op.changed_entries().into_iter().filter_map(|(parent, name)| lookup(state, parent, name)).any(is_owned)
        }
        MetaOp::Setattr { ino, set } => {
            is_owned(*ino) && set.size.zip(state.inode(*ino)).is_some_and(|(size, inode)| size < inode.attr.size)
        }
        _ => false,
    };
    is_refused.then_some(MetaError::Exclusive)
}

/// Answers [`MetaOp::Attachment`].
pub(crate) fn describe(cx: &Context, sessions: &Sessions, ino: InodeId, asker: SessionId) -> OpResult {
    cx.state.inode(ino).ok_or(MetaError::NotFound)?;
    let attachment = cx.state.attachments().get(ino).cloned().unwrap_or_default();
    // A new leader has not heard from every session yet.
    let is_in_contact = |session: &SessionId| match sessions.get(*session) {
        Some(client) => is_responding(client, cx.now),
        None => cx.is_session_live(*session) && cx.time_as_leader() < super::SILENCE,
    };
    let others = attachment.writers().filter_map(|writer| writer.session).filter(|session| *session != asker);
    let responding = others.filter(is_in_contact).collect();
    Ok(MetaOutcome::Attachment(Box::new(AttachmentReply { attachment, refusal: None, responding })))
}

pub(crate) fn list(state: &State, after: InodeId, is_shown: impl Fn(InodeId) -> bool) -> VolumeMsg {
    let page = state.attachments().after(after).filter(|(ino, _)| is_shown(*ino)).take(ATTACHMENTS_PER_PAGE);
    VolumeMsg::Attachments(page.map(|(ino, attachment)| (ino, attachment.clone())).collect())
}

/// Logs that a gateway has opened or closed an exclusive volume. That can be frequent, so the state does not log it.
pub(crate) fn log_writer(
    cx: &Context,
    log: &mut RaftLog,
    sessions: &Sessions,
    events: &mut EventBudgets,
    done: &InFlightOp,
    result: &OpResult,
) {
    let (MetaOp::ChangeAttachment { volume, change, .. }, Ok(MetaOutcome::Attachment(reply))) = (&done.op, result)
    else {
        return;
    };
    let event = match &**change {
        _ if reply.refusal.is_some() => return,
        Change::Claim { owner, id, host, .. } => messages::volume_claimed(volume, owner, format!("{id} on {host}")),
        Change::Release { .. } if reply.attachment.owner.is_none() => {
            messages::volume_released(volume, sessions.description(done.id.session))
        }
        _ => return,
    };
    log.record_limited_event(cx, events.admit(EventClass::Other, cx.now), event);
}
