//! `get-config` and `set-config`: settings of a cluster, the same for all of it.

use crate::cluster::At;
use crate::link::Link;
use anyhow::{Context, Result, anyhow, bail};
use serde_json::json;
use std::collections::BTreeSet;
use std::time::Duration;
use wire::names::{MetaError, MetaOp, MetaOutcome};
use wire::settings::{ALL, Setting};

const PATIENCE: Duration = Duration::from_secs(10);

/// Settings of the cluster, and what they mean.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl get-config
  pstorage -c mycl get-config mds.wd.offline_tout    its value alone

Settings are changed with `set-config`.")]
pub struct GetConfig {
    /// Only the value of this one.
    #[arg(value_name = "NAME")]
    name: Option<String>,
    /// As JSON.
    #[arg(long)]
    json: bool,
}

/// Change settings of the cluster. All servers and mounts act on them within seconds.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl set-config mds.wd.offline_tout=600000     wait 10 minutes for a chunk server that is away
  pstorage -c mycl set-config mds.wd.max_offline_cs_hosts=   as usual again

Several are changed together or not at all. Names, values and meanings are shown by `get-config`.")]
pub struct SetConfig {
    /// What to change; without a value it is as usual again.
    #[arg(value_name = "NAME=VALUE", required = true)]
    changes: Vec<String>,
    /// Only if nobody has changed anything since this version, which `get-config` shows.
    #[arg(long, value_name = "NUMBER")]
    version: Option<u64>,
}

fn setting(name: &str) -> Result<&'static Setting> {
    let names = || ALL.iter().map(|s| s.name).collect::<Vec<_>>().join(", ");
    Setting::named(name).with_context(|| format!("`{name}` is no setting; there are {}", names()))
}

/// Version, and what was set.
fn answered(r: Result<MetaOutcome, MetaError>) -> Result<(u64, Vec<(String, String)>)> {
    match r {
        Ok(MetaOutcome::Settings { version, set }) => Ok((version, set)),
        Ok(_) => bail!("the cluster tells no settings"),
        Err(MetaError::Changed) => {
            Err(anyhow!("{}: nothing was done; look at them with `get-config` and try again", MetaError::Changed))
        }
        Err(e) => Err(e.into()),
    }
}

pub fn get_config(at: &At, a: &GetConfig) -> Result<()> {
    let only = a.name.as_deref().map(setting).transpose()?;
    let mut link = Link::open(at, PATIENCE)?;
    let (version, set) = answered(link.meta(MetaOp::Settings)?)?;
    link.close()?;
    if let Some(s) = only {
        println!("{}", s.of(&set));
        return Ok(());
    }
    if a.json {
        let all = ALL.iter().map(|s| (s.name.to_owned(), json!(s.of(&set))));
        println!("{}", json!({"version": version, "settings": all.collect::<serde_json::Map<_, _>>()}));
        return Ok(());
    }
    println!("Settings of cluster {}, version {version}", at.name()?);
    for s in &ALL {
        let (now, usual) = (s.of(&set), s.usual);
        let changed = if now == usual { String::new() } else { format!(" (usually {usual})") };
        println!("\n  {} = {now}{changed}\n      {}", s.name, s.what);
    }
    Ok(())
}

/// Names and values, checked.
fn changes(texts: &[String]) -> Result<Vec<(String, String)>> {
    let one = |text: &String| {
        let (name, value) = text.split_once('=').with_context(|| format!("`{text}`: write NAME=VALUE"))?;
        let s = setting(name.trim())?;
        let value = match value.trim() {
            "" => String::new(),
            v => s.read(v).map_err(|e| anyhow!(e))?.to_string(),
        };
        Ok((s.name.to_owned(), value))
    };
    let all: Vec<(String, String)> = texts.iter().map(one).collect::<Result<_>>()?;
    let mut names = BTreeSet::new();
    if let Some((name, _)) = all.iter().find(|c| !names.insert(&c.0)) {
        bail!("`{name}` is named twice");
    }
    Ok(all)
}

pub fn set_config(at: &At, a: &SetConfig) -> Result<()> {
    let changes = changes(&a.changes)?;
    let mut link = Link::open(at, PATIENCE)?;
    let names: Vec<String> = changes.iter().map(|c| c.0.clone()).collect();
    let (version, set) = answered(link.meta(MetaOp::Configure { changes, version: a.version })?)?;
    link.close()?;
    for name in names {
        println!("{name} = {}", setting(&name)?.of(&set));
    }
    println!("Settings have version {version} now.");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_checked_before_anybody_is_asked() {
        let read = |all: &[&str]| changes(&all.iter().map(|s| s.to_string()).collect::<Vec<_>>());
        let pair = |n: &str, v: &str| (n.to_owned(), v.to_owned());
        assert_eq!(
            read(&["mds.wd.offline_tout = 9000", "cs.scrub.days="]).unwrap(),
            [pair("mds.wd.offline_tout", "9000"), pair("cs.scrub.days", "")]
        );
        let wrong = |all: &[&str]| format!("{:#}", read(all).unwrap_err());
        assert!(wrong(&["mds.wd.offline_tout"]).contains("NAME=VALUE"));
        assert!(wrong(&["colour=red"]).contains("mds.alloc.fill_margin"));
        assert!(wrong(&["mds.wd.offline_tout=1"]).contains("from 5000"));
        assert!(wrong(&["cs.scrub.days=1", "cs.scrub.days=2"]).contains("twice"));
    }
}
