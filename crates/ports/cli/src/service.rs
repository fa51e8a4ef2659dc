//! `service`: starts, stops and looks at the servers that are set up on this host: through systemd where that runs, by itself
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

/// Start, stop and look at the servers that are set up on this host.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage service mdsd start               all metadata servers of this host
  pstorage service csd restart mycl         its chunk servers of one cluster
  pstorage service csd status /disk1/cs     the one in this repository
  pstorage service csd add /disk2/cs        a disk that came from another host
  pstorage service mounts stop              unmounts all clusters, and waits until everything is written

`make-mds` and `make-cs` set servers up. `service pstorage-mdsd start` and `service pstorage-csd start` do the same as the first
line; where systemd runs they act on all servers, because service(8) does not pass on what follows.

Exit codes: 0 done, or all run; 3 one does not run; 6 none is set up.")]
pub struct Service {
    /// Which servers; or the mounts of this host.
    #[arg(value_name = "SERVICE")]
    what: What,
    /// What to do.
    action: Action,
    /// Only those of this cluster, or the one in this repository.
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
    /// Clusters that are mounted here.
    #[value(alias = "pstorage-mounts")]
    Mounts,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Action {
    /// Start those that do not run.
    Start,
    /// Stop them in order.
    Stop,
    /// Stop, then start.
    Restart,
    /// Let them read their descriptions again.
    #[value(alias = "force-reload")]
    Reload,
    /// Which run.
    Status,
    /// Set up the server of a repository that was made elsewhere.
    Add,
    /// Do not start the server of a repository any more; the repository stays.
    Forget,
}

pub fn service(a: &Service) -> Result<ExitCode> {
    let kind = match a.what {
        What::Mdsd => Kind::Mds,
        What::Csd => Kind::Cs,
        What::Mounts => {
            return match (a.action, &a.which) {
                (_, Some(w)) => {
                    bail!("`{w}`: mounts are started and stopped together; one alone by mount(8) and umount(8)")
                }
                (Action::Start, _) => mounts::start(),
                (Action::Stop, _) => mounts::stop(),
                (Action::Restart, _) => mounts::stop().and_then(|_| mounts::start()),
                (Action::Status, _) => mounts::status(),
                _ => bail!("mounts can be started, stopped, restarted and asked for their status"),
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
            "pstorage: no {kind} is set up on this host: make one with `pstorage -c NAME {} -r DIR`",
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

/// Does it to all, also after one that failed.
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

/// Those of a cluster, or the one in a folder.
fn choose<'a>(kind: Kind, all: &'a [Entry], which: Option<&str>) -> Result<Vec<&'a Entry>> {
    let Some(which) = which else { return Ok(all.iter().collect()) };
    let chosen: Vec<&Entry> = if which.contains('/') {
        let folder = place(Path::new(which))?;
        all.iter().filter(|e| e.repository == folder).collect()
    } else {
        all.iter().filter(|e| e.cluster == which).collect()
    };
    if chosen.is_empty() {
        let known: Vec<String> = all.iter().map(|e| format!("{} in `{}`", e.cluster, e.repository.display())).collect();
        bail!(
            "no {kind} for `{which}` is set up on this host; there are {}. A repository from elsewhere is set up with \
             `pstorage service {} add DIR`",
            known.join(", "),
            kind.daemon()
        );
    }
    Ok(chosen)
}

/// A folder as it is written down. One that is gone cannot be resolved, and is taken as it is.
fn place(dir: &Path) -> Result<PathBuf> {
    Ok(dir.canonicalize().or_else(|_| std::path::absolute(dir))?)
}

/// Servers belong to whom their repositories belong to.
fn may(chosen: &[&Entry]) -> Result<()> {
    use std::os::unix::fs::MetadataExt;
    let me = rustix::process::geteuid();
    let other = |e: &&&Entry| std::fs::metadata(&e.repository).is_ok_and(|m| m.uid() != me.as_raw());
    if !me.is_root()
        && let Some(e) = chosen.iter().find(other)
    {
        bail!("{e} belongs to another user: run this as root, for example with sudo");
    }
    Ok(())
}

fn add(kind: Kind, which: Option<&str>) -> Result<ExitCode> {
    let Some(dir) = which else { bail!("which repository? `pstorage service {} add DIR`", kind.daemon()) };
    let dir = Path::new(dir);
    let (cluster, id) = match kind {
        Kind::Mds => repo::read::<MdsRepo>(dir, "mds.json", kind.maker()).map(|d| (d.cluster, d.id))?,
        Kind::Cs => repo::read::<CsRepo>(dir, "cs.json", kind.maker()).map(|d| (d.cluster, d.id))?,
    };
    let start = set_up(kind, &cluster, id, dir)?;
    println!("The {kind} {id} of cluster `{cluster}` is set up. Start it with\n  {start}");
    Ok(ExitCode::SUCCESS)
}

fn forget(which: Option<&str>) -> Result<ExitCode> {
    let Some(dir) = which else { bail!("which repository? `pstorage service csd forget DIR`") };
    let dir = place(Path::new(dir))?;
    if let Ok(Some(pid)) = by_hand::holder(&dir) {
        bail!("process {pid} runs with `{}`: stop it first", dir.display());
    }
    if !register::forget(&dir)? {
        bail!("`{}` is not set up on this host; `pstorage service csd status` lists what is", dir.display());
    }
    systemd::look_again();
    println!("`{}` is not started any more. What is in it stays.", dir.display());
    Ok(ExitCode::SUCCESS)
}

/// Writes a new server down. Returns the command that starts it.
fn set_up(kind: Kind, cluster: &str, id: u32, dir: &Path) -> Result<String> {
    let repository = dir.canonicalize().with_context(|| format!("`{}`", dir.display()))?;
    let direct = format!("pstorage {} -r {}", kind.daemon(), repository.display());
    register::add(Entry { kind, cluster: cluster.into(), id, repository, journals: journal::homes(dir) })?;
    systemd::look_again();
    let packaged = rustix::process::geteuid().is_root() && by_hand::script(kind).exists();
    Ok(if packaged { format!("service {} start", kind.service()) } else { direct })
}

/// Lets the host know where the journals of the repository `dir` are now, if it starts that server.
pub fn journals_changed(dir: &Path) -> Result<()> {
    let journals = journal::homes(dir);
    if let Some(e) = register::read()?.into_iter().find(|e| e.repository == dir && e.journals != journals) {
        register::add(Entry { journals, ..e })?;
        systemd::look_again();
    }
    Ok(())
}

/// Says how to start a repository that was just made, and lets the host know it.
pub fn made(kind: Kind, cluster: &str, id: u32, dir: &Path) {
    match set_up(kind, cluster, id, dir) {
        Ok(start) => println!("Start it with\n  {start}"),
        // The repository is complete; only the host will not start it by itself.
        Err(e) => {
            let (daemon, dir) = (kind.daemon(), dir.display());
            eprintln!(
                "pstorage: this host will not start it by itself ({e:#}): run `pstorage service {daemon} add {dir}`"
            );
            println!("Start it with\n  pstorage {daemon} -r {dir}");
        }
    }
}
