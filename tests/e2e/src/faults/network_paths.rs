//! Loss of one of two networks, in a cluster with a password whose servers have an address on each.
//!
//! * Each network in turn drops all packets, and then has its links taken down, while one host writes a file and two
//!   hosts write another through the write proxy. No write may fail or stall for long, and no server or replica may be
//!   reported as lost. The leader must report each unreachable address.
//! * With the first network down, all servers are restarted. Commands and a new mount must work, although the bootstrap
//!   lists name only that network.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::figure::Pause;
use testkit::hosts::{Cluster, Fio, HostOptions, Hosts, Network};
use testkit::process::wait_until;
use testkit::product::Product;
use testkit::tools;
use testkit::work_dir::WorkDir;

const SERVERS: usize = 3;
/// The hosts with mounts. Both write the shared file, and the first also writes a file of its own.
const CLIENTS: [usize; 2] = [4, 5];
const TIMEOUT: Duration = Duration::from_secs(60);
/// The longest write. A server that is silent for 2 s would be declared dead, which [`FAILURES`] would show.
const STALL: Pause = Pause::new(Duration::from_millis(1500), Duration::from_secs(15));
const LOAD: &str = "--time_based --runtime=6 --ioengine=libaio --iodepth=4 --rw=randwrite --size=16m --verify=crc32c \
                    --verify_backlog=64 --fallocate=none";
/// The time from the start of the load to the fault.
const WARM_UP: Duration = Duration::from_secs(2);
/// The kinds of events that show that the cluster took a path change for a failure.
const FAILURES: [&str; 4] = ["mds-silent", "cs-silent", "copies-dropped", "repair"];

struct Fixture {
    hosts: Hosts,
    cluster: Cluster,
}

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    a.validate_parts(&["cuts", "restart"])?;
    tools::require_program("fio", "fio")?;
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let mut hosts = Hosts::with_two_networks(&work_dir.dir().join("hosts"), CLIENTS[1], &HostOptions::default())?;
    let cluster = Cluster::create_multihomed(&mut hosts, &product, "mycl")?;
    let mut fx = Fixture { hosts, cluster };
    let mut results = vec![];
    if a.is_selected("cuts") {
        results.push(fx.test_cuts()?);
    }
    if a.is_selected("restart") {
        results.push(fx.test_restart()?);
    }
    drop(fx);
    work_dir.remove()?;
    Ok(results.join("; "))
}

impl Fixture {
    fn test_cuts(&mut self) -> Result<String> {
        for host in CLIENTS {
            self.cluster.mount(&mut self.hosts, host, "cache=none")?;
        }
        let create = format!("cd {} && head -c 32M /dev/zero | tee own > shared", self.cluster.point().display());
        self.hosts.host(CLIENTS[0]).run_ok(&["sh", "-c", &create], TIMEOUT)?;
        let known_events = self.events()?.len();
        let mut stalls = vec![format!("no fault {} ms", self.write_during("quiet", |_| Ok(()))?.as_millis())];
        let faults: [(&str, fn(&mut Hosts, Network, bool) -> Result<()>); 2] =
            [("silent", Hosts::set_silent), ("down", Hosts::set_links_down)];
        for (fault, set) in faults {
            for network in Network::BOTH {
                let name = format!("{}-{fault}", network.interface());
                let stall = self.write_during(&name, |hosts| set(hosts, network, true))?;
                STALL.check(&format!("longest request with {name}"), stall)?;
                stalls.push(format!("{name} {} ms", stall.as_millis()));
                self.cluster.run_ok(&mut self.hosts, CLIENTS[0], &["status"], TIMEOUT).context(name)?;
                // An address that fails again within minutes is not reported again.
                let is_reported = fault == "silent";
                if is_reported {
                    self.wait_for_reports("path-down", network)?;
                }
                set(&mut self.hosts, network, false)?;
                if is_reported {
                    self.wait_for_reports("path-up", network)?;
                }
            }
        }
        let events = self.events()?.split_off(known_events);
        let failure = events.iter().find(|event| FAILURES.iter().any(|kind| event["kind"] == *kind));
        ensure!(failure.is_none(), "the cluster reported a failure: {failure:?}");
        let log = std::fs::read_to_string(self.hosts.host(CLIENTS[0]).logs().join("mount.log"))?;
        ensure!(log.contains("the network path failed"), "the mount logged no path change: {log}");
        for host in CLIENTS {
            self.cluster.unmount(&mut self.hosts, host)?;
        }
        let elections = events.iter().filter(|event| event["kind"] == "leader").count();
        Ok(format!("slowest request: {}; {elections} elections, no server or replica lost", stalls.join(", ")))
    }

    /// Injects a fault under load, and returns the latency of the slowest request.
    fn write_during(&mut self, name: &str, fault: impl FnOnce(&mut Hosts) -> Result<()>) -> Result<Duration> {
        let jobs = [
            (CLIENTS[0], "own", "--bs=256k --rate_iops=50 --fsync=8"),
            (CLIENTS[0], "shared", "--bs=4k --rate_iops=100"),
            (CLIENTS[1], "shared", "--bs=4k --rate_iops=100 --offset=16m"),
        ];
        let mut running = vec![];
        for (host, file, options) in jobs {
            let (job, path) = (format!("{name}-{file}"), self.cluster.point().join(file));
            running.push((host, Fio::start(self.hosts.host(host), &job, &path, &format!("{LOAD} {options}"))?));
        }
        std::thread::sleep(WARM_UP);
        fault(&mut self.hosts)?;
        running.iter().try_for_each(|(host, job)| job.ensure_running(self.hosts.host(*host)))?;
        let mut slowest = Duration::ZERO;
        for (host, job) in running {
            let result = job.wait(self.hosts.host(host))?;
            slowest = slowest.max(result.write.max_latency).max(result.read.max_latency);
        }
        Ok(slowest)
    }

    fn events(&mut self) -> Result<Vec<Value>> {
        let output =
            self.cluster.run_ok(&mut self.hosts, CLIENTS[0], &["get-event", "-n", "1024", "--json"], TIMEOUT)?;
        output.stdout.lines().map(|line| Ok(serde_json::from_str(line)?)).collect()
    }

    /// Waits until events of this kind have named the servers' addresses on `network`, except on the leader's own host.
    fn wait_for_reports(&mut self, kind: &str, network: Network) -> Result<()> {
        let is_about = |event: &Value, host| {
            event["kind"] == kind
                && event["text"].as_str().is_some_and(|t| t.contains(&network.address(host).to_string()))
        };
        wait_until(&format!("{kind} events about {}", network.interface()), TIMEOUT, || {
            std::thread::sleep(Duration::from_millis(500));
            self.events().is_ok_and(|events| {
                (1..=SERVERS).filter(|host| events.iter().any(|e| is_about(e, *host))).count() >= SERVERS - 1
            })
        })?;
        Ok(())
    }

    fn test_restart(&mut self) -> Result<String> {
        let Fixture { hosts, cluster } = self;
        let (client, original) = (CLIENTS[1], hosts.dir().join("original").display().to_string());
        std::fs::write(&original, (0..4 << 20).map(|i: u32| (i % 251) as u8).collect::<Vec<u8>>())?;
        cluster.run_ok(hosts, client, &["fs", "put", &original, "/before"], TIMEOUT)?;
        cluster.run_ok(hosts, client, &["volume", "create", "disk1", "--size", "64M"], TIMEOUT)?;
        cluster.stop(hosts)?;
        hosts.set_silent(Network::First, true)?;
        // Some network managers remove the address of a link that is down.
        hosts.host(SERVERS).run_ok(&["ip", "address", "flush", &Network::First.interface()], TIMEOUT)?;
        (1..=SERVERS).try_for_each(|host| cluster.start_all(hosts, host))?;
        let recovery = cluster.wait_healthy(hosts, client)?;
        cluster.wait_voters(hosts, client, SERVERS)?;
        cluster.run_ok(hosts, client, &["fs", "put", &original, "/after"], TIMEOUT)?;
        cluster.run_ok(hosts, client, &["volume", "info", "disk1"], TIMEOUT)?;
        cluster.run_ok(hosts, client, &["metadata", "backup", &format!("{original}.metadata")], TIMEOUT)?;
        let point = cluster.mount(hosts, client, "")?;
        for file in ["before", "after"] {
            hosts.host(client).run_ok(&["cmp", &original, &point.join(file).display().to_string()], TIMEOUT)?;
        }
        cluster.unmount(hosts, client)?;
        Ok(format!("restarted without the first network and healthy after {:.1} s", recovery.as_secs_f64()))
    }
}
