//! Keeps plain text out of encrypted volumes, and their cipher text from clients that would take it for their content.

use super::stores::lookup;
use super::{attached_sessions, page, xattr};
use crate::context::Context;
use meta_state::State;
use types::{Incarnation, InodeId, SessionId};
use wire::LeaseKind;
use wire::access::Scope;
use wire::file_snapshots::{Change, Query};
use wire::hello::Features;
use wire::locks::LockFamily;
use wire::names::{MetaError, MetaOp};
use wire::volume::{ATTACHED_BYTE, ENCRYPTION_LEVEL, ENCRYPTION_XATTR, VolumeMsg};

fn is_encrypted(state: &State, ino: InodeId) -> bool {
    xattr(state, ino, ENCRYPTION_XATTR).is_some()
}

fn is_unnamed(state: &State, ino: InodeId) -> bool {
    state.inode(ino).is_some_and(|inode| inode.attr.nlink == 0)
}

/// Returns the value of a header's field, whose `name` includes the equals sign.
fn field<'a>(header: &'a [u8], name: &str) -> Option<&'a [u8]> {
    header.split(u8::is_ascii_whitespace).find_map(|word| word.strip_prefix(name.as_bytes()))
}

fn is_hidden_from(cx: &Context, client: Incarnation, ino: InodeId) -> bool {
    !cx.client_supports(client, Features::ENCRYPTION) && is_encrypted(&cx.state, ino)
}

pub(crate) fn check_lease(
    cx: &Context,
    client: Incarnation,
    session: SessionId,
    ino: InodeId,
    want: LeaseKind,
) -> Result<(), MetaError> {
    if is_hidden_from(cx, client, ino) {
        // An older gateway would repeat the request for ever after `Unsupported`.
        return Err(MetaError::NotPermitted);
    } else if want == LeaseKind::Read || !is_encrypted(&cx.state, ino) {
        return Ok(());
    }
    // Gateways and commands lock bytes beyond the largest file, or have one without a name. A mount would write plain text.
    let held = cx.state.locks().file(ino, LockFamily::Bytes).map_or(&[][..], |(held, _)| held);
    let has_lock = held.iter().any(|lock| lock.owner.session == session && lock.end > ATTACHED_BYTE);
    if has_lock || is_unnamed(&cx.state, ino) { Ok(()) } else { Err(MetaError::Unsupported) }
}

/// Whether a query would let an older client read a snapshot, which needs no lease.
pub(crate) fn is_hidden_query(cx: &Context, client: Incarnation, op: &MetaOp) -> bool {
    matches!(op, MetaOp::Snapshots(query) if matches!(**query, Query::Map { .. }) && is_hidden_from(cx, client, query.file()))
}

/// Returns the error for a change that would lose a volume's key, or separate its cipher text from it.
pub(crate) fn check_change(cx: &Context, client: Incarnation, op: &MetaOp) -> Option<MetaError> {
    let state = &cx.state;
    match op {
        // Every gateway and command takes a lock first.
        MetaOp::Lock { ino, .. } => is_hidden_from(cx, client, *ino).then_some(MetaError::Unsupported),
        MetaOp::Removexattr { name, .. } if name == ENCRYPTION_XATTR.as_bytes() => Some(MetaError::NotPermitted),
        MetaOp::Rename { parent, name, to_parent, to_name, .. } => {
            super::directory(state).filter(|volumes| volumes == to_parent)?;
            let is_entry_encrypted =
                |parent, name: &[u8]| Some(is_encrypted(state, lookup(state, parent, name.to_vec())?));
            let replaces_by_plain = is_entry_encrypted(*to_parent, to_name)? && !is_entry_encrypted(*parent, name)?;
            replaces_by_plain.then_some(MetaError::NotPermitted)
        }
        MetaOp::Setxattr { ino, name, value, .. } if name == ENCRYPTION_XATTR.as_bytes() => {
            let is_refused = match xattr(state, *ino, ENCRYPTION_XATTR) {
                Some(old) => field(&old, "id=") != field(value, "id=") && !is_unnamed(state, *ino),
                None => attached_sessions(state, *ino).next().is_some(),
            };
            match state.feature_level() < ENCRYPTION_LEVEL {
                true => Some(MetaError::LevelTooLow),
                false => is_refused.then_some(MetaError::NotPermitted),
            }
        }
        MetaOp::ChangeSnapshots(change) => match **change {
            Change::SetBase { ino, base } if is_encrypted(state, ino) != is_encrypted(state, base.ino) => {
                Some(MetaError::Unsupported)
            }
            _ => None,
        },
        _ => None,
    }
}

/// Returns the name of the key that wraps the key of an encrypted volume.
pub(super) fn key_name(state: &State, ino: InodeId) -> Option<String> {
    let header = xattr(state, ino, ENCRYPTION_XATTR)?;
    let key = String::from_utf8_lossy(field(&header, "key=").unwrap_or_default());
    Some(key.chars().take(super::TEXT_MAX).collect())
}

pub(crate) fn list(state: &State, scope: Option<&Scope>, after: Vec<u8>) -> VolumeMsg {
    let (entries, next) = page(state, scope, after);
    let volumes = entries.into_iter().filter_map(|entry| Some((entry.attr.ino, key_name(state, entry.attr.ino)?)));
    VolumeMsg::Encrypted { volumes: volumes.collect(), next }
}
