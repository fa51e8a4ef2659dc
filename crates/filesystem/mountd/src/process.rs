//! The session and the event loop of a mount.

use crate::background::{self, BACKGROUND, GUARD, READY, SERVER, detach};
use crate::change_log::ChangeLog;
use crate::{after_fence, guard};
use anyhow::{Context, Result, anyhow, bail};
use client::ClientError;
use fuse::options::Options;
use lifecycle::logging;
use lifecycle::observe::{Observer, Ports};
use mount::read_cache::CacheFile;
use mount::serve::{ServeConfig, ServeError, serve};
use mount::{Cache, Settings};
use session::cluster::ClusterSpec;
use session::known;
use session::link::{Link, MountOptions};
use session::metrics::ClientRole;
use std::io::Write;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use types::Incarnation;
use wire::file_shares::ShareOp;
use wire::names::{FileKind, MetaError, MetaOp, MetaOutcome, SetAttr};
use wire::settings::MOUNT_METADATA;

/// Time limit for finding the cluster.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// What to mount, where and how.
pub struct Config {
    pub at: ClusterSpec,
    /// The directory to mount, if it is not the root.
    pub subdirectory: Option<String>,
    /// The NFS share whose server uses this mount.
    pub nfs_share: Option<String>,
    /// The event loop prints an empty line every second, also while it waits for the cluster.
    pub prints_heartbeats: bool,
    pub point: PathBuf,
    pub options: Options,
    pub read_ahead_kib: u32,
    pub settings: Settings,
    /// No option decides on metadata write-back, so the cluster's setting does.
    pub follows_cluster_setting: bool,
    pub metrics: Option<Ports>,
    pub wait_for_space: bool,
    pub over_io_uring: bool,
    /// Attributes to set on the mounted directory.
    pub root: Option<SetAttr>,
    /// The file of the read cache, and its size in bytes.
    pub read_cache: Option<(PathBuf, u64)>,
    pub log: Option<PathBuf>,
    pub exit_with_parent: bool,
}

/// Serves the mount in this process until it is unmounted.
pub fn run_in_foreground(config: Config) -> Result<()> {
    run(config, |_| println!("{READY}"))
}

/// Returns once background processes serve the mount. They repeat this process's command line, with `more_options` as a
/// further `-o`, and must arrive at this function again.
pub fn run_in_background(config: Config, more_options: &str) -> Result<()> {
    match std::env::var(BACKGROUND).as_deref() {
        Ok(SERVER) => run(config, |me| detach(&format!("{READY} {}", me.0))),
        Ok(_) => logging::log_to_file(config.log.as_deref()).and_then(|()| guard::guard(&config.at, &config.point)),
        Err(_) => background::spawn(GUARD, more_options, None).map(drop),
    }
}

/// Failure is only a warning, because a dead cache device must not block access to the data.
fn open_read_cache(config: &Config) -> Option<CacheFile> {
    let (path, size) = config.read_cache.as_ref()?;
    let warn = |e: &_| {
        let warning = format!("mounting without the read cache `{}`: {e}", path.display());
        tracing::warn!("{warning}");
        if config.log.is_some() {
            eprintln!("pstorage: {warning}");
        }
    };
    CacheFile::open(path, *size).inspect_err(warn).ok()
}

fn is_writeback_default(link: &mut Link) -> Result<bool> {
    let settings = link.meta(MetaOp::Settings)?;
    Ok(matches!(settings, Ok(MetaOutcome::Settings { set, .. }) if MOUNT_METADATA.value_in(&set) != 0))
}

fn run(mut config: Config, ready: impl FnOnce(Incarnation)) -> Result<()> {
    lifecycle::stop_with_parent(config.exit_with_parent)?;
    logging::log_to_file(config.log.as_deref())?;
    let read_cache = open_read_cache(&config);
    let pages = config.settings.cache != Cache::None;
    let link_options = MountOptions { page_cache: pages, shared_writes: !pages, wait_for_space: config.wait_for_space };
    let remount = after_fence::Remount::new(&config.at, &config.point, config.options.flags)?;
    let link = Link::open_mount(&config.at, CONNECT_TIMEOUT, link_options, &std::path::absolute(&config.point)?);
    if let Some(failure) = after_fence::earlier_failure().filter(|_| link.is_err()) {
        remount.follow(&failure, &|| false)?;
    }
    let mut link = link?;
    agentd::rejoin::note_session(&mut link);
    if after_fence::earlier_failure().is_some() && !remount.is_dead() {
        tracing::info!("not mounting again, because the dead mount has been removed in the meantime");
        return link.close();
    }
    if let Some(path) = &config.subdirectory {
        match transfer::path::attributes(&mut link, path) {
            Ok(attr) if attr.kind == FileKind::Dir => config.settings.subdirectory = Some(attr.ino),
            other => {
                link.close()?;
                let cause = other.map_or_else(|e| e, |_| anyhow!("`{path}` is not a directory"));
                bail!(
                    "cannot mount `{}`: {cause:#}; name an existing directory by its full path",
                    config.options.fsname
                );
            }
        }
    }
    // A scoped key can look up the directories above its own, but a mount of them would not work.
    if session::keys::is_scoped(config.at.name()?)
        && link.meta(MetaOp::Space { ino: config.settings.root() })? == Err(MetaError::OutOfScope)
    {
        link.close()?;
        session::bail_as!(
            PermissionDenied,
            "cannot mount `{}`: permission denied; mount a directory in this key's scope as pstorage://CLUSTER/PATH",
            config.options.fsname
        );
    }
    if let Some(name) = config.nfs_share.clone() {
        link.learn_failed_servers();
        let serve = ShareOp::Serve { name, directory: config.settings.root() };
        link.meta(serve.into())?.context("failed to register the mount of the share")?;
    }
    if let Some(set) = config.root {
        let set = MetaOp::Setattr { ino: config.settings.root(), set };
        link.meta(set)?
            .map_err(|e| anyhow!("failed to set the attributes of the root directory: {}", ClientError::Meta(e)))?;
    }
    let mut watch_guard = None;
    if let Some(log) = ChangeLog::inherit() {
        // Without a guard, write-back could lose changes in a crash of this process, so only an option turns it on there.
        config.settings.is_writeback |= config.follows_cluster_setting && is_writeback_default(&mut link)?;
        if config.settings.is_writeback {
            link.event_loop().node_mut().log_changes_to(Box::new(log));
            watch_guard = Some(guard::watch());
        }
    }
    let stop = net::SignalFlag::install().context("failed to install signal handlers")?;
    let stop = || stop.is_set();
    let (name, cluster) = (config.at.name()?.to_owned(), link.cluster);
    let mut rediscovery = session::rediscovery::ClientRediscovery::of(&link);
    let (me, mut event_loop) = (link.me, link.into_loop());
    event_loop.set_log(Box::new(|line| tracing::info!("{line}")));
    let mut observer = Observer::<ClientRole>::new(
        &mut event_loop,
        &name,
        session::host_name,
        logging::DEFAULT_LEVEL,
        config.metrics.as_ref(),
    );
    let mut last_heartbeat = config.prints_heartbeats.then(Instant::now);
    let mut on_iteration = |event_loop: &mut net::Loop<client::Client>| {
        observer.tick(event_loop);
        rediscovery.tick(event_loop);
        watch_guard.iter_mut().for_each(|watch| watch());
        if last_heartbeat.is_some_and(|last| last.elapsed() >= HEARTBEAT_INTERVAL) {
            last_heartbeat = Some(Instant::now());
            let _ = writeln!(std::io::stdout());
        }
        // Cache the new addresses, so that the next mount can find the metadata servers.
        let Some(mds) = known::changed_addresses(event_loop.node_mut()) else { return };
        known::remember(&name, cluster, &mds);
    };
    let plan = ServeConfig {
        point: &config.point,
        options: &config.options,
        settings: config.settings,
        inherits_snapshots: config.subdirectory.as_deref().filter(|_| config.settings.is_smb_share),
        over_io_uring: config.over_io_uring,
        read_ahead_kib: config.read_ahead_kib,
        read_cache,
        stop: &stop,
        on_turn: &mut on_iteration,
    };
    let result = serve(event_loop, plan, || ready(me));
    // After a fence, the share has moved to another node.
    if let (Err(ServeError::Loop(net::LoopError::Node(failure))), None) = (&result, &config.nfs_share) {
        remount.follow(failure, &stop)?;
    }
    Ok(result?)
}
