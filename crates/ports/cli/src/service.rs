//! `service`: starts, stops and checks the servers configured on this host, through systemd where it runs and directly
//! elsewhere.

mod by_hand;
mod list;
mod mounts;
mod systemd;

pub use list::{ListServices, list_services};
pub use systemd::generate;

use crate::exit::NOT_SET_UP;
use crate::register::{self, Entry, Kind};
use crate::repo::{self, CsRepo, MdsRepo};
use crate::ssd::journal;
use anyhow::{Context, Result, bail};
use clap::ValueEnum;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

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

Exit codes: 0 success, or all servers are running; 3 a server is not running; 6 no server is configured.")]
pub struct Service {
    /// The kind of server to act on, or this host's mounts.
    #[arg(value_name = "SERVICE")]
    what: What,
    /// Action to take.
    action: Action,
    /// Act only on the servers of this cluster, or on the server in this repository.
    #[arg(value_name = "CLUSTER|DIR")]
    which: Option<String>,
}

#[derive(Clone, Copy, ValueEnum)]
enum What {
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
    Forget,
}

pub fn service(a: &Service) -> Result<ExitCode> {
    let kind = match a.what {
        What::Mdsd => Kind::Mds,
        What::Csd => Kind::Cs,
        What::Mounts => {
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
                (Action::Status, _) => mounts::status(),
                _ => bail!("mounts support only start, stop, restart and status"),
            };
        }
    };
    match a.action {
        Action::Add => return add(kind, a.which.as_deref()),
        Action::Forget => return forget(a.which.as_deref()),
        _ => {}
    }
    let all: Vec<Entry> = register::read()?.into_iter().filter(|e| e.kind == kind).collect();
    if all.is_empty() {
        eprintln!(
            "pstorage: no {kind} is configured on this host; create one with `pstorage -c NAME {} -r DIR`",
            kind.maker()
        );
        return Ok(ExitCode::from(NOT_SET_UP));
    }
    let chosen = choose(kind, &all, a.which.as_deref())?;
    if a.action == Action::Status {
        return by_hand::status(&chosen);
    }
    may(&chosen)?;
    if systemd::runs(kind) {
        let whole = a.which.is_none();
        return match a.action {
            Action::Start => systemd::act("start", kind, &chosen, whole),
            Action::Stop => systemd::act("stop", kind, &chosen, whole),
            Action::Restart => systemd::act("restart", kind, &chosen, whole),
            _ => systemd::act("reload", kind, &chosen, false),
        };
    }
    each(&chosen, |e| match a.action {
        Action::Start => by_hand::start(e),
        Action::Stop => by_hand::stop(e),
        Action::Restart => by_hand::stop(e).and_then(|()| by_hand::start(e)),
        _ => by_hand::reload(e),
    })
}

/// Applies `act` to every server, continuing after failures.
fn each(chosen: &[&Entry], act: impl Fn(&Entry) -> Result<()>) -> Result<ExitCode> {
    let mut code = ExitCode::SUCCESS;
    for e in chosen {
        if let Err(why) = act(e) {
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
        let dir = place(Path::new(which))?;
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
fn place(dir: &Path) -> Result<PathBuf> {
    Ok(dir.canonicalize().or_else(|_| std::path::absolute(dir))?)
}

/// Checks that the user is root or owns the repositories of all these servers.
fn may(chosen: &[&Entry]) -> Result<()> {
    use std::os::unix::fs::MetadataExt;
    let me = rustix::process::geteuid();
    let other = |e: &&&Entry| std::fs::metadata(&e.repository).is_ok_and(|m| m.uid() != me.as_raw());
    if !me.is_root()
        && let Some(e) = chosen.iter().find(other)
    {
        bail!("{e} belongs to another user; run this command as root, for example with sudo");
    }
    Ok(())
}

fn add(kind: Kind, which: Option<&str>) -> Result<ExitCode> {
    let Some(dir) = which else { bail!("no repository specified; use `pstorage service {} add DIR`", kind.daemon()) };
    let dir = Path::new(dir);
    let (cluster, id) = match kind {
        Kind::Mds => repo::read::<MdsRepo>(dir, "mds.json", kind.maker()).map(|d| (d.cluster, d.id))?,
        Kind::Cs => repo::read::<CsRepo>(dir, "cs.json", kind.maker()).map(|d| (d.cluster, d.id))?,
    };
    let start = set_up(kind, &cluster, id, dir)?;
    println!("Registered {kind} {id} of cluster `{cluster}`. Start it with\n  {start}");
    Ok(ExitCode::SUCCESS)
}

fn forget(which: Option<&str>) -> Result<ExitCode> {
    let Some(dir) = which else { bail!("no repository specified; use `pstorage service csd forget DIR`") };
    let dir = place(Path::new(dir))?;
    if let Ok(Some(pid)) = by_hand::holder(&dir) {
        bail!("process {pid} is using `{}`; stop it first", dir.display());
    }
    if !register::forget(&dir)? {
        bail!(
            "`{}` is not registered on this host; `pstorage service csd status` lists the registered servers",
            dir.display()
        );
    }
    systemd::look_again();
    println!("`{}` will no longer be started. Its data was not deleted.", dir.display());
    Ok(ExitCode::SUCCESS)
}

/// Registers a server on this host and returns the command that starts it.
fn set_up(kind: Kind, cluster: &str, id: u32, dir: &Path) -> Result<String> {
    let repository = dir.canonicalize().with_context(|| format!("`{}`", dir.display()))?;
    let direct = format!("pstorage {} -r {}", kind.daemon(), repository.display());
    register::add(Entry { kind, cluster: cluster.into(), id, repository, journals: journal::homes(dir) })?;
    systemd::look_again();
    let packaged = rustix::process::geteuid().is_root() && by_hand::script(kind).exists();
    Ok(if packaged { format!("service {} start", kind.service()) } else { direct })
}

/// Updates the registry with the current journal directories of the repository `dir`, if it is registered.
pub fn journals_changed(dir: &Path) -> Result<()> {
    let journals = journal::homes(dir);
    if let Some(e) = register::read()?.into_iter().find(|e| e.repository == dir && e.journals != journals) {
        register::add(Entry { journals, ..e })?;
        systemd::look_again();
    }
    Ok(())
}

/// Registers a newly created repository and prints how to start its server.
pub fn made(kind: Kind, cluster: &str, id: u32, dir: &Path) {
    match set_up(kind, cluster, id, dir) {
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
