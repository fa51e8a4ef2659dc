//! The byte-range locks with which commands exclude each other from volumes and records.

use crate::bail_as;
use crate::link::Link;
use anyhow::{Result, bail};
use client::{ClientAnswer, ClientOp, LockAction, LockCall};
use std::ops::Range;
use std::time::{Duration, Instant};
use types::InodeId;
use wire::locks::{LockFamily, LockKind, LockResult};
use wire::names::{MetaOp, MetaOutcome};
use wire::volume::ATTACHED_BYTE;

/// A command holds an exclusive lock on this range while it reads and then changes something.
pub const CHANGE_LOCK: Range<u64> = ATTACHED_BYTE + 1..ATTACHED_BYTE + 2;
/// How long a command waits for [`CHANGE_LOCK`].
pub const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);
/// The owner key of the locks that commands take. Gateways count theirs up from 1.
pub const LOCK_KEY: u64 = 0;

/// Returns the operation that takes an exclusive lock.
pub fn lock_operation(ino: InodeId, range: Range<u64>, wait: bool) -> ClientOp {
    range_operation(ino, range, LockAction::Set { kind: LockKind::Write, wait })
}

/// Returns an operation on the locks that this session's commands own.
pub fn range_operation(ino: InodeId, range: Range<u64>, wish: LockAction) -> ClientOp {
    let pid = std::process::id();
    ClientOp::Lock(LockCall {
        ino,
        family: LockFamily::Bytes,
        key: LOCK_KEY,
        pid,
        start: range.start,
        end: range.end,
        wish,
    })
}

/// Takes an exclusive lock, which lasts until the session ends. If that takes longer than `limit`, returns the holders.
pub fn lock(link: &mut Link, ino: InodeId, range: Range<u64>, limit: Duration) -> Result<Result<(), Vec<String>>> {
    lock_as(LockKind::Write, link, ino, range, limit)
}

/// Like [`lock`], for either kind.
pub fn lock_as(
    kind: LockKind,
    link: &mut Link,
    ino: InodeId,
    range: Range<u64>,
    limit: Duration,
) -> Result<Result<(), Vec<String>>> {
    let ticket = link.submit(range_operation(ino, range, LockAction::Set { kind, wait: true }));
    let deadline = Instant::now() + limit;
    let answer = loop {
        link.poll(Duration::from_millis(50))?;
        if let Some(answer) = link.take_result(ticket) {
            break answer;
        }
        if Instant::now() >= deadline {
            link.run(ClientOp::Unwait { ticket })??;
            break link.wait(ticket)?;
        }
    };
    match answer? {
        ClientAnswer::Meta(MetaOutcome::Lock(LockResult::Held)) => {
            link.depend_on_session();
            Ok(Ok(()))
        }
        _ => lock_holders(link, ino).map(Err),
    }
}

/// Returns the host and purpose of each other client that holds a lock on the file.
pub fn lock_holders(link: &mut Link, ino: InodeId) -> Result<Vec<String>> {
    let MetaOutcome::Lockers(holders) = link.meta(MetaOp::Lockers { inos: vec![ino] })?? else {
        bail!("unexpected reply from the cluster: expected lock holders");
    };
    let me = link.event_loop().node().session();
    let others = holders.into_iter().filter(|(session, ..)| *session != me);
    Ok(others.map(|(session, about, _)| if about.is_empty() { format!("session {session}") } else { about }).collect())
}

/// Takes [`CHANGE_LOCK`], or fails after `limit`. `what` is the subject of "… is being changed".
pub fn lock_for_change(link: &mut Link, ino: InodeId, what: &str, limit: Duration) -> Result<()> {
    if let Err(holders) = lock(link, ino, CHANGE_LOCK, limit)? {
        bail_as!(Busy, "{what} is being changed by {}; try again later", holders.join(", "));
    }
    Ok(())
}
