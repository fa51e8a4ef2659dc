//! Story: each kind of trouble that an operator is to hear of is provoked. All hosts print the events in one order, which stays when
//! the leader is killed and when everything is restarted, and the syslog of each metadata server has each of them once.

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

/// It has the mount and a fourth chunk server.
const USER: usize = 4;
const DISK_MIB: u64 = 512;
const PATIENCE: Duration = Duration::from_secs(60);

struct Ground {
    o: Operator,
    /// Events before the present trouble.
    before: usize,
    provoked: BTreeSet<&'static str>,
}

/// Runs it; the line to print.
pub fn run(a: &Arguments) -> Result<String> {
    a.parts(&[])?;
    testkit::tools::package("setfattr", "attr")?;
    let stage = Stage::set(a)?;
    let make = Make { forget: Some(Options { threads: 4, ..Options::default() }), disk_mib: Some(DISK_MIB) };
    let mut g = Ground { o: Operator::new(stage.dir(), USER, &make)?, before: 0, provoked: BTreeSet::new() };
    // Nobody reads them for minutes: a syslog daemon that hangs holds nothing up.
    let socket = |n| UnixDatagram::bind(g.o.hosts.dir().join(format!("host{n}/etc/syslog")));
    let syslogs: Vec<UnixDatagram> = (1..=3).map(socket).collect::<Result<_, _>>()?;
    g.o.found()?;
    g.o.mount(USER)?;
    g.told(&["leader", "cs-started"])?;
    g.space()?;
    g.chunk_servers()?;
    g.lag()?;
    let count = g.stays()?;
    for (n, socket) in (1..).zip(&syslogs) {
        forwarded(socket, count).with_context(|| format!("syslog of host{n}"))?;
    }
    print!("{}", g.o.must(USER, "pstorage-eventlog")?);
    let kinds = g.provoked.len();
    drop(g);
    stage.clear()?;
    Ok(format!(
        "{kinds} kinds provoked; {count} events in one order on {USER} hosts, after the leader's death and a restart of all, each once in \
         3 syslogs"
    ))
}

impl Ground {
    fn log(&mut self, host: usize) -> Result<Vec<Value>> {
        self.o.until(host, "pstorage get-event --json")?.lines().map(|l| Ok(serde_json::from_str(l)?)).collect()
    }
    /// Does something on a host; then these have to be told.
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
            println!("held    {kind}");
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
        // Otherwise the copies may be made between two looks of the leader.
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

    /// A metadata server misses 24 MB of the log and then 1100 small entries, and fetches them over a narrow link.
    fn lag(&mut self) -> Result<()> {
        let late = self.o.leader(USER)? % 3 + 1;
        self.o.must(late, "pstorage service mdsd stop")?;
        let large = "setfattr -n user.large -v $(printf %060000d 1) $(yes . | head -400)";
        self.o.must(USER, &format!("cd /mnt/mycl; {large}; mkdir $(seq 1100)"))?;
        self.o.hosts.slow(late, Slow { delay: Duration::ZERO, bytes_per_s: 1_000_000 })?;
        self.provoke(late, "pstorage service mdsd start", &["mds-behind", "mds-caught-up"])
    }

    /// How many events all hosts agree on in the end.
    fn stays(&mut self) -> Result<usize> {
        let (log, leader) = (self.log(USER)?, self.o.leader(USER)?);
        self.provoke(leader, "kill -9 $(cat mds/lock)", &["leader", "mds-silent"])?;
        self.provoke(leader, "pstorage service mdsd start", &["mds-back"])?;
        let log = self.everywhere(&log, "the leader was killed")?;
        (1..=USER).try_for_each(|n| self.o.hosts.kill(n).and_then(|()| self.o.hosts.start(n)))?;
        (1..=3)
            .try_for_each(|n| self.o.must(n, "pstorage service mdsd start; pstorage service csd start").map(drop))?;
        self.o.leader(USER)?;
        Ok(self.everywhere(&log, "all was restarted")?.len())
    }
    /// All hosts print these first; the log as it is now.
    fn everywhere(&mut self, before: &[Value], after: &str) -> Result<Vec<Value>> {
        let now = self.log(USER)?;
        ensure!(now.starts_with(before), "another log after {after}: {now:#?}, before: {before:#?}");
        for n in 1..USER {
            ensure!(self.log(n)?.starts_with(&now), "host{n} prints another log after {after}");
        }
        Ok(now)
    }
}

/// The socket gets the first `count` events, each once and in order.
fn forwarded(socket: &UnixDatagram, count: usize) -> Result<()> {
    socket.set_nonblocking(true)?;
    for seq in 1..=count {
        let (mut buffer, mut length) = ([0; 8192], 0);
        wait_until(&format!("event {seq}"), PATIENCE, || socket.recv(&mut buffer).map(|n| length = n).is_ok())?;
        let line = String::from_utf8_lossy(&buffer[..length]);
        ensure!(line.contains(&format!(": mycl #{seq} ")), "in the place of event {seq}: {line}");
    }
    Ok(())
}
