//! `fs partial-uploads`: lists or removes the partial files that interrupted uploads and copies left in the cluster.

use super::partial_upload::{PREFIX, Record};
use super::path;
use anyhow::Result;
use connect::link::Link;
use serde_json::json;
use std::collections::VecDeque;
use terminal::compat;
use terminal::units;
use wire::names::{DirEntry, FileKind};

/// List or remove the partial files left by interrupted uploads.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c dev fs partial-uploads /                   list partial uploads with their progress and source
  pstorage -c dev fs partial-uploads --remove /share     remove them

Directories whose upload is incomplete are listed too. --remove keeps such a directory and only clears its incomplete mark.
To continue an upload, repeat the `fs put` command with --resume. Do not remove the partial files of a running upload, or it
will fail at the end. An interrupted `fs get` leaves `.pstorage-get-*` files in the local directory; resume it with --resume
or delete them.")]
pub struct PartialUploads {
    /// Remove the partial files.
    #[arg(long)]
    remove: bool,
    /// Print JSON.
    #[arg(long)]
    json: bool,
    /// Directory in the cluster to search recursively.
    #[arg(default_value = "/")]
    path: String,
}

pub fn partial_uploads(link: &mut Link, a: &PartialUploads) -> Result<()> {
    let (top, _) = path::resolve(link, &a.path)?;
    let mut found = vec![];
    let mut todo = VecDeque::from([(top.ino, a.path.trim_end_matches('/').to_owned())]);
    while let Some((dir, at)) = todo.pop_front() {
        if let Some(r) = path::read_record(link, dir)? {
            let path = if at.is_empty() { "/" } else { &at };
            if !a.json {
                println!("{path}: the upload of {} is incomplete", r.of.source);
            }
            found.push(json!({ "path": path, "source": r.of.source, "directory": true }));
            if a.remove {
                path::remove_record(link, dir)?;
            }
        }
        let mut pages = path::DirReader::of(dir);
        while let Some(entries) = pages.next(link)? {
            for e in entries {
                let path = format!("{at}/{}", String::from_utf8_lossy(&e.name));
                if e.attr.kind == FileKind::Dir {
                    todo.push_back((e.attr.ino, path));
                } else if e.name.starts_with(PREFIX) {
                    let record = path::read_record(link, e.attr.ino)?;
                    if a.remove {
                        path::unlink(link, dir, e.name.clone())?;
                    }
                    if !a.json {
                        println!("{}", line(&path, &e, record.as_ref(), a.remove));
                    }
                    found.push(json!({ "path": path, "size": e.attr.size, "mtime_ns": e.attr.mtime,
                        "source": record.as_ref().map(|r| &r.of.source), "source_size": record.as_ref().map(|r| r.of.size),
                        "uploaded_bytes": record.as_ref().map(|r| r.upto), "removed": a.remove }));
                }
            }
        }
    }
    if a.json {
        println!("{}", compat::json("fs partial-uploads", found));
    } else if found.is_empty() {
        println!("no partial uploads below {}", a.path);
    }
    Ok(())
}
fn line(path: &str, e: &DirEntry, record: Option<&Record>, removed: bool) -> String {
    let what = match record {
        Some(r) => format!("{} of {} uploaded from {}", units::bytes(r.upto), units::bytes(r.of.size), r.of.source),
        None => format!("{}, not resumable", units::bytes(e.attr.size)),
    };
    format!("{path}: {what}{}", if removed { "; removed" } else { "" })
}
