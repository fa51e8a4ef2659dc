//! `fs ls`, `fs rm`, `fs mkdir` and `fs info`.

use super::path;
use anyhow::{Context, Result, bail};
use client::ClientOp;
use connect::link::Link;
use serde_json::json;
use terminal::compat;
use terminal::escape;
use terminal::units;
use wire::LeaseKind;
use wire::names::{Attr, DirEntry, FileKind, MetaError, MetaOp, MetaOutcome, NewInode};

fn kind(k: FileKind) -> char {
    match k {
        FileKind::File => '-',
        FileKind::Dir => 'd',
        FileKind::Symlink => 'l',
        FileKind::Fifo => 'p',
        FileKind::CharDev => 'c',
        FileKind::BlockDev => 'b',
        FileKind::Socket => 's',
    }
}
fn mode(a: &Attr) -> String {
    let bits = ["---", "--x", "-w-", "-wx", "r--", "r-x", "rw-", "rwx"];
    let m = usize::from(a.mode);
    let mut s: Vec<char> =
        format!("{}{}{}{}", kind(a.kind), bits[m >> 6 & 7], bits[m >> 3 & 7], bits[m & 7]).chars().collect();
    for (bit, at, set, unset) in [(0o4000, 3, 's', 'S'), (0o2000, 6, 's', 'S'), (0o1000, 9, 't', 'T')] {
        if m & bit != 0 {
            s[at] = if s[at] == 'x' { set } else { unset };
        }
    }
    s.into_iter().collect()
}
fn attr_json(name: &[u8], a: &Attr) -> serde_json::Value {
    let mut object = json!({
        "inode": a.ino.0, "kind": format!("{:?}", a.kind).to_lowercase(), "mode": format!("{:04o}", a.mode),
        "uid": a.uid, "gid": a.gid, "links": a.nlink, "size": a.size, "mtime_ns": a.mtime, "ctime_ns": a.ctime,
    });
    escape::set_json_name(&mut object, "name", name);
    object
}

pub fn ls(link: &mut Link, at: &str, long: bool, as_json: bool) -> Result<()> {
    let (attr, _) = path::resolve(link, at)?;
    let entries = if attr.kind == FileKind::Dir {
        path::list(link, attr.ino)?
    } else {
        let name = path::components(at)?.last().map(|n| n.to_vec()).unwrap_or_default();
        vec![DirEntry { name, attr, certain: true, bare: false }]
    };
    if as_json {
        println!("{}", entries.iter().map(|e| attr_json(&e.name, &e.attr)).collect::<serde_json::Value>());
        return Ok(());
    }
    for e in &entries {
        let (a, name) = (&e.attr, escape::bytes(&e.name));
        if long {
            let (mode, time) = (mode(a), units::time(a.mtime));
            println!("{mode} {:>3} {:>5} {:>5} {:>12} {time} {name}", a.nlink, a.uid, a.gid, a.size);
        } else {
            println!("{name}");
        }
    }
    Ok(())
}

pub fn mkdir(link: &mut Link, at: &str, parents: bool) -> Result<()> {
    let uid = rustix::process::geteuid().as_raw();
    let gid = rustix::process::getegid().as_raw();
    let new = NewInode { mode: 0o777, uid, gid, mtime: None, exact: false };
    let make = |link: &mut Link, p: &str| -> Result<Option<MetaError>> {
        let (parent, name) = path::parent(link, p)?;
        let (name, new) = (name.to_vec(), new.clone());
        Ok(link.meta(MetaOp::MakeNode { parent, name, new, umask: 0o022, kind: FileKind::Dir, rdev: 0 })?.err())
    };
    if !parents {
        return match make(link, at)? {
            None => Ok(()),
            Some(e) => bail!("failed to create directory `{at}`: {e}"),
        };
    }
    let names = path::components(at)?;
    let mut so_far = String::new();
    for n in names {
        so_far = format!("{so_far}/{}", String::from_utf8_lossy(n));
        match make(link, &so_far)? {
            None => {}
            Some(MetaError::Exists) if path::resolve(link, &so_far)?.0.kind == FileKind::Dir => {}
            Some(e) => bail!("failed to create directory `{so_far}`: {e}"),
        }
    }
    Ok(())
}

pub fn rm(link: &mut Link, paths: &[String], recursive: bool) -> Result<()> {
    for p in paths {
        let (attr, _) = path::resolve(link, p)?;
        if attr.kind == FileKind::Dir && !recursive {
            bail!("`{p}` is a directory; use -r");
        }
        let (parent, name) = path::parent(link, p)?;
        let name = name.to_vec();
        if attr.kind == FileKind::Dir {
            remove_contents(link, attr)?;
            link.meta(MetaOp::Rmdir { parent, name })?.with_context(|| format!("failed to remove `{p}`"))?;
        } else {
            link.meta(MetaOp::Unlink { parent, name, keep: false })?
                .with_context(|| format!("failed to remove `{p}`"))?;
        }
    }
    Ok(())
}
/// Removes everything below a directory, with many requests in flight.
fn remove_contents(link: &mut Link, dir: Attr) -> Result<()> {
    let mut order = vec![];
    let mut todo = vec![dir];
    while let Some(d) = todo.pop() {
        for e in path::list(link, d.ino)? {
            if e.attr.kind == FileKind::Dir {
                todo.push(e.attr.clone());
                order.push((d.ino, e.name));
            } else {
                link.submit(ClientOp::Meta {
                    op: MetaOp::Unlink { parent: d.ino, name: e.name, keep: false },
                    want: LeaseKind::None,
                });
                link.drain(256)?;
            }
        }
    }
    link.drain(0)?;
    for (parent, name) in order.into_iter().rev() {
        let show = String::from_utf8_lossy(&name).into_owned();
        link.meta(MetaOp::Rmdir { parent, name })?.with_context(|| format!("failed to remove directory `{show}`"))?;
    }
    Ok(())
}
pub fn info(link: &mut Link, at: &str, as_json: bool) -> Result<()> {
    let (found, _) = path::resolve(link, at)?;
    let MetaOutcome::Info { attr, layout, inline, chunks } = link.meta(MetaOp::Info { ino: found.ino })?? else {
        bail!("unexpected reply from the cluster: expected information about `{at}`")
    };
    let servers = link.status()?.cs;
    let addr = |cs: types::CsId| servers.iter().find(|s| s.id == cs).map_or("?", |s| s.addr.as_str());
    if as_json {
        let chunks: Vec<_> = chunks
            .iter()
            .map(|(i, c, v)| {
                let replicas: Vec<_> =
                    v.members.iter().map(|m| json!({"cs": m.cs.0, "replica_id": m.copy.0, "address": addr(m.cs)})).collect();
                json!({"index": i, "chunk": c.0, "version": v.ver.0, "replicas": replicas, "joining": v.joiner.map(|j| j.cs.0)})
            })
            .collect();
        let v = json!({
            "path": at, "attr": attr_json(at.as_bytes(), &attr), "inline": inline,
            "replicas": format!("{}:{}", layout.norm, layout.min), "chunk_bytes": layout.chunk_bytes(),
            "durability": format!("{:?}", layout.durability).to_lowercase(), "chunks": chunks,
        });
        println!("{}", compat::json("fs info", v));
        return Ok(());
    }
    println!("{at}: inode {}, {} {} bytes, links {}", attr.ino, mode(&attr), attr.size, attr.nlink);
    println!(
        "replicas {}:{}, chunks of {}, durability {:?}",
        layout.norm,
        layout.min,
        units::bytes(layout.chunk_bytes()),
        layout.durability
    );
    if inline {
        println!("the data is stored inline in the inode, on every metadata server");
    }
    for (i, c, v) in &chunks {
        let replicas: Vec<String> = v.members.iter().map(|m| format!("{} at {}", m.cs, addr(m.cs))).collect();
        let joiner = v.joiner.map(|j| format!("; joining: {}", j.cs)).unwrap_or_default();
        println!("  chunk {i}: id {c}, version {}, replicas {}{joiner}", v.ver, replicas.join(", "));
    }
    Ok(())
}
