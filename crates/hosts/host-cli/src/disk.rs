//! `disk`: lists, adds, replaces and removes disks, and monitors their health.

use crate::{Context, show_progress};
use anyhow::Result;
use host_setup::disk::{self, AddOptions, Added, Replacement};
use host_setup::memory;
use manage::volumes::KeyName;
use overview::changes::{describe_added, describe_disk_removed};
use overview::disks;
use serde_json::{Value, json};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use types::CsId;

/// List, add, replace and remove disks.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage disk list
  pstorage disk add /dev/sdb /dev/sdc
  pstorage disk replace 1026 /dev/sdd
  pstorage disk remove 1027

Each disk has one chunk server, whose id names it. After an interruption, run the same command again.")]
pub struct Disk {
    #[command(subcommand)]
    command: Command,
    /// Print JSON.
    #[arg(long, global = true)]
    json: bool,
}

#[derive(clap::Args)]
pub(crate) struct Encryption {
    /// Encrypt the disks with LUKS, using this host's encryption key `default`. See `pstorage disk unlock --help`.
    #[arg(long)]
    encrypt: bool,
    /// Like --encrypt, with the encryption key of this name.
    #[arg(long, value_name = "KEY")]
    encryption_key: Option<KeyName>,
}

impl Encryption {
    pub fn key(&self) -> Option<KeyName> {
        self.encryption_key.or(self.encrypt.then(KeyName::default))
    }
}

#[derive(clap::Args)]
struct Formatting {
    /// Format a device even if it has partitions, a file system or another signature. One that is in use is still refused.
    #[arg(long)]
    wipe: bool,
    /// Do not ask before formatting, or about a doubtful disk or a lack of space. Without a terminal, formatting needs this.
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    encryption: Encryption,
}

#[derive(clap::Subcommand)]
enum Command {
    /// List the disks of all hosts, with their use, latency and SMART health.
    #[command(
        visible_alias = "ls",
        after_help = "Example:
  pstorage disk list --json | jq '.disks[] | select(.health != \"ok\")'

LATENCY is the mean of the last 20 seconds. SMART is one of:
  ok        The disk passes its self-assessment, and has had no media errors.
  warning   It passes, but has bad sectors or a failed self-test, or is worn out or too hot.
  failing   It predicts its own failure. Replace it.
  unknown   There is no current result, for example without smartctl, or behind a RAID controller."
    )]
    List,
    /// List the block devices that the cluster does not use, and whether they can be added.
    #[command(after_help = "Examples:
  pstorage disk devices
  pstorage disk devices --host host2

A device is usable if it is empty, has at least 1 GiB and is not in use. Partitions are not listed, but can be added too.")]
    Devices {
        /// Ask the disk monitor of this host. By default, the command examines the local devices, which needs root.
        #[arg(long, value_name = "HOST")]
        host: Option<String>,
    },
    /// Add directories or block devices of this host to the cluster.
    #[command(after_help = "Examples:
  pstorage disk add /dev/sdb
  pstorage disk add --tier 1 /srv/ssd/pstorage

A directory must be empty or new. A device is formatted with ext4, and mounted by its UUID below /var/lib/pstorage/disks through
/etc/fstab. A disk that has been added already is only mounted and started. On a host with little memory, the
other chunk servers reduce their caches; see `pstorage host memory --help`.")]
    Add {
        #[arg(value_name = "PATH", required = true)]
        paths: Vec<PathBuf>,
        #[command(flatten)]
        formatting: Formatting,
        /// The storage tier, from 0 to 3.
        #[arg(short, long, default_value_t = 0, value_parser = clap::value_parser!(u8).range(0..i64::from(types::TIERS)))]
        tier: u8,
        /// The address to listen on. Defaults to that of this host's other servers.
        #[arg(short, long, value_name = "ADDR", value_parser = input::address::ip)]
        address: Option<IpAddr>,
        /// Allow an address other than loopback in a cluster without a password.
        #[arg(long)]
        no_password: bool,
    },
    /// Add a disk of this host, and move the data of a working or dead disk off that one.
    #[command(after_help = "Examples:
  pstorage disk replace 1026 /dev/sdd
  pstorage disk replace /dev/sdb /dev/sdd

The new disk is added first, on the tier of the old one, and all data stays available. Nothing is changed if the replicas would not
fit, or if a dead disk may hold the only replica of a chunk. The command returns when the old disk can be pulled. The successor of
an encrypted disk is encrypted too.")]
    Replace {
        /// The id of the old disk, or its device or directory on this host.
        #[arg(value_name = "DISK")]
        old: PathBuf,
        /// The new block device or directory.
        #[arg(value_name = "PATH")]
        new: PathBuf,
        #[command(flatten)]
        formatting: Formatting,
    },
    /// Move the data of working or dead disks to the others, and remove them from the cluster.
    #[command(
        visible_alias = "rm",
        after_help = "Examples:
  pstorage disk remove 1026 1027
  pstorage disk remove /dev/sdb

Nothing is changed if too few hosts or too little space would remain, or if a dead disk may hold the only replica of a chunk. The
host unregisters the chunk server and unmounts a device that `disk add` has formatted, but erases nothing. The removal continues if
this command is interrupted, and `cs remove --undo` cancels it."
    )]
    Remove {
        /// The id of a disk, or its device or directory on this host.
        #[arg(value_name = "DISK", required = true)]
        disks: Vec<PathBuf>,
        /// Do not ask if the data would reach the reserve for guests.
        #[arg(short, long)]
        yes: bool,
    },
    /// Open and mount this host's encrypted disks. It runs by itself before their servers start.
    #[command(after_help = "Example:
  pstorage disk unlock

The encryption key KEY is the systemd credential pstorage.encryption-key.KEY, the file /etc/pstorage/encryption-keys/KEY, or the
output of `/etc/pstorage/encryption-key-command KEY`. It must have at least 32 bytes, as from `openssl rand -hex 32`. Keep a copy.
A disk that stays locked at boot is tried again every 10 seconds, and its server then starts.")]
    Unlock,
    /// Publish the SMART health of this host's disks, and add or replace disks at the dashboard's request.
    #[command(after_help = "Example:
  pstorage disk monitor --interval 1m

It needs root and smartctl 7.0 or later. With systemd, it is the unit pstorage-disks, which starts with the agent. Otherwise the
agent runs it on storage hosts where `init`, `join` or `disk add` has been used.")]
    Monitor {
        /// The time between SMART checks.
        #[arg(long, value_name = "TIME", default_value = "5m", value_parser = parse_interval)]
        interval: Duration,
        /// Stop when the parent process exits.
        #[arg(long)]
        exit_with_parent: bool,
    },
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    let interval = input::duration::seconds(text).map_err(|e| e.to_string())?;
    // The results would otherwise be shown as out of date.
    let is_valid = (Duration::from_secs(1)..=session::disks::REFRESH_INTERVAL / 2).contains(&interval);
    is_valid.then_some(interval).ok_or_else(|| "expected a time from 1s to 15m".into())
}

impl Disk {
    pub fn run(&self, context: &Context<'_>) -> Result<()> {
        // It runs at boot, for the disks of all clusters.
        if matches!(self.command, Command::Unlock) {
            return self.unlock(context);
        }
        let (at, name, observer) = (context.at, context.at.name()?, context.observer());
        let result = match &self.command {
            Command::List => {
                let all = context.cluster().disks().list()?;
                match &all[..] {
                    [] => self.say("The cluster has no disks. Add one with `pstorage disk add PATH`."),
                    all => disks::lines(all).iter().for_each(|line| self.say(line)),
                }
                json!({ "disks": disks::to_json(&all) })
            }
            Command::Devices { host } => {
                let all = match host {
                    Some(host) => context.cluster().disks().unused_devices(host)?,
                    None => disk::unused_devices(name)?,
                };
                if all.is_empty() {
                    self.say("The host has no unused block device.");
                } else if !self.json {
                    disks::devices_table(&all).print();
                }
                disks::devices_json(&all)
            }
            Command::Add { paths, formatting, tier, address, no_password } => {
                let mut disks = disk::check(name, paths, formatting.wipe)?;
                formatting.encryption.key().map(|key| disk::encrypt(&mut disks, key)).transpose()?;
                disk::warn_of_plain_disks(name, &disks, &*observer);
                memory::confirm_disks(&disks, formatting.yes, &*observer)?;
                disk::confirm(&disks, formatting.yes, &*observer)?;
                let options = AddOptions { address: *address, tier: *tier, no_password: *no_password };
                let add =
                    |disk| Ok(self.report_added(disk, disk::add(at, disk, &options, &context.program()?, &*observer)?));
                let added = disks.iter().map(add).collect::<Result<Value>>()?;
                // An invalid budget has been reported above.
                let plan = memory::plan().ok();
                plan.iter().filter(|_| !self.json).for_each(crate::memory::print_after_new_disks);
                json!({ "added": added, "memory": plan.as_ref().map(crate::memory::to_json) })
            }
            Command::Replace { old, new, formatting } => {
                let old = resolve(name, old)?;
                let replacement = Replacement::check(at, old, new, formatting.wipe, formatting.encryption.key())?;
                disk::warn_of_plain_disks(name, std::slice::from_ref(&replacement.disk), &*observer);
                context.cluster_assuming_yes(formatting.yes).disks().confirm_space(&[old], replacement.new.as_ref())?;
                disk::confirm(std::slice::from_ref(&replacement.disk), formatting.yes, &*observer)?;
                let added =
                    self.report_added(&replacement.disk, replacement.add_disk(&context.program()?, &*observer)?);
                json!({ "added": [added], "removed": self.remove(context, &[old])? })
            }
            Command::Remove { disks, yes } => {
                let ids = disks.iter().map(|disk| resolve(name, disk)).collect::<Result<Vec<_>>>()?;
                let cluster = context.cluster_assuming_yes(*yes);
                cluster.disks().check_removal(&ids)?;
                cluster.disks().confirm_space(&ids, None)?;
                json!({ "removed": self.remove(context, &ids)? })
            }
            Command::Unlock => unreachable!("it needs no cluster"),
            Command::Monitor { interval, exit_with_parent } => {
                lifecycle::stop_with_parent(*exit_with_parent)?;
                lifecycle::logging::log_as_server("disks".into());
                return disk::monitor::run(at, *interval, &context.program()?);
            }
        };
        if self.json {
            println!("{result}");
        }
        Ok(())
    }

    fn unlock(&self, context: &Context<'_>) -> Result<()> {
        let (mut unlocked, mut failures) = (Vec::new(), Vec::new());
        for (repository, result) in disk::unlock::unlock(|_| true)? {
            match result {
                Ok(()) => unlocked.push(repository),
                Err(e) => failures.push(e),
            }
        }
        unlocked.iter().for_each(|dir| self.say(&format!("Unlocked the disk of {}.", dir.display())));
        if let Some(last) = failures.pop() {
            failures.iter().for_each(|e| context.observer().warn(&format!("{e:#}")));
            return Err(last);
        } else if self.json {
            println!("{}", json!({ "unlocked": unlocked }));
        } else if unlocked.is_empty() {
            println!("This host has no locked disk.");
        }
        Ok(())
    }

    fn say(&self, line: &str) {
        if !self.json {
            println!("{line}");
        }
    }

    fn report_added(&self, disk: &disk::Disk, added: Added) -> Value {
        let (path, id) = (disk.path().display(), added.id);
        self.say(&match added.is_new {
            true => describe_added(&path.to_string(), id),
            false => format!("{path} has been added already; its chunk server {id} is running."),
        });
        json!(added)
    }

    /// Returns the ids that the cluster or this host still had.
    fn remove(&self, context: &Context<'_>, ids: &[CsId]) -> Result<Vec<CsId>> {
        let (cluster, name) = (context.cluster(), context.at.name()?);
        let (before, local) = (cluster.disks().list()?, disk::local_servers(name)?);
        show_progress(|show| cluster.disks().remove(ids, show))?;
        let mut removed = Vec::new();
        for id in ids {
            let disk = before.iter().find(|disk| disk.server.id == *id);
            if let Some(server) = local.iter().find(|server| server.id == id.0) {
                disk::release(name, *id, &context.program()?, &*context.observer())?;
                let devices = Vec::from_iter(disk.iter().flat_map(|disk| disk.devices()).map(ToString::to_string));
                let place = if devices.is_empty() { String::new() } else { format!(" on {}", devices.join(", ")) };
                self.say(&format!(
                    "Removed chunk server {id}. {}{place} is no longer used.",
                    server.repository.display()
                ));
            } else if let Some(disk) = disk {
                self.say(&describe_disk_removed(disk));
            } else {
                self.say(&format!("Cluster `{name}` has no chunk server {id}, so there is nothing to remove."));
                continue;
            }
            removed.push(*id);
        }
        Ok(removed)
    }
}

/// A number is an id, and anything else a path on this host.
fn resolve(cluster: &str, disk: &Path) -> Result<CsId> {
    disk.to_str().and_then(|text| text.parse().ok()).map_or_else(|| disk::find_local(cluster, disk), |id| Ok(CsId(id)))
}
