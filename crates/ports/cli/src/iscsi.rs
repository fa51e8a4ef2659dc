//! `iscsi`: manages iSCSI targets.

mod serve;
mod store;

use crate::cluster::ClusterSpec;
use crate::link::Link;
use crate::volume::settings::Settings;
use crate::volume::{self, NewSize, Outcome, parse_new_size, parse_size, with_link};
use crate::{auth, units};
use anyhow::{Context, Result, bail, ensure};
use connect::volumes;
use iscsi::config::{Secret, Target};
use serde_json::{Value, json};
use std::io::IsTerminal;
use store::StoredTarget;

pub use store::DIRECTORY;

pub fn services(_: &mut Link, _: &str) -> Result<agentd::Services> {
    Ok(agentd::Services::new())
}

/// Export volumes over iSCSI.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl iscsi create -n store
  pstorage -c mycl iscsi lun-add -t store -l 0 -s 100G
  pstorage -c mycl iscsi account-add -t store -u esx1
  pstorage -c mycl iscsi serve -t store --portal 10.0.0.1
  pstorage-iscsi -c mycl list

Targets are stored in the cluster, so any host can serve them.")]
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
    /// List the targets with their LUNs, accounts, ACLs and gateways.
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
    },
    /// Remove a LUN from a target. Its volume is kept.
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
    Serve(serve::Serve),
}

/// Returns a target that has this volume as a LUN, and the LUN's number.
pub fn find_lun(link: &mut Link, volume: &str) -> Result<Option<(String, u8)>> {
    let lun_of = |target: &Target| target.luns().iter().find(|lun| lun.volume == volume).map(|lun| lun.number);
    Ok(store::all(link)?.iter().find_map(|target| Some((target.config.name().to_owned(), lun_of(&target.config)?))))
}

pub fn iscsi(at: &ClusterSpec, a: &Iscsi) -> Result<()> {
    match &a.command {
        Command::Serve(serve) => serve::serve(at, serve),
        Command::List { target, json } => list(at, target.as_deref(), *json),
        Command::Create { name, iqn, json } => {
            let config = Target::new(name, iqn.as_deref())?;
            with_link(at, |link| store::create(link, &config))?;
            let text = format!("Created iSCSI target `{name}` with the IQN {}.", config.iqn());
            Outcome { text, json: json!(config.view()) }.print(*json);
            Ok(())
        }
        Command::Delete(of) => {
            let name = with_link(at, |link| store::delete(link, &of.target))?;
            let text = format!("Deleted iSCSI target `{name}`. Its volumes are kept.");
            Outcome { text, json: json!({ "name": name }) }.print(of.json);
            Ok(())
        }
        Command::LunAdd { of, lun, volume, size, read_only } => {
            update(at, of, &format!("lun-add -l {lun}"), |link, target| {
                let name = volume.clone().unwrap_or_else(|| format!("{}-lun{lun}", target.name()));
                target.add_lun(*lun, &name, *read_only)?;
                if let Some(size) = size {
                    volume::create(link, &name, *size, &Settings::default())?;
                }
                // The lock keeps the volume from being deleted or renamed before the target refers to it.
                volumes::get_for_change(link, &name)?;
                if let Some((other, number)) = find_lun(link, &name)? {
                    bail!("volume `{name}` is already LUN {number} of iSCSI target `{other}`; remove it there first");
                }
                Ok(format!("Added volume `{name}` as LUN {lun}."))
            })
        }
        Command::LunDelete { of, lun } => update(at, of, &format!("lun-delete -l {lun}"), |_, target| {
            Ok(format!("Removed LUN {lun}. Its volume `{}` is kept.", target.remove_lun(*lun)?.volume))
        }),
        Command::LunGrow { of, lun, size } => update(at, of, &format!("lun-grow -l {lun}"), |link, target| {
            let mut file = volumes::get_for_change(link, &target.lun(*lun)?.volume)?;
            let old = units::bytes(file.size);
            ensure!(size.starting_from(file.size) >= file.size, "LUN {lun} already has {old}; give a larger size");
            Ok(volume::resize(link, &mut file, *size, false)? + " Initiators see that after a rescan.")
        }),
        Command::AccountAdd { of, user, mutual } => {
            let secret = at.name().and_then(|_| read_secret())?;
            update(at, of, &format!("account-add -u {user}"), |_, target| {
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
        Command::AclAdd { of, initiator } => update(at, of, &format!("acl-add -i {initiator}"), |_, target| {
            target.allow_initiator(initiator)?;
            Ok(format!("Added {initiator} to the ACL."))
        }),
        Command::AclDelete { of, initiator } => update(at, of, &format!("acl-delete -i {initiator}"), |_, target| {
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
    let mut text = String::new();
    let change = |link: &mut Link, target: &mut Target| change(link, target).map(|outcome| text = outcome);
    let json = with_link(at, |link| {
        let target = store::update(link, &of.target, command, change)?;
        // The description looks up every LUN's volume.
        if of.json { describe(link, &target) } else { Ok(Value::Null) }
    })?;
    Outcome { text, json }.print(of.json);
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

/// Returns a target without its secrets, with the sizes of its LUNs and its gateway.
fn describe(link: &mut Link, target: &StoredTarget) -> Result<Value> {
    let mut json = json!(target.config.view());
    for (index, lun) in target.config.luns().iter().enumerate() {
        json["luns"][index]["size"] = json!(volumes::find(link, &lun.volume)?.map(|file| file.size));
    }
    let mut holders = volumes::lock_holders(link, target.ino)?;
    holders.retain(|holder| holder.contains(' '));
    json["gateways"] = json!(holders);
    Ok(json)
}

fn list(at: &ClusterSpec, only: Option<&str>, as_json: bool) -> Result<()> {
    let targets = with_link(at, |link| {
        let all = match only {
            Some(name) => vec![store::get(link, name)?],
            None => store::all(link)?,
        };
        all.iter().map(|target| describe(link, target)).collect::<Result<Vec<Value>>>()
    })?;
    if as_json {
        println!("{}", json!({ "targets": targets }));
    } else if targets.is_empty() {
        println!("No iSCSI targets. Create one with `pstorage iscsi create -n NAME`.");
    } else {
        targets.iter().for_each(print_target);
    }
    Ok(())
}

fn print_target(target: &Value) {
    let text = |value: &Value| value.as_str().unwrap_or("none").to_owned();
    let items = |key: &str| target[key].as_array().into_iter().flatten();
    let list = |key: &str, empty: &str| match items(key).map(text).collect::<Vec<_>>().join(", ") {
        list if list.is_empty() => empty.to_owned(),
        list => list,
    };
    println!("{} ({})", text(&target["name"]), text(&target["iqn"]));
    println!("  gateway:     {}", list("gateways", "none"));
    println!("  accounts:    {}", list("accounts", "none"));
    println!("  mutual CHAP: {}", text(&target["target_account"]));
    println!("  ACL:         {}", list("acl", "none"));
    for lun in items("luns") {
        let size = lun["size"].as_u64().map_or("missing".into(), units::bytes);
        let access = if lun["read_only"] == true { ", read-only" } else { "" };
        println!("  {:<13}volume {}, {size}{access}", format!("LUN {}:", lun["number"]), text(&lun["volume"]));
    }
}
