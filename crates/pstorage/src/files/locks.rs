//! `fs locks`: lists the file locks that applications hold or are waiting for.

use anyhow::Result;
use session::cluster::ClusterSpec;
use terminal::compat;
use types::plural;
use wire::locks::{LockFamily, LockKind, TO_END};
use wire::status::LockReport;

/// List the file locks that applications hold or are waiting for.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl fs locks                      list locks, contended ones first
  find /mnt/mycl -inum 1234                      find the file with that inode number on a mount

A lock is released when its process exits, or at the latest when the session of its mount ends. That takes 0.5 s if the mount
process died and another client is waiting, and 34 s if the host became unreachable.")]
pub struct Locks {
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

pub fn locks(at: &ClusterSpec, a: &Locks) -> Result<()> {
    let r = crate::observer::cluster(at).files().locks()?;
    if a.json {
        let out = serde_json::json!({"held": r.held, "waiting": r.waiting, "locks": r.listed});
        println!("{}", compat::json("locks", out));
        return Ok(());
    }
    println!("{} held, {} waiting", plural::count(r.held, "lock"), r.waiting);
    if !r.listed.is_empty() {
        println!("\n  inode      type    mode   range                      session   pid");
    }
    for l in &r.listed {
        println!("  {}", row(l));
    }
    let left = (r.held + r.waiting).saturating_sub(r.listed.len() as u64);
    if left > 0 {
        println!("  and {left} more");
    }
    Ok(())
}

fn row(l: &LockReport) -> String {
    let family = match l.family {
        LockFamily::Bytes => "fcntl",
        LockFamily::Whole => "flock",
    };
    let kind = match l.lock.kind {
        LockKind::Read => "read",
        LockKind::Write => "write",
    };
    let bytes = match (l.lock.start, l.lock.end) {
        (0, TO_END) => "all".into(),
        (a, TO_END) => format!("{a} to EOF"),
        (a, b) => format!("{a} to {}", b - 1),
    };
    let waits = if l.waits { "waiting" } else { "" };
    let (session, pid) = (l.lock.owner.session.0, l.lock.pid);
    let line = format!("{:<10} {family:<7} {kind:<6} {bytes:<26} {session:<9} {pid:<9} {waits}", l.ino.0);
    line.trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{InodeId, SessionId};
    use wire::locks::{Lock, LockOwner};

    #[test]
    fn rows_show_holder_and_range() {
        let owner = LockOwner { session: SessionId(3), key: 9 };
        let lock = Lock { owner, kind: LockKind::Write, start: 10, end: 20, pid: 77 };
        let mut l = LockReport { ino: InodeId(5), family: LockFamily::Bytes, lock, waits: true };
        let words = |l: &LockReport| row(l).split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        assert_eq!(words(&l), ["5", "fcntl", "write", "10", "to", "19", "3", "77", "waiting"]);
        (l.lock.start, l.lock.end, l.waits) = (0, TO_END, false);
        assert_eq!(words(&l)[3..], ["all", "3", "77"]);
    }
}
