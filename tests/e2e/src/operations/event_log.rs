//! Provokes each kind of event that an operator should see. All hosts must list the events in the same order, also
//! after a leader kill and a full restart, and each metadata server must forward each event to syslog exactly once.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::collections::BTreeSet;
use std::os::unix::net::UnixDatagram;
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::forgetfs::{DiskFaults, Options};
use testkit::hosts::{HostOptions, Operator, SlowLink};
use testkit::process::wait_until;
use testkit::work_dir::WorkDir;

/// The host with the mount and a fourth chunk server.
const CLIENT_HOST: usize = 4;
const DISK_MIB: u64 = 512;
const TIMEOUT: Duration = Duration::from_secs(60);

struct Fixture {
    o: Operator,
    /// Number of events logged before the current step.
    before: usize,
    provoked: BTreeSet<&'static str>,
}

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    a.validate_parts(&[])?;
    testkit::tools::require_program("setfattr", "attr")?;
    let work_dir = WorkDir::create(a)?;
    let make = HostOptions {
        power_loss: Some(Options { threads: 4, ..Options::default() }),
        disk_mib: Some(DISK_MIB),
        ..HostOptions::default()
    };
    let mut fx =
        Fixture { o: Operator::new(work_dir.dir(), CLIENT_HOST, &make)?, before: 0, provoked: BTreeSet::new() };
    // The sockets stay unread for minutes, which shows that a hung syslog daemon blocks nothing.
    let socket = |n| UnixDatagram::bind(fx.o.hosts.dir().join(format!("host{n}/etc/syslog")));
    let syslogs: Vec<UnixDatagram> = (1..=3).map(socket).collect::<Result<_, _>>()?;
    fx.o.create_cluster()?;
    fx.o.mount(CLIENT_HOST)?;
    fx.wait_for_events(&["leader", "cs-started"])?;
    fx.provoke_space_events()?;
    fx.provoke_chunk_server_events()?;
    fx.provoke_lag_events()?;
    let count = fx.check_log_survives()?;
    for (n, socket) in (1..).zip(&syslogs) {
        check_syslog(socket, count).with_context(|| format!("syslog of host{n}"))?;
    }
    print!("{}", fx.o.run_ok(CLIENT_HOST, "pstorage-eventlog")?);
    let kinds = fx.provoked.len();
    drop(fx);
    work_dir.remove()?;
    Ok(format!(
        "{kinds} event kinds provoked; {count} events in the same order on {CLIENT_HOST} hosts after a leader kill \
         and a full restart, each forwarded once to 3 syslogs"
    ))
}

impl Fixture {
    fn read_events(&mut self, host: usize) -> Result<Vec<Value>> {
        self.o.retry(host, "pstorage get-event --json")?.lines().map(|l| Ok(serde_json::from_str(l)?)).collect()
    }
    /// Runs a script on a host and waits for new events of the given kinds.
    fn provoke(&mut self, host: usize, script: &str, kinds: &[&'static str]) -> Result<()> {
        self.o.run_ok(host, script)?;
        self.wait_for_events(kinds)
    }
    /// Waits for new events of these kinds.
    fn wait_for_events(&mut self, kinds: &[&'static str]) -> Result<()> {
        for kind in kinds {
            let script = format!(
                r#"pstorage get-event --json | tail -n +{} | grep -q '"kind":"{kind}"' || {{ pstorage get-event; false; }}"#,
                self.before + 1
            );
            self.o.retry(CLIENT_HOST, &script)?;
            println!("ok      {kind}");
            self.provoked.insert(kind);
        }
        self.before = self.read_events(CLIENT_HOST)?.len();
        Ok(())
    }

    fn provoke_space_events(&mut self) -> Result<()> {
        self.o.run_ok(
            CLIENT_HOST,
            "pstorage set-attr -p / chunk-size=4M; seq 3000000 > /mnt/mycl/kept; sync /mnt/mycl/kept",
        )?;
        self.o.expect_output(
            CLIENT_HOST,
            "dd if=/dev/urandom of=/mnt/mycl/ballast bs=1M oflag=direct",
            1,
            "No space left",
        )?;
        self.o.run_ok(CLIENT_HOST, "mkdir /mnt/mycl/five; pstorage set-attr /mnt/mycl/five replicas=5:5")?;
        self.o.expect_output(
            CLIENT_HOST,
            "dd if=/dev/urandom of=/mnt/mycl/five/x bs=1M count=1 oflag=direct",
            1,
            "No space left",
        )?;
        self.wait_for_events(&["space-low", "no-room"])?;
        self.provoke(CLIENT_HOST, "rm -r /mnt/mycl/ballast /mnt/mycl/five", &["space-back"])
    }

    fn provoke_chunk_server_events(&mut self) -> Result<()> {
        self.provoke(
            1,
            "pstorage set-config mds.wd.offline_tout=15000 mds.wd.restart_tout=0 mds.wd.max_offline_cs_hosts=1",
            &["setting"],
        )?;
        self.o.run_ok(3, "kill -9 $(cat cs/lock)")?;
        let rewrite = "seq 3000000 | dd of=/mnt/mycl/kept bs=1M iflag=fullblock conv=notrunc,fsync";
        self.provoke(CLIENT_HOST, rewrite, &["cs-silent", "copies-dropped", "cs-offline", "repair-stuck"])?;
        // Pause the jobs, or the repair could finish between two of the leader's scans and go unreported.
        self.o.run_ok(
            CLIENT_HOST,
            "pstorage set-config mds.pause.replicate=1 mds.pause.release=1 mds.pause.relocate=1",
        )?;
        self.o.add_cs(CLIENT_HOST)?;
        self.wait_for_events(&["repair"])?;
        self.provoke(
            CLIENT_HOST,
            "pstorage set-config mds.pause.replicate= mds.pause.release= mds.pause.relocate=",
            &["repaired"],
        )?;
        self.o.hosts.host(CLIENT_HOST).set_disk_faults(DiskFaults { writes_fail: true, ..DiskFaults::default() })?;
        self.provoke(CLIENT_HOST, rewrite, &["cs-failed", "failed"])?;
        self.o.hosts.host(CLIENT_HOST).set_disk_faults(DiskFaults::default())?;
        self.provoke(3, "pstorage service csd start", &["cs-back", "failed-over"])
    }

    /// Makes a metadata server miss 24 MB of log followed by 1100 small entries, and catch up over a slow link. The
    /// snapshot that replaces most of that log has 8 MB, so its transfer lasts long enough to be reported.
    fn provoke_lag_events(&mut self) -> Result<()> {
        let late = self.o.leader(CLIENT_HOST)? % 3 + 1;
        self.o.run_ok(late, "pstorage service mdsd stop")?;
        let large = "setfattr -n user.large -v $(printf %060000d 1) $(seq -f large%g 135) $(yes . | head -265)";
        self.o
            .run_ok(CLIENT_HOST, &format!("cd /mnt/mycl; mkdir $(seq -f large%g 135); {large}; mkdir $(seq 1100)"))?;
        self.o.hosts.add_slow_link(late, SlowLink { delay: Duration::ZERO, bytes_per_s: 500_000 })?;
        self.provoke(late, "pstorage service mdsd start", &["mds-behind", "mds-caught-up"])
    }

    /// Checks that the log survives a leader kill and a full restart. Returns the final number of events.
    fn check_log_survives(&mut self) -> Result<usize> {
        let (log, leader) = (self.read_events(CLIENT_HOST)?, self.o.leader(CLIENT_HOST)?);
        self.provoke(leader, "kill -9 $(cat mds/lock)", &["leader", "mds-silent"])?;
        self.provoke(leader, "pstorage service mdsd start", &["mds-back"])?;
        let log = self.check_log_on_all_hosts(&log, "the leader was killed")?;
        (1..=CLIENT_HOST).try_for_each(|n| self.o.hosts.kill(n).and_then(|()| self.o.hosts.start(n)))?;
        (1..=3)
            .try_for_each(|n| self.o.run_ok(n, "pstorage service mdsd start; pstorage service csd start").map(drop))?;
        self.o.leader(CLIENT_HOST)?;
        Ok(self.check_log_on_all_hosts(&log, "the full restart")?.len())
    }
    /// Checks that the log still starts with `before` and that all hosts agree on it. Returns the current log.
    fn check_log_on_all_hosts(&mut self, before: &[Value], after: &str) -> Result<Vec<Value>> {
        let now = self.read_events(CLIENT_HOST)?;
        ensure!(now.starts_with(before), "the log changed after {after}: {now:#?}, before: {before:#?}");
        for n in 1..CLIENT_HOST {
            ensure!(self.read_events(n)?.starts_with(&now), "host{n} lists a different log after {after}");
        }
        Ok(now)
    }
}

/// Checks that the socket receives the first `count` events, once each and in order.
fn check_syslog(socket: &UnixDatagram, count: usize) -> Result<()> {
    socket.set_nonblocking(true)?;
    for seq in 1..=count {
        let (mut buffer, mut length) = ([0; 8192], 0);
        wait_until(&format!("event {seq}"), TIMEOUT, || socket.recv(&mut buffer).map(|n| length = n).is_ok())?;
        let line = String::from_utf8_lossy(&buffer[..length]);
        ensure!(line.contains(&format!(": mycl #{seq} ")), "expected event {seq}, got: {line}");
    }
    Ok(())
}
