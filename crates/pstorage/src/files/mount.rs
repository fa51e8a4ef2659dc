//! `mount`: mounts the cluster as a FUSE file system.

mod cache;
mod dropped_options;

use anyhow::{Context, Result, anyhow, bail};
use fuse::options::{self, Cache, MountFlags, Options};
use mount::{Cache as Caching, Settings};
use mountd::Config;
use session::cluster::ClusterSpec;
use std::path::PathBuf;
use types::Nanos;
use wire::names::SetAttr;

/// Replaces the `-f` (fake mount) passed by mount(8), because `-f` means foreground here.
pub const PRETEND: &str = "--pretend";
const READ_AHEAD_DEFAULT: u32 = 4 << 20;
const READ_AHEAD_MAX: u32 = 64 << 20;

/// Mount the cluster as a file system.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl mount /mnt/mycl
  pstorage-mount -c mycl -o ro,allow_other /mnt/mycl
  pstorage-mount -c mycl -C /ssd/cache -R 20G /mnt/mycl
  pstorage mount pstorage://mycl/web /mnt/web    one directory of the cluster
  pstorage mount -o remount,ro /mnt/mycl
  umount /mnt/mycl                               write back buffered data and unmount

To mount from fstab, /sbin needs a link `mount.fuse.pstorage` to this program (the packages install it):
  pstorage://mycl /mnt/mycl fuse.pstorage rw,nosuid,nodev,nofail,_netdev 0 0
`_netdev` waits for the network and this host's servers. `nofail` lets the host boot even if the cluster is unavailable.

In addition to the standard mount options, -o accepts the following.

cache=auto|strict|none: with auto, the kernel caches pages under a lease, and caches names and attributes for a second or until
another host changes them. With strict, names and attributes are never cached. With none, nothing is cached and writes go
directly to the servers.

cache=/PATH,cachesize=SIZE: use a read cache in that file, like -C and -R. See pstorage-ssd(7).

metadata=sync|writeback: with sync, a create, unlink, rename or change of attributes is durable when it returns. With
writeback, it is durable after fsync or within a few seconds, as on ext4, which makes work on many small files much faster.
Other hosts see every change at once either way. writeback cannot be combined with cache=none, sync or dirsync. Without
those or --foreground, the default is the cluster setting client.mount.metadata.

soft=TIME: fail an operation with an I/O error after this time, such as 30s, instead of waiting for the cluster.

readahead=SIZE: how far the kernel reads ahead of a sequential reader (default 4M).

snapshot-names=plain|gmt: with gmt, a directory's .snapshots lists each snapshot as @GMT-YYYY.MM.DD-HH.MM.SS, as Samba expects.

metrics=ADDR:PORT[-PORT]: serve Prometheus metrics on the first free port.

full=error|wait: when the cluster is full, fail writes with ENOSPC (error) or block them until space is free (wait).

queue=auto|device: with auto, the kernel passes requests through io_uring if
`echo Y > /sys/module/fuse/parameters/enable_uring` was run before mounting. With device, it always uses /dev/fuse.")]
pub struct MountArgs {
    /// The cluster as `pstorage://NAME` (or use -c) or one of its directories, and the mount point.
    #[arg(value_name = "[pstorage://NAME[/SUBDIR]] DIR", num_args = 1..=2, required = true)]
    what: Vec<PathBuf>,
    /// Mount options, separated by commas.
    #[arg(short = 'o', value_name = "OPTIONS")]
    options: Vec<String>,
    #[command(flatten)]
    read_cache: cache::CacheArgs,
    /// Append log messages to FILE.
    #[arg(short = 'l', long = "log", value_name = "FILE")]
    log: Option<PathBuf>,
    /// Permission bits of the root directory, in octal.
    #[arg(short = 'm', long = "mode", value_name = "MODE")]
    mode: Option<String>,
    /// Owner of the root directory, as a name or numeric id.
    #[arg(short = 'u', long = "user", value_name = "USER")]
    user: Option<String>,
    /// Group of the root directory, as a name or numeric id.
    #[arg(short = 'g', long = "group", value_name = "GROUP")]
    group: Option<String>,
    /// Stay in the foreground.
    #[arg(short = 'f', long)]
    foreground: bool,
    /// Unmount when the parent process exits.
    #[arg(long, alias = "with-parent")]
    pub exit_with_parent: bool,
    /// The NFS share whose server will use the mount.
    #[arg(long, hide = true)]
    nfs_share: Option<String>,
    /// Samba will use the mount, for a share with the profile `desktop`.
    #[arg(long, hide = true)]
    smb_share: bool,
    /// Print an empty line every second, so that the parent process can notice a hang.
    #[arg(long, hide = true, requires = "foreground")]
    heartbeat: bool,
    /// Check the arguments but do not mount. This is the -f option of mount(8).
    #[arg(long, hide = true)]
    pretend: bool,
    /// Ignored; passed by mount(8).
    #[arg(short = 'n', hide = true)]
    no_mtab: bool,
    /// Ignore unknown mount options.
    #[arg(short = 's')]
    sloppy: bool,
    /// Ignored; passed by mount(8).
    #[arg(short = 'v', hide = true)]
    verbose: bool,
    /// Ignored; passed by mount(8).
    #[arg(short = 't', hide = true)]
    kind: Option<String>,
}

/// Splits `pstorage://NAME/SUBDIR` into the cluster name and the directory, unless that is the root.
pub fn split_source(source: &str) -> (&str, Option<&str>) {
    let rest = source.strip_prefix("pstorage://").unwrap_or(source).trim_end_matches('/');
    rest.find('/').map_or((rest, None), |at| (&rest[..at], Some(&rest[at..])))
}

impl MountArgs {
    fn options(&self) -> impl Iterator<Item = &str> {
        self.options.iter().flat_map(|text| options::split(text))
    }
    /// Returns the options that mount(8) was given but has not passed on.
    fn dropped_options(&self) -> Vec<&'static str> {
        let mut dropped = self.what.last().map(|point| dropped_options::requested(point)).unwrap_or_default();
        dropped.retain(|option| self.options().all(|given| given.trim_start_matches("no") != *option));
        dropped
    }
}

/// Changes the generic options of a mount. mount(8) passes all of them, and a user only those that change.
fn remount(a: &MountArgs, is_helper: bool) -> Result<()> {
    let point = a.what.last().context("no mount point specified")?;
    let current = fuse::mount::current_flags(point)?;
    let kept = if is_helper { MountFlags::NOSUID | MountFlags::NODEV } else { MountFlags::all() };
    let mut options = Options { flags: current & kept, is_sloppy: a.sloppy, ..Options::default() };
    for option in a.options().filter(|option| *option != "remount") {
        match option.split_once('=') {
            Some((
                name @ ("cache" | "cachesize" | "soft" | "full" | "queue" | "metrics" | "readahead" | "metadata"),
                _,
            )) => {
                eprintln!("pstorage: a remount leaves `{name}` unchanged; unmount and mount again to change it")
            }
            _ => options.parse(option)?,
        }
    }
    if !a.pretend {
        fuse::mount::remount(point, options.flags)?;
    }
    Ok(())
}

/// `is_helper` is true if mount(8) runs this program.
pub fn mount(at: ClusterSpec, mut a: MountArgs, is_helper: bool) -> Result<()> {
    let dropped = if is_helper { a.dropped_options().join(",") } else { String::new() };
    a.options.push(dropped.clone());
    let a = &a;
    if a.options().any(|option| option == "remount") {
        return remount(a, is_helper);
    }
    let config = parse_args(at, a)?;
    if a.pretend {
        return Ok(());
    }
    if a.foreground { mountd::run_in_foreground(config) } else { mountd::run_in_background(config, &dropped) }
}

fn parse_args(mut at: ClusterSpec, a: &MountArgs) -> Result<Config> {
    let (spec, point) = match a.what.as_slice() {
        [point] => (None, point),
        [spec, point] => (Some(spec), point),
        _ => bail!("no mount point specified"),
    };
    let mut subdirectory = None;
    if let Some(spec) = spec {
        let text = spec.to_string_lossy();
        let (name, path) = split_source(&text);
        subdirectory = path.map(str::to_owned);
        if at.name.as_deref().is_some_and(|n| n != name) {
            bail!("`{text}` conflicts with -c {}; specify only one cluster", at.name.unwrap_or_default());
        }
        at.name = Some(name.to_owned());
    }
    let fsname = format!("pstorage://{}{}", at.name()?, subdirectory.as_deref().unwrap_or_default());
    // Like any other file system mounted by root, this one is accessible to all users.
    let allow_other = rustix::process::geteuid().is_root();
    let mut options = Options { fsname, allow_other, is_sloppy: a.sloppy, ..Options::default() };
    let (mut soft, mut wait_for_space, mut over_io_uring) = (None, false, true);
    let (mut read_cache, mut lists_snapshots_by_time) = (a.read_cache.clone(), false);
    let (mut metrics, mut read_ahead, mut writeback) = (None, READ_AHEAD_DEFAULT, None);
    for o in a.options() {
        match o.split_once('=') {
            Some(("metrics", ports)) => {
                metrics = Some(ports.parse().map_err(|e| anyhow!("invalid option -o metrics: {e}"))?)
            }
            Some(("soft", s)) => {
                let time = input::duration::seconds(s).map_err(|e| anyhow!("invalid option -o {o}: {e}"))?;
                soft = Some(Nanos(time.as_nanos().try_into().unwrap_or(u64::MAX)).max(Nanos::from_secs(1)));
            }
            Some(("readahead", size)) => {
                let size = input::size::small_bytes(size).ok().filter(|size| *size <= READ_AHEAD_MAX);
                read_ahead = size.with_context(|| format!("invalid option -o {o}: expected a size from 0 to 64M"))?;
            }
            Some(("full", mode @ ("wait" | "error"))) => wait_for_space = mode == "wait",
            Some(("full", _)) => bail!("invalid option -o {o}: expected full=error or full=wait"),
            Some(("metadata", mode @ ("sync" | "writeback"))) => writeback = Some(mode == "writeback"),
            Some(("metadata", _)) => bail!("invalid option -o {o}: expected metadata=sync or metadata=writeback"),
            Some(("snapshot-names", form @ ("plain" | "gmt"))) => lists_snapshots_by_time = form == "gmt",
            Some(("snapshot-names", _)) => {
                bail!("invalid option -o {o}: expected snapshot-names=plain or snapshot-names=gmt")
            }
            Some(("queue", kind @ ("auto" | "device"))) => over_io_uring = kind == "auto",
            Some(("queue", _)) => bail!("invalid option -o {o}: expected queue=auto or queue=device"),
            _ if read_cache.parse_option(o)? => {}
            _ => options.parse(o)?,
        }
    }
    let cache = match options.cache {
        Cache::Auto => Caching::Auto,
        Cache::Strict => Caching::Strict,
        Cache::None => Caching::None,
    };
    read_cache.check(cache)?;
    let synchronous = (cache == Caching::None).then_some("cache=none").or(options.synchronous_option());
    let is_writeback = writeback == Some(true);
    if let Some(other) = synchronous.filter(|_| is_writeback) {
        bail!("metadata=writeback cannot be combined with {other}; remove one of the two options");
    }
    let root = SetAttr {
        mode: a.mode.as_deref().map(parse_mode).transpose()?,
        uid: a.user.as_deref().map(|u| resolve_id("/etc/passwd", "user", u)).transpose()?,
        gid: a.group.as_deref().map(|g| resolve_id("/etc/group", "group", g)).transpose()?,
        ..SetAttr::default()
    };
    let root = (root != SetAttr::default()).then_some(root);
    let settings = Settings {
        cache,
        subdirectory: None,
        soft,
        is_writeback,
        lists_snapshots_by_time,
        is_nfs_share: a.nfs_share.is_some(),
        is_smb_share: a.smb_share,
    };
    Ok(Config {
        at,
        subdirectory,
        nfs_share: a.nfs_share.clone(),
        prints_heartbeats: a.heartbeat,
        point: point.clone(),
        options,
        read_ahead_kib: read_ahead.div_ceil(1024),
        settings,
        follows_cluster_setting: writeback.is_none() && synchronous.is_none(),
        metrics,
        wait_for_space,
        over_io_uring,
        root,
        read_cache: read_cache.file(),
        log: a.log.clone(),
        exit_with_parent: a.exit_with_parent,
    })
}
fn parse_mode(text: &str) -> Result<u16> {
    let mode = u16::from_str_radix(text, 8).ok().filter(|m| *m <= 0o7777);
    mode.with_context(|| format!("invalid mode -m {text}: expected octal permission bits, such as 755"))
}
/// Resolves a user or group name to its id, using the file `list`.
fn resolve_id(list: &str, what: &str, name: &str) -> Result<u32> {
    if let Ok(n) = name.parse() {
        return Ok(n);
    }
    let text = input::config::decode(&std::fs::read(list).with_context(|| format!("failed to read `{list}`"))?);
    let mut lines = text.lines().map(|l| l.split(':').collect::<Vec<_>>());
    let line = lines.find(|f| f.first() == Some(&name));
    let number = line.and_then(|f| f.get(2)?.parse().ok());
    number.with_context(|| format!("{what} `{name}` not found on this host; use a numeric id"))
}
