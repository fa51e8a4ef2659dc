//! Options of a server: those of its command line, and where that is silent those of `mds.config` or `cs.config`, which hold for all
//! servers of that kind on the host.

use super::Daemon;
use crate::cluster::config_folders;
use crate::defaults::assignments;
use crate::observe::{MESSAGES, Ports, USUAL};
use crate::register::Kind;
use std::path::PathBuf;

/// Where journald and syslog daemons listen.
const SYSLOG: &str = "/dev/log";

/// The file of a kind of servers, in a configuration folder.
pub fn file(kind: Kind) -> &'static str {
    match kind {
        Kind::Mds => "mds.config",
        Kind::Cs => "cs.config",
    }
}

/// What counts.
pub struct HostOptions {
    /// Level of the log while the cluster sets none.
    pub level: u8,
    /// Where metrics are served.
    pub metrics: Option<Ports>,
    /// The socket that takes the cluster's events.
    pub syslog: Option<PathBuf>,
}

impl HostOptions {
    /// A wrong line is reported and left out: a typing error must not keep all servers of a host from starting.
    pub fn read(kind: Kind, a: &Daemon) -> HostOptions {
        // The children of `dev` are no services of this host.
        let service = !a.with_parent;
        let mut o = HostOptions { level: USUAL, metrics: None, syslog: service.then(|| SYSLOG.into()) };
        for path in config_folders().iter().rev().filter(|_| service).map(|d| d.join(file(kind))) {
            let text = std::fs::read_to_string(&path).unwrap_or_else(|e| {
                if path.exists() {
                    eprintln!(
                        "pstorage: `{}` is left out: {e}; make it a text that this user may read",
                        path.display()
                    );
                }
                String::new()
            });
            for (i, name, value) in assignments(&text) {
                if let Err(why) = o.set(kind, name, value) {
                    eprintln!("pstorage: `{}`, line {} is left out: {why}", path.display(), i + 1);
                }
            }
        }
        o.level = a.log_level.unwrap_or(o.level).saturating_add(a.verbose).min(MESSAGES);
        o.metrics = a.metrics.or(o.metrics);
        o
    }
    fn set(&mut self, kind: Kind, name: &str, value: &str) -> Result<(), String> {
        match (name, value, kind) {
            ("log-level", ..) => {
                let level = value.parse().ok().filter(|l| (1..=MESSAGES).contains(l));
                self.level = level.ok_or_else(|| format!("`{value}`: give a level from 1 to {MESSAGES}"))?;
            }
            ("metrics", "off", _) => self.metrics = None,
            ("metrics", ..) => self.metrics = Some(value.parse()?),
            ("syslog", "off", Kind::Mds) => self.syslog = None,
            ("syslog", _, Kind::Mds) if value.starts_with('/') => self.syslog = Some(value.into()),
            ("syslog", _, Kind::Mds) => return Err(format!("`{value}`: write off, or a socket such as {SYSLOG}")),
            _ => return Err(format!("`{name}` is not known; see pstorage-config-files(7)")),
        }
        Ok(())
    }
}
