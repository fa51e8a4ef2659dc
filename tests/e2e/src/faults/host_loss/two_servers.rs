//! Two of three chunk servers are lost one after the other.

use super::{CLIENT_HOST, Fixture, OTHER_HOST, TIMEOUT};
use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use std::time::{Duration, Instant};
use testkit::figure::Pause;

/// Reads and writes that are expected to succeed. The lost servers stay away, so a request that waits for them never ends.
const IO: Pause = Pause::new(Duration::from_secs(10), Duration::from_secs(60));
/// A write that is still running after this long counts as blocked.
const BLOCKED_AFTER: Duration = Duration::from_secs(4);
/// The hosts whose chunk servers are killed.
const LOST: [usize; 2] = [2, 3];
const SURVIVOR: usize = 1;
/// A client reports the servers that leave a read unanswered for a second.
const PAUSE: Duration = Duration::from_secs(2);

impl Fixture {
    pub(super) fn test_two_servers_lost(&mut self) -> Result<String> {
        let p = self.mount_point.display().to_string();
        // Use one file that is being written and one that has been idle for a while.
        let write = |n: u32| {
            format!("dd if=/dev/urandom of={p}/written bs=4k count=1 seek={n} conv=notrunc oflag=direct status=none")
        };
        let read = |name: &str| format!("dd if={p}/{name} of=/dev/null bs=4k iflag=direct status=none");
        let mut user = self.hosts.host(CLIENT_HOST).shell()?;
        user.run_ok(&format!("dd if=/dev/urandom of={p}/quiet bs=1M count=8 conv=fsync status=none"), TIMEOUT)?;
        (0..16).try_for_each(|n| user.run_ok(&write(n), TIMEOUT).map(drop))?;

        self.kill_chunk_server(LOST[0])?;
        let first = user.run_ok(&write(16), IO.limit()).context("a write failed with two of three servers")?.elapsed;
        self.kill_chunk_server(LOST[1])?;
        let reads = [
            user.run_ok(&read("written"), IO.limit())
                .context("reading the active file failed with one server")?
                .elapsed,
            user.run_ok(&read("quiet"), IO.limit()).context("reading the idle file failed with one server")?.elapsed,
        ];
        self.pause_survivor_during(&read("quiet"))?;
        let mut late = self.hosts.host(CLIENT_HOST).command("sh")?;
        late.args(["-c", &write(17)]);
        self.hosts.host(CLIENT_HOST).spawn("late", late)?;
        std::thread::sleep(BLOCKED_AFTER);
        ensure!(
            self.hosts.host(CLIENT_HOST).process("late").context("the write was not started")?.try_wait()?.is_none(),
            "a write did not block with one server"
        );
        // Read from another host, which must first obtain a read lease.
        self.cluster.mount(&mut self.hosts, OTHER_HOST, "")?;
        let elsewhere = self.hosts.host(OTHER_HOST).shell()?.run_ok(&read("quiet"), IO.limit());
        let elsewhere = elsewhere.context("reading the idle file from another host failed with one server")?.elapsed;
        for elapsed in [first, reads[0], reads[1], elsewhere] {
            IO.check("longest request after the loss of one or two servers", elapsed)?;
        }
        self.check_status_lists_lost_servers()?;

        // Restart the server that was lost first, and so missed a write.
        let restarted = Instant::now();
        self.cluster.start(&mut self.hosts, LOST[0], "cs")?;
        let late = self.hosts.host(CLIENT_HOST).process("late").context("the write was not started")?;
        let status = late.wait(TIMEOUT)?;
        let resumed_after = restarted.elapsed();
        ensure!(status.success(), "the blocked write exited with {status}: {}", late.output()?);
        self.cluster.start(&mut self.hosts, LOST[1], "cs")?;
        let healthy_after = self.cluster.wait_healthy(&mut self.hosts, CLIENT_HOST)?;
        self.cluster.unmount(&mut self.hosts, OTHER_HOST)?;
        let ms = |d: Duration| d.as_millis();
        let line = format!(
            "one of three servers lost: a write took {} ms; two lost: reads took {}, {} and {} ms, a write \
             blocked and completed {:.1} s after one server restarted; fully replicated {:.1} s after the \
             other restarted",
            ms(first),
            ms(reads[0]),
            ms(reads[1]),
            ms(elsewhere),
            resumed_after.as_secs_f64(),
            healthy_after.as_secs_f64()
        );
        println!("ok      {line}");
        Ok(line)
    }
    fn pause_survivor_during(&mut self, script: &str) -> Result<()> {
        let signal = |fx: &mut Fixture, signal| -> Result<()> {
            Ok(fx.hosts.host(SURVIVOR).process("cs").context("the chunk server is not running")?.signal(signal)?)
        };
        let mut command = self.hosts.host(CLIENT_HOST).command("sh")?;
        command.args(["-c", script]);
        signal(self, Signal::SIGSTOP)?;
        self.hosts.host(CLIENT_HOST).spawn("reader", command)?;
        std::thread::sleep(PAUSE);
        signal(self, Signal::SIGCONT)?;
        let reader = self.hosts.host(CLIENT_HOST).process("reader").context("the read was not started")?;
        let status = reader.wait(IO.limit()).context("a read did not resume after the last server had paused")?;
        ensure!(status.success(), "a read exited with {status} after the last server had paused: {}", reader.output()?);
        Ok(())
    }
    pub(super) fn kill_chunk_server(&mut self, host: usize) -> Result<()> {
        self.hosts.host(host).process("cs").context("the chunk server is not running")?.kill9()?;
        Ok(())
    }
    fn check_status_lists_lost_servers(&mut self) -> Result<()> {
        let status = self.cluster.status(&mut self.hosts, CLIENT_HOST)?;
        let (available, next) = (status["available"].to_string(), status["next"].to_string());
        ensure!(
            status["healthy"] == false && !available.contains("yes"),
            "`status` should report the cluster as unavailable: {status}"
        );
        for host in LOST {
            let address = format!("({}:", testkit::hosts::address(host));
            ensure!(next.contains(&address), "`status` does not name the server on host{host}: {next}");
        }
        println!("status  available: {available}, next: {next}");
        Ok(())
    }
}
