//! Tests simulated hosts: isolation, partitions, slow links, freezing and termination.

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use testkit::forgetfs::{Loss, Options};
use testkit::hosts::{HostOptions, Hosts, SlowLink, address};
use testkit::process::wait_until;
use testkit::procfs;

const TIMEOUT: Duration = Duration::from_secs(20);
/// A packet that has not arrived within this time counts as dropped.
const DROP_TIMEOUT: Duration = Duration::from_millis(300);
const PORT: u16 = 7000;

fn test_dir(name: &str) -> PathBuf {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("hosts-{name}-{}", std::process::id()));
    let _ = fs::remove_dir_all(&dir);
    dir
}
fn hosts(dir: &Path, count: usize) -> Hosts {
    Hosts::new(dir, count, &HostOptions::default()).unwrap_or_else(|e| panic!("{e:#}"))
}
/// Runs a script on a host and returns its output.
fn run_script(h: &mut Hosts, host: usize, script: &str) -> String {
    h.host(host).run_ok(&["sh", "-c", script], TIMEOUT).unwrap().stdout.trim().to_string()
}
fn udp(h: &mut Hosts, host: usize) -> UdpSocket {
    let socket =
        h.host(host).namespaces().unwrap().run_in_network(|| Ok(UdpSocket::bind((address(host), PORT))?)).unwrap();
    socket.set_read_timeout(Some(DROP_TIMEOUT)).unwrap();
    socket
}
/// Sends a packet to `host` and returns whether it arrived.
fn is_delivered(from: &UdpSocket, to: &UdpSocket, host: usize) -> bool {
    from.send_to(b"x", (address(host), PORT)).unwrap();
    to.recv(&mut [0; 8]).is_ok()
}
/// Connects from the bridge to a listener on `host`. Returns the listener and the inner and outer ends of the
/// connection.
fn connect(h: &mut Hosts, host: usize) -> (TcpListener, TcpStream, TcpStream) {
    let space = h.host(host).namespaces().unwrap();
    let listener = space.run_in_network(|| Ok(TcpListener::bind((address(host), PORT))?)).unwrap();
    let to = (address(host), PORT).into();
    let outer = h.bridge().run_in_network(|| Ok(TcpStream::connect_timeout(&to, TIMEOUT)?)).unwrap();
    let inner = listener.accept().unwrap().0;
    outer.set_read_timeout(Some(DROP_TIMEOUT)).unwrap();
    (listener, inner, outer)
}

#[test]
fn hosts_have_private_names_files_processes_and_memory() {
    let dir = test_dir("own");
    let mut h = hosts(&dir, 2);
    assert_eq!(run_script(&mut h, 1, "uname -n; getent hosts host1 | cut -d' ' -f1"), "host1\n192.168.0.1");
    assert_eq!(
        run_script(&mut h, 2, "uname -n; cat /proc/sys/kernel/random/boot_id"),
        format!("host2\n{}", h.host(2).boot_id())
    );
    run_script(
        &mut h,
        1,
        "mkdir /mnt/point; mount -t tmpfs none /mnt/point; touch /mnt/point/x /dev/shm/x /etc/pstorage/x",
    );
    assert_eq!(run_script(&mut h, 1, "ls /mnt/point /dev/shm /etc/pstorage | grep -c x"), "3");
    assert_eq!(run_script(&mut h, 2, "ls /mnt /dev/shm /etc/pstorage"), "/dev/shm:\n\n/etc/pstorage:\n\n/mnt:");
    assert!(
        !Path::new("/etc/pstorage/x").exists() && !Path::new("/mnt/point").exists(),
        "the machine must not see the host's files"
    );
    let mut sleep = h.host(1).command("sleep").unwrap();
    sleep.arg("100");
    h.host(1).spawn("sleeper", sleep).unwrap();
    run_script(&mut h, 1, "until cat /proc/[0-9]*/comm | grep -q sleep; do :; done"); // Wait until `host-exec` has started the command.
    let sleepers = "tr '\\0' ' ' < /proc/1/cmdline | grep -c host-init; cat /proc/[0-9]*/comm | grep -c sleep || true";
    assert_eq!(run_script(&mut h, 1, sleepers), "1\n1");
    assert_eq!(run_script(&mut h, 2, sleepers), "1\n0");
    let other = hosts(&dir.with_extension("2"), 2);
    assert!(is_delivered(&udp(&mut h, 1), &udp(&mut h, 2), 2), "two sets of hosts must not interfere");
    drop(other);
    let e = h.host(1).run_ok(&["sh", "-c", "echo broken >&2; exit 3"], TIMEOUT).unwrap_err().to_string();
    assert!(e.contains("broken") && e.contains('3'), "{e}");
    drop(h);
    fs::remove_dir_all(&dir).unwrap();
    fs::remove_dir_all(dir.with_extension("2")).unwrap();
}

#[test]
fn cut_link_silently_drops_one_direction() {
    let dir = test_dir("cut");
    let mut h = hosts(&dir, 3);
    let [one, two, three] = [1, 2, 3].map(|n| udp(&mut h, n));
    assert!(is_delivered(&one, &two, 2) && is_delivered(&two, &one, 1));
    h.cut(1, 2).unwrap();
    h.cut(1, 2).unwrap();
    assert!(!is_delivered(&one, &two, 2), "the cut direction must drop packets");
    assert!(is_delivered(&two, &one, 1), "the opposite direction must work");
    assert!(is_delivered(&one, &three, 3) && is_delivered(&three, &two, 2), "other links must work");
    let connect = |h: &mut Hosts| {
        let to = (address(2), PORT).into();
        h.host(1)
            .namespaces()
            .unwrap()
            .run_in_network(|| Ok(TcpStream::connect_timeout(&to, DROP_TIMEOUT).unwrap_err().kind()))
            .unwrap()
    };
    assert_eq!(connect(&mut h), ErrorKind::TimedOut, "a cut link must cause no reset or error");
    h.heal(1, 2).unwrap();
    assert!(is_delivered(&one, &two, 2));
    assert_eq!(connect(&mut h), ErrorKind::ConnectionRefused, "no process listens on that port");
    h.isolate(2).unwrap();
    assert!(!is_delivered(&one, &two, 2) && !is_delivered(&two, &three, 3));
    h.reconnect(2).unwrap();
    assert!(is_delivered(&one, &two, 2) && is_delivered(&two, &three, 3));
    drop(h);
    fs::remove_dir_all(&dir).unwrap();
}

#[test]
fn killed_host_leaves_no_processes_and_can_restart() {
    let dir = test_dir("kill");
    let mut h = hosts(&dir, 2);
    run_script(&mut h, 1, "setsid sleep 1000 >/dev/null 2>&1 & touch /dev/shm/x /mnt/x /etc/pstorage/x");
    let all = h.host(1).namespaces().unwrap().processes();
    assert!(all.len() >= 2, "{all:?}");
    let space = fs::read_link(format!("/proc/{}/ns/net", h.host(1).namespaces().unwrap().init_pid())).unwrap();
    let (_, inner, mut outer) = connect(&mut h, 2);
    h.kill(1).unwrap();
    assert!(all.iter().all(|p| !procfs::is_running(*p)), "{all:?}");
    let uses = |p: &Pid| fs::read_link(format!("/proc/{p}/ns/net")).is_ok_and(|n| n == space);
    assert!(!procfs::all().iter().any(uses), "a process still uses the host's network namespace");
    assert!(h.host(1).run_ok(&["true"], TIMEOUT).unwrap_err().to_string().contains("down"));
    assert_eq!(outer.read(&mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock, "the other host must be unaffected");
    drop(inner);
    let boot = h.host(1).boot_id().to_string();
    h.start(1).unwrap();
    assert_eq!(
        run_script(&mut h, 1, "ls /dev/shm /mnt /etc/pstorage; cat /proc/sys/kernel/random/boot_id"),
        format!("/dev/shm:\n\n/etc/pstorage:\nx\n\n/mnt:\n{boot}")
    );
    assert!(is_delivered(&udp(&mut h, 2), &udp(&mut h, 1), 1));
    drop(h);
    fs::remove_dir_all(&dir).unwrap();
}

#[test]
fn killed_processes_close_their_connections_and_a_power_cut_does_not() {
    let dir = test_dir("power");
    let power_loss = Some(Options { loss: Loss::All, ..Options::default() });
    let mut h = Hosts::new(&dir, 2, &HostOptions { power_loss, ..HostOptions::default() }).unwrap();
    let listen =
        "$s = IO::Socket::INET->new(Listen => 1, LocalPort => 7001); print \"up\\n\"; $c = $s->accept; sleep 1000";
    for (host, power) in [(1, false), (2, true)] {
        let mut command = h.host(host).command("perl").unwrap();
        command.args(["-MIO::Socket::INET", "-e", &format!("$| = 1; {listen}")]);
        h.host(host).spawn("listener", command).unwrap().wait_for("up", 0, TIMEOUT).unwrap();
        let to = (address(host), 7001).into();
        let mut outer = h.bridge().run_in_network(|| Ok(TcpStream::connect_timeout(&to, TIMEOUT)?)).unwrap();
        outer.set_read_timeout(Some(DROP_TIMEOUT)).unwrap();
        let file = h.host(host).disk().join("file");
        run_script(
            &mut h,
            host,
            &format!("touch /dev/shm/x; echo kept > {0}; sync {0}; echo lost >> {0}", file.display()),
        );
        let boot = h.host(host).boot_id().to_string();
        if power {
            h.power_cut(host).unwrap()
        } else {
            h.kill(host).unwrap()
        }
        match outer.read(&mut [0]) {
            Ok(0) => assert!(!power, "a host without power closed a connection"),
            Err(e) if e.kind() == ErrorKind::ConnectionReset => {
                assert!(!power, "a host without power reset a connection")
            }
            Err(e) => assert!(power && e.kind() == ErrorKind::WouldBlock, "{e}"),
            Ok(_) => panic!("received data that was never sent"),
        }
        h.start(host).unwrap();
        let kept = if power { "kept" } else { "kept\nlost" };
        assert_eq!(run_script(&mut h, host, &format!("cat {}; ls /dev/shm", file.display())), kept);
        assert_eq!(h.host(host).boot_id() != boot, power);
    }
    drop(h);
    fs::remove_dir_all(&dir).unwrap();
}

#[test]
fn frozen_host_is_unresponsive_until_thawed() {
    let dir = test_dir("freeze");
    let mut h = hosts(&dir, 2);
    let counter = dir.join("counter");
    let mut command = h.host(1).command("sh").unwrap();
    command.arg("-c").arg(format!("while :; do echo x >> {}; sleep 0.01; done", counter.display()));
    h.host(1).spawn("counter", command).unwrap();
    let count = || fs::metadata(&counter).map_or(0, |m| m.len());
    wait_until("the counter to advance", TIMEOUT, || count() > 5).unwrap();
    let (_listener, mut inner, mut outer) = connect(&mut h, 1);
    h.freeze(1).unwrap();
    let before = count();
    outer.write_all(b"late").unwrap();
    let to = (address(1), PORT).into();
    let kind =
        h.bridge().run_in_network(|| Ok(TcpStream::connect_timeout(&to, DROP_TIMEOUT).unwrap_err().kind())).unwrap();
    assert_eq!(kind, ErrorKind::TimedOut);
    assert_eq!(count(), before, "a frozen host must not run");
    inner.set_read_timeout(Some(DROP_TIMEOUT)).unwrap();
    assert_eq!(
        inner.read(&mut [0; 8]).unwrap_err().kind(),
        ErrorKind::WouldBlock,
        "a frozen host must not receive data"
    );
    h.thaw(1).unwrap();
    wait_until("the counter to advance again", TIMEOUT, || count() > before + 4).unwrap();
    inner.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut output = [0; 4];
    inner.read_exact(&mut output).unwrap();
    assert_eq!(&output, b"late", "data sent during the freeze must arrive");
    drop(h);
    fs::remove_dir_all(&dir).unwrap();
}

#[test]
fn slow_link_delays_both_directions() {
    let dir = test_dir("slow");
    let mut h = hosts(&dir, 3);
    let (delay, bytes_per_s) = (Duration::from_millis(300), 4 << 20);
    h.add_slow_link(1, SlowLink { delay, bytes_per_s }).unwrap();
    for (from, to) in [(1, 2), (2, 1), (2, 3)] {
        let listener =
            h.host(to).namespaces().unwrap().run_in_network(|| Ok(TcpListener::bind((address(to), PORT))?)).unwrap();
        let at = (address(to), PORT).into();
        let mut there = h
            .host(from)
            .namespaces()
            .unwrap()
            .run_in_network(|| Ok(TcpStream::connect_timeout(&at, TIMEOUT)?))
            .unwrap();
        let (mut here, peer) = listener.accept().unwrap();
        let mut round_trip = || {
            let started = Instant::now();
            there.write_all(b"x").unwrap();
            here.read_exact(&mut [0]).unwrap();
            here.write_all(b"y").unwrap();
            there.read_exact(&mut [0]).unwrap();
            started.elapsed()
        };
        if (from, to) == (2, 3) {
            // A slow link delays every round trip, and a busy machine only some.
            assert!((0..20).any(|_| round_trip() < delay), "other hosts must not be slowed");
            continue;
        }
        let elapsed = round_trip();
        assert!(elapsed >= 2 * delay && elapsed < TIMEOUT, "{from} to {to}: {elapsed:?}");
        if to == 2 {
            assert_eq!(peer.ip(), address(1), "the proxy must preserve the source address");
        }
        let started = Instant::now();
        let writer = std::thread::spawn(move || there.write_all(&vec![7; 2 << 20]).map(|()| there));
        here.read_exact(&mut vec![0; 2 << 20]).unwrap();
        let elapsed = started.elapsed();
        assert!(elapsed >= Duration::from_millis(450), "2 MiB took {elapsed:?}");
        let there = writer.join().unwrap().unwrap();
        drop(there);
        assert_eq!(here.read(&mut [0]).unwrap(), 0, "the end of the stream must be forwarded");
    }
    drop(h);
    fs::remove_dir_all(&dir).unwrap();
}

#[test]
fn hosts_die_when_their_test_is_killed() {
    let tool = env!("CARGO_BIN_EXE_testkit");
    let script = format!("{tool} host-supervisor $$ lonely 0 & wait");
    let mut parent = Command::new("sh").args(["-c", &script]).stdout(Stdio::null()).spawn().unwrap();
    let pid = Pid::from_raw(parent.id().cast_signed());
    let below = |p: Pid| procfs::children(p).first().copied();
    wait_until("the host", TIMEOUT, || below(pid).and_then(below).is_some()).unwrap();
    let supervisor = below(pid).unwrap();
    let init = below(supervisor).unwrap();
    kill(pid, Signal::SIGKILL).unwrap();
    parent.wait().unwrap();
    wait_until("the host to exit", TIMEOUT, || !procfs::is_running(supervisor) && !procfs::is_running(init)).unwrap();
    let e = Command::new(tool).args(["host-supervisor", "1", "lonely", "0"]).output().unwrap();
    assert!(
        String::from_utf8_lossy(&e.stderr).contains("has exited"),
        "a supervisor must not start without its parent"
    );
}
