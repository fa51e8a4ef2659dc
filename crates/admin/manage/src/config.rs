//! The cluster-wide settings. All servers and mounts apply a change within seconds.

use crate::hosts::Intent;
use crate::{Cluster, Result};
use anyhow::bail;
use input::config::option_name;
use input::duration;
use session::error::{ErrorKind, OrError};
use session::leader::Leader;
use session::{bail_as, error_as};
use std::collections::BTreeSet;
use std::time::Duration;
use volume_admin::volumes::attachment;
use wire::admin::Request;
use wire::names::{MetaError, MetaOp, MetaOutcome};
use wire::settings::{KEEP_DELETED, SITES, VOLUME_ACCESS};
use wire::volume::attachment::ATTACHMENT_LEVEL;
use wire::volume::deleted::UNDELETE_LEVEL;

pub use wire::settings::{ALL, Setting};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The settings at one version.
#[derive(Clone, Debug)]
pub struct Values {
    pub version: u64,
    set: Vec<(String, String)>,
}

impl Values {
    /// Returns the value in the unit that the setting's description names.
    pub fn get(&self, setting: &Setting) -> u64 {
        setting.value_in(&self.set)
    }

    /// Returns the value as a word if the setting has words, and otherwise as a number.
    pub fn json(&self, setting: &Setting) -> serde_json::Value {
        let value = self.get(setting);
        setting.words().get(value as usize).map_or(value.into(), |word| (*word).into())
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Change {
    pub setting: &'static Setting,
    /// `None` restores the default.
    pub value: Option<u64>,
}

/// See [`Cluster::config`].
pub struct Config<'a>(pub(crate) &'a Cluster);

impl Config<'_> {
    pub fn get(&self) -> Result<Values> {
        self.0.with_link_within(CONNECT_TIMEOUT, |link| parse_reply(link.meta(MetaOp::Settings)?))
    }

    /// Applies all changes atomically. With a `version`, it fails with [`ErrorKind::Busy`] unless that is still current.
    pub fn set(&self, changes: &[Change], version: Option<u64>) -> Result<Values> {
        let turns_on = |setting| {
            changes.iter().any(|change| *change.setting == setting && change.value.is_some_and(|value| value != 0))
        };
        let level = || anyhow::Ok(u16::from(Leader::open(&self.0.at)?.status(&Request::Status)?.level));
        if turns_on(VOLUME_ACCESS) && level()? < ATTACHMENT_LEVEL {
            return Err(attachment::level_too_low().into());
        }
        if turns_on(KEEP_DELETED) && level()? < UNDELETE_LEVEL {
            bail_as!(
                Unsupported,
                "keeping deleted volumes needs feature level {UNDELETE_LEVEL}; upgrade all servers and run `pstorage upgrade \
                 finalize`"
            );
        }
        // If the hosts cannot be read, the change itself fails with the better message.
        if turns_on(SITES)
            && let Ok(topology) = self.0.hosts().watch().and_then(|mut watcher| watcher.poll())
            && let Some(need) = topology.need_of(Intent::EnableSites)
        {
            need.confirm(self.0.observer())?;
        }
        let encode = |change: &Change| {
            (change.setting.name.into(), change.value.map_or(String::new(), |value| value.to_string()))
        };
        let op = MetaOp::Configure { changes: changes.iter().map(encode).collect(), version };
        self.0.with_link_within(CONNECT_TIMEOUT, |link| parse_reply(link.meta(op)?))
    }
}

pub fn find_setting(name: &str) -> Result<&'static Setting> {
    let names = || ALL.iter().map(|s| s.name).collect::<Vec<_>>().join(", ");
    Ok(ALL
        .iter()
        .find(|s| option_name(s.name) == option_name(name))
        .or_error(ErrorKind::InvalidInput, || format!("unknown setting `{name}`; valid settings are {}", names()))?)
}

fn parse_reply(r: std::result::Result<MetaOutcome, MetaError>) -> anyhow::Result<Values> {
    match r {
        Ok(MetaOutcome::Settings { version, set }) => Ok(Values { version, set }),
        Ok(_) => bail!("unexpected reply from the cluster: expected settings"),
        Err(MetaError::Changed) => Err(error_as!(
            Busy,
            "{}: nothing was changed; review the settings with `config list` and try again",
            MetaError::Changed
        )),
        Err(e) => Err(e.into()),
    }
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
        BACKUP_INTERVAL | POWER_LOSS_WAIT | KEEP_DELETED => Unit::Time(duration::SECOND),
        TRASH_HOURS => Unit::Time(duration::HOUR),
        SCRUB_DAYS => Unit::Time(duration::DAY),
        FREE_MARGIN | RESERVE_LIMIT | MEMORY_LIMIT | INLINE_BUDGET => Unit::Mebibytes,
        FILL_MARGIN | GUEST_RESERVE | LATENCY_GROWTH => Unit::Percent,
        Setting { range: (0, 1), .. } => Unit::Switch,
        _ => Unit::Number,
    }
}

/// Converts a value to the setting's own unit, and checks its range.
fn parse_value(setting: &Setting, text: &str) -> anyhow::Result<u64> {
    let (name, (least, most)) = (setting.name, setting.range);
    if let words @ [_, ..] = setting.words() {
        let position = words.iter().position(|word| word.eq_ignore_ascii_case(text)).map(|at| at as u64);
        let expected = || format!("invalid value `{text}` for `{name}`: expected {}", words.join(" or "));
        return position.or(setting.parse(text).ok()).or_error(ErrorKind::InvalidInput, expected);
    }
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
        Ok(_) => bail_as!(
            InvalidInput,
            "invalid value `{text}` for `{name}`: expected an integer from {least} to {most}{unit}"
        ),
        Err(why) => bail_as!(InvalidInput, "invalid value `{text}` for `{name}`: {why}"),
    }
}

/// Parses and validates `NAME=VALUE` words. Times and sizes can have a unit, and an empty value restores the default.
pub fn parse_changes(texts: &[String]) -> Result<Vec<Change>> {
    let one = |text: &String| {
        let (name, value) = text
            .split_once('=')
            .or_error(ErrorKind::InvalidInput, || format!("invalid argument `{text}`: expected NAME=VALUE"))?;
        let s = find_setting(name.trim())?;
        let value = match input::config::unquote(value.trim()) {
            "" => None,
            v => Some(parse_value(s, v)?),
        };
        Ok(Change { setting: s, value })
    };
    let all: Vec<Change> = texts.iter().map(one).collect::<Result<_>>()?;
    let mut names = BTreeSet::new();
    if let Some(name) = all.iter().map(|change| change.setting.name).find(|name| !names.insert(*name)) {
        bail_as!(InvalidInput, "setting `{name}` is given twice");
    }
    Ok(all)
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
        assert_eq!(
            Vec::from_iter(
                read(&["mds.wd.offline_tout = 9000", "cs.scrub.days="])
                    .unwrap()
                    .iter()
                    .map(|c| (c.setting.name, c.value))
            ),
            [("mds.wd.offline_tout", Some(9000)), ("cs.scrub.days", None)]
        );
        let wrong = |all: &[&str]| format!("{:#}", read(all).unwrap_err());
        assert!(wrong(&["mds.wd.offline_tout"]).contains("NAME=VALUE"));
        assert!(wrong(&["colour=red"]).contains("mds.alloc.fill_margin"));
        assert!(wrong(&["mds.wd.offline_tout=1"]).contains("from 5000"));
        assert!(wrong(&["cs.scrub.days=1", "cs.scrub.days=2"]).contains("twice"));
    }
}
