//! Server options. The command line overrides `mds.config` or `cs.config`, which apply to all servers of that kind on
//! the host.

use super::{Daemon, ports};
use crate::registry::Kind;
use input::address::PortRange;
use lifecycle::logging::{DEFAULT_LEVEL, MAX_LEVEL};
use lifecycle::observe::Ports;
use session::cluster::{config_dirs, read_config};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

/// The socket on which journald and syslog daemons listen.
const SYSLOG: &str = "/dev/log";

/// Returns the name of the options file for a kind of server.
pub fn file_name(kind: Kind) -> &'static str {
    match kind {
        Kind::Mds => "mds.config",
        Kind::Cs => "cs.config",
    }
}

/// Checks that this many more chunk servers would find free ports at `address`.
pub fn check_chunk_server_ports(address: IpAddr, servers: usize) -> anyhow::Result<()> {
    let range = HostOptions::from_files(Kind::Cs, true, warn).ports;
    let mut reservations = ports::Reservations::new(range, (address, 0).into(), false);
    (0..2 * servers).try_for_each(|_| reservations.take().map(drop))
}

/// Returns the ports from which this host's chunk servers choose.
pub fn chunk_server_ports() -> Vec<u16> {
    HostOptions::from_files(Kind::Cs, true, warn).ports.ports().collect()
}

fn warn(path: &Path, why: &str) {
    eprintln!("pstorage: ignoring `{}` {why}", path.display());
}

/// The effective options of a server.
pub struct HostOptions {
    /// Log level to use unless the cluster sets one.
    pub level: u8,
    /// Address on which to serve metrics.
    pub metrics: Option<Ports>,
    /// Syslog socket to which cluster events are forwarded.
    pub syslog: Option<PathBuf>,
    /// The ports from which a chunk server takes those that are not fixed.
    pub ports: PortRange,
    /// Whether a server that root starts keeps its privileges.
    pub runs_as_root: bool,
}

impl HostOptions {
    /// Reads the options. Invalid lines are reported and skipped, so that a typo cannot stop every server on the host
    /// from starting.
    pub fn read(kind: Kind, a: &Daemon) -> HostOptions {
        HostOptions::read_and_report(kind, a, warn)
    }
    /// For a process that will read the options again.
    pub fn read_silently(kind: Kind, a: &Daemon) -> HostOptions {
        HostOptions::read_and_report(kind, a, |_, _| {})
    }
    fn read_and_report(kind: Kind, a: &Daemon, report: fn(&Path, &str)) -> HostOptions {
        // Servers started by `dev` are not host services, so they ignore the host's files.
        let mut o = HostOptions::from_files(kind, !a.exit_with_parent, report);
        o.level = a.log_level.unwrap_or(o.level).saturating_add(a.verbose).min(MAX_LEVEL);
        o.metrics = a.metrics.or(o.metrics);
        o
    }
    fn from_files(kind: Kind, service: bool, report: fn(&Path, &str)) -> HostOptions {
        let mut o = HostOptions {
            level: DEFAULT_LEVEL,
            metrics: None,
            syslog: service.then(|| SYSLOG.into()),
            ports: ports::DEFAULT_RANGE,
            runs_as_root: false,
        };
        for path in config_dirs().iter().rev().filter(|_| service).map(|d| d.join(file_name(kind))) {
            let text = read_config(&path).unwrap_or_default();
            for why in input::config::apply(&text, |name, value| o.set(kind, name, value)) {
                report(&path, &why);
            }
        }
        o
    }
    fn set(&mut self, kind: Kind, name: &str, value: &str) -> Result<(), String> {
        let is_off = input::config::boolean(value) == Some(false);
        match (name, value, kind) {
            ("log-level" | "metrics" | "run-as-root", "", _) | ("syslog", "", Kind::Mds) | ("ports", "", Kind::Cs) => {}
            ("ports", _, Kind::Cs) => self.ports = ports::parse_range(value)?,
            ("log-level", ..) => {
                let level = value.parse().ok().filter(|l| (1..=MAX_LEVEL).contains(l));
                self.level = level.ok_or_else(|| format!("invalid log level `{value}`: expected 1 to {MAX_LEVEL}"))?;
            }
            ("run-as-root", ..) => {
                let wanted = input::config::boolean(value);
                self.runs_as_root = wanted.ok_or_else(|| format!("invalid value `{value}`: expected `yes` or `no`"))?;
            }
            ("metrics", ..) if is_off => self.metrics = None,
            ("metrics", ..) => self.metrics = Some(value.parse()?),
            ("syslog", _, Kind::Mds) if is_off => self.syslog = None,
            ("syslog", _, Kind::Mds) if value.starts_with('/') => self.syslog = Some(value.into()),
            ("syslog", _, Kind::Mds) => {
                return Err(format!(
                    "invalid syslog target `{value}`: expected `off` or a socket path such as {SYSLOG}"
                ));
            }
            _ => return Err(format!("unknown option `{name}`; see pstorage-config-files(7)")),
        }
        Ok(())
    }
}
