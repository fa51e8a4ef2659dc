//! Provokes each kind of event that an operator should see. All hosts must list the events in the same order, also
//! after a leader kill and a full restart, and each metadata server must forward each event to syslog exactly once.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::collections::BTreeSet;
use std::os::unix::net::UnixDatagram;
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::forgetfs::{Ailment, Options};
use testkit::hosts::{Make, Operator, Slow};
use testkit::process::wait_until;
use testkit::work_dir::Stage;

/// The host with the mount and a fourth chunk server.
const USER: usize = 4;
const DISK_MIB: u64 = 512;
const PATIENCE: Duration = Duration::from_secs(60);

struct Ground {
    o: Operator,
    /// Number of events logged before the current step.
    before: usize,
    provoked: BTreeSet<&'static str>,
}

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    a.parts(&[])?;
    testkit::tools::package("setfattr", "attr")?;
    let work_dir = Stage::set(a)?;
    let make = Make { forget: Some(Options { threads: 4, ..Options::default() }), disk_mib: Some(DISK_MIB) };
    let mut fx = Ground { o: Operator::new(work_dir.dir(), USER, &make)?, before: 0, provoked: BTreeSet::new() };
    // The sockets stay unread for minutes, which shows that a hung syslog daemon blocks nothing.
    let socket = |n| UnixDatagram::bind(fx.o.hosts.dir().join(format!("host{n}/etc/syslog")));
    let syslogs: Vec<UnixDatagram> = (1..=3).map(socket).collect::<Result<_, _>>()?;
    fx.o.found()?;
    fx.o.mount(USER)?;
    fx.told(&["leader", "cs-started"])?;
    fx.space()?;
    fx.chunk_servers()?;
    fx.lag()?;
    let count = fx.stays()?;
    for (n, socket) in (1..).zip(&syslogs) {
        forwarded(socket, count).with_context(|| format!("syslog of host{n}"))?;
    }
    print!("{}", fx.o.must(USER, "pstorage-eventlog")?);
    let kinds = fx.provoked.len();
    drop(fx);
    work_dir.clear()?;
    Ok(format!(
        "{kinds} event kinds provoked; {count} events in the same order on {USER} hosts after a leader kill \
         and a full restart, each forwarded once to 3 syslogs"
    ))
}

impl Ground {
    fn log(&mut self, host: usize) -> Result<Vec<Value>> {
        self.o.until(host, "pstorage get-event --json")?.lines().map(|l| Ok(serde_json::from_str(l)?)).collect()
    }
    /// Runs a script on a host and waits for new events of the given kinds.
    fn provoke(&mut self, host: usize, script: &str, kinds: &[&'static str]) -> Result<()> {
        self.o.must(host, script)?;
        self.told(kinds)
    }
    /// Waits for new events of these kinds.
    fn told(&mut self, kinds: &[&'static str]) -> Result<()> {
        for kind in kinds {
            let script = format!(
                r#"pstorage get-event --json | tail -n +{} | grep -q '"kind":"{kind}"' || {{ pstorage get-event; false; }}"#,
                self.before + 1
            );
            self.o.until(USER, &script)?;
            println!("ok      {kind}");
            self.provoked.insert(kind);
        }
        self.before = self.log(USER)?.len();
        Ok(())
    }

    fn space(&mut self) -> Result<()> {
        self.o.must(USER, "pstorage set-attr -p / chunk-size=4M; seq 3000000 > /mnt/mycl/kept; sync /mnt/mycl/kept")?;
        self.o.says(USER, "dd if=/dev/urandom of=/mnt/mycl/ballast bs=1M oflag=direct", 1, "No space left")?;
        self.o.must(USER, "mkdir /mnt/mycl/five; pstorage set-attr /mnt/mycl/five replicas=5:5")?;
        self.o.says(USER, "dd if=/dev/urandom of=/mnt/mycl/five/x bs=1M count=1 oflag=direct", 1, "No space left")?;
        self.told(&["space-low", "no-room"])?;
        self.provoke(USER, "rm -r /mnt/mycl/ballast /mnt/mycl/five", &["space-back"])
    }

    fn chunk_servers(&mut self) -> Result<()> {
        self.provoke(
            1,
            "pstorage set-config mds.wd.offline_tout=15000 mds.wd.restart_tout=0 mds.wd.max_offline_cs_hosts=1",
            &["setting"],
        )?;
        self.o.must(3, "kill -9 $(cat cs/lock)")?;
        let rewrite = "seq 3000000 | dd of=/mnt/mycl/kept bs=1M iflag=fullblock conv=notrunc,fsync";
        self.provoke(USER, rewrite, &["cs-silent", "copies-dropped", "cs-offline", "repair-stuck"])?;
        // Pause the jobs, or the repair could finish between two of the leader's scans and go unreported.
        self.o.must(USER, "pstorage set-config mds.pause.replicate=1 mds.pause.release=1 mds.pause.relocate=1")?;
        self.o.add_cs(USER)?;
        self.told(&["repair"])?;
        self.provoke(
            USER,
            "pstorage set-config mds.pause.replicate= mds.pause.release= mds.pause.relocate=",
            &["repaired"],
        )?;
        self.o.hosts.host(USER).ail(Ailment { unwritable: true, ..Ailment::default() })?;
        self.provoke(USER, rewrite, &["cs-failed", "failed"])?;
        self.o.hosts.host(USER).ail(Ailment::default())?;
        self.provoke(3, "pstorage service csd start", &["cs-back", "failed-over"])
    }

    /// Makes a metadata server miss 24 MB of log followed by 1100 small entries, and catch up over a slow link.
    fn lag(&mut self) -> Result<()> {
        let late = self.o.leader(USER)? % 3 + 1;
        self.o.must(late, "pstorage service mdsd stop")?;
        let large = "setfattr -n user.large -v $(printf %060000d 1) $(yes . | head -400)";
        self.o.must(USER, &format!("cd /mnt/mycl; {large}; mkdir $(seq 1100)"))?;
        self.o.hosts.slow(late, Slow { delay: Duration::ZERO, bytes_per_s: 1_000_000 })?;
        self.provoke(late, "pstorage service mdsd start", &["mds-behind", "mds-caught-up"])
    }

    /// Checks that the log survives a leader kill and a full restart. Returns the final number of events.
    fn stays(&mut self) -> Result<usize> {
        let (log, leader) = (self.log(USER)?, self.o.leader(USER)?);
        self.provoke(leader, "kill -9 $(cat mds/lock)", &["leader", "mds-silent"])?;
        self.provoke(leader, "pstorage service mdsd start", &["mds-back"])?;
        let log = self.everywhere(&log, "the leader was killed")?;
        (1..=USER).try_for_each(|n| self.o.hosts.kill(n).and_then(|()| self.o.hosts.start(n)))?;
        (1..=3)
            .try_for_each(|n| self.o.must(n, "pstorage service mdsd start; pstorage service csd start").map(drop))?;
        self.o.leader(USER)?;
        Ok(self.everywhere(&log, "the full restart")?.len())
    }
    /// Checks that the log still starts with `before` and that all hosts agree on it. Returns the current log.
    fn everywhere(&mut self, before: &[Value], after: &str) -> Result<Vec<Value>> {
        let now = self.log(USER)?;
        ensure!(now.starts_with(before), "the log changed after {after}: {now:#?}, before: {before:#?}");
        for n in 1..USER {
            ensure!(self.log(n)?.starts_with(&now), "host{n} lists a different log after {after}");
        }
        Ok(now)
    }
}

/// Checks that the socket receives the first `count` events, once each and in order.
fn forwarded(socket: &UnixDatagram, count: usize) -> Result<()> {
    socket.set_nonblocking(true)?;
    for seq in 1..=count {
        let (mut buffer, mut length) = ([0; 8192], 0);
        wait_until(&format!("event {seq}"), PATIENCE, || socket.recv(&mut buffer).map(|n| length = n).is_ok())?;
        let line = String::from_utf8_lossy(&buffer[..length]);
        ensure!(line.contains(&format!(": mycl #{seq} ")), "expected event {seq}, got: {line}");
    }
    Ok(())
}
