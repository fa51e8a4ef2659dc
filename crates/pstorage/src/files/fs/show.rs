//! `fs ls` and `fs info`.

use anyhow::{Result, bail};
use serde_json::json;
use session::leader::Leader;
use session::link::Link;
use terminal::{compat, escape, units};
use transfer::path;
use wire::names::{Attr, FileKind, MetaOp, MetaOutcome};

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
    let mut entries = transfer::list(link, at)?;
    if long || as_json {
        transfer::refresh(link, &mut entries)?;
        for name in entries.iter().filter(|e| !e.certain).map(|e| escape::bytes(&e.name)) {
            eprintln!(
                "pstorage: warning: the size of `{name}` may be outdated, because its writer has not reported it"
            );
        }
    }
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

pub fn info(link: &mut Link, at: &str, as_json: bool) -> Result<()> {
    let (found, _) = path::resolve(link, at)?;
    let MetaOutcome::Info { attr, layout, inline, chunks } = link.meta(MetaOp::Info { ino: found.ino })?? else {
        bail!("unexpected reply from the cluster: expected information about `{at}`")
    };
    let (stripes, servers) = (Leader::of(link)?.stripes(found.ino)?, link.status()?.cs);
    let addr = |cs: types::CsId| servers.iter().find(|s| s.id == cs).map_or("?", |s| s.addr.as_str());
    if as_json {
        let chunks: Vec<_> = chunks
            .iter()
            .map(|(i, c, v)| {
                let replicas: Vec<_> =
                    v.members.iter().map(|m| json!({"cs": m.cs.0, "replica_id": m.replica().0, "address": addr(m.cs)})).collect();
                json!({"index": i, "chunk": c.0, "version": v.ver.0, "replicas": replicas, "joining": v.joiner.map(|j| j.cs.0)})
            })
            .collect();
        let stripes = stripes.iter().map(|s| {
            let shards = s.servers.iter().map(|cs| json!({"cs": cs.is_some().then_some(cs.0), "address": addr(*cs)}));
            json!({"index": s.index, "stripe": s.stripe.0, "scheme": s.geometry.scheme.to_string(), "shards": Vec::from_iter(shards)})
        });
        let v = json!({
            "path": at, "attr": attr_json(at.as_bytes(), &attr), "inline": inline,
            "replicas": format!("{}:{}", layout.norm, layout.min), "chunk_bytes": layout.chunk_bytes(),
            "durability": format!("{:?}", layout.durability).to_lowercase(), "chunks": chunks,
            "encoding": layout.encoding().map(|encoding| encoding.scheme.to_string()), "stripes": Vec::from_iter(stripes),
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
    overview::stripes::attributes(&layout).inspect(|(scheme, after)| println!("encoding {scheme} after {after}"));
    if inline {
        println!("the data is stored inline in the inode, on every metadata server");
    }
    for (i, c, v) in &chunks {
        let replicas: Vec<String> = v.members.iter().map(|m| format!("{} at {}", m.cs, addr(m.cs))).collect();
        let joiner = v.joiner.map(|j| format!("; joining: {}", j.cs)).unwrap_or_default();
        println!("  chunk {i}: id {c}, version {}, replicas {}{joiner}", v.ver, replicas.join(", "));
    }
    for s in &stripes {
        let shards =
            s.servers.iter().map(|cs| if cs.is_some() { format!("{cs} at {}", addr(*cs)) } else { "missing".into() });
        let shards = if s.servers.is_empty() { "lost".into() } else { Vec::from_iter(shards).join(", ") };
        println!("  chunk {}: stripe {}, {}, shards {shards}", s.index, s.stripe, s.geometry.scheme);
    }
    Ok(())
}
