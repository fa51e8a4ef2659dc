//! `get-attr` and `set-attr`: show and change the layout of files, the layout that new files in a directory inherit, and its
//! quota.

mod quota;

use crate::files::fs;
use crate::setup::make;
use anyhow::{Context, Result, bail};
use client::ClientOp;
use connect::cluster::ClusterSpec;
use connect::link::Link;
use input::config::Assignment;
use quota::{QuotaChange, QuotaReport};
use serde_json::json;
use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;
use terminal::compat;
use terminal::units;
use types::{CHUNK_LOG2_MAX, CHUNK_LOG2_MIN, InodeId, Layout, LayoutChange};
use wire::LeaseKind;
use wire::names::{FileKind, MetaError, MetaOp, MetaOutcome};
use wire::status::CsReport;

/// Failure domain names, indexed by the value stored in a layout.
pub const DOMAINS: [&str; 5] = ["disk", "host", "rack", "row", "room"];
/// Maximum number of changes in flight.
const MAX_IN_FLIGHT: usize = 64;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

/// Show the storage attributes of a file or directory.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage get-attr /mnt/vms              a path on a mount
  pstorage -c mycl get-attr -p /vms       a path inside the cluster

For a directory, it also shows the quota, the bytes and files below it, and what its quota and those above it leave available.")]
pub struct GetAttr {
    /// Treat PATH as a path inside the cluster, not as a path on a local mount.
    #[arg(short = 'p', long)]
    path: bool,
    /// Print JSON.
    #[arg(long)]
    json: bool,
    /// File or directory.
    #[arg(value_name = "PATH")]
    target: String,
}

/// Change the storage attributes of a file or directory.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage set-attr -R /mnt/vms replicas=3:2          a directory on a mount, recursively
  pstorage -c mycl set-attr -p -R / replicas=3:2      everything in the cluster
  pstorage -c mycl set-attr -p /scratch replicas=1:1 failure-domain=disk
  pstorage set-attr /mnt/web quota-bytes=100G quota-files=1000000

Attributes:
  replicas=NORM[:MIN]     target number of replicas, and the minimum needed to acknowledge a write (default NORM - 1)
  failure-domain=DOMAIN   unit that holds at most one replica of a chunk: disk, host, rack, row or room
  tier=0..3               storage tier of the replicas, as assigned to chunk servers with `make-cs -t`
  chunk-size=BYTES        chunk size of new files: a power of two, such as 64M
  durability=MODE         guarantee of an acknowledged write: flush (survives a process crash) or sync (is on disk)
  quota-bytes=SIZE|none   limit on the total size of the files below a directory, including their holes
  quota-files=N|none      limit on the number of files and directories below a directory

The command returns once the attributes are set. Replicas are created, moved and removed in the background; `pstorage jobs`
shows the progress. I/O to a file that is in use pauses briefly. Without -R, changing a directory affects only the files
created in it later. A quota always covers everything below the directory, and is set only on PATH.")]
pub struct SetAttr {
    /// Also change everything below the directory.
    #[arg(short = 'R', long)]
    recursive: bool,
    /// Treat PATH as a path inside the cluster, not as a path on a local mount.
    #[arg(short = 'p', long)]
    path: bool,
    /// Do not show a progress bar.
    #[arg(short, long)]
    quiet: bool,
    /// File or directory.
    #[arg(value_name = "PATH")]
    target: String,
    /// Attributes to set.
    #[arg(value_name = "NAME=VALUE", required = true)]
    changes: Vec<String>,
}

/// Parses a size such as `64M` and returns its base-2 logarithm, or `None` if it is not a power of two.
fn parse_size_log2(text: &str) -> Option<u8> {
    let n = input::size::bytes(text).ok()?;
    n.is_power_of_two().then(|| n.trailing_zeros() as u8)
}

/// The attribute changes requested on the command line.
#[derive(Clone, Copy)]
pub struct Change {
    layout: LayoutChange,
    tier: Option<u8>,
}

impl Change {
    /// Returns the operations that apply the change. The tier is set first, so that any replicas the new layout adds
    /// are created on the right tier.
    pub fn ops(self, ino: InodeId) -> impl Iterator<Item = MetaOp> {
        let layout = (self.layout != LayoutChange::default()).then_some(MetaOp::SetLayout { ino, change: self.layout });
        self.tier.map(|tier| MetaOp::SetTier { ino, tier }).into_iter().chain(layout)
    }
}

pub fn parse(changes: &[String]) -> Result<Change> {
    let (mut c, mut tier) = (LayoutChange::default(), None);
    for text in changes {
        let Assignment { name, value } = Assignment::parse(text)
            .ok()
            .with_context(|| format!("invalid attribute `{text}`: expected NAME=VALUE, for example replicas=3:2"))?;
        match name.as_str() {
            "replicas" => c.replicas = Some(make::parse_replicas(value)?),
            "durability" => c.durability = Some(make::parse_durability(value)?),
            "failure-domain" => match DOMAINS.iter().position(|d| d.eq_ignore_ascii_case(value)) {
                Some(n) => c.domain = Some(n as u8),
                None => bail!("invalid failure-domain `{value}`: expected one of {}", DOMAINS.join(", ")),
            },
            "chunk-size" => {
                let log2 = parse_size_log2(value).filter(|l| (CHUNK_LOG2_MIN..=CHUNK_LOG2_MAX).contains(l));
                let (least, most) = (units::bytes(1 << CHUNK_LOG2_MIN), units::bytes(1 << CHUNK_LOG2_MAX));
                let log2 = log2.with_context(|| {
                    format!(
                        "invalid chunk-size `{value}`: expected a power of two from {least} to {most}, for \
                         example 64M"
                    )
                })?;
                c.chunk_log2 = Some(log2);
            }
            "tier" => tier = Some(make::parse_tier(value)?),
            _ => bail!(
                "unknown attribute `{name}`: expected replicas, failure-domain, tier, chunk-size, durability, quota-bytes or quota-files"
            ),
        }
    }
    Ok(Change { layout: c, tier })
}

/// Connects to the cluster that holds `target` and resolves the path to an inode.
pub fn open(at: &ClusterSpec, in_cluster: bool, target: &str) -> Result<(Link, InodeId)> {
    if in_cluster {
        let mut link = Link::open(at, CONNECT_TIMEOUT)?;
        let ino = fs::attributes(&mut link, target)?.ino;
        return Ok((link, ino));
    }
    let meta = std::fs::symlink_metadata(target).with_context(|| format!("failed to stat `{target}`"))?;
    let source = fuse::mountinfo::source_of(meta.dev()).context("failed to read /proc/self/mountinfo")?;
    let name =
        source.as_deref().filter(|s| s.starts_with("pstorage://")).map(|s| crate::files::mount::split_source(s).0);
    let Some(name) = name else {
        bail!(
            "`{target}` is not on a pstorage mount; use -p for a path inside the cluster, for example \
             `pstorage -c NAME get-attr -p /`"
        )
    };
    if let Some(other) = at.name.as_deref().filter(|n| *n != name) {
        bail!("`{target}` is in cluster `{name}`, not `{other}`; omit -c");
    }
    let at = ClusterSpec { name: Some(name.into()), ..at.clone() };
    Ok((Link::open(&at, CONNECT_TIMEOUT)?, InodeId(meta.ino())))
}

pub fn get_layout(link: &mut Link, ino: InodeId) -> Result<(FileKind, Layout)> {
    match link.meta(MetaOp::Getattr { ino })?? {
        MetaOutcome::Attr { attr, layout, .. } => Ok((attr.kind, layout)),
        other => bail!("unexpected reply from the cluster: expected attributes, got {other:?}"),
    }
}

pub fn get_attr(at: &ClusterSpec, a: &GetAttr) -> Result<()> {
    let (mut link, ino) = open(at, a.path, &a.target)?;
    let (kind, l) = get_layout(&mut link, ino)?;
    let quota = if kind == FileKind::Dir { QuotaReport::fetch(&mut link, ino)? } else { None };
    let quota = quota.iter().flat_map(QuotaReport::fields);
    link.close()?;
    let domain = DOMAINS.get(usize::from(l.domain)).copied().unwrap_or("?");
    let (replicas, durability) = (format!("{}:{}", l.norm, l.min), format!("{:?}", l.durability).to_lowercase());
    if a.json {
        let mut v = json!({
            "path": a.target, "directory": kind == FileKind::Dir, "replicas": replicas, "failure-domain": domain,
            "tier": l.tier, "chunk-size": l.chunk_bytes(), "durability": durability,
        });
        quota.for_each(|(name, value)| v[name] = value);
        println!("{}", compat::json("get-attr", v));
        return Ok(());
    }
    println!("{}: {}", a.target, if kind == FileKind::Dir { "directory" } else { "file" });
    println!("  replicas={replicas}");
    println!("  failure-domain={domain}");
    println!("  tier={}", l.tier);
    println!("  chunk-size={}", l.chunk_bytes());
    println!("  durability={durability}");
    for (name, value) in quota {
        match value {
            serde_json::Value::Null if name.starts_with("quota") => println!("  {name}=none"),
            serde_json::Value::Null => {}
            value => println!("  {name}={value}"),
        }
    }
    Ok(())
}

pub fn set_attr(at: &ClusterSpec, a: &SetAttr) -> Result<()> {
    let (quota, others) = QuotaChange::extract(&a.changes)?;
    let change = parse(&others)?;
    let (mut link, ino) = open(at, a.path, &a.target)?;
    let quota_set = if quota.is_empty() { Ok(()) } else { quota.apply(&mut link, ino, &a.target) };
    if quota_set.is_err() || others.is_empty() {
        return quota_set.and(link.close());
    }
    let mut set = Ok(MetaOutcome::Done);
    for op in change.ops(ino) {
        set = set.and(link.meta(op)?);
    }
    let changed = match set {
        Ok(_) if a.recursive && get_layout(&mut link, ino)?.0 == FileKind::Dir => {
            set_recursively(&mut link, ino, change, a.quiet)
        }
        Ok(_) => Ok(1),
        Err(MetaError::Invalid)
            if change.layout.chunk_log2.is_some() && get_layout(&mut link, ino)?.0 == FileKind::File =>
        {
            Err(anyhow::anyhow!(
                "cannot change the chunk size of `{}` because it already has data; set chunk-size on a \
                 directory and copy the file into it",
                a.target
            ))
        }
        Err(e) => Err(anyhow::anyhow!("`{}`: {e}", a.target)),
    };
    let (wanted, report) = (get_layout(&mut link, ino), link.status());
    let closed = link.close();
    let changed = changed?;
    closed?;
    if let (Ok((_, wanted)), Ok(report)) = (wanted, report) {
        layout_warnings(change, &wanted, &report.cs).iter().for_each(|what| eprintln!("pstorage: {what}"));
    }
    if changed > 1 {
        println!("Files and directories changed: {changed}.");
    }
    Ok(())
}

/// Returns a warning for each part of the new layout that the running chunk servers cannot satisfy.
pub fn layout_warnings(change: Change, l: &Layout, servers: &[CsReport]) -> Vec<String> {
    let (norm, min, mut warnings) = (usize::from(l.norm), usize::from(l.min), vec![]);
    let alive = || servers.iter().filter(|c| c.alive);
    let running = alive().count();
    if change.layout.replicas.is_some() && running < norm {
        let missing =
            if norm - running == 1 { "1 is missing".to_owned() } else { format!("{} are missing", norm - running) };
        let writes = if running < min { format!("; files cannot grow until {min} are running") } else { String::new() };
        warnings.push(format!(
            "{norm} replicas are requested but only {running} chunk servers are running ({missing}); the \
             remaining replicas will be created when more servers join{writes}"
        ));
    }
    let (tier, on_tier) = (l.tier, alive().filter(|c| c.site.tier == l.tier).count());
    if change.tier.is_some() && on_tier < norm {
        warnings.push(format!(
            "{norm} replicas are requested but only {on_tier} chunk servers of tier {tier} are running; the \
             remaining replicas will move to that tier when you add servers with `make-cs -t {tier}`"
        ));
    }
    if let Some(domain @ 2..) = change.layout.domain.map(usize::from) {
        let domains = alive().map(|c| &c.site.location[..DOMAINS.len() - domain]).collect::<BTreeSet<_>>().len();
        if domains < norm {
            warnings.push(format!(
                "{norm} replicas are requested but the running chunk servers span only {domains} {}(s), so \
                 some replicas will share one; write ROOM.ROW.RACK to /etc/pstorage/location on each host \
                 and restart its chunk servers",
                DOMAINS[domain]
            ));
        }
    }
    warnings
}

/// Applies `change` to everything below `root`. Returns the number of inodes changed, including `root`.
fn set_recursively(link: &mut Link, root: InodeId, change: Change, quiet: bool) -> Result<u64> {
    let bar = fs::progress_bar(quiet, "changed");
    // Existing files keep their chunk size.
    let for_files = Change { layout: LayoutChange { chunk_log2: None, ..change.layout }, ..change };
    let (mut done, mut todo) = (1, vec![root]);
    while let Some(dir) = todo.pop() {
        let mut pages = fs::DirReader::of(dir);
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
                link.drain(MAX_IN_FLIGHT)?;
                bar.set_position(done);
            }
        }
    }
    link.drain(0)?;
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
    fn attributes_are_parsed() {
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
