//! What commands take for granted on this host when they are not told: `pstorage.conf`, and the only cluster that it knows.

use crate::cluster::config_folders;
use crate::find::Way;
use crate::register;
use anyhow::{Result, anyhow, bail};
use clap::ValueEnum;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;

/// The file in a configuration folder.
const FILE: &str = "pstorage.conf";

/// What the file says.
#[derive(Default, Debug, PartialEq, Eq)]
struct Said {
    cluster: Option<String>,
    find_by: Vec<Way>,
    /// For `stat` and `top`, by name.
    shown: BTreeMap<String, String>,
}

/// What `stat` and `top` read from the file.
pub const SHOWN: [&str; 7] = [
    "numeric.addrs",
    "refresh.time",
    "freespace.threshold.mb",
    "freespace.threshold.percent",
    "mds.sort",
    "cs.sort",
    "clnt.sort",
];

/// Lines of `NAME = VALUE`, with their places from 0 on; `#` begins a comment.
pub fn assignments(text: &str) -> impl Iterator<Item = (usize, &str, &str)> {
    let lines = text.lines().map(|l| l.split('#').next().unwrap_or_default().trim()).enumerate();
    lines.filter(|(_, l)| !l.is_empty()).map(|(i, line)| {
        let (name, value) = line.split_once('=').unwrap_or((line, ""));
        (i, name.trim(), value.trim())
    })
}

/// What the file says and what is wrong with it.
fn parse(text: &str) -> (Said, Vec<String>) {
    let (mut said, mut wrong) = (Said::default(), vec![]);
    for (i, name, value) in assignments(text) {
        match name {
            "cluster" if discovery::is_name(value) => said.cluster = Some(value.into()),
            "find-by" => match value.split(',').map(|w| Way::from_str(w.trim(), false)).collect() {
                Ok(ways) => said.find_by = ways,
                Err(_) => wrong.push(format!("line {}: `{value}` is not a list of list, dns and zeroconf", i + 1)),
            },
            "cluster" => wrong.push(format!("line {}: `{value}` is no cluster name", i + 1)),
            _ if SHOWN.contains(&name) && !value.is_empty() => drop(said.shown.insert(name.into(), value.into())),
            _ => {
                let known = SHOWN.join(", ");
                wrong.push(format!("line {}: `{name}` is not known; known are cluster, find-by, {known}", i + 1));
            }
        }
    }
    (said, wrong)
}

fn said() -> &'static Said {
    static SAID: OnceLock<Said> = OnceLock::new();
    SAID.get_or_init(|| {
        let mut all = Said::default();
        for path in config_folders().into_iter().map(|d| d.join(FILE)) {
            // Mostly it is not there.
            let Ok(text) = std::fs::read_to_string(&path) else { continue };
            let (said, wrong) = parse(&text);
            wrong.iter().for_each(|w| eprintln!("pstorage: `{}`, {w}", path.display()));
            all.cluster = all.cluster.or(said.cluster);
            all.find_by = if all.find_by.is_empty() { said.find_by } else { all.find_by };
            for (name, value) in said.shown {
                all.shown.entry(name).or_insert(value);
            }
        }
        all
    })
}

/// Ways to look a name up; all unless the file says some.
pub fn ways() -> Vec<Way> {
    match &said().find_by[..] {
        [] => Way::ALL.to_vec(),
        some => some.to_vec(),
    }
}

/// What the file says of how `stat` and `top` show things: one of [`SHOWN`].
pub fn shown(name: &str) -> Option<&'static str> {
    said().shown.get(name).map(String::as_str)
}

/// The cluster that is meant when none is named.
pub fn cluster() -> Result<&'static str> {
    static KNOWN: OnceLock<BTreeSet<String>> = OnceLock::new();
    if let Some(name) = &said().cluster {
        return Ok(name);
    }
    let known = KNOWN.get_or_init(known);
    let mut names = known.iter();
    match (names.next(), names.next()) {
        (Some(only), None) => Ok(only),
        (None, _) => Err(nameless()),
        _ => {
            let all: Vec<&str> = known.iter().map(String::as_str).collect();
            bail!("which cluster? This host knows {}: name one with -c NAME or in PSTORAGE_NAME", all.join(", "))
        }
    }
}
/// Nobody named a cluster.
pub fn nameless() -> anyhow::Error {
    anyhow!("which cluster? Name it with -c NAME or in PSTORAGE_NAME; `pstorage discover` lists those of this network")
}

/// Clusters of which something is written down here.
fn known() -> BTreeSet<String> {
    let folders = config_folders().into_iter().filter_map(|d| std::fs::read_dir(d.join("clusters")).ok());
    let mut names: BTreeSet<String> =
        folders.flatten().flatten().filter_map(|e| e.file_name().into_string().ok()).collect();
    names.extend(register::read().unwrap_or_default().into_iter().map(|e| e.cluster));
    names.retain(|n| discovery::is_name(n));
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_says_what_it_says_and_names_what_is_wrong() {
        let (said, wrong) = parse("# x\n\ncluster = mycl # ours\nfind-by=dns, list\ncs.sort = free\n");
        let (cluster, find_by) = (Some("mycl".into()), vec![Way::Dns, Way::List]);
        assert_eq!(said, Said { cluster, find_by, shown: [("cs.sort".into(), "free".into())].into() });
        assert!(wrong.is_empty(), "{wrong:?}");
        let (said, wrong) = parse("cluster = a b\nfind-by = luck\ncolour = red\ncluster\n");
        assert_eq!(said, Said::default());
        let lines: Vec<bool> =
            wrong.iter().enumerate().map(|(i, w)| w.starts_with(&format!("line {}", i + 1))).collect();
        assert_eq!(lines, [true; 4], "{wrong:?}");
    }
}
