//! Three hosts in namespaces, with the default failover budget. The first writes ext4 under fio's verification and takes a
//! snapshot every 10 s. The other two compare the snapshots with their recorded hashes, while the snapshot server fails every
//! 30 s. The origin is a volume, or one of two plain files that the hosts share.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::hosts::{Cluster, HostOptions, Hosts};
use testkit::process::wait_until;
use testkit::product::Product;
use testkit::work_dir::WorkDir;

const WRITER: usize = 1;
const READERS: [usize; 2] = [2, 3];
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const SNAPSHOT_INTERVAL: Duration = Duration::from_secs(10);
const ROUNDS_PER_FAULT: u32 = 3;
const KEEP: usize = 3;
const SIZE: &str = "32M";
/// Each pass has its own data, so that an older write cannot stand in for a lost one.
const FIO: &str = "fio --name=v --directory=/mnt/fs --size=12M --rw=randwrite --bs=16k --direct=1 --fsync=32 \
                   --verify=pattern --verify_pattern=\\\"pass-$pass-\\\"%o --verify_fatal=1 --verify_state_save=0";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Origin {
    Volume,
    File,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    Kill,
    Freeze,
    Partition,
}

/// The active server. The process id is that of its host.
struct Server {
    host: usize,
    pid: u64,
    epoch: u64,
}

struct Fixture {
    hosts: Hosts,
    cluster: Cluster,
    name: String,
    exe: PathBuf,
    /// All scripts run in this directory, which the hosts share.
    dir: PathBuf,
    origin: Origin,
    /// The block device with the file system, on the writer.
    device: String,
    /// The names and hashes of the snapshots.
    recorded: VecDeque<(String, String)>,
    comparisons: usize,
}

pub fn run(a: &Arguments) -> Result<String> {
    let parts: [(_, _, &[Fault]); 2] = [
        ("volume", Origin::Volume, &[Fault::Kill, Fault::Freeze, Fault::Partition]),
        ("files", Origin::File, &[Fault::Kill, Fault::Freeze]),
    ];
    a.validate_parts(&parts.map(|(name, ..)| name))?;
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let rounds = a.seconds.unwrap_or(300).div_ceil(SNAPSHOT_INTERVAL.as_secs()) as u32;
    let run_part = |(name, origin, faults)| {
        let fixture = Fixture::start(&work_dir.dir().join(name), &product, origin);
        (name, fixture.and_then(|mut fixture| fixture.run(rounds, faults)))
    };
    let results: Vec<_> = parts.into_iter().filter(|(name, ..)| a.is_selected(name)).map(run_part).collect();
    work_dir.finish(&results)
}

impl Fixture {
    fn start(dir: &Path, product: &Product, origin: Origin) -> Result<Fixture> {
        // The hosts share `/run`, where the agents' sockets are.
        let (name, mut hosts) = (format!("snap-{}", std::process::id()), Hosts::new(dir, 3, &HostOptions::default())?);
        let cluster = Cluster::create_three_hosts(&mut hosts, product, &name, "flush")?;
        let (exe, dir, (device, recorded, comparisons)) = (product.exe().into(), dir.into(), Default::default());
        let mut fx = Fixture { hosts, cluster, name, exe, dir, origin, device, recorded, comparisons };
        (1..=3).try_for_each(|host| fx.spawn(host, "agent", "pstorage_exec agent", "has joined"))?;
        match origin {
            Origin::Volume => _ = fx.sh(WRITER, &format!("pstorage volume create disk --size {SIZE}"))?,
            Origin::File => {
                fx.sh(WRITER, &format!("truncate -s {SIZE} origin.img; truncate -s 8M store.img"))?;
                fx.sh(WRITER, "pstorage csnap mksnapstore --origin ./origin.img --store ./store.img --size unlimited")?;
                for host in 1..=3 {
                    fx.spawn(host, "servers", "pstorage_exec csnap agent ./store.img", "started the snapshot server")?;
                    let serve =
                        "pstorage_exec csnap nbd --origin origin.img --store ./store.img --socket /mnt/nbd.sock";
                    fx.spawn(host, "nbd", serve, "Serving")?;
                }
            }
        }
        fx.device = fx.attach(WRITER)?;
        fx.sh(WRITER, &format!("mkfs.ext4 -q {0}; mkdir /mnt/fs; mount {0} /mnt/fs", fx.device))?;
        let passes = format!(
            "pass=0; until [ -e stop ]; do pass=$((pass + 1)); echo $pass; {FIO} --rate_iops=150 --output=fio.out; done"
        );
        fx.spawn(WRITER, "fio", &format!("{passes}; echo $pass >last-pass"), "1")?;
        Ok(fx)
    }

    fn command(&mut self, host: usize, script: &str) -> Result<std::process::Command> {
        let mut shell = self.hosts.host(host).command("sh")?;
        let pstorage = format!("\"$0\" -c {} \"$@\"", self.name);
        let script = format!("pstorage() {{ {pstorage}; }}; pstorage_exec() {{ exec {pstorage}; }}; {script}");
        shell.args(["-ec", &script]).arg(&self.exe).current_dir(&self.dir);
        Ok(shell)
    }

    fn sh(&mut self, host: usize, script: &str) -> Result<String> {
        let command = self.command(host, script)?;
        let output = self.hosts.host(host).run(command, TIMEOUT)?;
        ensure!(output.status.success(), "host{host}: `{script}` failed: {}{}", output.stdout, output.stderr);
        Ok(output.stdout.trim().into())
    }

    fn spawn(&mut self, host: usize, name: &str, script: &str, ready: &str) -> Result<()> {
        let command = self.command(host, script)?;
        Ok(self.hosts.host(host).spawn(name, command)?.wait_for(ready, 0, TIMEOUT)?)
    }

    /// Returns the origin as a block device.
    fn attach(&mut self, host: usize) -> Result<String> {
        let export = "touch /mnt/disk; qemu-storage-daemon --daemonize \
                      --blockdev nbd,node-name=d,export=origin,server.type=unix,server.path=/mnt/nbd.sock \
                      --export fuse,id=e,node-name=d,mountpoint=/mnt/disk,writable=on; losetup --find --show /mnt/disk";
        self.sh(host, if self.origin == Origin::Volume { "pstorage map disk" } else { export })
    }

    fn detach(&mut self, host: usize) -> Result<()> {
        let device = std::mem::take(&mut self.device);
        let detach = match self.origin {
            Origin::Volume => "pstorage unmap disk --force".into(),
            Origin::File => format!("losetup --detach {device}"),
        };
        self.sh(host, &format!("! mountpoint -q /mnt/fs || umount --lazy /mnt/fs; {detach}")).map(drop)
    }

    fn store(&self) -> &'static str {
        if self.origin == Origin::Volume { "disk" } else { "./store.img" }
    }

    /// Returns a script that copies a snapshot to `/mnt/copy`, and prints its hash.
    fn hash_script(&self, snapshot: &str) -> String {
        let copy = match self.origin {
            Origin::Volume => format!("pstorage volume export -q disk@{snapshot} /mnt/copy --format raw >/dev/null"),
            Origin::File => {
                format!("qemu-img convert -f raw 'nbd+unix:///origin@{snapshot}?socket=/mnt/nbd.sock' /mnt/copy")
            }
        };
        format!("rm -f /mnt/copy; {copy}; sha1sum </mnt/copy")
    }

    /// Every other snapshot is of a frozen file system, whose hash is that of the device. The others are taken with writes in
    /// flight, and must hold a file system that is clean after the replay of its journal.
    fn take_snapshot(&mut self, round: u32) -> Result<()> {
        let name = format!("s{round}");
        let take = match self.origin {
            Origin::Volume => format!("pstorage volume snapshot --engine csnap disk@{name} >/dev/null"),
            Origin::File => format!("pstorage csnap create ./store.img {name} --origin origin.img >/dev/null"),
        };
        let script = if round.is_multiple_of(2) {
            let hash = format!("dd if={} iflag=direct bs=1M status=none | sha1sum", self.device);
            format!("fsfreeze -f /mnt/fs; trap 'fsfreeze -u /mnt/fs' EXIT; {hash}; {take}")
        } else {
            // Exit code 1 means that the journal was replayed.
            let check = "e2fsck -p -E journal_only /mnt/copy || test $? = 1; e2fsck -fn /mnt/copy";
            format!("{take}; {}; {{ {check}; }} >&2", self.hash_script(&name))
        };
        let hash = self.sh(WRITER, &script)?;
        self.recorded.push_back((name, hash));
        if self.recorded.len() > KEEP
            && let Some((old, _)) = self.recorded.pop_front()
        {
            self.sh(WRITER, &format!("pstorage csnap delete {} {old}", self.store()))?;
        }
        Ok(())
    }

    fn start_comparing(&mut self, host: usize) -> Result<()> {
        let compare = |(name, hash): &(String, String)| {
            format!(
                "hash=$({}); [ \"$hash\" = '{hash}' ] || {{ echo {name} has changed; exit 1; }}",
                self.hash_script(name)
            )
        };
        let script = self.recorded.iter().map(compare).collect::<Vec<_>>().join("; ");
        let command = self.command(host, &script)?;
        self.hosts.host(host).spawn("compare", command).map(drop)
    }

    /// The reads of a host that was fenced may fail, but must not return other data.
    fn finish_comparing(&mut self, host: usize, was_fenced: bool) -> Result<()> {
        let process = self.hosts.host(host).process("compare").context("no comparison is running")?;
        let (status, output) = (process.wait(TIMEOUT)?, process.output()?);
        ensure!(status.success() || was_fenced && !output.contains("has changed"), "host{host}: {output}");
        self.comparisons += if status.success() { self.recorded.len() } else { 0 };
        Ok(())
    }

    fn poll<T>(&mut self, what: &str, mut probe: impl FnMut(&mut Fixture) -> Option<T>) -> Result<T> {
        let mut found = None;
        wait_until(what, TIMEOUT, || {
            found = probe(self);
            found.is_none().then(|| std::thread::sleep(POLL_INTERVAL)).is_none()
        })?;
        found.context("the probe has succeeded")
    }

    fn json(&mut self, arguments: &str) -> Option<Value> {
        testkit::product::parse_json(&self.sh(WRITER, &format!("pstorage {arguments} --json || true")).ok()?).ok()
    }

    /// Waits until the store is served in an epoch above `after`, by a group with this many members.
    fn server(&mut self, after: u64, members: usize) -> Result<Server> {
        self.poll("an active server", |fx| {
            // Unlike the status of one store, the listing does not wait for its server.
            let store = fx.json("csnap status")?["stores"][0].clone();
            let group = fx.json(&format!("group members csnap/{}", store["id"].as_str()?))?;
            let (node, epoch) = (store["server"].as_str()?, group["epoch"].as_u64()?);
            let all = group["members"]
                .as_array()
                .filter(|all| all.len() >= members && epoch > after && group["active"]["node"] == node)?;
            let pid = all.iter().find(|member| member["node"] == node)?["pid"].as_u64()?;
            Some(Server { host: node.strip_prefix("host")?.parse().ok()?, pid, epoch })
        })
    }

    fn wait_for_writes(&mut self) -> Result<()> {
        let stat = format!("/sys/block/{}/stat", self.device.trim_start_matches("/dev/"));
        let writes = || std::fs::read_to_string(&stat).ok()?.split_whitespace().nth(4)?.parse::<u64>().ok();
        let before = writes().context("the device has no statistics")?;
        self.poll("writes", |fx| (writes()? > before + 50 || fx.has_fio_ended()).then_some(()))?;
        ensure!(!self.has_fio_ended(), "fio has failed; see fio.out");
        Ok(())
    }

    fn has_fio_ended(&mut self) -> bool {
        self.hosts.host(WRITER).process("fio").is_none_or(|fio| !matches!(fio.try_wait(), Ok(None)))
    }

    /// Fails the server while both readers are comparing. Returns the host that was fenced.
    fn inject(&mut self, fault: Fault) -> Result<Option<usize>> {
        let mut old = self.server(0, 3)?;
        // Cutting the writer off would end the writes.
        while fault == Fault::Partition && old.host == WRITER {
            self.sh(WRITER, &format!("kill {}", old.pid))?;
            old = self.server(old.epoch, 3)?;
        }
        READERS.into_iter().try_for_each(|host| self.start_comparing(host))?;
        match fault {
            Fault::Kill => _ = self.sh(old.host, &format!("kill -KILL {}", old.pid))?,
            Fault::Freeze => _ = self.sh(old.host, &format!("kill -STOP {}", old.pid))?,
            Fault::Partition => self.hosts.isolate(old.host)?,
        }
        if (fault, self.origin) == (Fault::Freeze, Origin::File) {
            let reason =
                |fx: &mut Fixture| fx.json("csnap status")?["stores"][0]["problem"].as_str()?.find("may still write");
            self.poll("the successor to wait for the frozen server", reason)?;
        } else {
            self.server(old.epoch, 2)?;
            self.wait_for_writes()?;
        }
        // It wakes up as a deposed server, with requests in its sockets.
        match fault {
            Fault::Kill => {}
            Fault::Freeze => _ = self.sh(old.host, &format!("kill -CONT {} || true", old.pid))?,
            Fault::Partition => self.hosts.reconnect(old.host)?,
        }
        self.server(old.epoch, 3)?;
        Ok((fault == Fault::Partition).then_some(old.host))
    }

    fn run(&mut self, rounds: u32, faults: &[Fault]) -> Result<String> {
        let (started, mut injected) = (Instant::now(), Vec::new());
        for round in 1..=rounds {
            self.take_snapshot(round).with_context(|| format!("round {round}"))?;
            let mut fenced = None;
            if round.is_multiple_of(ROUNDS_PER_FAULT) {
                let fault = faults[injected.len() % faults.len()];
                fenced = self.inject(fault).with_context(|| format!("{fault:?} in round {round}"))?;
                injected.push(fault);
            } else {
                READERS.into_iter().try_for_each(|host| self.start_comparing(host))?;
            }
            READERS.into_iter().try_for_each(|host| self.finish_comparing(host, fenced == Some(host)))?;
            self.wait_for_writes()?;
            std::thread::sleep((SNAPSHOT_INTERVAL * round).saturating_sub(started.elapsed()));
        }
        let (seconds, passes) = (started.elapsed().as_secs(), self.finish()?);
        let counts =
            faults.iter().map(|fault| format!("{} x {fault:?}", injected.iter().filter(|f| *f == fault).count()));
        Ok(format!(
            "{rounds} snapshots in {seconds} s kept their hashes in {} comparisons, and fio verified {passes} passes, through {}",
            self.comparisons,
            counts.collect::<Vec<_>>().join(", ")
        ))
    }

    /// Verifies the last pass on another host, and then the snapshots and the store. Returns the number of passes.
    fn finish(&mut self) -> Result<String> {
        self.sh(WRITER, "touch stop")?;
        ensure!(
            self.hosts.host(WRITER).process("fio").context("no fio")?.wait(TIMEOUT)?.success(),
            "fio has failed; see fio.out"
        );
        self.sh(WRITER, "umount /mnt/fs")?;
        self.detach(WRITER)?;
        self.cluster.wait_healthy(&mut self.hosts, WRITER)?;
        let passes = self.sh(WRITER, "cat last-pass")?;
        self.device = self.attach(READERS[0])?;
        let verify = format!(
            "e2fsck -fn {0}; mkdir /mnt/fs; mount {0} /mnt/fs; pass={passes}; {FIO} --verify_only; umount /mnt/fs",
            self.device
        );
        let verified = self.sh(READERS[0], &verify);
        self.detach(READERS[0]).and(verified)?;
        READERS
            .into_iter()
            .try_for_each(|host| self.start_comparing(host).and_then(|()| self.finish_comparing(host, false)))?;
        self.sh(WRITER, &format!("pstorage csnap check {} --data", self.store())).map(|_| passes)
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        // After a failure, a mounted device would outlive its host.
        if !self.device.is_empty() {
            _ = self.hosts.host(WRITER).process("fio").map(|fio| fio.kill9());
            _ = self.detach(WRITER);
        }
        _ = std::fs::remove_dir_all(format!("/run/pstorage/agent/{}", self.name));
    }
}
