//! A guest's NFS 4.1 client and `smbclient` write to two shares while their host fails. No acknowledged write may be lost, the
//! NFS client may see no error, and no other host may get the lock that it holds. Further clients read a snapshot, list the
//! server's shares, and change a password again and again.

use crate::nodes::{Fixture, TIMEOUT};
use anyhow::{Context, Result, ensure};
use guest::{Image, Machine, Options, QEMU};
use serde_json::Value;
use std::io::{ErrorKind, Read};
use std::net::TcpStream;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::figure::Pause;
use testkit::process::{Process, wait_until};
use testkit::work_dir::WorkDir;

const NFS_ADDRESS: &str = "192.168.0.50";
const SMB_ADDRESS: &str = "192.168.0.51";
/// The limit is below the NFS client's timeout of 60 s.
const OUTAGE: Pause = Pause::new(Duration::from_secs(20), Duration::from_secs(50));
/// The comparison starts two processes for each of several hundred files.
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(900);
const WRITERS: [&str; 3] = ["an open NFS file", "new NFS files", "SMB"];

#[derive(Clone, Copy, PartialEq, Debug)]
enum Fault {
    PowerCut,
    Move,
    ServerCrash,
    MountCrash,
    Partition,
}

const FAULTS: [Fault; 7] = [
    Fault::PowerCut,
    Fault::Move,
    Fault::ServerCrash,
    Fault::PowerCut,
    Fault::MountCrash,
    Fault::Partition,
    Fault::PowerCut,
];

/// One writer appends to a file that it keeps open and locked, and the other creates files. Each logs the time of every write
/// that it has synced, and ends at the first error. The reader keeps the handle of a directory in a snapshot, and opens it again
/// each time, which makes the client ask the server.
const NFS_WRITERS: &str = r#"
    modprobe -a virtio_net nfsv4; ip address add 192.168.0.200/24 dev eth0; ip link set eth0 up
    mkdir /nfs; mount -t nfs4 -o vers=4.1,addr=192.168.0.50,clientaddr=192.168.0.200 192.168.0.50:/data /nfs
    repeat() {
        n=1; while [ ! -e /tmp/stop ]; do
            $1 || { echo "$1 has failed" >&2; exit; }
            cut -d' ' -f1 /proc/uptime >>/tmp/$1; n=$((n + 1)); sleep 0.1
        done; touch /tmp/$1.done
    }
    append() { seq $((n * 1000 - 999)) $((n * 1000)) | dd conv=fsync status=none >&9; }
    create() { echo $n | dd of=/nfs/nfs-$n conv=fsync status=none; }
    touch /tmp/errors /tmp/append /tmp/create
    (exec 9>/nfs/journal; flock -x 9; repeat append) >>/tmp/errors 2>&1 &
    repeat create >>/tmp/errors 2>&1 &
    read_snapshot() { test "$(ls)" = memo && test "$(cat memo)" = old && sleep 1; }
    (cd /nfs/archive/.snapshots/monday/letters && repeat read_snapshot) >>/tmp/errors 2>&1 &
    until [ -s /tmp/append ] || [ -s /tmp/errors ]; do sleep 0.1; done"#;
/// The argument is the log of the acknowledged writes. A failed attempt is repeated, as an application has to.
const SMB_WRITER: &str = r#"n=1; while seq $n $((n + 20000)) >/mnt/next; do
    if smbclient -s /dev/null //192.168.0.51/docs -U writer%secret-1 -c "put /mnt/next smb-$n"; then
        cut -d' ' -f1 /proc/uptime >>"$0"; n=$((n + 1))
    else
        date '+failed at %T.%1N'
    fi; sleep 0.1
done"#;
/// Samba starts further processes for these two clients. The argument is again a log of successes.
const SMB_BROWSER: &str = r#"while sleep 1; do
    if smbclient -s /dev/null -L //192.168.0.51 -U writer%secret-1 | grep -w docs; then echo listed >>"$0"; fi
done"#;
/// A change that has failed may have been stored all the same. The client ends if the previous password works again.
const PASSWORD_CHANGER: &str = r#"works() { smbclient -s /dev/null //192.168.0.51/docs -U changer%password-$1 -c pwd; }
n=1; while sleep 1; do
    if printf 'password-%s\n' $n $((n + 1)) $((n + 1)) | smbpasswd -c /dev/null -s -r 192.168.0.51 -U changer; then
        n=$((n + 1)); echo changed >>"$0"
    elif works $((n + 1)); then
        n=$((n + 1))
    fi
    if works $((n - 1)); then echo undone >>"$0"; exit; fi
done"#;
/// Asks for the lock both by waiting and by polling, and reports if it gets it.
const CONTENDER: &str = r#"import fcntl, os, sys, time
file, flag = open(sys.argv[1], 'a'), 0 if os.fork() else fcntl.LOCK_NB
print('asking', flush=True)
while True:
    try:
        fcntl.lockf(file, fcntl.LOCK_EX | flag)
        sys.exit('got the lock')
    except BlockingIOError:
        time.sleep(0.02)"#;

/// A client that waits for a reply sends nothing, so only a server can tell it about a failure.
struct SilentClient {
    port: u16,
    /// Returns how and when the connection has ended.
    reader: JoinHandle<(Result<usize, ErrorKind>, Instant)>,
}

impl SilentClient {
    fn connect(fx: &Fixture) -> Result<SilentClient> {
        let mut stream = fx.hosts.bridge().run_in_network(|| Ok(TcpStream::connect((SMB_ADDRESS, 445))?))?;
        stream.set_read_timeout(Some(TIMEOUT + OUTAGE.limit()))?;
        let port = stream.local_addr()?.port();
        let read = move || (stream.read(&mut [0]).map_err(|e| e.kind()), Instant::now());
        Ok(SilentClient { port, reader: std::thread::spawn(read) })
    }

    fn expect_reset(self, figure: &str, failed: Instant) -> Result<()> {
        let (end, ended) = self.reader.join().ok().context("the reader has panicked")?;
        ensure!(matches!(end, Ok(0) | Err(ErrorKind::ConnectionReset)), "a silent connection was not reset: {end:?}");
        ensure!(ended >= failed, "a silent connection was closed before the fault");
        Ok(OUTAGE.check(figure, ended - failed)?)
    }
}

struct Test {
    guest: Machine,
    _smb_clients: Vec<Process>,
    fx: Fixture,
}

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    let work_dir = WorkDir::create(a)?;
    let rounds = a.rounds.map_or(FAULTS.len(), |rounds| rounds as usize);
    let result = Test::start(work_dir.dir()).and_then(|mut test| test.run(rounds));
    work_dir.finish(&[("failover", result)])
}

impl Test {
    fn start(dir: &std::path::Path) -> Result<Test> {
        let image = Image::with_nfs(&dir.join("guest"), &["/usr/bin/flock".as_ref()])?;
        let mut fx = Fixture::with_three_nodes(dir)?;
        (1..=3).try_for_each(|host| fx.cluster.mount(&mut fx.hosts, host, "").map(drop))?;
        let (root, program) = (fx.cluster.point().display().to_string(), fx.cluster.exe().display().to_string());
        fx.sh(1, &format!("mkdir -m 777 {root}/data"))?;
        let letters = format!("{root}/data/archive/letters");
        fx.sh(1, &format!("mkdir -p {letters}; echo old >{letters}/memo"))?;
        fx.run(1, "fs snapshot /data/archive@monday")?;
        fx.sh(1, &format!("rm -r {letters}"))?;
        fx.run(1, &format!("share add nfs /data --address {NFS_ADDRESS} --allow 192.168.0.200"))?;
        fx.run(1, &format!("share add smb /data --address {SMB_ADDRESS} --name docs"))?;
        fx.sh(1, &format!("echo secret-1 | {program} share user add docs writer --uid 1200 -P"))?;
        fx.sh(1, &format!("echo password-1 | {program} share user add docs changer --uid 1201 -P"))?;

        let tap = "ip tuntap add guest0 mode tap && ip link set guest0 master bridge0 up";
        ensure!(
            fx.hosts.bridge().network_command("sh").args(["-c", tap]).status()?.success(),
            "cannot add a tap device"
        );
        let network =
            "-netdev tap,id=net,ifname=guest0,script=no,downscript=no -device virtio-net-pci,netdev=net,romfile=";
        let options = Options { qemu_arguments: network.split(' ').map(String::from).collect(), ..Options::default() };
        let mut guest = Machine::start_with(fx.hosts.bridge().network_command(QEMU), &image, &options)?;
        guest.run_ok(NFS_WRITERS, guest::TIMEOUT)?;
        let mut _smb_clients = Vec::new();
        for (name, script) in [("smb", SMB_WRITER), ("browser", SMB_BROWSER), ("changer", PASSWORD_CHANGER)] {
            let mut command = fx.hosts.bridge().command("sh");
            command.args(["-c", script]).arg(fx.file(&format!("{name}.acked")));
            _smb_clients.push(Process::start("smbclient", command, &fx.file(&format!("{name}-client.log")))?);
        }
        let mut test = Test { guest, _smb_clients, fx };
        (1..=3).try_for_each(|host| test.contend(host))?;
        test.wait_for_writes().map(|_| test)
    }

    fn data(&self) -> String {
        format!("{}/data", self.fx.cluster.point().display())
    }

    fn contend(&mut self, host: usize) -> Result<()> {
        let (path, before) =
            (format!("{}/journal", self.data()), self.fx.log(host, "contender").matches("asking").count());
        let mut command = self.fx.hosts.host(host).command("python3")?;
        command.args(["-c", CONTENDER, &path]);
        Ok(self.fx.hosts.host(host).spawn("contender", command)?.wait_for("asking", before + 1, TIMEOUT)?)
    }

    /// Returns the times of the acknowledged writes: the appends and the new files over NFS, and the files over SMB.
    fn writes(&mut self) -> Result<[Vec<f64>; 3]> {
        let errors =
            self.guest.run_ok("cat /tmp/errors; dmesg | grep -iE 'nfs.*(lost|reclaim)' || true", guest::TIMEOUT)?;
        ensure!(errors.is_empty(), "the NFS client has seen an error: {errors}");
        let mut read = |name| self.guest.run_ok(&format!("cat /tmp/{name}"), guest::TIMEOUT);
        let logs = [read("append")?, read("create")?, self.fx.acknowledged("smb")];
        Ok(logs.map(|log| log.lines().flat_map(str::parse).collect()))
    }

    /// Waits until each writer has made progress.
    fn wait_for_writes(&mut self) -> Result<[Vec<f64>; 3]> {
        let mut last = self.writes();
        let before = last.as_ref().map_or([0; 3], |writes| writes.each_ref().map(Vec::len));
        wait_until("new writes", TIMEOUT, || {
            std::thread::sleep(Duration::from_secs(1));
            last = self.writes();
            last.as_ref().ok().is_none_or(|writes| writes.iter().zip(before).all(|(times, old)| times.len() > old + 3))
        })?;
        last
    }

    /// Waits until the clients that do not write have made progress.
    fn wait_for_other_clients(&mut self) -> Result<()> {
        let mut progress = || {
            let reads = self.guest.run_ok("cat /tmp/read_snapshot || true", guest::TIMEOUT).unwrap_or_default();
            [reads, self.fx.acknowledged("browser"), self.fx.acknowledged("changer")].map(|log| log.lines().count())
        };
        let before = progress();
        let waited = wait_until("a read of the snapshot, a list of shares and a new password", TIMEOUT, || {
            std::thread::sleep(Duration::from_secs(1));
            progress().into_iter().zip(before).all(|(now, before)| now > before)
        });
        ensure!(!self.fx.acknowledged("changer").contains("undone"), "an old password works again");
        self.writes()?;
        Ok(waited.map(drop)?)
    }

    fn host_of(&mut self, asked: usize, share: &str) -> Result<usize> {
        let list: Value = self.fx.run(asked, "share list --json")?.parse()?;
        let share = list["shares"].as_array().into_iter().flatten().find(|listed| listed["name"] == share);
        share
            .and_then(|share| share["node"].as_str()?.strip_prefix("host")?.parse().ok())
            .with_context(|| list.to_string())
    }

    /// Returns the longest pause of each writer, in seconds.
    fn survive(&mut self, fault: Fault) -> Result<[f64; 3]> {
        let host = self.host_of(1, "data")?;
        let other = host % 3 + 1;
        if self.host_of(1, "docs")? != host {
            self.fx.run(1, &format!("ha move docs host{host}"))?;
        }
        let before = self.wait_for_writes()?.map(|times| times.len());
        // Samba closes such a connection after a minute, so it must not wait for the writers.
        let silent = SilentClient::connect(&self.fx)?;
        std::thread::sleep(Duration::from_secs(4));
        let mounts = "$(grep -l 'pstorage-share/file[s]' /proc/[0-9]*/cmdline | cut -d/ -f3)";
        let failed = Instant::now();
        match fault {
            Fault::PowerCut => {
                // The bridge drops only the packets of the host's own address, and the kernel would close the shares' connections.
                self.fx.sh(host, "tc qdisc add dev eth0 root pfifo limit 0")?;
                self.fx.hosts.power_cut(host)?;
            }
            Fault::Partition => self.fx.hosts.isolate(host)?,
            Fault::Move => _ = self.fx.run(other, &format!("ha node standby host{host}"))?,
            Fault::ServerCrash => _ = self.fx.sh(host, "kill -9 $(pidof ganesha.nfsd smbd)")?,
            Fault::MountCrash => _ = self.fx.sh(host, &format!("kill -9 {mounts}"))?,
        }
        if fault == Fault::Partition {
            self.expect_reset_of_unrecorded_connection(host, failed)?;
        }
        silent.expect_reset(&format!("reset of a silent SMB connection after {fault:?}"), failed)?;
        self.wait_for_writes()?;
        wait_until("the end of the grace period", TIMEOUT, || {
            self.fx.run(other, "share list").is_ok_and(|list| !list.contains("grace"))
        })?;
        self.wait_for_other_clients()?;
        let writes = self.wait_for_writes()?;
        for asking in 1..=3 {
            ensure!(!self.fx.log(asking, "contender").contains("got the lock"), "host{asking} has taken the lock");
        }
        for survivor in (1..=3).filter(|number| *number != host) {
            let contender = self.fx.hosts.host(survivor).process("contender").context("no contender")?;
            ensure!(contender.try_wait()?.is_none(), "host{survivor} has stopped asking: {}", contender.output()?);
        }
        self.recover(fault, host, other)?;
        let pauses = |writer: usize| writes[writer][before[writer] - 1..].windows(2).map(|pair| pair[1] - pair[0]);
        Ok([0, 1, 2].map(|writer| pauses(writer).fold(0.0, f64::max)))
    }

    /// Clients still reach a host that is cut off from the cluster, but it cannot record them for the next server.
    fn expect_reset_of_unrecorded_connection(&mut self, host: usize, failed: Instant) -> Result<()> {
        let is_on_host = |late: &SilentClient, fx: &mut Fixture| {
            fx.sh(host, &format!("ss -Htn 'dport = :{}' | grep .", late.port)).is_ok()
        };
        match SilentClient::connect(&self.fx) {
            Ok(late) if late.reader.is_finished() || is_on_host(&late, &mut self.fx) => {
                late.expect_reset("reset of an SMB connection to a host that is cut off", failed)
            }
            _ => {
                println!("the host gave up the share's address before a client could connect");
                Ok(())
            }
        }
    }

    fn recover(&mut self, fault: Fault, host: usize, other: usize) -> Result<()> {
        if fault == Fault::Partition {
            self.fx.hosts.power_cut(host)?;
        }
        if matches!(fault, Fault::PowerCut | Fault::Partition) {
            self.fx.restart_ha_host(host)?;
            self.fx.cluster.mount(&mut self.fx.hosts, host, "")?;
            self.contend(host)?;
        }
        self.fx.run(other, &format!("ha node online host{host}"))?;
        self.fx.run(other, "ha cleanup")?;
        self.fx.wait_all_running(other, 3)?;
        self.fx.cluster.wait_healthy(&mut self.fx.hosts, other).map(drop)
    }

    fn run(&mut self, rounds: usize) -> Result<String> {
        let mut report = Vec::new();
        let mut exceeded = Vec::new();
        for fault in FAULTS.into_iter().cycle().take(rounds) {
            let pauses @ [open, new, smb] =
                self.survive(fault).with_context(|| format!("after {fault:?}, and {report:?}"))?;
            report.push(format!("{fault:?} {open:.1}/{new:.1}/{smb:.1} s"));
            for (writer, pause) in WRITERS.into_iter().zip(pauses) {
                let name = format!("pause of {writer} after {fault:?}");
                exceeded.extend(OUTAGE.check(&name, Duration::from_secs_f64(pause)).err().map(|e| e.to_string()));
            }
        }
        let stop = "touch /tmp/stop; until [ -e /tmp/append.done -a -e /tmp/create.done -o -s /tmp/errors ]; do sleep 0.1; done";
        self.guest.run_ok(stop, guest::TIMEOUT)?;
        let [appends, files, puts] = self.writes()?.map(|times| times.len());
        let compare = format!(
            "set -e; cd {}; seq {appends}000 | cmp - journal; seq {files} >/mnt/all; sed s/^/nfs-/ /mnt/all | xargs cat | \
             cmp - /mnt/all; for n in $(seq {puts}); do seq $n $((n + 20000)) | cmp - smb-$n; done",
            self.data()
        );
        let compared = self.fx.hosts.host(1).run_ok(&["sh", "-c", &compare], COMPARISON_TIMEOUT);
        compared.context("cannot confirm that all acknowledged writes are intact")?;
        wait_until("another host to get the released lock", TIMEOUT, || {
            (1..=3).any(|host| self.fx.log(host, "contender").contains("got the lock"))
        })?;
        let report = format!("pauses of an open NFS file, new NFS files and SMB: {}", report.join(", "));
        ensure!(exceeded.is_empty(), "{}; {report}", exceeded.join("; "));
        Ok(format!("{appends} appends and {files} files over NFS, and {puts} files over SMB are intact; {report}"))
    }
}
