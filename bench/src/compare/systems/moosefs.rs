//! MooseFS with one master, three chunk servers, three replicas and its FUSE mount.

use super::{MOOSEFS, System, packages};
use crate::compare::sandbox::{ADDRESS, Sandbox};
use anyhow::{Context, Result};
use std::path::Path;
use std::time::Duration;
use testkit::process::wait_until;

const SERVERS: u16 = 3;
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// The initial metadata file of a new master.
const EMPTY_METADATA: &str = "/var/lib/mfs/metadata.mfs.empty";
/// Runs all servers as root and at the same priority as the other systems. By default they choose the highest priority.
const COMMON_CONFIG: &str = "WORKING_USER = root\nWORKING_GROUP = root\nNICE_LEVEL = 0\n";

/// A running MooseFS cluster.
pub struct Moosefs {
    sandbox: Sandbox,
}

impl Moosefs {
    /// Installs and starts MooseFS.
    pub fn start(work_dir: &Path) -> Result<Moosefs> {
        packages::install(&["moosefs-master", "moosefs-chunkserver", "moosefs-client", "moosefs-cli"])?;
        let sandbox = Sandbox::new(MOOSEFS, work_dir, &[])?;
        let state = sandbox.create_dir("master")?;
        std::fs::copy(EMPTY_METADATA, Path::new(&state).join("metadata.mfs"))
            .with_context(|| format!("failed to copy `{EMPTY_METADATA}`"))?;
        let exports = sandbox.write("exports.cfg", "* / rw,alldirs,maproot=0\n")?;
        let topology = sandbox.write("topology.cfg", "")?;
        let text = format!(
            "{COMMON_CONFIG}DATA_PATH = {state}\nEXPORTS_FILENAME = {exports}\nTOPOLOGY_FILENAME = {topology}\n"
        );
        sandbox.run_ok(&["mfsmaster", "-c", &sandbox.write("master.cfg", &text)?, "start"])?;
        for n in 1..=SERVERS {
            let state = sandbox.create_dir(&format!("server{n}"))?;
            let disks =
                sandbox.write(&format!("disks{n}.cfg"), &format!("{}\n", sandbox.create_dir(&format!("disk{n}"))?))?;
            let text = format!(
                "{COMMON_CONFIG}DATA_PATH = {state}\nHDD_CONF_FILENAME = {disks}\nMASTER_HOST = {ADDRESS}\n\
                 CSSERV_LISTEN_PORT = {}\n",
                9500 + n
            );
            sandbox.run_ok(&["mfschunkserver", "-c", &sandbox.write(&format!("server{n}.cfg"), &text)?, "start"])?;
        }
        let list_servers = || sandbox.run_ok(&["mfscli", "-H", ADDRESS, "-SCS", "-p", "-n"]);
        wait_until("three chunk servers", START_TIMEOUT, || {
            list_servers().is_ok_and(|s| count_ready(&s) == usize::from(SERVERS))
        })?;
        sandbox.run_ok(&["mfsmount", &sandbox.point(), "-H", ADDRESS, "-o", "mfsnice=0"])?;
        sandbox.run_ok(&["mfssetgoal", "-r", &SERVERS.to_string(), &sandbox.point()])?;
        Ok(Moosefs { sandbox })
    }
}

/// Counts the servers that have reported their disk size; the others receive no replicas. The fields of a line are:
/// type, address, port, id, labels, version, load, maintenance, chunks, used bytes, total bytes, and more.
fn count_ready(list: &str) -> usize {
    let size = |l: &str| l.split('\t').nth(10).and_then(|s| s.trim().parse::<u64>().ok());
    list.lines().filter(|l| size(l).is_some_and(|s| s > 0)).count()
}

impl System for Moosefs {
    fn name(&self) -> &'static str {
        MOOSEFS
    }
    fn describe(&self) -> Result<String> {
        let version = packages::version("moosefs-master")?;
        Ok(format!("MooseFS {version}: 1 master, {SERVERS} chunk servers, goal {SERVERS}, default options"))
    }
    fn mode(&self) -> String {
        "cached writes, no password".into()
    }
    fn sandbox(&self) -> &Sandbox {
        &self.sandbox
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_without_a_disk_are_not_ready() {
        let line = |total: u64| {
            format!("chunk servers:\t10.77.0.1\t9501\t1\t-\t3.0.117\t0\tmaintenance_off\t0\t9\t{total}\t-\t0\n")
        };
        assert_eq!(count_ready(&format!("{}{}{}", line(7), line(0), line(8))), 2);
        assert_eq!(count_ready("no servers\n"), 0);
    }
}
