//! `service`: starts, stops and checks the servers configured on this host, through systemd where it runs and directly
//! elsewhere.

mod direct;
mod holder;
mod list;
mod mounts;
mod state;
mod systemd;

pub use list::{ListServices, list_services};
pub use systemd::generate;

use anyhow::{Context, Result, bail};
use clap::ValueEnum;
use daemon::journal;
use daemon::registry::{self, Entry, Kind};
use daemon::repo::{self, CsRepo, MdsRepo};
use state::Server;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use terminal::exit::{NOT_CONFIGURED, NOT_RUNNING};

/// Start, stop and check the servers configured on this host.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage service mdsd start               start all metadata servers on this host
  pstorage service csd restart mycl         restart this host's chunk servers of one cluster
  pstorage service csd status /disk1/cs     check the server of one repository
  pstorage service csd add /disk2/cs        register a disk moved from another host
  pstorage service mounts stop              unmount all clusters and wait until all data is written

`make-mds` and `make-cs` register the servers that they create. `service pstorage-mdsd start` and `service pstorage-csd start`
are equivalent to the form in the first example. Under systemd they always act on all servers, because service(8) does not pass
on further arguments.

Exit codes: 0 success, or all servers are running; 3 a server is not running, or its disk has failed; 6 no server is configured.")]
pub struct Service {
    /// The kind of server to act on, or this host's mounts.
    #[arg(value_name = "SERVICE")]
    what: Target,
    /// Action to take.
    action: Action,
    /// Act only on the servers of this cluster, or on the server in this repository.
    #[arg(value_name = "CLUSTER|DIR")]
    which: Option<String>,
    /// With `status`: print JSON.
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum Target {
    /// Metadata servers.
    #[value(alias = "pstorage-mdsd")]
    Mdsd,
    /// Chunk servers.
    #[value(alias = "pstorage-csd")]
    Csd,
    /// The clusters mounted on this host.
    #[value(alias = "pstorage-mounts")]
    Mounts,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Action {
    /// Start the servers that are not running.
    Start,
    /// Stop the servers cleanly.
    Stop,
    /// Stop, then start.
    Restart,
    /// Make the servers reload their configuration.
    #[value(alias = "force-reload")]
    Reload,
    /// Show which servers are running.
    Status,
    /// Register an existing repository, such as a disk moved from another host.
    Add,
    /// Unregister a repository, so that its server is no longer started. The data is kept.
    #[value(alias = "forget")]
    Unregister,
}

pub fn service(a: &Service) -> Result<ExitCode> {
    anyhow::ensure!(!a.json || a.action == Action::Status, "only `status` prints JSON; omit --json");
    let kind = match a.what {
        Target::Mdsd => Kind::Mds,
        Target::Csd => Kind::Cs,
        Target::Mounts => {
            return match (a.action, &a.which) {
                (_, Some(w)) => {
                    bail!(
                        "cannot select `{w}`: mounts are started and stopped together; use mount(8) or \
                         umount(8) for a single one"
                    )
                }
                (Action::Start, _) => mounts::start(),
                (Action::Stop, _) => mounts::stop(),
                (Action::Restart, _) => mounts::stop().and_then(|_| mounts::start()),
                (Action::Status, _) => mounts::status(a.json),
                _ => bail!("mounts support only start, stop, restart and status"),
            };
        }
    };
    match a.action {
        Action::Add => return add(kind, a.which.as_deref()),
        Action::Unregister => return unregister(a.which.as_deref()),
        _ => {}
    }
    let all: Vec<Entry> = registry::read()?.into_iter().filter(|e| e.kind == kind).collect();
    if all.is_empty() {
        if a.json {
            list::print_json(&[]);
        }
        eprintln!(
            "pstorage: no {kind} is configured on this host; create one with `pstorage -c NAME {} -r DIR`",
            kind.make_command()
        );
        return Ok(ExitCode::from(NOT_CONFIGURED));
    }
    let chosen = choose(kind, &all, a.which.as_deref())?;
    let mut servers = Server::examine(chosen.iter().copied().cloned());
    if a.action == Action::Status {
        if a.json {
            list::print_json(&servers)
        } else {
            servers.iter().for_each(direct::print_status)
        }
        list::check_all_known(&servers)?;
        return Ok(ExitCode::from(if servers.iter().all(Server::is_healthy) { 0 } else { NOT_RUNNING }));
    }
    check_ownership(&servers)?;
    if systemd::is_managed(kind) {
        let whole = a.which.is_none();
        return match a.action {
            Action::Start => systemd::systemctl("start", kind, &chosen, whole),
            Action::Stop => systemd::systemctl("stop", kind, &chosen, whole),
            Action::Restart => systemd::systemctl("restart", kind, &chosen, whole),
            _ => systemd::systemctl("reload", kind, &chosen, false),
        };
    }
    // A server whose disk hangs may take long to stop.
    servers.sort_by_key(|server| server.fault.is_some());
    for_each_server(&servers, |server| match a.action {
        Action::Start => direct::start(server),
        Action::Stop => direct::stop(server),
        Action::Restart => direct::restart(server),
        _ => direct::reload(server),
    })
}

/// Applies `act` to every server, continuing after failures.
fn for_each_server(servers: &[Server], act: impl Fn(&Server) -> Result<()>) -> Result<ExitCode> {
    let mut code = ExitCode::SUCCESS;
    for server in servers {
        if let Err(why) = act(server) {
            eprintln!("pstorage: {why:#}");
            code = ExitCode::FAILURE;
        }
    }
    Ok(code)
}

/// Selects the servers of a cluster, or the one in a repository if `which` contains a `/`.
fn choose<'a>(kind: Kind, all: &'a [Entry], which: Option<&str>) -> Result<Vec<&'a Entry>> {
    let Some(which) = which else { return Ok(all.iter().collect()) };
    let chosen: Vec<&Entry> = if which.contains('/') {
        let dir = registry_path(Path::new(which), all)?;
        all.iter().filter(|e| e.repository == dir).collect()
    } else {
        all.iter().filter(|e| e.cluster == which).collect()
    };
    if chosen.is_empty() {
        let known: Vec<String> = all.iter().map(|e| format!("{} in `{}`", e.cluster, e.repository.display())).collect();
        bail!(
            "no {kind} for `{which}` is configured on this host; configured are: {}. To register an existing \
             repository, run `pstorage service {} add DIR`",
            known.join(", "),
            kind.daemon()
        );
    }
    Ok(chosen)
}

/// Returns a path in the form stored in the registry. A missing directory cannot be canonicalized, so it is only made
/// absolute.
fn registry_path(dir: &Path, all: &[Entry]) -> Result<PathBuf> {
    let absolute = std::path::absolute(dir)?;
    // Canonicalizing would block on a disk that hangs.
    let is_registered = all.iter().any(|e| e.repository == absolute);
    Ok(if is_registered { absolute } else { dir.canonicalize().unwrap_or(absolute) })
}

/// Checks that the user is root or owns the repositories of all these servers.
fn check_ownership(servers: &[Server]) -> Result<()> {
    use std::os::unix::fs::MetadataExt;
    let me = rustix::process::geteuid();
    let has_other_owner = |dir: &Path| std::fs::metadata(dir).is_ok_and(|m| m.uid() != me.as_raw());
    let is_foreign = |s: &&Server| s.is_denied() || (s.fault.is_none() && has_other_owner(&s.entry.repository));
    if !me.is_root()
        && let Some(server) = servers.iter().find(is_foreign)
    {
        bail!("{} belongs to another user; run this command as root, for example with sudo", server.entry);
    }
    Ok(())
}

fn add(kind: Kind, which: Option<&str>) -> Result<ExitCode> {
    let Some(dir) = which else { bail!("no repository specified; use `pstorage service {} add DIR`", kind.daemon()) };
    let dir = Path::new(dir);
    let (cluster, id) = match kind {
        Kind::Mds => repo::read::<MdsRepo>(dir, "mds.json", kind.make_command()).map(|d| (d.cluster, d.id))?,
        Kind::Cs => repo::read::<CsRepo>(dir, "cs.json", kind.make_command()).map(|d| (d.cluster, d.id))?,
    };
    let start = register_server(kind, &cluster, id, dir)?;
    println!("Registered {kind} {id} of cluster `{cluster}`. Start it with\n  {start}");
    Ok(ExitCode::SUCCESS)
}

fn unregister(which: Option<&str>) -> Result<ExitCode> {
    let Some(dir) = which else { bail!("no repository specified; use `pstorage service csd unregister DIR`") };
    let all = registry::read()?;
    let dir = registry_path(Path::new(dir), &all)?;
    if let Some(pid) = Server::examine(all.into_iter().filter(|e| e.repository == dir)).iter().find_map(Server::pid) {
        bail!("process {pid} is using `{}`; stop it first", dir.display());
    }
    if !registry::remove(&dir)? {
        bail!(
            "`{}` is not registered on this host; `pstorage service csd status` lists the registered servers",
            dir.display()
        );
    }
    systemd::daemon_reload();
    println!("`{}` will no longer be started. Its data was not deleted.", dir.display());
    Ok(ExitCode::SUCCESS)
}

/// Registers a server on this host and returns the command that starts it.
pub fn register_server(kind: Kind, cluster: &str, id: u32, dir: &Path) -> Result<String> {
    let repository = dir.canonicalize().with_context(|| format!("`{}`", dir.display()))?;
    let direct = format!("pstorage {} -r {}", kind.daemon(), repository.display());
    registry::add(Entry { kind, cluster: cluster.into(), id, repository, journals: journal::external_dirs(dir) })?;
    systemd::daemon_reload();
    let packaged = rustix::process::geteuid().is_root() && direct::init_script(kind).exists();
    Ok(if packaged { format!("service {} start", kind.service()) } else { direct })
}

/// Updates the registry with the current journal directories of the repository `dir`, if it is registered.
pub fn update_journal_dirs(dir: &Path) -> Result<()> {
    let journals = journal::external_dirs(dir);
    if let Some(e) = registry::read()?.into_iter().find(|e| e.repository == dir && e.journals != journals) {
        registry::add(Entry { journals, ..e })?;
        systemd::daemon_reload();
    }
    Ok(())
}

/// Registers a newly created repository and prints how to start its server.
pub fn register_new_server(kind: Kind, cluster: &str, id: u32, dir: &Path) {
    match register_server(kind, cluster, id, dir) {
        Ok(start) => println!("Start it with\n  {start}"),
        // The repository is complete; only automatic startup is missing.
        Err(e) => {
            let (daemon, dir) = (kind.daemon(), dir.display());
            eprintln!(
                "pstorage: failed to register the server for automatic startup ({e:#}); run `pstorage \
                 service {daemon} add {dir}`"
            );
            println!("Start it with\n  pstorage {daemon} -r {dir}");
        }
    }
}
