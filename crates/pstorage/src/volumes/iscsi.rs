//! `iscsi`: manages iSCSI targets.

mod serve;

use crate::observer::cluster;
use crate::setup::auth;
use crate::volumes::volume::Outcome;
use anyhow::{Context, Result, ensure};
use manage::ClusterSpec;
use manage::layout::Durability;
use manage::targets::{AddedPortal, LunIdentity, LunSetting, NewLun, RemovedPortals, Secret, Stopped, Targets};
use manage::volumes::{NewSize, parse_new_size, parse_size};
use operations::{destructive, printed};
use overview::changes::describe_resized;
use serde_json::json;
use std::io::IsTerminal;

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
    Delete {
        #[command(flatten)]
        of: Of,
        /// Do not ask for confirmation, and do not warn in a script.
        #[arg(short, long)]
        yes: bool,
    },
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
        /// With sync, the LUN has no volatile cache, and every write is on disk when it completes. ESXi needs that.
        #[arg(long, value_name = "flush|sync", default_value = "flush", value_parser = parse_durability)]
        durability: Durability,
    },
    /// Change the settings of a LUN, also while it is in use.
    #[command(after_help = "Examples:
  pstorage -c mycl iscsi lun-set -t store -l 0 cluster_mode=0
  pstorage -c mycl iscsi lun-set -t store -l 0 t10_dev_id=quorum-disk
  pstorage -c mycl iscsi lun-set -t store -l 0 cluster_mode=1
  pstorage -c mycl iscsi lun-set -t store -l 0 durability=sync

In cluster mode all gateways serve the LUN. Otherwise one does, and the others are in standby. The t10_dev_id identifies the disk
to initiators, and can be changed only while cluster mode is off. An empty one restores the default.")]
    LunSet {
        #[command(flatten)]
        of: Of,
        /// The logical unit number.
        #[arg(short, long)]
        lun: u32,
        /// cluster_mode=0, cluster_mode=1, t10_dev_id=ID, durability=flush or durability=sync.
        #[arg(required = true, value_name = "NAME=VALUE", value_parser = parse_lun_setting)]
        settings: Vec<LunSetting>,
    },
    /// Remove a LUN and its reservations from a target. Its volume is kept.
    #[command(after_help = "Example:\n  pstorage -c mycl iscsi lun-delete -t store -l 1")]
    LunDelete {
        #[command(flatten)]
        of: Of,
        /// The logical unit number.
        #[arg(short, long)]
        lun: u32,
        /// Do not ask for confirmation, and do not warn in a script.
        #[arg(short, long)]
        yes: bool,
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
        /// Do not ask for confirmation, and do not warn in a script.
        #[arg(short, long)]
        yes: bool,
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

fn parse_durability(text: &str) -> Result<Durability, String> {
    manage::layout::parse_durability(text).map_err(|e| e.to_string())
}

fn parse_lun_setting(text: &str) -> Result<LunSetting, String> {
    match text.split_once('=').map(|(name, value)| (name.trim().replace('-', "_"), value.trim())) {
        Some((name, value)) if name == "cluster_mode" => match value {
            "0" | "off" => Ok(LunSetting::ClusterMode(false)),
            "1" | "on" => Ok(LunSetting::ClusterMode(true)),
            _ => Err("cluster_mode must be 0 or 1".into()),
        },
        Some((name, value)) if name == "t10_dev_id" => {
            Ok(LunSetting::T10DevId((!value.is_empty()).then(|| value.into())))
        }
        Some((name, value)) if name == "durability" => parse_durability(value).map(LunSetting::Durability),
        _ => Err("expected cluster_mode=0, cluster_mode=1, t10_dev_id=ID, durability=flush or durability=sync".into()),
    }
}

pub fn iscsi(at: &ClusterSpec, a: &Iscsi) -> Result<()> {
    let cluster = cluster(at);
    let (targets, node) = (cluster.targets(), at.node.as_deref());
    let (of, text) = match &a.command {
        Command::Serve(serve) => return serve::serve(at, serve),
        Command::List { target, json } => return list(&targets, target.as_deref(), *json),
        Command::Create { name, iqn, json } => {
            let config = targets.create(name, iqn.as_deref())?;
            let text = format!("Created iSCSI target `{name}` with the IQN {}.", config.iqn);
            Outcome { text, json: json!(config) }.print(*json);
            return Ok(());
        }
        Command::Delete { of, yes } => {
            let deletion = destructive::targets::deletion(&of.target);
            let name = deletion.run(&cluster, *yes, |cluster| Ok(cluster.targets().delete(&of.target)?))?;
            let text = format!("Deleted iSCSI target `{name}`. Its volumes are kept.");
            Outcome { text, json: json!({ "name": name }) }.print(of.json);
            return Ok(());
        }
        Command::LunAdd { of, lun, volume, size, read_only, t10_dev_id, durability } => {
            let (volume, t10_dev_id) = (volume.clone(), t10_dev_id.clone());
            let new = NewLun {
                number: *lun,
                volume,
                size: *size,
                read_only: *read_only,
                t10_dev_id,
                durability: *durability,
            };
            (of, format!("Added volume `{}` as LUN {lun}.", targets.add_lun(&of.target, &new)?))
        }
        Command::LunSet { of, lun, settings } => {
            let LunIdentity { cluster_mode, t10_dev_id } = targets.set_lun(&of.target, *lun, settings)?;
            let (mode, id) = (u8::from(cluster_mode), t10_dev_id.unwrap_or("unknown".into()));
            (of, format!("LUN {lun} has cluster_mode={mode} and t10_dev_id={id}."))
        }
        Command::LunDelete { of, lun, yes } => {
            let removal = destructive::targets::lun_removal(&of.target, *lun);
            let removed =
                removal.run(&cluster, *yes, |cluster| Ok(cluster.targets().remove_lun(&of.target, *lun)?))?;
            (of, format!("Removed LUN {lun}. Its volume `{}` is kept.", removed.volume))
        }
        Command::LunGrow { of, lun, size } => {
            (of, describe_resized(&targets.grow_lun(&of.target, *lun, *size)?) + " Initiators see that after a rescan.")
        }
        Command::PortalAdd { of, address } => {
            let AddedPortal { portal, node, port, target } = targets.add_portal(&of.target, node, address)?;
            let next = match target.started {
                true => "Its agent now starts the gateway; `pstorage iscsi list` shows whether that works.".into(),
                false => format!("`pstorage iscsi start -t {}` starts the gateways.", target.name),
            };
            (of, format!("Added portal {portal} on node {node} to target port {port}. {next}"))
        }
        Command::PortalDelete { of, address } => {
            let RemovedPortals { portal, node } = targets.remove_portals(&of.target, node, address.as_deref())?;
            let what = portal.map_or("all portals".into(), |portal| format!("portal {portal}"));
            (of, format!("Removed {what} on node {node}."))
        }
        Command::Start { of, insecure } => {
            let target = targets.start(&of.target, *insecure)?;
            let portals =
                Vec::from_iter(target.ports.into_iter().filter(|port| port.managed).flat_map(|port| port.portals));
            (of, format!("Serving iSCSI target {} on {}.", target.iqn, iscsi_cluster::portals::list(&portals)))
        }
        Command::Stop(of) => {
            let Stopped { name, has_other_gateways } = targets.stop(&of.target)?;
            let others = if has_other_gateways {
                " Gateways that were started with `iscsi serve` are still running."
            } else {
                ""
            };
            (of, format!("Stopped iSCSI target `{name}`.{others}"))
        }
        Command::AccountAdd { of, user, mutual } => {
            let secret = at.name().and_then(|_| read_secret())?;
            match mutual {
                true => targets.set_mutual_account(&of.target, user, secret)?,
                false => targets.add_account(&of.target, user, secret)?,
            }
            (of, format!("Added CHAP account `{user}`."))
        }
        Command::AccountDelete { of, user, mutual, yes } => {
            match user.as_ref().filter(|_| !mutual) {
                Some(user) => {
                    let removal = destructive::targets::account_removal(&of.target, user);
                    removal.run(&cluster, *yes, |cluster| Ok(cluster.targets().remove_account(&of.target, user)?))?
                }
                None => {
                    let removal = destructive::targets::mutual_account_removal(&of.target);
                    removal.run(&cluster, *yes, |cluster| Ok(cluster.targets().remove_mutual_account(&of.target)?))?
                }
            }
            (of, "Removed the CHAP account.".into())
        }
        Command::AclAdd { of, initiator } => {
            targets.allow_initiator(&of.target, initiator)?;
            (of, format!("Added {initiator} to the ACL."))
        }
        Command::AclDelete { of, initiator } => {
            targets.remove_initiator(&of.target, initiator)?;
            (of, format!("Removed {initiator} from the ACL."))
        }
    };
    match of.json {
        true => println!("{}", printed::targets::target(targets.info(&of.target)?)),
        false => println!("{text}"),
    }
    Ok(())
}

fn list(targets: &Targets, only: Option<&str>, as_json: bool) -> Result<()> {
    let all = only.map_or_else(|| targets.list(), |name| Ok(vec![targets.info(name)?]))?;
    if as_json {
        println!("{}", json!({ "targets": Vec::from_iter(all.into_iter().map(printed::targets::target)) }));
    } else if all.is_empty() {
        println!("No iSCSI targets. Create one with `pstorage iscsi create -n NAME`.");
    } else {
        all.iter().flat_map(overview::targets::lines).for_each(|line| println!("{line}"));
    }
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
