//! `attr get` and `attr set`: show and change the layout of files, the layout that new files in a directory inherit, and its
//! quota.

use super::owners::{self, OwnerArgs, SubjectArgs};
use crate::observer::{Terminal, cluster};
use anyhow::{Context, Result, bail};
use manage::files::{Attributes, Location, QuotaChange, QuotaReport};
use manage::layout::{Change, FailureDomain};
use operations::printed;
use serde_json::{Value, json};
use session::cluster::ClusterSpec;
use std::os::unix::fs::MetadataExt;
use terminal::compat;
use types::InodeId;
use wire::owner_quotas::Owner;

/// Get and set the storage attributes and quotas of files and directories.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage attr get /mnt/vms
  pstorage attr set -R /mnt/vms replicas=3:2
  pstorage -c mycl attr set -p /projects/web quota-bytes=100G

For a volume, use `pstorage volume info` and `pstorage volume set`.")]
pub struct Attr {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    Get(GetAttr),
    Set(SetAttr),
}

/// Show the storage attributes of a file or directory.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage attr get /mnt/vms              a path on a mount
  pstorage -c mycl attr get -p /vms       a path inside the cluster
  pstorage attr get --user alice /mnt/home

For a directory, it also shows the quota, the bytes and files below it, and what its quota and those above it leave available.
If the directory has quotas per user or group, a table lists the use of every owner. --user and --group show only the quota of
that owner, in the nearest directory that has such quotas.")]
pub struct GetAttr {
    /// Treat PATH as a path inside the cluster, not as a path on a local mount.
    #[arg(short = 'p', long)]
    path: bool,
    /// Print JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    owner: OwnerArgs,
    /// File or directory.
    #[arg(value_name = "PATH")]
    target: String,
}

/// Change the storage attributes of a file or directory.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage attr set -R /mnt/vms replicas=3:2          a directory on a mount, recursively
  pstorage -c mycl attr set -p -R / replicas=3:2      everything in the cluster
  pstorage -c mycl attr set -p /scratch replicas=1:1 failure-domain=disk
  pstorage attr set -R /mnt/archive encoding=4+2 encode-after=12h
  pstorage attr set /mnt/web quota-bytes=100G quota-files=1000000
  pstorage attr set --default-user /mnt/home quota-bytes=20G
  pstorage attr set --user alice /mnt/home quota-bytes=50G

Attributes:
  replicas=NORM[:MIN]     target number of replicas, and the minimum needed to acknowledge a write (default NORM - 1)
  failure-domain=DOMAIN   unit that holds at most one replica of a chunk: disk, host, rack, row or room
  tier=0..3               storage tier of the replicas, as assigned to chunk servers with `cs create -t`
  chunk-size=BYTES        chunk size of new files: a power of two, such as 64M
  durability=MODE         guarantee of an acknowledged write: flush (survives a process crash) or sync (is on disk)
  encoding=K+M|none       erasure coding of quiet chunks, in 2 to 16 data and 1 to 4 parity shards; needs K+M failure domains
  encode-after=DURATION   time without a write after which a chunk is encoded (default 1d); see also `pstorage encode`
  quota-bytes=SIZE|none   limit on the total size of the files below a directory, including their holes
  quota-files=N|none      limit on the number of files and directories below a directory

The command returns once the attributes are set. Replicas are created, moved and removed in the background; `pstorage jobs`
shows the progress. I/O to a file that is in use pauses briefly. Without -R, changing a directory affects only the files
created in it later. A quota always covers everything below the directory, and is set only on PATH.

With --user, --group, --default-user or --default-group, the quota limits what that owner has below the directory. `none` then
returns an owner to the default, and `unlimited` exempts it. The first such quota waits until the existing files are counted.")]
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
    /// Do not ask if the space is lacking, and accept an encoding that survives fewer failures than the replicas. Without a
    /// terminal, such an encoding is refused otherwise.
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    subject: SubjectArgs,
    /// File or directory.
    #[arg(value_name = "PATH")]
    target: String,
    /// Attributes to set.
    #[arg(value_name = "NAME=VALUE", required = true)]
    changes: Vec<String>,
}

/// Returns the cluster that holds `target`, and its place there.
pub fn locate<'a>(at: &ClusterSpec, in_cluster: bool, target: &'a str) -> Result<(ClusterSpec, Location<'a>)> {
    if in_cluster {
        return Ok((at.clone(), Location { path: target, inode: None }));
    }
    let meta = std::fs::symlink_metadata(target).with_context(|| format!("failed to stat `{target}`"))?;
    let source = host::mountinfo::source_of(meta.dev()).context("failed to read /proc/self/mountinfo")?;
    let name =
        source.as_deref().filter(|s| s.starts_with("pstorage://")).map(|s| crate::files::mount::split_source(s).0);
    let Some(name) = name else {
        bail!(
            "`{target}` is not on a pstorage mount; use -p for a path inside the cluster, for example \
             `pstorage -c NAME attr get -p /`"
        )
    };
    if let Some(other) = at.name.as_deref().filter(|n| *n != name) {
        bail!("`{target}` is in cluster `{name}`, not `{other}`; omit -c");
    }
    let at = ClusterSpec { name: Some(name.into()), ..at.clone() };
    Ok((at, Location { path: target, inode: Some(InodeId(meta.ino())) }))
}

/// Returns the names and values. Null stands for no limit.
fn quota_fields(QuotaReport { limit, used, left }: &QuotaReport) -> [(&'static str, Value); 6] {
    let optional = |limit: u64| json!((limit > 0).then_some(limit));
    [
        ("quota-bytes", optional(limit.bytes)),
        ("quota-files", optional(limit.files)),
        ("used-bytes", json!(used.bytes)),
        ("used-files", json!(used.files)),
        ("available-bytes", json!(left.0)),
        ("available-files", json!(left.1)),
    ]
}

pub fn attr(at: &ClusterSpec, a: &Attr) -> Result<()> {
    match &a.command {
        Command::Get(a) => get_attr(at, a),
        Command::Set(a) => set_attr(at, a),
    }
}

pub fn get_attr(at: &ClusterSpec, a: &GetAttr) -> Result<()> {
    let (at, file) = locate(at, a.path, &a.target)?;
    let cluster = cluster(&at);
    if let Some(owner) = a.owner.resolve()? {
        print_owner(a, owner, &cluster.files().quota_of_owner(file, owner)?);
        return Ok(());
    }
    let attributes = cluster.files().attributes(file)?;
    let Attributes { is_directory, layout: l, quota } = attributes;
    let owners = if is_directory { cluster.files().owner_quotas(file)? } else { None };
    let (quota, domain) = (quota.iter().flat_map(quota_fields), FailureDomain::of(&l).map_or("?", FailureDomain::name));
    let (replicas, durability) = (format!("{}:{}", l.norm, l.min), format!("{:?}", l.durability).to_lowercase());
    let encoding = overview::stripes::attributes(&l);
    if a.json {
        let mut v = json!({
            "path": a.target, "directory": is_directory, "replicas": replicas, "failure-domain": domain,
            "tier": l.tier, "chunk-size": l.chunk_bytes(), "durability": durability,
            "encoding": l.encoding().map(|e| e.scheme.to_string()), "encode-after": l.encoding().map(|e| e.after),
        });
        quota.for_each(|(name, value)| v[name] = value);
        owners.iter().for_each(|report| v["owner-quotas"] = owners::to_json(report));
        if is_directory {
            v = printed::directories::directory(&a.target, attributes, v);
        }
        println!("{}", compat::json("get-attr", v));
        return Ok(());
    }
    println!("{}: {}", a.target, if is_directory { "directory" } else { "file" });
    println!("  replicas={replicas}");
    println!("  failure-domain={domain}");
    println!("  tier={}", l.tier);
    println!("  chunk-size={}", l.chunk_bytes());
    println!("  durability={durability}");
    encoding.inspect(|(scheme, after)| println!("  encoding={scheme}\n  encode-after={after}"));
    print_quota(quota);
    owners.iter().for_each(owners::print);
    Ok(())
}

fn print_owner(a: &GetAttr, owner: Owner, report: &QuotaReport) {
    if a.json {
        let mut v = json!({ "path": a.target, owner.kind.name(): owner.id });
        quota_fields(report).into_iter().for_each(|(name, value)| v[name] = value);
        println!("{}", compat::json("get-attr", v));
    } else {
        println!("{}: {owner}", a.target);
        print_quota(quota_fields(report));
    }
}

fn print_quota(fields: impl IntoIterator<Item = (&'static str, Value)>) {
    for (name, value) in fields {
        match value {
            Value::Null if name.starts_with("quota") => println!("  {name}=none"),
            Value::Null => {}
            value => println!("  {name}={value}"),
        }
    }
}

pub fn set_attr(at: &ClusterSpec, a: &SetAttr) -> Result<()> {
    if let Some(subject) = a.subject.resolve()? {
        let (quota, (at, file)) = (QuotaChange::parse_for_owner(&a.changes)?, locate(at, a.path, &a.target)?);
        return Ok(Terminal::default().quiet(a.quiet).manage(&at).files().set_owner_quota(file, subject, quota)?);
    }
    let (quota, others) = QuotaChange::extract(&a.changes)?;
    let (change, (at, file)) = (Change::parse(&others)?, locate(at, a.path, &a.target)?);
    let change = Change { allows_less_redundancy: a.yes, ..change };
    let changed = Terminal::default().quiet(a.quiet).assuming_yes(a.yes).manage(&at).files().set_attributes(
        file,
        change,
        quota,
        a.recursive,
    )?;
    if changed > 1 {
        println!("Files and directories changed: {changed}.");
    }
    Ok(())
}
