//! `share`: serves directories over NFS and SMB.

mod user;

use anyhow::{Context, Result, ensure};
use clap::builder::BoolishValueParser;
use manage::shares::Listed;
use serde_json::{Value, json};
use session::cluster::ClusterSpec;
use shares::{Network, Nfs, Protocol, Server, Share, Smb};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;
use terminal::table::{Cell, Table};

/// Serve directories over NFS or SMB, at addresses that move when a host fails.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage share add nfs /data --address 10.0.0.50 --allow 10.0.0.0/24
  pstorage share add smb /docs --address 10.0.0.51
  pstorage share user add docs editor --uid 1000
  pstorage share list

A share is an HA service with the same name, so `pstorage ha` moves, stops and starts it. The nodes need NFS-Ganesha or Samba.")]
pub struct ShareArgs {
    /// Print JSON.
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    Add(Add),
    /// List the shares, and the nodes that serve them.
    #[command(visible_alias = "ls", after_help = "Example:\n  pstorage share list")]
    List,
    /// Change which clients may use a share.
    #[command(after_help = "Examples:
  pstorage share set data --allow 10.0.0.0/24,10.0.1.7
  pstorage share set data --allow-read

A list replaces the previous one, and for NFS an option without a list empties it. SMB clients are disconnected, and reconnect.")]
    Set {
        /// The share.
        name: String,
        #[command(flatten)]
        access: Access,
    },
    User(user::UserArgs),
    /// Stop a share, and delete it with its users. The directory and its files stay.
    #[command(visible_alias = "rm", after_help = "Example:\n  pstorage share remove data")]
    Remove {
        /// The share.
        name: String,
        /// Fail if the share has not stopped after this time.
        #[arg(long, value_name = "TIME", default_value = "5m", value_parser = input::duration::seconds)]
        timeout: Duration,
    },
    /// Run a share's mount and server. The HA manager does this.
    #[command(hide = true)]
    Serve {
        name: String,
        #[arg(long)]
        status_file: PathBuf,
    },
}

/// Share a directory.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage share add nfs /data --address 10.0.0.50 --allow 10.0.0.0/24
  pstorage share add nfs /esxi --address 10.0.0.52 --allow 10.0.0.8/29 --root-squash no
  pstorage share add smb /data --name files --address 10.0.0.51

NFS clients mount ADDRESS:/NAME with version 4. SMB clients connect to //ADDRESS/NAME, as a user from `pstorage share user add`.")]
struct Add {
    /// The protocol.
    #[arg(value_parser = ["nfs", "smb"])]
    protocol: String,
    /// The directory in the cluster.
    path: String,
    /// An unused address, which moves with the share. The nodes must have another one in the same network.
    #[arg(long, value_name = "IP[/LEN]", value_parser = parse_address)]
    address: (IpAddr, Option<u8>),
    /// The name that clients use. Defaults to the directory's.
    #[arg(long)]
    name: Option<String>,
    /// The TCP port. Defaults to 2049 for NFS, and 445 for SMB.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,
    #[command(flatten)]
    access: Access,
    /// NFS: how long a silent client keeps its locks, from 5s to 45s. A failover waits twice as long for it. Defaults to 10s.
    #[arg(long, value_name = "TIME", value_parser = input::duration::positive_seconds)]
    lease: Option<u64>,
    /// Return as soon as the share is saved.
    #[arg(long)]
    no_wait: bool,
    /// Fail if the share does not run after this time. It stays saved.
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = input::duration::seconds)]
    timeout: Duration,
}

#[derive(clap::Args, Default, PartialEq)]
struct Access {
    /// The hosts and networks that may read and write. For SMB, the default is all, because each user has to log in.
    #[arg(long, value_name = "NETWORKS", value_delimiter = ',', num_args = 0..=1)]
    allow: Option<Vec<Network>>,
    /// NFS: the hosts and networks that may only read. The smallest network that contains a client decides.
    #[arg(long, value_name = "NETWORKS", value_delimiter = ',', num_args = 0..=1)]
    allow_read: Option<Vec<Network>>,
    /// NFS: whether a client's root acts as the user nobody. A new share has yes.
    #[arg(long, value_name = "yes|no", value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    root_squash: Option<bool>,
    /// NFS: whether clients may connect from ports above 1023, which any of their users can do. A new share has no.
    #[arg(long, value_name = "yes|no", value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    insecure_ports: Option<bool>,
}

fn parse_address(text: &str) -> Result<(IpAddr, Option<u8>), &'static str> {
    if text.contains('/') {
        return ha_cli::parse_address(text).map(|(ip, prefix)| (ip, Some(prefix)));
    }
    let ip = text.parse().ok().filter(|ip: &IpAddr| !ip.is_unspecified() && !ip.is_multicast());
    ip.map(|ip| (ip, None)).ok_or("expected a host address, such as 10.0.0.50")
}

fn join(networks: &[Network]) -> String {
    Vec::from_iter(networks.iter().map(Network::to_string)).join(",")
}

impl Access {
    fn apply(&self, share: &mut Share) -> Result<()> {
        share.networks = self.allow.as_ref().unwrap_or(&share.networks).clone();
        let Server::Nfs(nfs) = &mut share.server else {
            let is_plain = *self == Access { allow: self.allow.clone(), ..Access::default() };
            ensure!(
                is_plain,
                "of the access options, an SMB share takes only --allow; see `pstorage share user --help`"
            );
            ensure!(
                self.allow.as_ref().is_none_or(|networks| !networks.is_empty()),
                "--allow needs a list of networks; write 0.0.0.0/0,::/0 to admit all"
            );
            return Ok(());
        };
        nfs.read_only_networks = self.allow_read.as_ref().unwrap_or(&nfs.read_only_networks).clone();
        nfs.root_squash = self.root_squash.unwrap_or(nfs.root_squash);
        nfs.insecure_ports = self.insecure_ports.unwrap_or(nfs.insecure_ports);
        Ok(())
    }

    /// Returns the options that were given.
    fn describe(&self) -> String {
        let list = |networks: &Vec<Network>| if networks.is_empty() { "(empty)".into() } else { join(networks) };
        let word = |is_on| String::from(if is_on { "yes" } else { "no" });
        let options = [
            ("allow", self.allow.as_ref().map(list)),
            ("allow-read", self.allow_read.as_ref().map(list)),
            ("root-squash", self.root_squash.map(word)),
            ("insecure-ports", self.insecure_ports.map(word)),
        ];
        Vec::from_iter(options.into_iter().filter_map(|(name, value)| Some(format!("--{name} {}", value?)))).join(" ")
    }
}

impl Add {
    fn definition(&self) -> Result<Share> {
        let protocol = if self.protocol == Protocol::Nfs.name() { Protocol::Nfs } else { Protocol::Smb };
        let server = if protocol == Protocol::Nfs {
            let lists = [&self.access.allow, &self.access.allow_read];
            let has_clients = lists.into_iter().flatten().any(|networks| !networks.is_empty());
            ensure!(has_clients, "no client could use the share; name their networks with --allow or --allow-read");
            let lease_seconds = self.lease.map_or(10, |seconds| seconds.try_into().unwrap_or(u32::MAX));
            Server::Nfs(Nfs { read_only_networks: Vec::new(), root_squash: true, insecure_ports: false, lease_seconds })
        } else {
            ensure!(self.lease.is_none(), "--lease applies only to NFS; remove it");
            Server::Smb(Smb::default())
        };
        let names = transfer::path::components(&self.path)?.into_iter().map(String::from_utf8_lossy);
        let names = Vec::from_iter(names);
        let mut share = Share {
            name: self.name.as_deref().or(names.last().map(|name| &**name)).unwrap_or("root").into(),
            path: format!("/{}", names.join("/")),
            address: SocketAddr::new(self.address.0, self.port.unwrap_or(protocol.default_port())),
            id: host::random::nonzero_u64().context("failed to get random bytes")?,
            networks: Vec::new(),
            server,
        };
        self.access.apply(&mut share).map(|()| share)
    }
}

fn definition_json(share: &Share) -> Value {
    let mut json = json!({
        "name": share.name,
        "protocol": share.protocol().name(),
        "path": share.path,
        "address": share.address.ip(),
        "port": share.address.port(),
        "location": share.location(),
        "allow": share.networks,
    });
    match &share.server {
        Server::Nfs(nfs) => {
            json["allow_read"] = json!(nfs.read_only_networks);
            json["root_squash"] = nfs.root_squash.into();
            json["insecure_ports"] = nfs.insecure_ports.into();
            json["lease_seconds"] = nfs.lease_seconds.into();
        }
        Server::Smb(smb) => json["users"] = smb.users.iter().map(user::to_json).collect(),
    }
    json
}

fn state_name(listed: &Listed) -> &'static str {
    listed.state.map_or("missing", |state| state.name())
}

fn listed_json(listed: &Listed) -> Value {
    let mut json = definition_json(&listed.share);
    json["state"] = state_name(listed).into();
    json["node"] = json!(listed.node);
    json["grace_period"] = listed.is_in_grace.into();
    json["failures"] = json!(listed.failures);
    json
}

fn describe_access(share: &Share) -> String {
    let mut parts = Vec::from_iter(share.networks.iter().map(Network::to_string));
    match &share.server {
        Server::Nfs(nfs) => {
            parts.extend(nfs.read_only_networks.iter().map(|network| format!("{network} (read-only)")));
            parts.extend(parts.is_empty().then(|| "no clients".into()));
            parts.extend((!nfs.root_squash).then(|| "no root squash".into()));
        }
        Server::Smb(smb) if smb.users.len() == 1 => parts.insert(0, "1 user".into()),
        Server::Smb(smb) => parts.insert(0, format!("{} users", smb.users.len())),
    }
    parts.join(", ")
}

fn warn_about(listed: &Listed) {
    let name = &listed.share.name;
    listed.failures.iter().for_each(|failure| eprintln!("warning: {failure}"));
    if !listed.failures.is_empty() {
        eprintln!("Once that is corrected, run `pstorage ha cleanup {name}`.");
    } else if listed.state.is_none() {
        eprintln!("warning: the HA service of share `{name}` has been removed; remove the share, and add it again");
    }
}

fn print_list(all: &[Listed]) {
    if all.is_empty() {
        return println!("The cluster has no shares; add one with `pstorage share add`.");
    }
    let row = |listed: &Listed| {
        let (share, grace) = (&listed.share, if listed.is_in_grace { " (grace period)" } else { "" });
        let (state, node) = (format!("{}{grace}", state_name(listed)), listed.node.as_deref().unwrap_or("-"));
        let (location, access) = (share.location(), describe_access(share));
        [share.name.as_str(), share.protocol().name(), &share.path, &location, &state, node, &access]
            .map(Cell::text)
            .into()
    };
    let columns = &["NAME", "PROTOCOL", "PATH", "LOCATION", "STATE", "NODE", "ACCESS"];
    Table { columns, rows: all.iter().map(row).collect() }.print();
    all.iter().for_each(warn_about);
}

fn print(as_json: bool, json: &Value, text: &str) {
    if as_json { println!("{json}") } else { println!("{text}") }
}

fn add(at: &ClusterSpec, a: &Add, as_json: bool) -> Result<()> {
    let listed =
        crate::observer::cluster(at).shares().add(&a.definition()?, a.address.1, (!a.no_wait).then_some(a.timeout))?;
    let (name, location) = (&listed.share.name, listed.share.location());
    let place = listed.node.as_ref().map(|node| format!(", running on {node}")).unwrap_or_default();
    print(as_json, &listed_json(&listed), &format!("Added share `{name}` as {location}{place}."));
    if !as_json && listed.share.protocol() == Protocol::Smb {
        println!("It has no users yet; add one with `pstorage share user add {name} USER`.");
    }
    warn_about(&listed);
    Ok(())
}

pub fn share(at: &ClusterSpec, a: &ShareArgs) -> Result<()> {
    at.name()?;
    match &a.command {
        Command::Add(new) => add(at, new, a.json)?,
        Command::List if a.json => {
            println!(
                "{}",
                json!({ "shares": Value::from_iter(crate::observer::cluster(at).shares().list()?.iter().map(listed_json)) })
            );
        }
        Command::List => print_list(&crate::observer::cluster(at).shares().list()?),
        Command::Set { name, access } => {
            ensure!(*access != Access::default(), "nothing to change; see `pstorage share set --help`");
            let share =
                crate::observer::cluster(at).shares().change(name, &access.describe(), |share| access.apply(share))?;
            print(a.json, &definition_json(&share), &format!("Changed share `{name}`: {}.", describe_access(&share)));
        }
        Command::User(user) => user::run(at, user, a.json)?,
        Command::Remove { name, timeout } => {
            crate::observer::cluster(at).shares().remove(name, *timeout)?;
            print(a.json, &json!({ "name": name }), &format!("Removed share `{name}`."));
        }
        Command::Serve { name, status_file } => shares::serve::run(at, name, status_file)?,
    }
    Ok(())
}
