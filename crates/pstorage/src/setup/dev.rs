//! `dev`: runs a complete cluster on this host, with its dashboard.

use crate::monitoring::web;
use crate::setup::make::{layout, parse_durability, parse_replicas};
use anyhow::{Result, bail};
use host_setup::dev::{self, DevOptions, Event, Ready};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Instant;
use types::plural;

/// Run a complete development cluster on this host.
#[derive(clap::Args)]
#[command(after_help = "Example:
  pstorage dev
  pstorage dev --mount /mnt
  pstorage -c dev fs put -r /usr/share/doc /doc     (in another terminal)

Unlike a cluster from `init`, it lets several gateways write a new volume, and deleting a volume is final. To change both, run
`pstorage -c dev config set volume.access=exclusive volume.keep_deleted=1d`.")]
pub struct Dev {
    /// Cluster name. Clusters with different names can run side by side.
    #[arg(long, default_value = "dev")]
    name: String,
    /// Directory for all data and logs. Defaults to pstorage/NAME in the user's data directory.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Number of metadata servers: 1 or 3.
    #[arg(long, default_value_t = 3)]
    mds: u32,
    /// Number of chunk servers.
    #[arg(long, default_value_t = 3)]
    cs: u32,
    /// Number of replicas, and the minimum that a write needs, as NORM[:MIN].
    #[arg(long, default_value = "3:2")]
    replicas: String,
    /// Durability of an acknowledged write: `flush` or `sync`.
    #[arg(long, default_value = "flush")]
    durability: String,
    /// Also mount the cluster on DIR, which is created if it does not exist.
    #[arg(long, value_name = "DIR")]
    mount: Option<PathBuf>,
    /// Serve the dashboard on this loopback address, instead of on one of the cluster's own.
    #[arg(long, value_name = "ADDR[:PORT]", value_parser = web::parse_listen)]
    web: Option<SocketAddr>,
}

pub fn dev(a: Dev) -> Result<()> {
    let started = Instant::now();
    if let Some(address) = a.web.filter(|address| !address.ip().is_loopback()) {
        bail!("invalid --web {address}: use a loopback address, or run `pstorage web --listen` beside the cluster");
    }
    let options = DevOptions {
        program: super::this_program()?,
        name: a.name.clone(),
        dir: a.dir.clone(),
        mds: a.mds,
        cs: a.cs,
        layout: layout(parse_replicas(&a.replicas)?, parse_durability(&a.durability)?),
        mount: a.mount.clone(),
    };
    dev::run(&options, &print_event, |Ready { cluster, dir, address }| {
        let dashboard = web::start_for_dev(cluster, a.web.unwrap_or(SocketAddr::new(address, web::DEFAULT_PORT)), dir);
        println!(
            "cluster `{}` is ready after {:.1} s: {}, {}, replicas {}, in {}",
            a.name,
            started.elapsed().as_secs_f64(),
            plural::count(a.mds, "metadata server"),
            plural::count(a.cs, "chunk server"),
            a.replicas,
            dir.display()
        );
        if let Some(point) = &a.mount {
            println!("mounted on {}", point.display());
        }
        match &dashboard {
            Ok((_, url)) => println!("dashboard: {url}"),
            Err(e) => println!("the dashboard is not running: {e:#}; choose another address with --web"),
        }
        println!(
            "unlike after `init`, new volumes are shared and deleting one is final, unless you run:\n  \
             pstorage -c {} config set volume.access=exclusive volume.keep_deleted=1d",
            a.name
        );
        println!(
            "try these in another terminal:\n  pstorage -c {0} fs put /etc/hosts /\n  pstorage -c {0} \
             fs ls -l /\n  pstorage -c {0} status\nPress Ctrl-C to stop. The data is kept for the next start.",
            a.name
        );
        dashboard
    })
}

fn print_event(event: Event<'_>) {
    match event {
        Event::Unmounted => println!("unmounted; the cluster is still running"),
        Event::Restarting { process, status, log } => {
            println!("{process} exited ({status}); restarting it, see its log {}", log.display());
        }
        Event::Stopping => println!("stopping"),
        Event::Killing { process } => println!("{process} did not stop in time; killing it"),
    }
}
