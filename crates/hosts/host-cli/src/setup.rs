//! `init` and `join`: set up a host with one command.

use crate::Context;
use anyhow::{Result, anyhow, ensure};
use host_setup::bootstrap::{self, HostOptions, Password, Ready};
use host_setup::host_config::DASHBOARD_ADDRESS;
use host_setup::memory::Budget;
use host_setup::site::{self, Location};
use manage::access::{Token, TokenOptions};
use manage::{Cluster, ClusterSpec};
use serde_json::{Value, json};
use std::net::IpAddr;
use std::path::PathBuf;

#[derive(clap::Args)]
struct HostArgs {
    /// The address at which other hosts reach this one.
    #[arg(short, long, value_name = "ADDR", value_parser = input::address::ip)]
    address: Option<IpAddr>,
    /// Store data in these empty directories, or format these block devices for it.
    #[arg(long = "disk", value_name = "PATH", num_args = 1..)]
    disks: Vec<PathBuf>,
    /// The site or server room that this host is in. Data is then kept in two or more sites.
    #[arg(long, value_name = "NAME", value_parser = site::parse)]
    site: Option<Location>,
    /// The memory that pstorage may use here: a size, `auto` or `off`. A new host gets `auto`. See `host memory --help`.
    #[arg(long, value_name = "BUDGET")]
    memory: Option<Budget>,
    /// Format a device although it has a file system, partitions or another signature.
    #[arg(long)]
    wipe: bool,
    /// Format devices, and continue after warnings, without asking.
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    encryption: crate::disk::Encryption,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

impl HostArgs {
    fn options(&self) -> HostOptions {
        HostOptions {
            address: self.address,
            disks: self.disks.clone(),
            wipe: self.wipe,
            assumes_yes: self.yes,
            encryption_key: self.encryption.key(),
            container: None,
            location: self.site.clone(),
            memory: self.memory,
        }
    }
}

/// Create a cluster on this host, and print the command for the other hosts.
#[derive(clap::Args)]
#[command(mut_arg("disks", |disks| disks.required(true)))]
#[command(
    override_usage = "pstorage init [OPTIONS] <NAME> --disk <PATH>...",
    after_help = "Examples:
  pstorage init mycl --disk /dev/sdb /dev/sdc
  pstorage init mycl --address 10.0.0.1 --disk /disk1/pstorage -p
  pstorage init mycl --site a --disk /dev/sdb

It starts a metadata server, a chunk server for each disk, the agent, an NBD gateway on a Unix socket and the dashboard on
localhost, now and at every boot. The address defaults to that of the default route. Nothing is changed unless the clock, the
address, the ports and the disks pass their checks. After an interruption, repeat the command.

Traffic is encrypted, and new volumes are exclusive. All data gets two replicas on two hosts, and three from three hosts on,
if they fit and you have not changed the replicas of `/`. The cluster keeps three metadata servers, or five from seven hosts on.
With --encrypt, the metadata is in a LUKS image, which takes a quarter of the free space of /var/lib/pstorage, up to 32 GiB.

The password is needed only for `auth login` and the dashboard. By default it is random, and stored in /etc/pstorage/NAME.password."
)]
pub struct Init {
    /// The name of the new cluster. It may also follow the disks.
    name: Option<String>,
    #[command(flatten)]
    host: HostArgs,
    /// Prompt for the cluster password, and do not store it.
    #[arg(short, long, conflicts_with = "password_stdin")]
    password: bool,
    /// Read the cluster password from the first line of standard input, and do not store it.
    #[arg(short = 'P', long)]
    password_stdin: bool,
}

/// Add this host to a cluster, with a token from `init` or `token create`.
#[derive(clap::Args)]
#[command(
    override_usage = "pstorage join [OPTIONS] <TOKEN>",
    after_help = "Examples:
  pstorage join TOKEN --disk /dev/sdb
  pstorage join TOKEN --address 10.0.0.2 --disk /disk1/pstorage /disk2/pstorage
  pstorage join TOKEN --site b --disk /dev/sdb
  pstorage join TOKEN --witness          a small host outside the two sites
  pstorage join TOKEN                    without disks, such as a hypervisor with a client's token

With a storage token, the host gets the same services as from `init`, and a metadata server whenever the cluster needs one there.
With a client's token, it gets only the agent and the NBD gateway. The address defaults to the one that leads to the cluster.
Nothing is changed unless the checks pass. After an interruption, repeat the command.

After a host's address has changed, run the command there again. Its servers move to the new address, and keep their data.

In a cluster that `mds create -I` has created, the metadata servers and the replicas stay as they are."
)]
pub struct Join {
    /// The token. It names the cluster and its addresses, and fixes this host's role.
    #[arg(required_unless_present = "disks")]
    token: Option<String>,
    /// Make this host a witness, which only votes, and decides which of two sites continues.
    #[arg(long, conflicts_with_all = ["disks", "site"])]
    witness: bool,
    #[command(flatten)]
    host: HostArgs,
}

impl Init {
    /// `--disk` takes all arguments that follow it, so the last of them may be the name.
    fn name_and_options(&self) -> Result<(String, HostOptions)> {
        let mut options = self.host.options();
        let is_name = |last: &mut PathBuf| {
            last.to_str().is_some_and(|name| session::cluster::check_name(name).is_ok())
                && host_setup::disk::device_meant_by(last).is_none()
        };
        let has_several = options.disks.len() > 1;
        let last = || Some(options.disks.pop_if(|last| has_several && is_name(last))?.display().to_string());
        let missing = "the cluster's name is missing; write `pstorage init NAME --disk PATH`\n";
        let name = self.name.clone().or_else(last);
        Ok((name.ok_or_else(|| clap::Error::raw(clap::error::ErrorKind::MissingRequiredArgument, missing))?, options))
    }

    pub fn run(&self, context: &Context<'_>) -> Result<()> {
        let (name, options) = self.name_and_options()?;
        let at = ClusterSpec { name: Some(name.clone()), ..context.at.clone() };
        let read = || (context.read_password)(self.password_stdin, &format!("Password for cluster {name}"), true);
        let password = if self.password || self.password_stdin { Password::Read(&read) } else { Password::Random };
        let ready = bootstrap::init(&at, &options, password, &context.program()?, &*context.observer())?;
        let token = Cluster::new(at).tokens().create(&TokenOptions::default())?;
        let password_file = Some(ready.config.password_file()).filter(|path| path.exists());
        if self.host.json {
            let mut out = to_json(&ready);
            (out["token"], out["password_file"]) = (json!(token.to_string()), json!(password_file));
            println!("{out}");
            return Ok(());
        }
        println!("Cluster `{name}` is running.");
        print_services(&ready);
        password_file.iter().for_each(|path| println!("  password:    in {}, for root only", path.display()));
        print_risks(&ready);
        let site = if ready.topology.sites.is_enabled { " --site NAME" } else { "" };
        println!("\nOn each further host, run:\n  pstorage join {token}{site} --disk PATH");
        println!("Keep the token secret. It is valid for an hour; `pstorage token create` makes another.");
        Ok(())
    }
}

impl Join {
    pub fn run(&self, context: &Context<'_>) -> Result<()> {
        let mut options = self.host.options();
        options.location = options.location.or(self.witness.then_some(Location::Witness));
        // `--disk` takes all arguments that follow it.
        let text = self.token.clone().or_else(|| Some(options.disks.pop()?.display().to_string())).unwrap_or_default();
        // clap would repeat an invalid token, which may be nearly a valid one, in its message.
        let token: Token = text.trim().parse().map_err(|e| anyhow!("{e}"))?;
        let name = &token.cluster_name;
        ensure!(
            context.at.name.as_ref().is_none_or(|given| given == name),
            "the token is for cluster `{name}`; omit -c and unset PSTORAGE_NAME"
        );
        let ready = bootstrap::join(context.at, &token, &options, &context.program()?, &*context.observer())?;
        if self.host.json {
            println!("{}", to_json(&ready));
        } else {
            println!("Host `{}` has joined cluster `{name}`.", ready.config.name);
            print_services(&ready);
            print_risks(&ready);
        }
        Ok(())
    }
}

fn metadata_servers(ready: &Ready) -> Vec<u32> {
    ready.topology.host(&ready.config.name).iter().flat_map(|host| &host.mds).map(|server| server.id.0).collect()
}

fn to_json(ready: &Ready) -> Value {
    let (config, report) = (&ready.config, &ready.topology.report);
    let location = session::location::of_this_host();
    let disks = ready.disks.iter().map(|disk| json!({ "id": disk.id, "repository": disk.repository }));
    json!({
        "cluster": config.cluster, "host": config.name, "address": config.address,
        "role": if config.is_storage_host() { "storage" } else { "client" },
        "site": location.as_ref().and_then(Location::site), "witness": location == Some(Location::Witness),
        "metadata_servers": metadata_servers(ready), "chunk_servers": disks.collect::<Value>(),
        "nbd_socket": config.nbd_socket(), "starts_at_boot": ready.starts_at_boot,
        "replicas": format!("{}:{}", report.norm, report.min), "memory": crate::memory::to_json(&ready.memory),
    })
}

fn print_services(ready: &Ready) {
    let (config, report) = (&ready.config, &ready.topology.report);
    println!("  this host:   {} at {}", config.name, config.address);
    metadata_servers(ready).iter().for_each(|id| println!("  metadata:    server {id}"));
    ready
        .disks
        .iter()
        .for_each(|disk| println!("  disk:        chunk server {} in {}", disk.id, disk.repository.display()));
    let location = session::location::of_this_host();
    let is_witness = location == Some(Location::Witness);
    if let Some(site) = location.as_ref().and_then(Location::site).filter(|_| ready.topology.sites.is_enabled) {
        println!("  site:        {site}");
    }
    match is_witness {
        true => println!("  site:        none; this host is a witness"),
        false => println!("  volumes:     over NBD at {}", config.nbd_socket().display()),
    }
    if config.is_storage_host() && !is_witness {
        println!("  dashboard:   http://{DASHBOARD_ADDRESS}");
    }
    crate::memory::print(&ready.memory);
    println!(
        "  at boot:     {}",
        if ready.starts_at_boot { "all of this starts" } else { "run `pstorage service host start`" }
    );
    println!("  replicas:    {}:{}", report.norm, report.min);
}

fn print_risks(ready: &Ready) {
    let topology = &ready.topology;
    let waiting = overview::replicas::describe_waiting_rise(&topology.report, topology.rise());
    let risk = || topology.policy.and_then(|_| overview::replicas::describe_risk(&topology.report, &topology.sites));
    if let Some(risk) = waiting.or_else(risk) {
        println!("\nWarning: {}.", risk.message());
    }
}
