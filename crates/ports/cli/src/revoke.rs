//! `revoke`: files are taken from whoever writes them or has locked them, so that another host can begin with them at once.

use crate::cluster::At;
use crate::link::Link;
use crate::{attributes, fs};
use anyhow::{Context, Result, bail};
use client::ClientOp;
use std::collections::BTreeMap;
use types::{InodeId, SessionId};
use wire::names::{FileKind, MetaOp, MetaOutcome};

/// Files that are asked for at once: a holder that is silent is waited for once for all of them.
const ASKED: usize = 256;

/// Take files from the clients that write them or have locked them, before another host uses them.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage revoke /mnt/vms/web.img                 a path on a mount
  pstorage -c mycl revoke -p -R --force /vms/web   before its machine is started elsewhere: its old host hangs

A writer that answers writes out what it has in memory and loses nothing. One that does not is fenced: nothing that it has under
way arrives later. A program without a lock may write again afterwards; `auth-node --revoke` keeps a host out.

Locks end only with the session of their mount. --force ends it: that mount loses its locks on all files, and what its programs
wrote to other files without fsync may be lost, which their next fsync reports. Files that it had locked give I/O errors there
until they are closed. The mount itself goes on.")]
pub struct Revoke {
    /// All files below a folder.
    #[arg(short = 'R', long)]
    recursive: bool,
    /// The path is one in the cluster, not on a mount of this host.
    #[arg(short = 'p', long)]
    path: bool,
    /// End the sessions of clients that hold locks on the files; otherwise these are named, and the command fails.
    #[arg(short, long)]
    force: bool,
    /// File or folder.
    #[arg(value_name = "PATH")]
    target: String,
}

/// Files with their paths.
type Files = BTreeMap<InodeId, String>;

pub fn revoke(at: &At, a: &Revoke) -> Result<()> {
    let (mut link, ino) = attributes::open(at, a.path, &a.target)?;
    let files = files(&mut link, ino, a)?;
    let inos: Vec<InodeId> = files.keys().copied().collect();
    // Before any session ends: whoever still answers brings what it has to the servers.
    recall(&mut link, &inos)?;
    let mut holders = lockers(&mut link, &inos, &files)?;
    if a.force && !holders.is_empty() {
        for (session, who) in &holders {
            link.meta(MetaOp::EndSession { session: *session })?.with_context(|| format!("client {session}"))?;
            println!("Session ended: {who}.");
        }
        recall(&mut link, &inos)?;
        // Whoever has a lock by now has waited for it, and is meant to have it.
        holders.clear();
    }
    link.close()?;
    if !holders.is_empty() {
        let all: Vec<String> = holders.into_values().collect();
        bail!("{}: stop the program there, or end that client's session with --force", all.join("; "));
    }
    println!("Files revoked: {}.", files.len());
    Ok(())
}

fn files(link: &mut Link, ino: InodeId, a: &Revoke) -> Result<Files> {
    let target = &a.target;
    match link.meta(MetaOp::Getattr { ino })?.with_context(|| format!("`{target}`"))? {
        MetaOutcome::Attr { attr, .. } if attr.kind == FileKind::File => return Ok([(ino, target.clone())].into()),
        MetaOutcome::Attr { attr, .. } if attr.kind == FileKind::Dir => {}
        _ => bail!("`{target}` is neither a file nor a folder: if it is a link, name what it leads to"),
    }
    if !a.recursive {
        bail!("`{target}` is a folder: use -R for all files below it");
    }
    let (mut files, mut folders) = (Files::new(), vec![(ino, target.trim_end_matches('/').to_owned())]);
    while let Some((dir, above)) = folders.pop() {
        let mut pages = fs::Pages::of(dir);
        while let Some(entries) = pages.next(link)? {
            for e in entries {
                let path = format!("{above}/{}", String::from_utf8_lossy(&e.name));
                match e.attr.kind {
                    FileKind::Dir => folders.push((e.attr.ino, path)),
                    FileKind::File => drop(files.insert(e.attr.ino, path)),
                    _ => {}
                }
            }
        }
    }
    Ok(files)
}

/// Holds each file for a moment, as any reader may: that is granted only when its writer has given it back or was fenced.
fn recall(link: &mut Link, inos: &[InodeId]) -> Result<()> {
    // Unlike a read this never goes through the steward of a shared file.
    let hold = |ino| ClientOp::Extents { ino, offset: 0, length: 1 };
    for some in inos.chunks(ASKED) {
        for op in [hold, |ino| ClientOp::Close { ino }] {
            for ino in some {
                link.submit(op(*ino));
            }
            link.settle(0)?;
        }
    }
    Ok(())
}

/// Sessions that hold locks on the files, as people are told of them.
fn lockers(link: &mut Link, inos: &[InodeId], files: &Files) -> Result<BTreeMap<SessionId, String>> {
    let mut all = BTreeMap::new();
    for some in inos.chunks(ASKED) {
        let MetaOutcome::Lockers(found) = link.meta(MetaOp::Lockers { inos: some.to_vec() })?? else {
            bail!("the cluster does not tell who holds locks: upgrade its metadata servers");
        };
        for (session, about, ino) in found {
            let path = files.get(&ino).map_or("", String::as_str);
            all.entry(session).or_insert_with(|| format!("client {session} ({about}) has locked `{path}`"));
        }
    }
    Ok(all)
}
