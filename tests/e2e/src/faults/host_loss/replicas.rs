//! Single-replica cases: a replica returns with a write that no other replica has, a member of a minimum-size view is
//! replaced while writes block, and a disk moves to another host.

use super::{Ground, OTHER, PATIENCE, SERVERS, USER};
use anyhow::{Context, Result, ensure};
use std::time::Duration;
use testkit::hosts::{address, carry};
use testkit::process::wait_until;

impl Ground {
    /// Returns a script that fills one 4 KiB block of a file with `word`, using O_DIRECT.
    fn put(&self, file: &str, block: u32, word: &str) -> String {
        let to = self.point.join(file).display().to_string();
        format!(
            "yes {word} | dd of={to} bs=4k count=1 seek={block} iflag=fullblock conv=notrunc,fsync oflag=direct status=none"
        )
    }
    fn sh(&mut self, host: usize, script: &str) -> Result<Duration> {
        Ok(self.hosts.host(host).must(&["sh", "-c", script], PATIENCE)?.took)
    }
    fn holds(&mut self, file: &str, block: u32, word: &str) -> Result<()> {
        let script =
            format!("dd if={}/{file} bs=4k count=1 skip={block} iflag=direct status=none", self.point.display());
        let found = self.hosts.host(USER).must(&["sh", "-c", &script], PATIENCE)?.out;
        ensure!(
            found.lines().next() == Some(word),
            "DATA CORRUPTION in {file}: read {:?}, expected {word}",
            found.lines().next()
        );
        Ok(())
    }
    /// Returns a numeric `status` field of the chunk server on `host`.
    fn of_server(&mut self, host: usize, what: &str) -> Result<u64> {
        let all = self.cluster.servers(&mut self.hosts, USER)?;
        all.iter()
            .find(|c| c["host"] == format!("host{host}"))
            .and_then(|c| c[what].as_u64())
            .context("the server was not found")
    }
    fn revive(&mut self, hosts: &[usize]) -> Result<()> {
        hosts.iter().try_for_each(|host| self.cluster.start(&mut self.hosts, *host, "cs"))?;
        self.cluster.wait_healthy(&mut self.hosts, USER).map(drop)
    }

    pub(super) fn late_tail(&mut self) -> Result<String> {
        const WORD: &str = "never-acknowledged";
        self.cluster.mount(&mut self.hosts, OTHER, "")?;
        let mut shell = self.hosts.host(OTHER).shell()?;
        shell.must(&self.put("tail", 4, "old"), PATIENCE)?;
        // Open the file before the host is cut off from the metadata server too.
        let (file, go) = (self.point.join("tail"), self.scratch.join("go"));
        let script = format!(
            "mkfifo {go}; dd of={} bs=4k count=1 seek=4 iflag=fullblock conv=notrunc oflag=direct status=none 0<>{go} & \
             until ls -l /proc/$!/fd | grep -q tail$; do sleep 0.05; done; sleep 0.2",
            file.display(),
            go = go.display()
        );
        shell.must(&script, PATIENCE)?;
        [1, 2].into_iter().try_for_each(|to| self.hosts.cut(OTHER, to))?;
        std::fs::write(go, format!("{WORD}\n").repeat(256))?;
        let has = format!("grep -rqs {WORD} /dev/shm {}", self.hosts.host(3).disk().display());
        wait_until("the write to reach one server", Duration::from_secs(20), || self.sh(3, &has).is_ok())?;
        self.lose(3)?;
        self.hosts.power_cut(OTHER)?;
        drop(shell);
        self.holds("tail", 4, "old")?;
        self.revive(&[3])?;
        // The next write reuses the sequence number, so the returning replica's record with that number must be
        // discarded.
        self.sh(USER, &self.put("tail", 40, "next"))?;
        self.cluster.rest(&mut self.hosts, USER, "a stale replica returned")?;
        self.lose(1)?;
        self.sh(USER, &self.put("tail", 80, "last"))?;
        self.lose(2)?;
        self.holds("tail", 4, "old")?;
        self.holds("tail", 40, "next")?;
        self.revive(&[1, 2])?;
        self.hosts.start(OTHER)?;
        [1, 2].into_iter().try_for_each(|to| self.hosts.mend(OTHER, to))?;
        Ok("a replica returned with a write that the takeover had not seen; as the last replica it served \
             the same data as before"
            .into())
    }

    pub(super) fn frozen_replacement(&mut self) -> Result<String> {
        let replica_counts =
            |fx: &mut Ground| (1..=SERVERS).map(|host| fx.of_server(host, "copies")).collect::<Result<Vec<u64>>>();
        let before = replica_counts(self)?;
        self.sh(USER, &format!("mkdir {}/pair", self.point.display()))?;
        self.cluster.must(&mut self.hosts, USER, &["set-attr", "-p", "/pair", "replicas=2:2"], PATIENCE)?;
        self.sh(USER, &self.put("pair/file", 4, "before"))?;
        let after = replica_counts(self)?;
        let pair: Vec<usize> = (1..=SERVERS).filter(|host| after[host - 1] > before[host - 1]).collect();
        ensure!(pair.len() == 2, "expected two replicas, found them on hosts {pair:?}");
        self.lose(pair[0])?;
        let waited = self.sh(USER, &self.put("pair/file", 40, "after"))?;
        self.lose(pair[1])?;
        self.holds("pair/file", 4, "before")?;
        self.holds("pair/file", 40, "after")?;
        self.revive(&pair)?;
        Ok(format!(
            "a member of a 2:2 view died: a write waited {} ms for the replacement replica, which then \
             served all data alone",
            waited.as_millis()
        ))
    }

    pub(super) fn moved(&mut self) -> Result<String> {
        self.sh(USER, &format!("head -c 16M /dev/urandom > {}/moved", self.point.display()))?;
        let mut fetched = 0;
        self.sh(USER, &self.put("moved", 4, "carried"))?;
        let id = self.of_server(3, "id")?;
        self.cluster.must(&mut self.hosts, USER, &["maintenance", "host3"], PATIENCE)?;
        for (from, to) in [(3, OTHER), (OTHER, 3)] {
            self.hosts.host(from).process("cs").context("the chunk server is not running")?.terminate(PATIENCE)?;
            let next = self.cluster.status(&mut self.hosts, USER)?["next"].to_string();
            ensure!(
                next.contains(&format!("maintenance --end {id}")),
                "`status` does not mention the maintenance: {next}"
            );
            carry(&self.hosts.host(from).disk().join("cs"), &self.hosts.host(to).disk().join("cs"))?;
            self.revive(&[to])?;
            self.cluster.rest(&mut self.hosts, USER, "a disk was moved")?;
            ensure!(
                self.cluster.servers_on(&mut self.hosts, USER, to)? == [id],
                "server {id} is not at {}",
                address(to)
            );
            self.sh(USER, &self.put("moved", 40, "written"))?;
            self.holds("moved", 4, "carried")?;
            fetched += self.of_server(to, "fetched")?;
        }
        // Chunks that were taken over during the move still need their tails resynced.
        ensure!(fetched < 1 << 20, "the moved disk resynced too much: {fetched} bytes");
        self.cluster.must(&mut self.hosts, USER, &["maintenance", "--end", "host3"], PATIENCE)?;
        Ok(format!(
            "a disk with 16 MiB moved to another host and back during maintenance: same server id, {fetched} \
             bytes resynced"
        ))
    }
}
