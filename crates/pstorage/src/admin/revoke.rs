//! `revoke`: revokes the leases and locks on files, so that another host can use them immediately.

use crate::files::{attributes, fs};
use anyhow::{Context, Result, bail};
use client::ClientOp;
use connect::cluster::ClusterSpec;
use connect::link::Link;
use std::collections::BTreeMap;
use types::{InodeId, SessionId};
use wire::names::{FileKind, MetaOp, MetaOutcome};

/// Number of files recalled at once. An unresponsive lease holder then costs one timeout per batch.
const BATCH_SIZE: usize = 256;

/// Revoke files from the clients that are writing or locking them, so that another host can use them.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage revoke /mnt/vms/web.img                 a path on a mount
  pstorage -c mycl revoke -p -R --force /vms/web   before restarting a VM elsewhere because its host hangs

A responsive writer writes back its buffered data and loses nothing. An unresponsive writer is fenced, so none of its in-flight
writes can take effect later. An application that holds no lock may start writing again afterwards; use `auth-node --revoke` to
keep a host out.

Locks can be revoked only by ending the session of their mount, which --force does. That mount loses its locks on all files.
Data that its applications wrote to other files without fsync may be lost, which their next fsync reports. Files that it had
locked return I/O errors there until they are closed. The mount itself keeps running.")]
pub struct Revoke {
    /// Revoke all files below a directory.
    #[arg(short = 'R', long)]
    recursive: bool,
    /// Treat PATH as a path inside the cluster, not as a path on a local mount.
    #[arg(short = 'p', long)]
    path: bool,
    /// End the sessions of clients that hold locks on the files. Without this option, the command lists those clients
    /// and fails.
    #[arg(short, long)]
    force: bool,
    /// File or directory.
    #[arg(value_name = "PATH")]
    target: String,
}

/// File paths by inode.
type Files = BTreeMap<InodeId, String>;

pub fn revoke(at: &ClusterSpec, a: &Revoke) -> Result<()> {
    let (mut link, ino) = attributes::open(at, a.path, &a.target)?;
    let files = collect_files(&mut link, ino, a)?;
    let inos: Vec<InodeId> = files.keys().copied().collect();
    // Recall leases before ending any session, so that responsive clients can write back their data.
    recall(&mut link, &inos)?;
    let mut holders = lock_holders(&mut link, &inos, &files)?;
    if a.force && !holders.is_empty() {
        for (session, who) in &holders {
            link.meta(MetaOp::EndSession { session: *session })?
                .with_context(|| format!("failed to end the session of client {session}"))?;
            println!("Session ended: {who}.");
        }
        recall(&mut link, &inos)?;
        // Any lock held by now was granted to a waiting client, which is the intended result.
        holders.clear();
    }
    link.close()?;
    if !holders.is_empty() {
        let all: Vec<String> = holders.into_values().collect();
        bail!("{}: stop the application on that host, or end the client's session with --force", all.join("; "));
    }
    println!("Files revoked: {}.", files.len());
    Ok(())
}

fn collect_files(link: &mut Link, ino: InodeId, a: &Revoke) -> Result<Files> {
    let target = &a.target;
    match link.meta(MetaOp::Getattr { ino })?.with_context(|| format!("`{target}`"))? {
        MetaOutcome::Attr { attr, .. } if attr.kind == FileKind::File => return Ok([(ino, target.clone())].into()),
        MetaOutcome::Attr { attr, .. } if attr.kind == FileKind::Dir => {}
        _ => bail!("`{target}` is not a regular file or a directory; for a symlink, specify its target"),
    }
    if !a.recursive {
        bail!("`{target}` is a directory; use -R to revoke all files below it");
    }
    let (mut files, mut dirs) = (Files::new(), vec![(ino, target.trim_end_matches('/').to_owned())]);
    while let Some((dir, above)) = dirs.pop() {
        let mut pages = fs::DirReader::of(dir);
        while let Some(entries) = pages.next(link)? {
            for e in entries {
                let path = format!("{above}/{}", String::from_utf8_lossy(&e.name));
                match e.attr.kind {
                    FileKind::Dir => dirs.push((e.attr.ino, path)),
                    FileKind::File => drop(files.insert(e.attr.ino, path)),
                    _ => {}
                }
            }
        }
    }
    Ok(files)
}

/// Briefly takes a read lease on each file. The lease is granted only after the writer has returned its lease or has
/// been fenced.
fn recall(link: &mut Link, inos: &[InodeId]) -> Result<()> {
    // Unlike a read, an extents query never goes through the write proxy of a shared file.
    let hold = |ino| ClientOp::Extents { ino, offset: 0, length: 1 };
    for some in inos.chunks(BATCH_SIZE) {
        for op in [hold, |ino| ClientOp::Close { ino }] {
            for ino in some {
                link.submit(op(*ino));
            }
            link.drain(0)?;
        }
    }
    Ok(())
}

/// Returns the sessions that hold locks on the files, each with a description for the user.
fn lock_holders(link: &mut Link, inos: &[InodeId], files: &Files) -> Result<BTreeMap<SessionId, String>> {
    let mut all = BTreeMap::new();
    for some in inos.chunks(BATCH_SIZE) {
        let MetaOutcome::Lockers(found) = link.meta(MetaOp::Lockers { inos: some.to_vec() })?? else {
            bail!("the cluster cannot list lock holders; upgrade its metadata servers");
        };
        for (session, about, ino) in found {
            let path = files.get(&ino).map_or("", String::as_str);
            all.entry(session).or_insert_with(|| format!("client {session} ({about}) has locked `{path}`"));
        }
    }
    Ok(all)
}
