//! Reads and changes a volume's [`Marks`], which name its csnap stores and an unfinished rewrite.

use anyhow::{Result, ensure};
use client::{ClientAnswer, ClientOp, LockAction, LockCall};
use session::files::{set_xattr, xattr};
use session::link::Link;
use session::locks::LOCK_KEY;
use types::InodeId;
use wire::locks::{LockFamily, LockKind, LockResult};
use wire::names::MetaOutcome;
use wire::volume::{MARKS_XATTR, Marks};

pub fn marks(link: &mut Link, ino: InodeId) -> Result<Marks> {
    Ok(xattr(link, ino, MARKS_XATTR)?.map(|value| Marks::decode(&value)).unwrap_or_default())
}

/// Changes a volume's marks. The caller must hold its change lock.
pub fn change_marks(link: &mut Link, ino: InodeId, change: impl FnOnce(&mut Marks)) -> Result<()> {
    let mut marks = marks(link, ino)?;
    change(&mut marks);
    set_xattr(link, ino, MARKS_XATTR, Some(marks.encode()).filter(|value| !value.is_empty()))
}

/// Takes a shared lock on one byte, or releases any lock on it.
pub(crate) fn set_byte_lock(link: &mut Link, ino: InodeId, byte: u64, is_held: bool) -> Result<()> {
    let wish = if is_held { LockAction::Set { kind: LockKind::Read, wait: false } } else { LockAction::Clear };
    let family = LockFamily::Bytes;
    let pid = std::process::id();
    let answer =
        link.run(ClientOp::Lock(LockCall { ino, family, key: LOCK_KEY, pid, start: byte, end: byte + 1, wish }))??;
    let is_done = !is_held || answer == ClientAnswer::Meta(MetaOutcome::Lock(LockResult::Held));
    ensure!(is_done, "another program has locked the file; `pstorage fs locks` shows which");
    Ok(())
}

/// Lets this session use a marked file directly, and makes the link's blocking calls fail once the session has ended.
pub fn claim_direct_access(link: &mut Link, ino: InodeId, is_writer: bool) -> Result<()> {
    let Some(byte) = marks(link, ino)?.tracking_byte(is_writer) else { return Ok(()) };
    link.depend_on_session();
    set_byte_lock(link, ino, byte, true)
}
