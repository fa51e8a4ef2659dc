//! Cuts the power of the whole cluster just after a reservation with APTPL, and a flush through the other path.

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use testkit::block_client::{IscsiClient, Outcome};
use testkit::loopback::free_port;
use testkit::manual_cluster::TIMEOUT;
use testkit::multipath::{Action, Commands, IQN, NODES};
use testkit::power_loss_cluster::PowerLossCluster;
use testkit::process::Process;
use testkit::product::Product;

const POWER_CUTS: u8 = 3;
const SYNCHRONIZE_CACHE: u8 = 0x35;
/// The number of writes through each path. So many make the gateways shared writers.
const WRITES: u64 = 32;

/// Starts the agents and the gateways.
fn start(cluster: &PowerLossCluster, dir: &Path, portals: [SocketAddr; 2]) -> Result<Vec<Process>> {
    let mut processes = Vec::new();
    cluster.dev().wait_healthy(TIMEOUT)?;
    for (node, portal) in NODES.into_iter().zip(portals) {
        let agent = ("agent", "agent --simulated -a 127.0.0.1".to_owned(), "has joined");
        for (kind, arguments, ready) in
            [agent, ("gateway", format!("iscsi serve -t store --portal {portal}"), "Serving")]
        {
            let (mut command, log) = (cluster.dev().command(), dir.join(format!("{kind}-{node}.log")));
            command.args(["--node", node]).args(arguments.split(' '));
            _ = std::fs::rename(&log, log.with_extension("old"));
            let mut process = Process::start(kind, command, &log)?;
            process.wait_for(ready, 0, TIMEOUT)?;
            processes.push(process);
        }
    }
    Ok(processes)
}

/// Removes the gateways' records, which a reboot would invalidate. They would refuse this process, because it is older than the fence.
fn forget_fences(cluster: &PowerLossCluster) -> Result<()> {
    let records = Path::new("/etc/pstorage/clusters").join(cluster.dev().name()).join("fenced");
    std::fs::remove_dir_all(&records).with_context(|| format!("failed to remove `{}`", records.display()))
}

pub fn run(product: &Product, dir: &Path, seed: u64) -> Result<String> {
    let mut cluster = PowerLossCluster::new(product, dir, "flush", seed)?;
    cluster.dev().wait_healthy(TIMEOUT)?;
    for arguments in ["iscsi create -n store", "iscsi lun-add -t store -l 0 -s 64M"] {
        cluster.dev().run_ok(&arguments.split(' ').collect::<Vec<_>>(), TIMEOUT)?;
    }
    let portals = [free_port(Ipv4Addr::LOCALHOST)?, free_port(Ipv4Addr::LOCALHOST)?];
    let connect = |path: usize| IscsiClient::connect(portals[path], IQN, 0);
    let mut processes = start(&cluster, dir, portals)?;
    for cut in 1..=POWER_CUTS {
        let (mut paths, key) = ([connect(0)?, connect(1)?], u64::from(cut));
        paths.iter_mut().try_for_each(|path| path.change(0, Action::RegisterDurably(key)))?;
        // The first round writes through one path only.
        for n in 0..2 * WRITES {
            let outcome = paths[usize::from(cut > 1 && n % 2 == 0)].write(n * 8, &[cut; 4096])?;
            ensure!(outcome == Outcome::Good, "a write has ended with {outcome:x?}");
        }
        paths[1].query(&[SYNCHRONIZE_CACHE], 0)?;
        paths[0].change(key, Action::Reserve)?;

        processes.iter_mut().try_for_each(|process| process.signal(Signal::SIGSTOP))?;
        cluster.power_loss(&PowerLossCluster::all())?;
        processes.clear();
        forget_fences(&cluster)?;
        cluster.start_all()?;
        processes = start(&cluster, dir, portals)?;

        let (status, data) = (connect(1)?.status()?, connect(1)?.read(0, 2 * WRITES as usize * 4096)?);
        ensure!(status.keys == [key; 2] && status.holder == Some(key), "power cut {cut} has left {status:?}");
        ensure!(data.iter().all(|byte| *byte == cut), "power cut {cut} has lost a flushed write");
        connect(0)?.change(key, Action::Release)?;
    }
    Ok(format!("the reservation and the writes that the other path had flushed survived {POWER_CUTS} power cuts"))
}
