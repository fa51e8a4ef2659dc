//! Story: a cluster is filled to the brim. Who writes is told at once and not left waiting, files can be removed, and the same
//! program goes on, without being started again, when something was removed and when a server was added. What wants more copies
//! than there are servers is refused as soon, and goes on by itself when they have come.

mod writer;

pub use writer::writer;

use anyhow::{Context, Result, bail, ensure};
use std::path::PathBuf;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::background_reader::Files;
use testkit::hosts::{Cluster, Hosts, Make, Player};
use testkit::process::wait_until;
use testkit::product::Product;
use testkit::work_dir::Stage;

/// Hosts with a small disk and a chunk server, the first with the metadata server too, on the same disk.
const SERVERS: usize = 3;
const USER: usize = 4;
/// Its mount waits for room instead of saying that there is none.
const WAITER: usize = 1;
const EMPTY: usize = 5;
const DISK_MIB: u64 = 1024;
/// `No space left on device` comes within this, and so does the removal of a file.
const TOLD_MAX: Duration = Duration::from_secs(1);
/// Who was told so goes on within this once there is room, or a server to take copies.
const ROOM_MAX: Duration = Duration::from_secs(20);
const JOINED_MAX: Duration = Duration::from_secs(60);
/// Who waits for room goes on within this once the server that was missing runs.
const WAITED_MAX: Duration = Duration::from_secs(1);
const PATIENCE: Duration = Duration::from_secs(300);
/// Of what `df` says at first so much can be written, percent.
const USED_MIN: u64 = 85;

struct Ground {
    hosts: Hosts,
    cluster: Cluster,
    point: PathBuf,
    writer: Player,
}

/// Runs it; the line to print. `--size` is the MiB of each disk.
pub fn run(a: &Arguments) -> Result<String> {
    a.parts(&[])?;
    let stage = Stage::set(a)?;
    let product = Product::copied(stage.dir())?;
    let make = Make { disk_mib: Some(a.size.unwrap_or(DISK_MIB)), ..Make::default() };
    let mut hosts = Hosts::new(&stage.dir().join("hosts"), EMPTY, &make)?;
    let cluster = Cluster::on_some(&mut hosts, &product, "mycl", "1:1", SERVERS)?;
    // So that a file is on all servers before these are full.
    cluster.must(&mut hosts, USER, &["set-attr", "-p", "/", "chunk-size=16M"], PATIENCE)?;
    let point = cluster.mount(&mut hosts, USER, "")?;
    let free = free(&mut hosts, &point)?;
    // Larger than any one disk.
    let image = a.size.map_or(free / 2, |disk| disk * 5 / 3);
    let files = Files::make(hosts.host(USER), &point, stage.dir(), image)?;
    let ballast =
        format!("dd if=/dev/urandom of={}/ballast bs=1M count={} conv=fsync status=none", point.display(), free / 8);
    hosts.host(USER).must(&["sh", "-c", &ballast], PATIENCE)?;
    let tool = std::env::current_exe().context("this program's own path")?;
    let mut command = hosts.host(USER).command(tool)?;
    command.arg("disk-full-writer").arg(point.join("log"));
    let mut g = Ground { writer: Player::start(command)?, hosts, cluster, point };
    let said = g.play(free, image)?;
    let few = g.too_few()?;
    let Ground { mut hosts, cluster, .. } = g;
    files.compare_anew(&cluster, &mut hosts, USER)?;
    cluster.unmount(&mut hosts, USER)?;
    drop(hosts);
    stage.clear()?;
    Ok(format!("{said}; {few}; every byte of an image of {image} MiB is there"))
}

/// MiB that `df` has to offer.
fn free(hosts: &mut Hosts, point: &std::path::Path) -> Result<u64> {
    let mut shell = hosts.host(USER).shell()?;
    let said = shell.must(&format!("df -BM --output=avail {} | tr -d M", point.display()), PATIENCE)?.text();
    said.split_whitespace().last().and_then(|w| w.parse().ok()).with_context(|| format!("df said: {said}"))
}

impl Ground {
    fn play(&mut self, free: u64, image: u64) -> Result<String> {
        let (told, written) = self.full("the first time")?;
        let used = (written + image + free / 8) * 100 / free;
        let available = self.cluster.status(&mut self.hosts, USER)?;
        println!("status  available: {}, next: {}", available["available"], available["next"]);
        // It is told again and again, and never left waiting; names go on.
        std::thread::sleep(Duration::from_secs(3));
        let removed = self.timely("mkdir empty && touch empty/file && rm empty/file && rmdir empty")?;
        let ballast = self.timely("rm ballast")?;
        let room = self.goes_on("after a file was removed", ROOM_MAX)?;
        self.full("again")?;
        self.cluster.make_cs(&mut self.hosts, EMPTY)?;
        let joined = self.goes_on("after a server came", JOINED_MAX)?;
        self.writer.order("stop")?;
        let compared = self.writer.hears(PATIENCE)?;
        let compared = compared.strip_prefix("whole ").with_context(|| format!("the writer said: {compared}"))?;
        let line = format!(
            "{free} MiB filled to {used} %: told after {told} ms; names change within {} ms, a file is removed within {} ms, and the \
             same program goes on {:.1} s later, and {:.1} s after a server was added; {compared} MiB of it compared",
            removed.as_millis(),
            ballast.as_millis(),
            room.as_secs_f64(),
            joined.as_secs_f64()
        );
        println!("held    {line}");
        ensure!(used >= USED_MIN, "{line}: at least {USED_MIN} % of what df says should be of use");
        Ok(line)
    }
    /// Waits until there is no room: how long the writer took to be told in ms, and the MiB it has written so far.
    fn full(&mut self, what: &str) -> Result<(u64, u64)> {
        let line = self.writer.hears(PATIENCE).with_context(|| format!("filling {what}"))?;
        let words: Vec<u64> = line.split(' ').skip(1).filter_map(|w| w.parse().ok()).collect();
        let (true, [ms, mib]) = (line.starts_with("full "), &words[..]) else { bail!("the writer said: {line}") };
        println!("held    full {what} after {mib} MiB, told after {ms} ms");
        ensure!(u128::from(*ms) <= TOLD_MAX.as_millis(), "{what}: no room, and it took {ms} ms to say so");
        Ok((*ms, *mib))
    }
    /// The writer goes on by itself.
    fn goes_on(&mut self, what: &str, most: Duration) -> Result<Duration> {
        let begun = Instant::now();
        let line = self.writer.hears(PATIENCE).with_context(|| format!("nothing is written {what}"))?;
        let took = begun.elapsed();
        let longest: u128 = line
            .strip_prefix("on ")
            .and_then(|w| w.parse().ok())
            .with_context(|| format!("the writer said: {line}"))?;
        println!("held    goes on {:.1} s {what}; the longest attempt before took {longest} ms", took.as_secs_f64());
        ensure!(
            longest <= TOLD_MAX.as_millis(),
            "{what}: an attempt to write took {longest} ms while there was no room"
        );
        ensure!(took <= most, "{what}: goes on after {:.1} s", took.as_secs_f64());
        Ok(took)
    }
    /// On the mount, within a second.
    fn timely(&mut self, what: &str) -> Result<Duration> {
        let script = format!("cd {} && {what}", self.point.display());
        let took = self.hosts.host(USER).shell()?.must(&script, PATIENCE)?.took;
        ensure!(took <= TOLD_MAX, "`{what}` took {} ms on a full cluster", took.as_millis());
        Ok(took)
    }
    /// A folder wants three copies, and never less; two servers run.
    fn too_few(&mut self) -> Result<String> {
        self.timely("rm log")?;
        wait_until("room on all servers", PATIENCE, || {
            self.cluster
                .servers(&mut self.hosts, USER)
                .is_ok_and(|all| all.iter().all(|c| c["free"].as_u64() > Some(0)))
        })?;
        for host in [2, EMPTY] {
            self.hosts.host(host).process("cs").context("no chunk server")?.kill9()?;
        }
        let folder = self.point.join("three").display().to_string();
        let (hosts, cluster) = (&mut self.hosts, &self.cluster);
        wait_until("the group to know who runs", PATIENCE, || {
            let servers = cluster.servers(hosts, USER).unwrap_or_default();
            servers.iter().filter(|c| c["alive"] == true).count() == SERVERS - 1
        })?;
        self.hosts.host(USER).must(&["mkdir", &folder], PATIENCE)?;
        let said = self.cluster.must(&mut self.hosts, USER, &["set-attr", &folder, "replicas=3:3"], PATIENCE)?;
        ensure!(said.err.contains("1 is missing"), "set-attr does not say how many servers are missing: {}", said.err);
        println!("says    {}", said.err.trim());
        let write = format!("dd if=/dev/urandom of={folder}/file bs=64k count=1 conv=fsync");
        let mut shell = self.hosts.host(USER).shell()?;
        let told = shell.run(&write, PATIENCE)?;
        let words = told.text();
        ensure!(
            told.status != 0 && words.contains("No space left on device"),
            "a file that wants three copies of two servers: {words}"
        );
        ensure!(told.took <= TOLD_MAX, "too few servers: it took {} ms to say so", told.took.as_millis());
        let status = self.cluster.status(&mut self.hosts, USER)?;
        println!("status  available: {}, next: {}", status["available"], status["next"]);
        let waiter = self.waits(&folder)?;
        self.cluster.start(&mut self.hosts, 2, "cs")?;
        let begun = Instant::now();
        while shell.run(&write, PATIENCE)?.status != 0 {
            ensure!(
                begun.elapsed() < ROOM_MAX,
                "three servers run, and a file that wants three copies cannot be written"
            );
            std::thread::sleep(Duration::from_millis(50));
        }
        let on = begun.elapsed();
        ensure!(waiter.hears(PATIENCE)? == "written", "who waited for room was not served");
        let waited = begun.elapsed();
        ensure!(
            waited <= WAITED_MAX.max(on),
            "who waited for room went on {:.1} s after it came",
            waited.as_secs_f64()
        );
        drop(waiter);
        self.cluster.unmount(&mut self.hosts, WAITER)?;
        self.cluster.start(&mut self.hosts, EMPTY, "cs")?;
        self.cluster.wait_healthy(&mut self.hosts, USER)?;
        let line = format!(
            "three copies wanted of two servers: told after {} ms, written {:.1} s after the third was started; with full=wait \
             nobody was told, and it was written {:.1} s after",
            told.took.as_millis(),
            on.as_secs_f64(),
            waited.as_secs_f64()
        );
        println!("held    {line}");
        Ok(line)
    }
    /// Another host waits for the third server instead of being told.
    fn waits(&mut self, folder: &str) -> Result<Player> {
        self.cluster.mount(&mut self.hosts, WAITER, "full=wait")?;
        let script = format!(
            "dd if=/dev/urandom of={folder}/waits bs=64k count=1 conv=fsync status=none && echo written || echo failed"
        );
        let mut command = self.hosts.host(WAITER).command("sh")?;
        command.args(["-c", &script]);
        let waiter = Player::start(command)?;
        if let Ok(said) = waiter.hears(Duration::from_secs(3)) {
            bail!("three copies wanted of two servers, and who was to wait said: {said}");
        }
        Ok(waiter)
    }
}
