//! `get-config` and `set-config`: show and change cluster-wide settings.

use anyhow::{Context, Result, anyhow, bail};
use connect::cluster::ClusterSpec;
use connect::link::Link;
use input::config::option_name;
use input::duration;
use serde_json::json;
use std::collections::BTreeSet;
use std::time::Duration;
use wire::names::{MetaError, MetaOp, MetaOutcome};
use wire::settings::{ALL, Setting};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Show the cluster's settings and their descriptions.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl get-config
  pstorage -c mycl get-config mds.wd.offline_tout    print only this value

Use `set-config` to change settings.")]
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
  pstorage -c mycl set-config mds.wd.offline_tout=10m        wait 10 minutes for an unreachable chunk server
  pstorage -c mycl set-config mds.wd.max_offline_cs_hosts=   restore the default

Times and sizes can have a unit. A bare number is in the unit that the description names.

Several changes in one command are applied atomically. `get-config` lists the settings with their values and descriptions.")]
pub struct SetConfig {
    /// Settings to change. An empty value restores the default.
    #[arg(value_name = "NAME=VALUE", required = true)]
    changes: Vec<String>,
    /// Apply the change only if the settings are still at this version, as shown by `get-config`.
    #[arg(long, value_name = "NUMBER")]
    version: Option<u64>,
}

fn find_setting(name: &str) -> Result<&'static Setting> {
    let names = || ALL.iter().map(|s| s.name).collect::<Vec<_>>().join(", ");
    ALL.iter()
        .find(|s| option_name(s.name) == option_name(name))
        .with_context(|| format!("unknown setting `{name}`; valid settings are {}", names()))
}

/// Extracts the settings version and the explicitly set values from a reply.
fn parse_reply(r: Result<MetaOutcome, MetaError>) -> Result<(u64, Vec<(String, String)>)> {
    match r {
        Ok(MetaOutcome::Settings { version, set }) => Ok((version, set)),
        Ok(_) => bail!("unexpected reply from the cluster: expected settings"),
        Err(MetaError::Changed) => Err(anyhow!(
            "{}: nothing was changed; review the settings with `get-config` and try again",
            MetaError::Changed
        )),
        Err(e) => Err(e.into()),
    }
}

pub fn get_config(at: &ClusterSpec, a: &GetConfig) -> Result<()> {
    let only = a.name.as_deref().map(find_setting).transpose()?;
    let mut link = Link::open(at, CONNECT_TIMEOUT)?;
    let (version, set) = parse_reply(link.meta(MetaOp::Settings)?)?;
    link.close()?;
    if let Some(s) = only {
        println!("{}", s.value_in(&set));
        return Ok(());
    }
    if a.json {
        let all = ALL.iter().map(|s| (s.name.to_owned(), json!(s.value_in(&set))));
        println!("{}", json!({"version": version, "settings": all.collect::<serde_json::Map<_, _>>()}));
        return Ok(());
    }
    println!("Settings of cluster {}, version {version}", at.name()?);
    for s in &ALL {
        let (now, default) = (s.value_in(&set), s.default);
        let changed = if now == default { String::new() } else { format!(" (default {default})") };
        println!("\n  {} = {now}{changed}\n      {}", s.name, s.description);
    }
    Ok(())
}

/// What the stored number of a setting counts.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Unit {
    Time(Duration),
    Mebibytes,
    Percent,
    Switch,
    Number,
}

fn unit_of(setting: &Setting) -> Unit {
    use wire::settings::*;
    match *setting {
        OFFLINE_TIMEOUT | RESTART_TIMEOUT | FAILOVER_BUDGET => Unit::Time(duration::MILLISECOND),
        BACKUP_INTERVAL => Unit::Time(duration::SECOND),
        TRASH_HOURS => Unit::Time(duration::HOUR),
        SCRUB_DAYS => Unit::Time(duration::DAY),
        FREE_MARGIN | MEMORY_LIMIT | INLINE_BUDGET => Unit::Mebibytes,
        FILL_MARGIN | LATENCY_GROWTH => Unit::Percent,
        Setting { range: (0, 1), .. } => Unit::Switch,
        _ => Unit::Number,
    }
}

/// Converts a value to the setting's own unit, and checks its range.
fn parse_value(setting: &Setting, text: &str) -> Result<u64> {
    let (name, (least, most)) = (setting.name, setting.range);
    let integer = |text: &str| text.parse().map_err(|_| format!("expected an integer from {least} to {most}"));
    let (value, unit) = match unit_of(setting) {
        Unit::Time(unit) => (duration::whole(text, unit), format!(" {}", duration::name_of(unit))),
        Unit::Mebibytes => (input::size::mebibytes(text), " MiB".into()),
        Unit::Percent => (integer(text.trim_end_matches(['%', ' '])), " percent".into()),
        Unit::Switch => (input::config::boolean(text).map(u64::from).ok_or("expected 0 or 1".into()), String::new()),
        Unit::Number => (integer(text), String::new()),
    };
    match value {
        Ok(value) if (least..=most).contains(&value) => Ok(value),
        Ok(_) => bail!("invalid value `{text}` for `{name}`: expected an integer from {least} to {most}{unit}"),
        Err(why) => bail!("invalid value `{text}` for `{name}`: {why}"),
    }
}

/// Parses and validates `NAME=VALUE` arguments.
fn parse_changes(texts: &[String]) -> Result<Vec<(String, String)>> {
    let one = |text: &String| {
        let (name, value) =
            text.split_once('=').with_context(|| format!("invalid argument `{text}`: expected NAME=VALUE"))?;
        let s = find_setting(name.trim())?;
        let value = match input::config::unquote(value.trim()) {
            "" => String::new(),
            v => parse_value(s, v)?.to_string(),
        };
        Ok((s.name.to_owned(), value))
    };
    let all: Vec<(String, String)> = texts.iter().map(one).collect::<Result<_>>()?;
    let mut names = BTreeSet::new();
    if let Some((name, _)) = all.iter().find(|c| !names.insert(&c.0)) {
        bail!("setting `{name}` is given twice");
    }
    Ok(all)
}

pub fn set_config(at: &ClusterSpec, a: &SetConfig) -> Result<()> {
    let changes = parse_changes(&a.changes)?;
    let mut link = Link::open(at, CONNECT_TIMEOUT)?;
    let names: Vec<String> = changes.iter().map(|c| c.0.clone()).collect();
    let (version, set) = parse_reply(link.meta(MetaOp::Configure { changes, version: a.version })?)?;
    link.close()?;
    for name in names {
        println!("{name} = {}", find_setting(&name)?.value_in(&set));
    }
    println!("Settings are now at version {version}.");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_unit_that_a_description_names_is_accepted() {
        let typed =
            [("Milliseconds", "10m", 600_000), ("Seconds", "6h", 21_600), ("Hours", "2d", 48), ("Days", "2w", 14)];
        let typed = typed.into_iter().chain([("MiB", "2G", 2048), ("Percentage", "10%", 10), ("1 ", "on", 1)]);
        for (word, text, expected) in typed {
            for setting in ALL.iter().filter(|setting| setting.description.starts_with(word)) {
                assert_eq!(parse_value(setting, text).unwrap(), expected, "{}", setting.name);
            }
        }
        ALL.iter().for_each(|s| assert_eq!(parse_value(s, &s.default.to_string()).unwrap(), s.default));
        assert!(parse_changes(&["cs.trash.hours=30m".into()]).is_err(), "rounding to 0 would empty the trash");
    }

    #[test]
    fn changes_are_validated_before_connecting() {
        let read = |all: &[&str]| parse_changes(&all.iter().map(|s| s.to_string()).collect::<Vec<_>>());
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
