//! `get-attr` and `set-attr`: how files are kept, and what is made in folders from now on.

use crate::cluster::At;
use crate::fs;
use crate::link::Link;
use crate::{make, units};
use anyhow::{Context, Result, bail};
use client::ClientOp;
use serde_json::json;
use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;
use types::{CHUNK_LOG2_MAX, CHUNK_LOG2_MIN, InodeId, Layout, LayoutChange};
use wire::LeaseKind;
use wire::names::{FileKind, MetaError, MetaOp, MetaOutcome};
use wire::status::CsReport;

/// Failure domains as people call them; the place is the number in a layout.
const DOMAINS: [&str; 5] = ["disk", "host", "rack", "row", "room"];
/// Changes under way at once.
const ASKED: usize = 64;
const PATIENCE: Duration = Duration::from_secs(20);

/// Show how a file is kept, or what is made in a folder.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage get-attr /mnt/vms              a path on a mount
  pstorage -c mycl get-attr -p /vms       a path in the cluster")]
pub struct GetAttr {
    /// The path is one in the cluster, not on a mount of this host.
    #[arg(short = 'p', long)]
    path: bool,
    /// As JSON.
    #[arg(long)]
    json: bool,
    /// File or folder.
    #[arg(value_name = "PATH")]
    target: String,
}

/// Change how a file is kept, or what is made in a folder from now on.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage set-attr -R /mnt/vms replicas=3:2          a path on a mount, with everything below it
  pstorage -c mycl set-attr -p -R / replicas=3:2      everything in the cluster
  pstorage -c mycl set-attr -p /scratch replicas=1:1 failure-domain=disk

Attributes:
  replicas=NORM[:MIN]     copies wanted, and those without which no write is answered; MIN alone is NORM - 1
  failure-domain=WHAT     what may hold only one copy of a thing: disk, host, rack, row, room
  tier=0..3               the group of disks that copies stand on, as chunk servers were given by `make-cs -t`
  chunk-size=BYTES        of files made from now on: a power of two, as 64M
  durability=WHAT         what an answer promises: flush (survives killed processes), sync (is on disk)

The command returns when the attributes are set. Copies are made, moved and removed in the background: `pstorage jobs` shows
how far that is. A file that is in use goes on after a moment. A folder without -R changes what is made in it later, and nothing
that is there.")]
pub struct SetAttr {
    /// Everything below it too.
    #[arg(short = 'R', long)]
    recursive: bool,
    /// The path is one in the cluster, not on a mount of this host.
    #[arg(short = 'p', long)]
    path: bool,
    /// No progress bar.
    #[arg(short, long)]
    quiet: bool,
    /// File or folder.
    #[arg(value_name = "PATH")]
    target: String,
    /// What changes.
    #[arg(value_name = "NAME=VALUE", required = true)]
    changes: Vec<String>,
}

fn size(text: &str) -> Option<u8> {
    let at = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (number, unit) = text.split_at(at);
    let shift = match unit.trim_end_matches("iB").trim_end_matches('B').to_ascii_uppercase().as_str() {
        "" => 0,
        "K" => 10,
        "M" => 20,
        "G" => 30,
        _ => return None,
    };
    let n = number.parse::<u64>().ok()?.checked_mul(1 << shift)?;
    n.is_power_of_two().then(|| n.trailing_zeros() as u8)
}

/// What is to change.
#[derive(Clone, Copy)]
struct Change {
    layout: LayoutChange,
    tier: Option<u8>,
}

impl Change {
    /// The tier comes first: copies that the rest asks for are made there at once.
    fn ops(self, ino: InodeId) -> impl Iterator<Item = MetaOp> {
        let layout = (self.layout != LayoutChange::default()).then_some(MetaOp::SetLayout { ino, change: self.layout });
        self.tier.map(|tier| MetaOp::SetTier { ino, tier }).into_iter().chain(layout)
    }
}

fn parse(changes: &[String]) -> Result<Change> {
    let (mut c, mut tier) = (LayoutChange::default(), None);
    for text in changes {
        let (name, value) =
            text.split_once('=').with_context(|| format!("`{text}`: write NAME=VALUE, as replicas=3:2"))?;
        match name {
            "replicas" => c.replicas = Some(make::parse_replicas(value)?),
            "durability" => c.durability = Some(make::parse_durability(value)?),
            "failure-domain" => match DOMAINS.iter().position(|d| *d == value) {
                Some(n) => c.domain = Some(n as u8),
                None => bail!("failure-domain `{value}`: use one of {}", DOMAINS.join(", ")),
            },
            "chunk-size" => {
                let log2 = size(value).filter(|l| (CHUNK_LOG2_MIN..=CHUNK_LOG2_MAX).contains(l));
                let (least, most) = (units::bytes(1 << CHUNK_LOG2_MIN), units::bytes(1 << CHUNK_LOG2_MAX));
                let log2 = log2
                    .with_context(|| format!("chunk-size `{value}`: a power of two from {least} to {most}, as 64M"))?;
                c.chunk_log2 = Some(log2);
            }
            "tier" => tier = Some(make::parse_tier(value)?),
            _ => bail!("attribute `{name}` is not known: replicas, failure-domain, tier, chunk-size, durability are"),
        }
    }
    Ok(Change { layout: c, tier })
}

/// A connection with the cluster that the path is in, and the inode.
pub fn open(at: &At, in_cluster: bool, target: &str) -> Result<(Link, InodeId)> {
    if in_cluster {
        let mut link = Link::open(at, PATIENCE)?;
        let ino = fs::attributes(&mut link, target)?.ino;
        return Ok((link, ino));
    }
    let meta = std::fs::symlink_metadata(target).with_context(|| format!("`{target}`"))?;
    let source = fuse::mountinfo::source_of(meta.dev()).context("read /proc/self/mountinfo")?;
    let name = source.as_deref().and_then(|s| s.strip_prefix("pstorage://"));
    let Some(name) = name else {
        bail!(
            "`{target}` is on no mount of a cluster: for a path in the cluster use -p, as `pstorage -c NAME get-attr -p /`"
        )
    };
    if let Some(other) = at.name.as_deref().filter(|n| *n != name) {
        bail!("`{target}` is in the cluster `{name}`, not in `{other}`: leave -c away");
    }
    let at = At { name: Some(name.into()), bootstrap: at.bootstrap.clone(), ways: at.ways.clone() };
    Ok((Link::open(&at, PATIENCE)?, InodeId(meta.ino())))
}

fn layout(link: &mut Link, ino: InodeId) -> Result<(FileKind, Layout)> {
    match link.meta(MetaOp::Getattr { ino })?? {
        MetaOutcome::Attr { attr, layout, .. } => Ok((attr.kind, layout)),
        other => bail!("the cluster answered {other:?} instead of attributes"),
    }
}

pub fn get_attr(at: &At, a: &GetAttr) -> Result<()> {
    let (mut link, ino) = open(at, a.path, &a.target)?;
    let (kind, l) = layout(&mut link, ino)?;
    link.close()?;
    let domain = DOMAINS.get(usize::from(l.domain)).copied().unwrap_or("?");
    let (replicas, durability) = (format!("{}:{}", l.norm, l.min), format!("{:?}", l.durability).to_lowercase());
    if a.json {
        let v = json!({
            "path": a.target, "folder": kind == FileKind::Dir, "replicas": replicas, "failure-domain": domain,
            "tier": l.tier, "chunk-size": l.chunk_bytes(), "durability": durability,
        });
        println!("{v}");
        return Ok(());
    }
    println!("{}: {}", a.target, if kind == FileKind::Dir { "folder" } else { "file" });
    println!("  replicas={replicas}");
    println!("  failure-domain={domain}");
    println!("  tier={}", l.tier);
    println!("  chunk-size={}", l.chunk_bytes());
    println!("  durability={durability}");
    Ok(())
}

pub fn set_attr(at: &At, a: &SetAttr) -> Result<()> {
    let change = parse(&a.changes)?;
    let (mut link, ino) = open(at, a.path, &a.target)?;
    let mut set = Ok(MetaOutcome::Done);
    for op in change.ops(ino) {
        set = set.and(link.meta(op)?);
    }
    let changed = match set {
        Ok(_) if a.recursive && layout(&mut link, ino)?.0 == FileKind::Dir => below(&mut link, ino, change, a.quiet),
        Ok(_) => Ok(1),
        Err(MetaError::Invalid)
            if change.layout.chunk_log2.is_some() && layout(&mut link, ino)?.0 == FileKind::File =>
        {
            Err(anyhow::anyhow!(
                "`{}` has content, and its chunks stay as they are; set chunk-size on a folder and copy the file",
                a.target
            ))
        }
        Err(e) => Err(anyhow::anyhow!("`{}`: {e}", a.target)),
    };
    let (wanted, report) = (layout(&mut link, ino), link.status());
    let closed = link.close();
    let changed = changed?;
    closed?;
    if let (Ok((_, wanted)), Ok(report)) = (wanted, report) {
        lacks(change, &wanted, &report.cs).iter().for_each(|what| eprintln!("pstorage: {what}"));
    }
    if changed > 1 {
        println!("Files and folders changed: {changed}.");
    }
    Ok(())
}

/// What the chunk servers that run cannot give of what was just asked for.
fn lacks(change: Change, l: &Layout, servers: &[CsReport]) -> Vec<String> {
    let (norm, min, mut said) = (usize::from(l.norm), usize::from(l.min), vec![]);
    let alive = || servers.iter().filter(|c| c.alive);
    let run = alive().count();
    if change.layout.replicas.is_some() && run < norm {
        let missing = if norm - run == 1 { "1 is missing".to_owned() } else { format!("{} are missing", norm - run) };
        let writes = if run < min { format!("; files cannot grow before {min} run") } else { String::new() };
        said.push(format!(
            "{norm} copies are wanted, and {run} chunk servers run, {missing}: the others are made when more have joined{writes}"
        ));
    }
    let (tier, on_tier) = (l.tier, alive().filter(|c| c.site.tier == l.tier).count());
    if change.tier.is_some() && on_tier < norm {
        said.push(format!(
            "{norm} copies are wanted, and {on_tier} chunk servers of tier {tier} run: the others go there when more were made with \
             `make-cs -t {tier}`"
        ));
    }
    if let Some(domain @ 2..) = change.layout.domain.map(usize::from) {
        let there = alive().map(|c| &c.site.location[..DOMAINS.len() - domain]).collect::<BTreeSet<_>>().len();
        if there < norm {
            said.push(format!(
                "{norm} copies are wanted, and chunk servers run in {there} {}(s), so some share one: write ROOM.ROW.RACK into \
                 /etc/pstorage/location on each host and restart its chunk servers",
                DOMAINS[domain]
            ));
        }
    }
    said
}

/// Changes everything below a folder; says how much that was, the folder included.
fn below(link: &mut Link, root: InodeId, change: Change, quiet: bool) -> Result<u64> {
    let bar = fs::progress_bar(quiet, "changed");
    // Chunks that are there stay as they are cut.
    let for_files = Change { layout: LayoutChange { chunk_log2: None, ..change.layout }, ..change };
    let (mut done, mut todo) = (1, vec![root]);
    while let Some(dir) = todo.pop() {
        let mut pages = fs::Pages::of(dir);
        while let Some(entries) = pages.next(link)? {
            for e in entries {
                let change = match e.attr.kind {
                    FileKind::Dir => change,
                    FileKind::File => for_files,
                    _ => continue,
                };
                if e.attr.kind == FileKind::Dir {
                    todo.push(e.attr.ino);
                }
                done += u64::from(change.ops(e.attr.ino).next().is_some());
                for op in change.ops(e.attr.ino) {
                    link.submit(ClientOp::Meta { op, want: LeaseKind::None });
                }
                link.settle(ASKED)?;
                bar.set_position(done);
            }
        }
    }
    link.settle(0)?;
    bar.finish_and_clear();
    Ok(done)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one(text: &str) -> Result<LayoutChange> {
        Ok(parse(&[text.into()])?.layout)
    }

    #[test]
    fn attributes_as_people_write_them() {
        let all = ["replicas=3:2", "failure-domain=disk", "chunk-size=64M", "durability=sync"].map(String::from);
        let c = parse(&all).unwrap().layout;
        assert_eq!(parse(&["tier=3".into()]).unwrap().tier, Some(3));
        assert_eq!(one("failure-domain=room").unwrap().domain, Some(4));
        assert_eq!((c.replicas, c.domain, c.chunk_log2), (Some((3, 2)), Some(0), Some(26)));
        for (text, log2) in [("chunk-size=67108864", 26), ("chunk-size=1MiB", 20), ("chunk-size=1024k", 20)] {
            assert_eq!(one(text).unwrap().chunk_log2, Some(log2), "{text}");
        }
        for bad in
            ["replicas", "replicas=0", "copies=3", "chunk-size=3M", "chunk-size=1T", "failure-domain=town", "tier=4"]
        {
            assert!(one(bad).is_err(), "{bad}");
        }
    }
}
