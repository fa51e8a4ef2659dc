//! The `pstorage` binary: parses the command line, runs one command, and maps its result to an exit code.
#![forbid(unsafe_code)]
// Help texts put optional parts in brackets, which rustdoc would mistake for links.
#![allow(rustdoc::broken_intra_doc_links)]

#[macro_use]
extern crate terminal;

mod admin;
mod defaults;
mod files;
mod guesses;
mod help;
mod invocation;
mod man_pages;
mod monitoring;
mod nodes;
mod observer;
mod older;
#[cfg(test)]
mod operation_checks;
mod setup;
mod volumes;

use admin::{config, jobs, maintenance, metadata, power, release, revoke, scrub, trash, upgrade};
use clap::{CommandFactory, Parser, Subcommand};
use files::{attributes, encode, fs, locks, mount, share};
use invocation::Invocation;
use lifecycle::logging;
use monitoring::{bench, events, notify, report, space, stat, status, web};
use nodes::{agent, group, ha, lock, node};
use older::Older;
use session::{cluster, find};
use setup::{auth, dev, discover, hwflush, make, servers, service, ssd};
use std::path::PathBuf;
use std::process::ExitCode;
use volumes::{backup, csnap, iscsi, libvirt_hook, map, mirror, nbd, vhost_user, volume};

/// Highly available storage for virtual machines and containers on ordinary Linux hosts.
#[derive(Parser)]
#[command(name = "pstorage", version, after_help = EXAMPLES)]
struct Args {
    /// Cluster name. Defaults to the cluster in pstorage.conf, or to the only one that this host knows.
    #[arg(short = 'c', long = "cluster", env = "PSTORAGE_NAME", global = true, help_heading = GLOBAL_OPTIONS)]
    cluster: Option<String>,
    /// Contact these metadata servers instead of using discovery. Separate addresses with commas, spaces or semicolons.
    #[arg(short = 'b', long = "bootstrap", global = true, help_heading = GLOBAL_OPTIONS, value_name = "ADDR[:PORT]")]
    bootstrap: Vec<String>,
    /// Discovery methods to use, separated by commas. Defaults to all.
    #[arg(long, env = "PSTORAGE_FIND_BY", global = true, help_heading = GLOBAL_OPTIONS, ignore_case = true, value_name = "METHODS", value_delimiter = ',')]
    find_by: Vec<find::DiscoveryMethod>,
    /// The node to act for. Defaults to this host.
    #[arg(long, env = "PSTORAGE_NODE", global = true, help_heading = GLOBAL_OPTIONS, value_name = "NODE")]
    node: Option<String>,
    #[command(subcommand)]
    command: Command,
}

const GLOBAL_OPTIONS: &str = "Global options";

const EXAMPLES: &str = "Examples:
  pstorage dev                                   start a development cluster on this host
  pstorage -c dev fs put -r /usr/share /share    upload a directory
  pstorage -c dev mount /mnt                     mount the cluster
  pstorage -c dev volume create vm1 --size 10G   create a disk for a virtual machine
  pstorage -c dev nbd --socket /tmp/nbd.sock     serve all volumes to QEMU
  pstorage -c dev lock run job -- ./job          run a command on one host at a time
  pstorage -c dev ha add web -- ./server         keep a service running when its host fails
  pstorage discover                              list the clusters on this network
  pstorage -c dev status                         check whether data is safe and available
  pstorage -c dev --json status                  the same as JSON, for commands that have --json
  pstorage -c dev web                            serve the dashboard and the metrics
  pstorage -c dev top                            watch the load of servers and clients
  pstorage -c dev event list --since 12h         show recent events
  pstorage -c dev scrub --now --wait             verify every block and repair corruption
  pstorage -c dev scrub /share                   scrub one directory
  pstorage init mycl --disk /dev/sdb             create a cluster on its first host
  pstorage join TOKEN --disk /dev/sdb            add this host, with the token that `init` has printed
  pstorage service host status                   check this host's services
  pstorage ha what-if --cib cib.xml              find the node failures that services survive

Exit codes: 0 success, 1 failure, 2 usage error, 3 the cluster responds but is not healthy (status, scrub). See pstorage(1) for
the full list.";

// Building the arguments of all commands would take most of the time of a short one.
#[derive(Subcommand)]
#[command(defer = true)]
enum Command {
    #[command(flatten)]
    Hosts(host_cli::Command),
    Mds(servers::Mds),
    Cs(servers::Cs),
    Auth(auth::Auth),
    Attr(attributes::Attr),
    Config(config::Config),
    Event(events::Event),
    Report(report::Report),
    MakeMds(Older<make::MakeMds>),
    /// Create a chunk server repository.
    MakeCs(Older<make::MakeCs>),
    ConfigureCs(Older<ssd::ConfigureCs>),
    AdviseConfiguration(Older<ssd::Advise>),
    AuthNode(Older<auth::AuthNode>),
    /// Remove a metadata server from the cluster.
    RmMds(Older<make::RmMds>),
    RmCs(Older<release::RmCs>),
    Maintenance(maintenance::Maintenance),
    Shutdown(power::Shutdown),
    Startup(power::Startup),
    Jobs(jobs::Jobs),
    Trash(trash::Trash),
    Upgrade(upgrade::Upgrade),
    Metadata(metadata::Metadata),
    GetAttr(Older<attributes::GetAttr>),
    SetAttr(Older<attributes::SetAttr>),
    Encode(encode::Encode),
    /// Run a metadata server.
    Mdsd(daemon::Daemon),
    /// Run a chunk server.
    Csd(daemon::Daemon),
    Service(service::ServiceArgs),
    /// Run a complete development cluster on this host.
    Dev(dev::Dev),
    /// List the clusters that this host can find, with their leaders.
    Discover(discover::Discover),
    Fs(fs::Fs),
    /// Show whether data is safe and available, and what to do next.
    Status(status::Status),
    Space(space::Space),
    Stat(stat::Stat),
    Top(stat::Top),
    Web(web::Web),
    Notify(notify::Notify),
    GetEvent(Older<events::GetEvent>),
    GetConfig(Older<config::GetConfig>),
    SetConfig(Older<config::SetConfig>),
    ListServices(Older<service::ListServices>),
    MakeReport(Older<report::MakeReport>),
    Revoke(Older<revoke::Revoke>),
    HwflushCheck(hwflush::HwflushCheck),
    /// List the file locks that applications hold or are waiting for.
    Locks(Older<locks::Locks>),
    Scrub(scrub::Scrub),
    /// Mount the cluster as a file system.
    Mount(mount::MountArgs),
    Share(share::ShareArgs),
    Volume(volume::Volume),
    Backup(backup::BackupArgs),
    Mirror(mirror::MirrorArgs),
    Csnap(csnap::Csnap),
    Nbd(nbd::Nbd),
    VhostUser(vhost_user::VhostUser),
    LibvirtHook(libvirt_hook::LibvirtHook),
    Iscsi(iscsi::Iscsi),
    Csi(csi::Csi),
    Kubernetes(kubernetes::Kubernetes),
    Proxmox(proxmox::Proxmox),
    Map(Older<map::Map>),
    Unmap(Older<map::Unmap>),
    Showmapped(Older<map::Showmapped>),
    Agent(agent::AgentArgs),
    Node(node::Node),
    Group(group::Group),
    Lock(lock::Lock),
    /// Benchmark the cluster through the client library and compare it with the raw disk.
    Bench(bench::Bench),
    Ha(ha_cli::Ha),
    HaManager(ha::manager::HaManager),
    /// Print the version, like --version.
    #[command(hide = true)]
    Version,
    #[command(hide = true)]
    Pages(man_pages::Pages),
    /// Generate systemd units. Called by systemd with its three generator output directories.
    #[command(hide = true)]
    GenerateUnits {
        dirs: Vec<PathBuf>,
    },
}

fn main() -> ExitCode {
    host::allocator::keep_freed_memory();
    logging::init();
    let mut invocation = Invocation::of_this_process();
    if let Some(result) = ha::crm_tool(&invocation.program_name()) {
        return invocation.finish(result);
    }
    let args = match invocation.parse::<Args>() {
        Ok(args) => args,
        Err(e) => return invocation.finish(Ok(invocation.report_usage(&e))),
    };
    // For a metadata server only on request: walking a heap of millions of blocks locks it for long enough to cause an
    // election.
    let is_requested = matches!(args.command, Command::Mdsd(_)) && host::allocator::is_retention_off();
    if (is_requested || matches!(args.command, Command::Csd(_) | Command::Mount(_)))
        && let Err(e) = host::allocator::spawn_trim_thread()
    {
        eprintln!("pstorage: freed memory will not be returned to the system: {e}");
    }
    if matches!(args.command, Command::Mdsd(_) | Command::Csd(_) | Command::Mount(_) | Command::Web(_)) {
        host::open_files::raise_limit();
    }
    let methods = if args.find_by.is_empty() { defaults::discovery_methods() } else { args.find_by };
    let at = cluster::ClusterSpec {
        name: args.cluster,
        bootstrap: args.bootstrap,
        methods,
        node: args.node.filter(|name| !name.is_empty()),
        default_name: defaults::cluster,
    };
    let key_check = match args.command {
        Command::Mount(_) | Command::Fs(_) => at.name().ok().map(session::keys::check_directories),
        Command::Locks(_)
        | Command::Bench(_)
        | Command::Iscsi(_)
        | Command::Agent(_)
        | Command::Group(_)
        | Command::Lock(_) => at.name().ok().map(session::keys::check_unscoped),
        _ => None,
    };
    if let Some(Err(refusal)) = key_check {
        return invocation.finish(Err(refusal));
    }
    let result = match args.command {
        Command::Hosts(a) => {
            let context =
                host_cli::Context { at: &at, new_observer: observer::shared, read_password: auth::read_password };
            return invocation.finish(a.run(&context));
        }
        Command::Mds(a) => servers::mds(&at, a),
        Command::Cs(a) => servers::cs(&at, a),
        Command::Auth(a) => auth::auth(&at, &a),
        Command::Attr(a) => attributes::attr(&at, &a),
        Command::Config(a) => config::config(&at, &a),
        Command::Event(a) => events::event(&at, &a),
        Command::Report(a) => report::report(&at, &a),
        Command::MakeMds(Older(a)) => make::make_mds(&at, a),
        Command::MakeCs(Older(a)) => make::make_cs(&at, a),
        Command::ConfigureCs(Older(a)) => ssd::configure_cs(a),
        Command::AdviseConfiguration(Older(a)) => ssd::advise(&at, a),
        Command::AuthNode(Older(a)) => auth::auth_node(&at, &a),
        Command::RmMds(Older(a)) => make::rm_mds(&at, &a),
        Command::RmCs(Older(a)) => release::rm_cs(&at, &a),
        Command::Maintenance(a) => maintenance::maintenance(&at, &a),
        Command::Shutdown(a) => power::shutdown(&at, &a),
        Command::Startup(a) => power::startup(&at, &a),
        Command::Jobs(a) => jobs::jobs(&at, &a),
        Command::Trash(a) => trash::trash(&a),
        Command::Upgrade(a) => upgrade::upgrade(&at, &a),
        Command::Metadata(a) => return invocation.finish(metadata::metadata(&at, &a)),
        Command::GetAttr(Older(a)) => attributes::get_attr(&at, &a),
        Command::SetAttr(Older(a)) => attributes::set_attr(&at, &a),
        Command::Encode(a) => encode::encode(&at, &a),
        Command::Mdsd(a) => daemon::mdsd(&a),
        Command::Csd(a) => daemon::csd(&at, &a),
        Command::Service(a) => return invocation.finish(service::service(&a)),
        Command::Dev(a) => dev::dev(a),
        Command::Discover(a) => return invocation.finish(discover::discover(&at, &a)),
        Command::Fs(a) => fs::fs(&at, a),
        Command::Status(a) => return invocation.finish(status::status(&at, &a)),
        Command::Space(a) => space::space(&at, &a),
        Command::Stat(a) => stat::stat(&at, &a),
        Command::Top(a) => stat::top(&at, &a),
        Command::Web(a) => web::web(&at, &a),
        Command::Notify(a) => notify::notify(&at, &a),
        Command::GetEvent(Older(a)) => events::get_event(&at, &a),
        Command::GetConfig(Older(a)) => config::get_config(&at, &a),
        Command::SetConfig(Older(a)) => config::set_config(&at, &a),
        Command::ListServices(Older(a)) => service::list_services(&a),
        Command::MakeReport(Older(a)) => report::make_report(&at, &a),
        Command::Revoke(Older(a)) => revoke::revoke(&at, &a),
        Command::HwflushCheck(a) => return invocation.finish(hwflush::check(&a, &at.bootstrap)),
        Command::Locks(Older(a)) => locks::locks(&at, &a),
        Command::Scrub(a) => return invocation.finish(scrub::scrub(&at, &a)),
        Command::Mount(a) => mount::mount(at, a, invocation.is_mount_helper()),
        Command::Share(a) => share::share(&at, &a),
        Command::Volume(a) => volume::volume(&at, &a),
        Command::Backup(a) => backup::backup(&at, &a),
        Command::Mirror(a) => mirror::mirror(&at, &a),
        Command::Csnap(a) => return invocation.finish(csnap::csnap(&at, &a)),
        Command::Nbd(a) => nbd::nbd(&at, &a),
        Command::Iscsi(a) => iscsi::iscsi(&at, &a),
        Command::VhostUser(a) => vhost_user::vhost_user(&at, &a),
        Command::LibvirtHook(a) => libvirt_hook::libvirt_hook(&at, &a),
        Command::Csi(a) => a.run(&at),
        Command::Kubernetes(a) => a.run(&at),
        Command::Proxmox(a) => a.run(&at, observer::shared(true)),
        Command::Map(Older(a)) => map::map(&at, &a),
        Command::Unmap(Older(a)) => map::unmap(&at, &a),
        Command::Showmapped(Older(a)) => map::showmapped(&a),
        Command::Agent(a) => agent::agent(&at, a),
        Command::Node(a) => node::node(&at, &a),
        Command::Group(a) => group::group(&at, &a),
        Command::Lock(a) => return invocation.finish(lock::lock(&at, &a)),
        Command::Bench(a) => bench::bench(&at, &a),
        Command::Ha(a) => return invocation.finish(ha::ha(&at, &a)),
        Command::HaManager(a) => return invocation.finish(ha::manager::run(&at, &a)),
        Command::Version => {
            println!("{}", Args::command().render_version().trim_end());
            Ok(())
        }
        Command::Pages(a) => man_pages::pages(Args::command(), &a),
        Command::GenerateUnits { dirs } => dirs.first().map_or(Ok(()), |normal| service::generate(normal)),
    };
    invocation.finish(result.map(|()| ExitCode::SUCCESS))
}
