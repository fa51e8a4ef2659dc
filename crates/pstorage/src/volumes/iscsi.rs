//! `iscsi`: manages iSCSI targets.

mod gateway;
mod lun_settings;
mod portals;
mod restart;
mod serve;
mod show;

use crate::observer::Terminal;
use crate::setup::auth;
use crate::volumes::volume::settings::Settings;
use crate::volumes::volume::{self, NewSize, Outcome, parse_new_size, parse_size, with_link};
use anyhow::{Context, Result, bail, ensure};
use connect::cluster::ClusterSpec;
use connect::link::Link;
use connect::volumes;
use iscsi::config::{Secret, Target};
use iscsi_cluster::lockspace;
use iscsi_cluster::store::{self, StoredTarget, find_lun};
use serde_json::{Value, json};
use std::io::IsTerminal;
use terminal::units;

/// Export volumes over iSCSI.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl iscsi create -n store
  pstorage -c mycl iscsi lun-add -t store -l 0 -s 100G
  pstorage -c mycl iscsi account-add -t store -u esx1
  pstorage -c mycl iscsi portal-add -t store --node host1 -a 10.0.0.1
  pstorage -c mycl iscsi portal-add -t store --node host2 -a 10.0.0.2
  pstorage -c mycl iscsi start -t store
  pstorage-iscsi -c mycl list

Targets are stored in the cluster, so any number of hosts can serve them at once.")]
pub struct Iscsi {
    #[command(subcommand)]
    command: Command,
}

/// Names a target.
#[derive(clap::Args)]
struct Of {
    /// The target's name or IQN.
    #[arg(short, long, value_name = "NAME")]
    target: String,
    /// Print the target as JSON.
    #[arg(long)]
    json: bool,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Create a target without LUNs.
    #[command(after_help = "Example:\n  pstorage -c mycl iscsi create -n store")]
    Create {
        /// The target's name.
        #[arg(short, long)]
        name: String,
        /// The name that initiators see. The default is iqn.2014-06.com.pstorage:NAME.
        #[arg(long)]
        iqn: Option<String>,
        /// Print the target as JSON.
        #[arg(long)]
        json: bool,
    },
    /// Delete a target that has no gateway. Its volumes are kept.
    #[command(after_help = "Example:\n  pstorage -c mycl iscsi delete -t store")]
    Delete(Of),
    /// List the targets with their LUNs, accounts, ACLs, gateways, sessions and reservations.
    #[command(after_help = "Example:\n  pstorage -c mycl iscsi list --json | jq -r '.targets[].iqn'")]
    List {
        /// Show only this target.
        #[arg(short, long, value_name = "NAME")]
        target: Option<String>,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Add a volume to a target.
    #[command(after_help = "Examples:
  pstorage -c mycl iscsi lun-add -t store -l 0 --volume vm1
  pstorage -c mycl iscsi lun-add -t store -l 1 -s 40G          creates the volume store-lun1")]
    #[command(group = clap::ArgGroup::new("content").required(true).multiple(true))]
    LunAdd {
        #[command(flatten)]
        of: Of,
        /// The logical unit number.
        #[arg(short, long)]
        lun: u32,
        /// The volume. With -s, the name of the volume to create.
        #[arg(long, group = "content")]
        volume: Option<String>,
        /// Create a volume of this size.
        #[arg(short, long, group = "content", value_parser = parse_size)]
        size: Option<u64>,
        /// Refuse writes to the LUN.
        #[arg(long)]
        read_only: bool,
        /// The id that VPD page 83h shows. The default follows from the volume.
        #[arg(long, value_name = "ID")]
        t10_dev_id: Option<String>,
    },
    /// Change the settings of a LUN, also while it is in use.
    #[command(after_help = "Examples:
  pstorage -c mycl iscsi lun-set -t store -l 0 cluster_mode=0
  pstorage -c mycl iscsi lun-set -t store -l 0 t10_dev_id=quorum-disk
  pstorage -c mycl iscsi lun-set -t store -l 0 cluster_mode=1

In cluster mode all gateways serve the LUN. Otherwise one does, and the others are in standby. The t10_dev_id identifies the disk
to initiators, and can be changed only while cluster mode is off. An empty one restores the default.")]
    LunSet {
        #[command(flatten)]
        of: Of,
        /// The logical unit number.
        #[arg(short, long)]
        lun: u32,
        /// cluster_mode=0, cluster_mode=1 or t10_dev_id=ID.
        #[arg(required = true, value_name = "NAME=VALUE", value_parser = lun_settings::parse)]
        settings: Vec<lun_settings::Setting>,
    },
    /// Remove a LUN and its reservations from a target. Its volume is kept.
    #[command(after_help = "Example:\n  pstorage -c mycl iscsi lun-delete -t store -l 1")]
    LunDelete {
        #[command(flatten)]
        of: Of,
        /// The logical unit number.
        #[arg(short, long)]
        lun: u32,
    },
    /// Grow the volume of a LUN, also while it is in use.
    #[command(after_help = "Example:\n  pstorage -c mycl iscsi lun-grow -t store -l 0 -s 200G")]
    LunGrow {
        #[command(flatten)]
        of: Of,
        /// The logical unit number.
        #[arg(short, long)]
        lun: u32,
        /// The new size, or with + the amount to add.
        #[arg(short, long, value_parser = parse_new_size)]
        size: NewSize,
    },
    /// Add a CHAP account. Once a target has one, every initiator must authenticate.
    #[command(after_help = "Examples:
  pstorage -c mycl iscsi account-add -t store -u esx1                     asks for the secret
  pstorage -c mycl iscsi account-add -t store -u esx1 < secret.txt
  pstorage -c mycl iscsi account-add -t store -u store --mutual

The secret is read from the terminal or from standard input, so that it appears in no process list. Windows needs 12 to 16
characters.")]
    AccountAdd {
        #[command(flatten)]
        of: Of,
        /// The CHAP name.
        #[arg(short, long)]
        user: String,
        /// Set the account with which the target authenticates itself to initiators.
        #[arg(long)]
        mutual: bool,
    },
    /// Remove a CHAP account, and end its sessions.
    #[command(after_help = "Examples:
  pstorage -c mycl iscsi account-delete -t store -u esx1
  pstorage -c mycl iscsi account-delete -t store --mutual")]
    AccountDelete {
        #[command(flatten)]
        of: Of,
        /// The CHAP name.
        #[arg(short, long, required_unless_present = "mutual")]
        user: Option<String>,
        /// Remove the target's own account.
        #[arg(long)]
        mutual: bool,
    },
    /// Allow an initiator. Once a target has an ACL, no other initiator can see it or log in.
    #[command(after_help = "Example:\n  pstorage -c mycl iscsi acl-add -t store -i iqn.1993-08.org.debian:01:host1")]
    AclAdd {
        #[command(flatten)]
        of: Of,
        /// The initiator's name.
        #[arg(short, long, value_name = "IQN")]
        initiator: String,
    },
    /// Remove an initiator from the ACL.
    #[command(after_help = "Example:\n  pstorage -c mycl iscsi acl-delete -t store -i iqn.1993-08.org.debian:01:host1")]
    AclDelete {
        #[command(flatten)]
        of: Of,
        /// The initiator's name.
        #[arg(short, long, value_name = "IQN")]
        initiator: String,
    },
    /// Add a portal, whose gateway the agent of a node runs once the target is started.
    #[command(after_help = "Example:
  pstorage -c mycl iscsi portal-add -t store --node host1 -a 10.0.0.1

The portals of one node share a gateway, which restarts when they change.")]
    PortalAdd {
        #[command(flatten)]
        of: Of,
        /// An address of the node. The default port is 3260.
        #[arg(short, long, value_name = "ADDR[:PORT]")]
        address: String,
    },
    /// Remove a portal, or all portals of a node.
    #[command(after_help = "Examples:
  pstorage -c mycl iscsi portal-delete -t store -a 10.0.0.1
  pstorage -c mycl iscsi portal-delete -t store --node host1")]
    PortalDelete {
        #[command(flatten)]
        of: Of,
        /// The portal's address.
        #[arg(short, long, value_name = "ADDR[:PORT]")]
        address: Option<String>,
    },
    /// Let the agents run and restart a target's gateways, and wait until they accept logins.
    #[command(after_help = "Example:\n  pstorage -c mycl iscsi start -t store")]
    Start {
        #[command(flatten)]
        of: Of,
        /// Let any initiator that reaches a portal log in.
        #[arg(long)]
        insecure: bool,
    },
    /// Stop the gateways that the agents run, and wait until they have released their lockspaces.
    #[command(after_help = "Example:
  pstorage -c mycl iscsi stop -t store

When the last gateway of a LUN stops, only the registrations that were made with APTPL remain.")]
    Stop(Of),
    Serve(serve::Serve),
}

pub fn iscsi(at: &ClusterSpec, a: &Iscsi) -> Result<()> {
    match &a.command {
        Command::Serve(serve) => serve::serve(at, serve),
        Command::List { target, json } => show::list(at, target.as_deref(), *json),
        Command::Create { name, iqn, json } => {
            let config = Target::new(name, iqn.as_deref())?;
            with_link(at, |link| store::create(link, &config))?;
            let text = format!("Created iSCSI target `{name}` with the IQN {}.", config.iqn());
            Outcome { text, json: json!(config.view()) }.print(*json);
            Ok(())
        }
        Command::Delete(of) => {
            let name = with_link(at, |link| {
                let (name, config) = store::delete(link, &of.target)?;
                config
                    .iter()
                    .flat_map(Target::luns)
                    .try_for_each(|lun| lockspace::purge(link, lun, &Terminal::default()))?;
                Ok(name)
            })?;
            let text = format!("Deleted iSCSI target `{name}`. Its volumes are kept.");
            Outcome { text, json: json!({ "name": name }) }.print(of.json);
            Ok(())
        }
        Command::LunAdd { of, lun, volume, size, read_only, t10_dev_id } => {
            update(at, of, &format!("lun-add -l {lun}"), |link, target| {
                let name = volume.clone().unwrap_or_else(|| format!("{}-lun{lun}", target.name()));
                let snapshot = csnap::split_name(&name);
                target.add_lun(*lun, &name, *read_only || snapshot.is_some())?;
                target.set_cluster_mode(*lun, false)?;
                target.set_t10_dev_id(*lun, t10_dev_id.as_deref())?;
                target.set_cluster_mode(*lun, true)?;
                lun_settings::check_id_is_unique(link, target, *lun)?;
                if let Some(size) = size {
                    volume::create(link, &name, *size, &Settings::default())?;
                }
                // The lock keeps the volume from being deleted or renamed before the target refers to it.
                volumes::get_for_change(link, snapshot.map_or(&name, |(volume, _)| volume))?;
                connect::snapshots::manage::get_device(link, &name)?;
                if let Some((other, number)) = find_lun(link, &name)? {
                    bail!("volume `{name}` is already LUN {number} of iSCSI target `{other}`; remove it there first");
                }
                Ok(format!("Added volume `{name}` as LUN {lun}."))
            })
        }
        Command::LunSet { of, lun, settings } => update(at, of, &format!("lun-set -l {lun}"), |link, target| {
            lun_settings::apply(at, link, target, *lun, settings)
        }),
        Command::LunDelete { of, lun } => run(at, of, |link| {
            let mut removed = Vec::new();
            let target = store::update(link, &of.target, &format!("lun-delete -l {lun}"), |_, target| {
                removed.push(target.config.remove_lun(*lun)?);
                Ok(())
            })?;
            lockspace::wait_until_left(at, link, &removed[0])?;
            lockspace::purge(link, &removed[0], &Terminal::default())?;
            Ok((target, format!("Removed LUN {lun}. Its volume `{}` is kept.", removed[0].volume)))
        }),
        Command::PortalAdd { of, address } => {
            update_stored(at, of, &format!("portal-add -a {address}"), |link, target| {
                portals::add(at, link, target, address)
            })
        }
        Command::PortalDelete { of, address } => {
            ensure!(address.is_some() || at.node.is_some(), "name the portal with -a, or its node with --node");
            update(at, of, "portal-delete", |_, target| portals::delete(at, target, address.as_deref()))
        }
        Command::Start { of, insecure } => run(at, of, |link| portals::start(at, link, &of.target, *insecure)),
        Command::Stop(of) => run(at, of, |link| portals::stop(link, &of.target)),
        Command::LunGrow { of, lun, size } => update(at, of, &format!("lun-grow -l {lun}"), |link, target| {
            let mut file = volumes::get_for_change(link, &target.lun(*lun)?.volume)?;
            let old = units::bytes(file.size);
            ensure!(size.starting_from(file.size) >= file.size, "LUN {lun} already has {old}; give a larger size");
            Ok(volume::resize(link, &mut file, *size, false)? + " Initiators see that after a rescan.")
        }),
        Command::AccountAdd { of, user, mutual } => {
            let secret = at.name().and_then(|_| read_secret())?;
            update(at, of, "account-add", |_, target| {
                if *mutual {
                    target.set_target_account(user, secret)?
                } else {
                    target.add_account(user, secret)?
                }
                Ok(format!("Added CHAP account `{user}`."))
            })
        }
        Command::AccountDelete { of, user, mutual } => update(at, of, "account-delete", |_, target| {
            match user.as_ref().filter(|_| !mutual) {
                Some(user) => target.remove_account(user)?,
                None => target.clear_target_account()?,
            }
            Ok("Removed the CHAP account.".into())
        }),
        Command::AclAdd { of, initiator } => update(at, of, "acl-add", |_, target| {
            target.allow_initiator(initiator)?;
            Ok(format!("Added {initiator} to the ACL."))
        }),
        Command::AclDelete { of, initiator } => update(at, of, "acl-delete", |_, target| {
            target.remove_initiator(initiator)?;
            Ok(format!("Removed {initiator} from the ACL."))
        }),
    }
}

/// Changes a target and prints the outcome, whose text `change` returns.
fn update(
    at: &ClusterSpec,
    of: &Of,
    command: &str,
    change: impl FnOnce(&mut Link, &mut Target) -> Result<String>,
) -> Result<()> {
    update_stored(at, of, command, |link, target| change(link, &mut target.config))
}

fn update_stored(
    at: &ClusterSpec,
    of: &Of,
    command: &str,
    change: impl FnOnce(&mut Link, &mut StoredTarget) -> Result<String>,
) -> Result<()> {
    run(at, of, |link| {
        let mut text = String::new();
        let target = store::update(link, &of.target, command, |link, target| change(link, target).map(|t| text = t))?;
        Ok((target, text))
    })
}

/// Prints the text that `work` returns, or with --json the target.
fn run(at: &ClusterSpec, of: &Of, work: impl FnOnce(&mut Link) -> Result<(StoredTarget, String)>) -> Result<()> {
    let outcome = with_link(at, |link| {
        let (target, text) = work(link)?;
        if of.json { show::describe(at, link, &target) } else { Ok(Outcome { text, json: Value::Null }) }
    })?;
    outcome.print(of.json);
    Ok(())
}

fn read_secret() -> Result<Secret> {
    let bytes = if std::io::stdin().is_terminal() {
        let first = auth::prompt_without_echo("CHAP secret: ")?;
        ensure!(
            auth::prompt_without_echo("CHAP secret (repeat): ")? == first,
            "the secrets differ; nothing was changed"
        );
        first
    } else {
        auth::read_stdin_line()?
    };
    let text = String::from_utf8(bytes).ok().context("the secret is not valid UTF-8")?;
    Ok(Secret::new(text.trim_start_matches('\u{feff}').to_owned())?)
}
