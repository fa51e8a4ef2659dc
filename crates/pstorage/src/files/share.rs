//! `share`: serves directories over NFS and SMB.

mod user;

use anyhow::{Context, Result, ensure};
use clap::builder::{BoolishValueParser, PossibleValuesParser, TypedValueParser};
use manage::Cluster;
use manage::shares::{AccessChange, Listed, NewShare, OptionChange, ShareChange};
use operations::{destructive, printed};
use serde_json::{Value, json};
use session::cluster::ClusterSpec;
use shares::{Network, Profile, Protocol, Server, Share};
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;
use terminal::table::{Cell, Table};
use types::plural;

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
    Set(Set),
    User(user::UserArgs),
    /// Stop a share, and delete it with its users. The directory and its files stay.
    #[command(visible_alias = "rm", after_help = "Example:\n  pstorage share remove data")]
    Remove {
        /// The share.
        name: String,
        /// Fail if the share has not stopped after this time.
        #[arg(long, value_name = "TIME", default_value = "5m", value_parser = input::duration::seconds)]
        timeout: Duration,
        /// Do not ask for confirmation, and do not warn in a script.
        #[arg(short, long)]
        yes: bool,
    },
    /// Run a share's mount and server. The HA manager does this.
    #[command(hide = true)]
    Serve {
        name: String,
        #[arg(long)]
        status_file: PathBuf,
    },
    /// Store the password that an SMB user has chosen. Samba does this.
    #[command(hide = true)]
    PasswordHook {
        process: u32,
        user: Option<String>,
    },
}

/// Change a share's directory, clients or server options.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage share set data --allow 10.0.0.0/24,10.0.1.7
  pstorage share set data --allow-read
  pstorage share set docs --profile desktop
  pstorage share set docs --option 'veto files=/*.mp3/'

A list replaces the previous one, and for NFS an option without a list empties it. SMB clients are disconnected, and reconnect.")]
struct Set {
    /// The share.
    name: String,
    /// Serve this directory instead. NFS clients have to mount the share again.
    #[arg(long)]
    path: Option<String>,
    #[command(flatten)]
    access: Access,
    /// SMB: desktop has what Windows and macOS expect, such as alternate data streams. basic serves plain files.
    #[arg(long, value_parser = profile_parser())]
    profile: Option<Profile>,
    /// SMB: whether the profile desktop allows names of more than 227 bytes, at the cost of slower large directories.
    #[arg(long, value_name = "yes|no", value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    long_names: Option<bool>,
    /// Add an option of Samba or NFS-Ganesha, and restart the server. Write BLOCK.NAME for one outside Ganesha's EXPORT.
    #[arg(long = "option", value_name = "NAME=VALUE")]
    options: Vec<String>,
    /// Remove such an option.
    #[arg(long = "unset-option", value_name = "NAME")]
    unset_options: Vec<String>,
}

fn profile_parser() -> impl TypedValueParser<Value = Profile> {
    let parse = |name: String| if name == Profile::Basic.name() { Profile::Basic } else { Profile::Desktop };
    PossibleValuesParser::new([Profile::Desktop.name(), Profile::Basic.name()]).map(parse)
}

/// Share a directory.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage share add nfs /data --address 10.0.0.50 --allow 10.0.0.0/24
  pstorage share add nfs /esxi --address 10.0.0.52 --allow 10.0.0.8/29 --root-squash no
  pstorage share add smb /data --name files --address 10.0.0.51
  pstorage share add smb /sales --server files

NFS clients mount ADDRESS:/NAME with version 4. SMB clients connect to //ADDRESS/NAME, as a user from `pstorage share user add`.")]
struct Add {
    /// The protocol.
    #[arg(value_parser = ["nfs", "smb"])]
    protocol: String,
    /// The directory in the cluster.
    path: String,
    /// An unused address, which moves with the share. The nodes must have another one in the same network.
    #[arg(long, value_name = "IP[/LEN]", value_parser = parse_address, required_unless_present = "server")]
    address: Option<(IpAddr, Option<u8>)>,
    /// SMB: use the address, the users and the settings of this existing share.
    #[arg(long, value_name = "SHARE", conflicts_with_all = ["address", "port", "Access", "lease", "profile"])]
    server: Option<String>,
    /// The name that clients use. Defaults to the directory's.
    #[arg(long)]
    name: Option<String>,
    /// The TCP port. Defaults to 2049 for NFS, and 445 for SMB.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,
    #[command(flatten)]
    access: Access,
    /// NFS: how long a silent client keeps its locks, from 8s to 45s. A failover waits twice as long for it. Defaults to 10s.
    #[arg(long, value_name = "TIME", value_parser = input::duration::positive_seconds)]
    lease: Option<u64>,
    /// SMB: desktop has what Windows and macOS expect, and is the default from feature level 18. basic serves plain files.
    #[arg(long, value_parser = profile_parser())]
    profile: Option<Profile>,
    /// Return as soon as the share is saved.
    #[arg(long)]
    no_wait: bool,
    /// Fail if the share does not run after this time. It stays saved.
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = input::duration::seconds)]
    timeout: Duration,
}

#[derive(clap::Args)]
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

impl Access {
    fn change(&self) -> AccessChange {
        AccessChange {
            allow: self.allow.clone(),
            allow_read: self.allow_read.clone(),
            root_squash: self.root_squash,
            insecure_ports: self.insecure_ports,
        }
    }
}

impl Add {
    fn new_share(&self) -> Result<NewShare> {
        let (address, prefix) = self.address.context("the share needs an --address")?;
        Ok(NewShare {
            protocol: if self.protocol == Protocol::Nfs.name() { Protocol::Nfs } else { Protocol::Smb },
            path: self.path.clone(),
            name: self.name.clone(),
            address,
            prefix,
            port: self.port,
            access: self.access.change(),
            lease_seconds: self.lease.map(|seconds| seconds.try_into().unwrap_or(u32::MAX)),
            profile: self.profile,
        })
    }
}

impl Set {
    fn change(&self) -> ShareChange {
        ShareChange {
            path: self.path.clone(),
            access: self.access.change(),
            profile: self.profile,
            long_names: self.long_names,
            options: OptionChange { set: self.options.clone(), unset: self.unset_options.clone() },
        }
    }
}

fn describe_access(share: &Share) -> String {
    let mut parts = Vec::from_iter(share.networks.iter().map(Network::to_string));
    match &share.server {
        Server::Nfs(nfs) => {
            parts.extend(nfs.read_only_networks.iter().map(|network| format!("{network} (read-only)")));
            parts.extend(parts.is_empty().then(|| "no clients".into()));
            parts.extend((!nfs.root_squash).then(|| "no root squash".into()));
        }
        Server::Smb(smb) => parts.insert(0, plural::count(smb.users.len(), "user")),
    }
    parts.join(", ")
}

fn warn_about(listed: &Listed) {
    let (name, path) = (&listed.share.name, &listed.share.path);
    if !listed.has_directory {
        eprintln!(
            "warning: share `{name}` serves nothing, because there is no directory at `{path}`; put one there, or run \
             `pstorage share set {name} --path PATH`"
        );
    }
    if listed.service != *name {
        return;
    }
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
        let (state, node) = (format!("{}{grace}", listed.state_name()), listed.node.as_deref().unwrap_or("-"));
        let access =
            if listed.service == share.name { describe_access(share) } else { format!("as {}", listed.service) };
        let location = share.location();
        [share.name.as_str(), share.protocol().name(), &share.path, &location, &state, node, &access]
            .map(Cell::text)
            .into()
    };
    let columns = &["NAME", "PROTOCOL", "PATH", "LOCATION", "STATE", "NODE", "ACCESS"];
    Table { columns, rows: all.iter().map(row).collect() }.print();
    for listed in all.iter().filter(|listed| listed.service == listed.share.name) {
        for (name, value) in &listed.share.options {
            println!("Option of `{}`: {name} = {value}", listed.service);
        }
    }
    all.iter().for_each(warn_about);
}

fn print(as_json: bool, json: &Value, text: &str) {
    if as_json { println!("{json}") } else { println!("{text}") }
}

fn add(cluster: &Cluster, a: &Add, as_json: bool) -> Result<()> {
    let listed = match &a.server {
        None => cluster.shares().add(&a.new_share()?, (!a.no_wait).then_some(a.timeout))?,
        Some(server) => {
            ensure!(a.protocol == Protocol::Smb.name(), "--server applies only to SMB; give the share an --address");
            cluster.shares().attach(server, &a.path, a.name.as_deref())?
        }
    };
    let (name, location) = (&listed.share.name, listed.share.location());
    let place = listed.node.as_ref().map(|node| format!(", running on {node}")).unwrap_or_default();
    print(as_json, &printed::shares::share(&listed), &format!("Added share `{name}` as {location}{place}."));
    if !as_json && listed.share.smb().is_some_and(|smb| smb.users.is_empty()) {
        println!("It has no users yet; add one with `pstorage share user add {name} USER`.");
    }
    warn_about(&listed);
    Ok(())
}

pub fn share(at: &ClusterSpec, a: &ShareArgs) -> Result<()> {
    if let Command::PasswordHook { process, user } = &a.command {
        return shares::serve::run_password_hook(*process, user.as_deref());
    }
    at.name()?;
    let cluster = crate::observer::cluster(at);
    match &a.command {
        Command::Add(new) => add(&cluster, new, a.json)?,
        Command::List if a.json => println!("{}", printed::shares::shares(&cluster.shares().list()?)),
        Command::List => print_list(&cluster.shares().list()?),
        Command::Set(set) => {
            let (name, change) = (&set.name, set.change());
            ensure!(!change.is_empty(), "nothing to change; see `pstorage share set --help`");
            let share = cluster.shares().set(name, &change)?;
            let text = format!("Changed share `{name}`: {}.", describe_access(&share));
            print(a.json, &printed::shares::definition(&share), &text);
        }
        Command::User(user) => user::run(&cluster, user, a.json)?,
        Command::Remove { name, timeout, yes } => {
            let remove = |cluster: &Cluster| Ok(cluster.shares().remove(name, *timeout)?);
            destructive::shares::removal(name).run(&cluster, *yes, remove)?;
            print(a.json, &json!({ "name": name }), &format!("Removed share `{name}`."));
        }
        Command::PasswordHook { .. } => unreachable!("it needs no cluster, and has been run"),
        Command::Serve { name, status_file } => shares::serve::run(at, name, status_file)?,
    }
    Ok(())
}
