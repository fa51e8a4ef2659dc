//! `config`: shows and changes cluster-wide settings.

use crate::observer::{Terminal, cluster};
use anyhow::Result;
use manage::config::{ALL, find_setting, parse_changes};
use operations::printed;
use session::cluster::ClusterSpec;

/// List, get and set the cluster's settings.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl config list
  pstorage -c mycl config get mds.wd.offline_tout
  pstorage -c mycl config set mds.wd.offline_tout=10m")]
pub struct Config {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    /// List the cluster's settings with their values and descriptions.
    #[command(
        visible_alias = "ls",
        after_help = "Examples:
  pstorage -c mycl config list
  pstorage -c mycl config list --json | jq .settings"
    )]
    List {
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Print the value of one setting.
    #[command(after_help = "Example:\n  pstorage -c mycl config get mds.wd.offline_tout")]
    Get {
        /// The setting, as `config list` names it.
        name: String,
        /// Print JSON, with the default and the description.
        #[arg(long)]
        json: bool,
    },
    Set(SetConfig),
}

/// Show the cluster's settings and their descriptions.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl get-config
  pstorage -c mycl get-config mds.wd.offline_tout    print only this value

Use `config set` to change settings.")]
pub struct GetConfig {
    /// Print only the value of this setting.
    #[arg(value_name = "NAME")]
    name: Option<String>,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

/// Change cluster settings. All servers and mounts apply them within seconds.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl config set mds.wd.offline_tout=10m        wait 10 minutes for an unreachable chunk server
  pstorage -c mycl config set mds.wd.max_offline_cs_hosts=   restore the default

Times and sizes can have a unit. A bare number is in the unit that the description names.

Several changes in one command are applied atomically. `config list` lists the settings with their values and descriptions.")]
pub struct SetConfig {
    /// Settings to change. An empty value restores the default.
    #[arg(value_name = "NAME=VALUE", required = true)]
    changes: Vec<String>,
    /// Apply the change only if the settings are still at this version, as shown by `config list`.
    #[arg(long, value_name = "NUMBER")]
    version: Option<u64>,
    /// Do not ask if the space for sites is lacking.
    #[arg(short, long)]
    yes: bool,
}

pub fn config(at: &ClusterSpec, a: &Config) -> Result<()> {
    match &a.command {
        Command::List { json } => get_config(at, &GetConfig { name: None, json: *json }),
        Command::Get { name, json: true } => {
            let setting = find_setting(name)?;
            println!("{}", printed::cluster::setting(setting, &cluster(at).config().get()?));
            Ok(())
        }
        Command::Get { name, json: false } => get_config(at, &GetConfig { name: Some(name.clone()), json: false }),
        Command::Set(a) => set_config(at, a),
    }
}

pub fn get_config(at: &ClusterSpec, a: &GetConfig) -> Result<()> {
    let only = a.name.as_deref().map(find_setting).transpose()?;
    let values = cluster(at).config().get()?;
    let version = values.version;
    if let Some(s) = only {
        println!("{}", s.show(values.get(s)));
        return Ok(());
    }
    if a.json {
        println!("{}", printed::cluster::settings(&values));
        return Ok(());
    }
    println!("Settings of cluster {}, version {version}", at.name()?);
    for s in &ALL {
        let (now, default) = (s.show(values.get(s)), s.show(s.default));
        let changed = if now == default { String::new() } else { format!(" (default {default})") };
        println!("\n  {} = {now}{changed}\n      {}", s.name, s.description);
    }
    Ok(())
}

pub fn set_config(at: &ClusterSpec, a: &SetConfig) -> Result<()> {
    let changes = parse_changes(&a.changes)?;
    let values = Terminal::default().assuming_yes(a.yes).manage(at).config().set(&changes, a.version)?;
    overview::changes::describe_settings(&changes, &values).iter().for_each(|line| println!("{line}"));
    Ok(())
}
