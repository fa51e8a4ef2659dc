//! `service`: starts, stops and checks the servers configured on this host, through systemd where it runs and directly
//! elsewhere.

mod host;
mod list;

pub use list::{ListServices, list_services};

use crate::observer::Terminal;
use anyhow::{Result, bail};
use clap::ValueEnum;
use daemon::registry::{Entry, Kind};
use host_setup::service::{self, Change, Server, Verb, mounts};
use std::path::Path;
use std::process::ExitCode;
use terminal::exit::{NOT_CONFIGURED, NOT_RUNNING};

/// List, start, stop and check the servers configured on this host.
#[derive(clap::Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true, disable_help_subcommand = true)]
#[command(after_help = "Examples:
  pstorage service list                     list the servers on this host
  pstorage service mdsd start               start all metadata servers on this host
  pstorage service csd restart mycl         restart this host's chunk servers of one cluster
  pstorage service csd status /disk1/cs     check the server of one repository
  pstorage service csd add /disk2/cs        register a disk moved from another host
  pstorage service mounts stop              unmount all clusters and wait until all data is written
  pstorage service host status              check the servers, the agent, the NBD gateway and the dashboard

`mds create` and `cs create` register the servers that they create. `service pstorage-mdsd start` and `service pstorage-csd start`
are equivalent to the form in the second example. Under systemd they always act on all servers, because service(8) does not pass
on further arguments.

Exit codes: 0 success, or all servers are running; 3 a server is not running, or its disk has failed; 6 no server is configured.")]
pub struct ServiceArgs {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    control: Option<Service>,
}

#[derive(clap::Subcommand)]
enum Command {
    #[command(visible_alias = "ls")]
    List(ListServices),
}

#[derive(clap::Args)]
struct Service {
    /// The kind of server to act on, this host's mounts, or all its services.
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
    /// Everything that `init` or `join` has set up.
    Host,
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

pub fn service(a: &ServiceArgs) -> Result<ExitCode> {
    match (&a.command, &a.control) {
        (Some(Command::List(list)), _) => list_services(list).map(|()| ExitCode::SUCCESS),
        (None, Some(service)) => control(service),
        (None, None) => bail!("name a service and an action; see `pstorage service --help`"),
    }
}

fn control(a: &Service) -> Result<ExitCode> {
    anyhow::ensure!(!a.json || a.action == Action::Status, "only `status` prints JSON; omit --json");
    let kind = match a.what {
        Target::Mdsd => Kind::Mds,
        Target::Csd => Kind::Cs,
        Target::Host => return host::control(a),
        Target::Mounts => return control_mounts(a),
    };
    let verb = match a.action {
        Action::Add => return add(kind, a.which.as_deref()),
        Action::Unregister => return unregister(a.which.as_deref()),
        Action::Status => None,
        Action::Start => Some(Verb::Start),
        Action::Stop => Some(Verb::Stop),
        Action::Restart => Some(Verb::Restart),
        Action::Reload => Some(Verb::Reload),
    };
    let selection = service::select(kind, a.which.as_deref())?;
    let servers = &selection.servers;
    if servers.is_empty() {
        if a.json {
            list::print_json(&[]);
        }
        eprintln!(
            "pstorage: no {kind} is configured on this host; create one with `pstorage -c NAME {} -r DIR`",
            kind.make_command()
        );
        return Ok(ExitCode::from(NOT_CONFIGURED));
    }
    let Some(verb) = verb else {
        if a.json {
            list::print_json(servers)
        } else {
            servers.iter().for_each(print_status)
        }
        list::check_all_known(servers)?;
        return Ok(ExitCode::from(if servers.iter().all(Server::is_healthy) { 0 } else { NOT_RUNNING }));
    };
    let mut code = ExitCode::SUCCESS;
    selection.control(verb, &super::this_program()?, |entry, result| match result {
        Ok(change) => print_change(entry, change),
        Err(why) => {
            eprintln!("pstorage: {why:#}");
            code = ExitCode::FAILURE;
        }
    })?;
    Ok(code)
}

fn print_change(e: &Entry, change: Change) {
    match change {
        Change::Started(pid) => println!("The {e} is running, pid {pid}."),
        Change::AlreadyRunning(pid) => println!("The {e} is already running, pid {pid}."),
        Change::Stopped => println!("The {e} has stopped."),
        Change::NotRunning => println!("The {e} is not running."),
        Change::Reloading => println!("The {e} is reloading its configuration."),
    }
}

fn print_status(server: &Server) {
    let (e, dir) = (&server.entry, server.entry.repository.display());
    match (server.pid(), server.problem()) {
        (Some(pid), None) => println!("The {e} in `{dir}` is running, pid {pid}."),
        (None, None) => println!("The {e} in `{dir}` is not running."),
        (_, Some(problem)) if server.is_denied() => println!("The state of the {e} in `{dir}` is unknown: {problem}"),
        (Some(pid), Some(problem)) => println!("The {e} still has a process, pid {pid}, but {problem}"),
        (None, Some(problem)) => println!("The {e} is not running because {problem}"),
    }
}

fn control_mounts(a: &Service) -> Result<ExitCode> {
    if let Some(w) = &a.which {
        bail!(
            "cannot select `{w}`: mounts are started and stopped together; use mount(8) or umount(8) for a single one"
        );
    }
    if matches!(a.action, Action::Reload | Action::Add | Action::Unregister) {
        bail!("mounts support only start, stop, restart and status");
    }
    if matches!(a.action, Action::Stop | Action::Restart) {
        mounts::stop(mountd::is_any_server_running, &Terminal::default())?;
        println!("No cluster is mounted any more.");
    }
    match a.action {
        Action::Stop => return Ok(ExitCode::SUCCESS),
        Action::Start | Action::Restart => mounts::start()?,
        _ => {}
    }
    let all: Vec<String> = mounts::mounted()?.iter().map(|point| point.display().to_string()).collect();
    match &all[..] {
        _ if a.json => println!("{}", serde_json::json!({ "mounts": all })),
        [] => println!("No cluster is mounted."),
        _ => println!("Mounted: {}.", all.join(", ")),
    }
    Ok(ExitCode::from(if all.is_empty() && a.action == Action::Status { NOT_RUNNING } else { 0 }))
}

/// Writes systemd units into the generator directory `normal`.
pub fn generate(normal: &Path) -> Result<()> {
    service::generate(normal, &Terminal::default())
}

fn add(kind: Kind, which: Option<&str>) -> Result<ExitCode> {
    let Some(dir) = which else { bail!("no repository specified; use `pstorage service {} add DIR`", kind.daemon()) };
    let dir = Path::new(dir);
    let (cluster, id) = service::identify(kind, dir)?;
    let start = service::register(kind, &cluster, id, dir, &Terminal::default())?;
    println!("Registered {kind} {id} of cluster `{cluster}`. Start it with\n  {start}");
    Ok(ExitCode::SUCCESS)
}

fn unregister(which: Option<&str>) -> Result<ExitCode> {
    let Some(dir) = which else { bail!("no repository specified; use `pstorage service csd unregister DIR`") };
    let dir = service::unregister(Path::new(dir), &Terminal::default())?;
    println!("`{}` will no longer be started. Its data was not deleted.", dir.display());
    Ok(ExitCode::SUCCESS)
}

/// Registers a newly created repository and prints how to start its server.
pub fn register_new_server(kind: Kind, cluster: &str, id: u32, dir: &Path) {
    match service::register(kind, cluster, id, dir, &Terminal::default()) {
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
