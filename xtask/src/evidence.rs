//! Measurements that take long: a table of commands, run unattended, each recorded with commit and figure.

use crate::ledger::{self, Record};
use crate::setup;
use crate::step::{Outcome, Report, Step, cargo, execute};
use std::path::Path;
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

/// How the figure is found in what the command says.
#[derive(Debug, Clone, Copy)]
enum Figure {
    /// Its last line that says something.
    LastLine,
    /// What follows this text on the last line that begins with it.
    After(&'static str),
    /// The same of all lines that contain it.
    Each(&'static str),
}

/// A measurement. It holds when the command ends well within its minutes and says its figure.
struct Line {
    id: &'static str,
    what: &'static str,
    /// Arguments of cargo.
    cargo: &'static [&'static str],
    figure: Figure,
    minutes: f64,
}

/// Tables by name. The limits that a line promises are kept by its command: it fails when they are missed.
const TABLES: &[(&str, &[Line])] = &[
    ("bytes", BYTES),
    ("mount", MOUNT),
    ("survive", SURVIVE),
    ("hosts", HOSTS),
    ("seeds", SEEDS),
    ("members", MEMBERS),
    ("recovery", RECOVERY),
    ("discovery", DISCOVERY),
    ("trust", TRUST),
    ("manual", MANUAL),
    ("speed", SPEED),
];

const SPEED: &[Line] = &[
    Line {
        id: "table",
        what: "every row at least as fast as its rivals, a third of their CPU, near the limits of disk and transport, within 30 minutes",
        cargo: &["xtask", "bench"],
        figure: Figure::After("compare:"),
        minutes: 30.0,
    },
    Line {
        id: "counts",
        what: "instructions of 1,000 walks of each path: at most 3 % more than are written down",
        cargo: &["xtask", "counts"],
        figure: Figure::Each("counted:"),
        minutes: 10.0,
    },
    Line {
        id: "ring",
        what: "pjdfstest, fsx and fio with checksums, with FUSE over io_uring",
        cargo: &["xtask", "e2e", "posix", "--only", "pjdfstest,fsx,fio"],
        figure: Figure::After("posix: by io_uring;"),
        minutes: 90.0,
    },
    Line {
        id: "classic",
        what: "the same with the classic queue",
        cargo: &["xtask", "e2e", "posix", "--only", "pjdfstest,fsx,fio", "--options", "queue=device"],
        figure: Figure::After("posix: by the classic queue;"),
        minutes: 90.0,
    },
    Line {
        id: "idle",
        what: "three metadata servers, three chunk servers and a mount after load: at most 2 % of a processor and 300 MiB",
        cargo: &["xtask", "bench", "idle-usage"],
        figure: Figure::After("idle-usage:"),
        minutes: 15.0,
    },
];

/// What surrounds the program on a host, as the manual says it.
const MANUAL: &[Line] = &[
    Line {
        id: "lines",
        what: "every command line that the overview and the discovery page print, in order, on three hosts with the package installed; by DNS, \
               multicast, bootstrap list and -b",
        cargo: &["run", "--release", "-p", "e2e", "--", "manual-examples"],
        figure: Figure::After("manual-examples:"),
        minutes: 30.0,
    },
    Line {
        id: "guests",
        what: "QEMU boots from raw and qcow2 on the mount and is live-migrated under fio, I/O pause at most 1 s, nothing copied; a \
               container moves; a loop device with ext4 grows and outlives a chunk server and the leader",
        cargo: &["run", "--release", "-p", "e2e", "--", "virtualization"],
        figure: Figure::After("virtualization:"),
        minutes: 30.0,
    },
    Line {
        id: "ssd",
        what: "journals on a fast device, and the second pass over 2 GiB with a read cache: each at least 5 times as fast; a damaged \
               cache serves no wrong byte, a lost journal device loses no acknowledged write",
        cargo: &["run", "--release", "-p", "e2e", "--", "ssd"],
        figure: Figure::After("ssd:"),
        minutes: 30.0,
    },
    Line {
        id: "commands",
        what: "the effect of commands: stat within 10 % of fio, set-config in every process, a report without secrets, revoke, services, \
               hosts and servers that come and go",
        cargo: &["run", "--release", "-p", "e2e", "--", "admin-commands"],
        figure: Figure::After("admin-commands:"),
        minutes: 20.0,
    },
    Line {
        id: "events",
        what: "each kind of trouble is provoked and told in one order on all hosts and in syslog, also after the leader's death and a restart",
        cargo: &["run", "--release", "-p", "e2e", "--", "event-log"],
        figure: Figure::After("event-log:"),
        minutes: 20.0,
    },
    Line {
        id: "hwflush",
        what: "pstorage-hwflush-check across power cuts clears an honest disk and convicts one that drops flushes",
        cargo: &["run", "--release", "-p", "e2e", "--", "hwflush-check"],
        figure: Figure::After("hwflush-check:"),
        minutes: 15.0,
    },
    Line {
        id: "tour",
        what: "mistakes of a new user are answered with the next step; stat and top fit into 80 by 24",
        cargo: &["run", "--release", "-p", "e2e", "--", "first-use"],
        figure: Figure::After("first-use:"),
        minutes: 15.0,
    },
    Line {
        id: "manners",
        what: "every command shows an example and has a page, every page that is named exists, exit codes are those of the manual",
        cargo: &["test", "--release", "-p", "pstorage", "--test", "manners"],
        figure: Figure::After("test result:"),
        minutes: 30.0,
    },
    Line {
        id: "package",
        what: "the Debian package in clean systems without systemd and with it: services, fstab, upgrade under an open file, power off \
               and on, removal refused while in use, purge; lintian without errors",
        cargo: &["run", "--release", "-p", "e2e", "--", "debian-package"],
        figure: Figure::After("debian-package:"),
        minutes: 60.0,
    },
    Line {
        id: "seeing",
        what: "a chunk server and the leader die and come back: each told once, the same from every metadata server, after a change of the \
               leader and after a restart of all",
        cargo: &["run", "--release", "-p", "e2e", "--", "event-durability"],
        figure: Figure::After("event-durability:"),
        minutes: 15.0,
    },
];

const HOSTS: &[Line] = &[
    Line {
        id: "shared",
        what: "three hosts, one file system: what a call on one has changed is seen by the next call on another, 1,000 times each; names and 100,000 appended records of all at once, each exactly once",
        cargo: &["run", "--release", "-p", "e2e", "--", "shared-access"],
        figure: Figure::After("shared-access:"),
        minutes: 60.0,
    },
    Line {
        id: "sharers",
        what: "the same three hosts without kernel pages: cells and appended records of all at once go through one client beside a server",
        cargo: &[
            "run",
            "--release",
            "-p",
            "e2e",
            "--",
            "shared-access",
            "--options",
            "cache=none",
            "--only",
            "cells",
            "--only",
            "records",
        ],
        figure: Figure::After("shared-access:"),
        minutes: 30.0,
    },
    Line {
        id: "apart",
        what: "a host that holds and has locked 1,000 files is killed, frozen, cut off: others go on in time, it writes nothing, is told once, and is back without a mount",
        cargo: &["run", "--release", "-p", "e2e", "--", "client-partition"],
        figure: Figure::After("client-partition:"),
        minutes: 30.0,
    },
    Line {
        id: "registers",
        what: "processes on three hosts write and read shared blocks, two thirds by O_DIRECT, for 10 minutes while hosts, chunk servers and leaders are killed, frozen and cut off: linearizable, every fsynced stamp present",
        cargo: &["run", "--release", "-p", "e2e", "--", "linearizability"],
        figure: Figure::After("linearizability:"),
        minutes: 30.0,
    },
];

const MOUNT: &[Line] = &[
    Line {
        id: "mounted",
        what: "`dev --mount` is ready within 5 s; /usr/share copied, kept in step, cloned into, built in, packed; after restart and kill -9",
        cargo: &["run", "--release", "-p", "e2e", "--", "mount-workloads"],
        figure: Figure::After("mount-workloads:"),
        minutes: 90.0,
    },
    Line {
        id: "usr",
        what: "all of /usr copied into a mount: owners, modes, times, extended attributes and hard links are equal",
        cargo: &["run", "--release", "-p", "e2e", "--", "mount-workloads", "--only", "/usr"],
        figure: Figure::After("mount-workloads:"),
        minutes: 120.0,
    },
    Line {
        id: "pjdfstest",
        what: "98 % of the cases of pjdfstest that pass on the local disk pass on a mount; the misses are those listed",
        cargo: &["run", "--release", "-p", "e2e", "--", "posix", "--only", "pjdfstest"],
        figure: Figure::After("posix:"),
        minutes: 30.0,
    },
    Line {
        id: "fsx",
        what: "fsx, 200,000 operations each: cached, with mmap, uncached, without a difference",
        cargo: &["run", "--release", "-p", "e2e", "--", "posix", "--only", "fsx"],
        figure: Figure::After("posix:"),
        minutes: 90.0,
    },
    Line {
        id: "direct",
        what: "200,000 operations with O_DIRECT without a difference",
        cargo: &["run", "--release", "-p", "e2e", "--", "posix", "--only", "direct"],
        figure: Figure::After("posix:"),
        minutes: 30.0,
    },
    Line {
        id: "fio",
        what: "5 minutes of random writes and reads of 4 KiB to 1 MiB with checksums, clean",
        cargo: &["run", "--release", "-p", "e2e", "--", "posix", "--only", "fio"],
        figure: Figure::After("posix:"),
        minutes: 15.0,
    },
    Line {
        id: "small",
        what: "many small files beside the local disk, in turns; df says the free space for all copies",
        cargo: &["run", "--release", "-p", "bench", "--", "small-files"],
        figure: Figure::After("small-files:"),
        minutes: 30.0,
    },
    Line {
        id: "memory",
        what: "servers, mount and a writer of mapped files in 512 MiB: nobody stuck, nobody killed",
        cargo: &["run", "--release", "-p", "e2e", "--", "memory-limits", "--only", "pressure"],
        figure: Figure::After("memory-limits:"),
        minutes: 30.0,
    },
    Line {
        id: "folder",
        what: "a folder of 100,000 entries: listed with stat within 2 s, `ls -l` within 1.3 times a plain loop, removed",
        cargo: &["run", "--release", "-p", "e2e", "--", "memory-limits", "--only", "folder"],
        figure: Figure::After("memory-limits:"),
        minutes: 30.0,
    },
    Line {
        id: "pgbench",
        what: "PostgreSQL on a mount: no error while a chunk server and the leader are killed under load; speed beside the local disk",
        cargo: &["run", "--release", "-p", "e2e", "--", "databases", "--only", "pgbench"],
        figure: Figure::After("databases:"),
        minutes: 30.0,
    },
    Line {
        id: "postgres",
        what: "all power cut at once 10 times: PostgreSQL has every commit it acknowledged, pg_amcheck finds nothing",
        cargo: &["run", "--release", "-p", "e2e", "--", "databases", "--only", "postgres"],
        figure: Figure::After("databases:"),
        minutes: 60.0,
    },
    Line {
        id: "sqlite",
        what: "all power cut at once 30 times: SQLite has every commit it acknowledged, integrity_check finds nothing",
        cargo: &["run", "--release", "-p", "e2e", "--", "databases", "--only", "sqlite"],
        figure: Figure::After("databases:"),
        minutes: 60.0,
    },
];

macro_rules! thousands {
    ($($first:literal)+) => {
        &[$(Line {
            id: concat!("from-", $first),
            what: "1000 seeds of the simulator without a violation; all settle; operations flow again within 5 s where enough clean copies are left",
            cargo: &["run", "--release", "-p", "sim", "--all-features", "--", "seeds", "--first", $first, "--count", "1000"],
            figure: Figure::LastLine,
            minutes: 120.0,
        }),+]
    };
}
/// 10,000 seeds, in parts: they take an hour, and a run that is broken off goes on.
const SEEDS: &[Line] = thousands!("1" "1001" "2001" "3001" "4001" "5001" "6001" "7001" "8001" "9001");

const SURVIVE: &[Line] = &[
    Line {
        id: "damage",
        what: "1000 seeds with disks that change what they hold, and lose and misplace writes: nothing wrong is served, all is mended",
        cargo: &["run", "--release", "-p", "sim", "--all-features", "--", "seeds", "--damage", "--count", "1000"],
        figure: Figure::LastLine,
        minutes: 120.0,
    },
    Line {
        id: "clocks",
        what: "1000 seeds with clock rates off by up to 10 %: reads may be stale, no write is lost or torn",
        cargo: &["run", "--release", "-p", "sim", "--all-features", "--", "seeds", "--clocks", "10", "--count", "1000"],
        figure: Figure::LastLine,
        minutes: 120.0,
    },
    Line {
        id: "cases",
        what: "the known dangers of the replication protocol, played one by one",
        cargo: &["run", "--release", "-p", "sim", "--all-features", "--", "scenarios"],
        figure: Figure::LastLine,
        minutes: 30.0,
    },
    Line {
        id: "mutants",
        what: "each rule of the protocol and each order of the stores switched off is noticed",
        cargo: &[
            "run",
            "--release",
            "-p",
            "sim",
            "--all-features",
            "--",
            "mutants",
            "--limit",
            "2000",
            "--images",
            "50000",
        ],
        figure: Figure::LastLine,
        minutes: 480.0,
    },
    Line {
        id: "images",
        what: "50,000 crash images each of chunk store and log recover to what was promised",
        cargo: &["run", "--release", "-p", "sim", "--all-features", "--", "images", "--count", "50000"],
        figure: Figure::LastLine,
        minutes: 120.0,
    },
    Line {
        id: "fuzz",
        what: "10 minutes for each decoder without a finding",
        cargo: &["xtask", "fuzz", "--minutes", "10", "--jobs", "2"],
        figure: Figure::After("fuzz:"),
        minutes: 180.0,
    },
    Line {
        id: "forget",
        what: "what each kind of durability promises, 30 times, on disks that forget at a power cut",
        cargo: &["run", "--release", "-p", "e2e", "--", "power-loss", "--rounds", "30"],
        figure: Figure::After("power-loss:"),
        minutes: 240.0,
    },
    Line {
        id: "rot",
        what: "bytes that change on a disk are found, repaired from another copy, and served to nobody",
        cargo: &["run", "--release", "-p", "e2e", "--", "bit-rot"],
        figure: Figure::After("bit-rot:"),
        minutes: 120.0,
    },
    Line {
        id: "scrub",
        what: "a usual look for damage costs clients at most 5 % of the 99th percentile, single blocks at depth 32, in turns with none",
        cargo: &["run", "--release", "-p", "bench", "--", "scrub-overhead"],
        figure: Figure::After("scrub-overhead:"),
        minutes: 30.0,
    },
    Line {
        id: "back",
        what: "servers and hosts that come back are members again in time",
        cargo: &["run", "--release", "-p", "e2e", "--", "server-rejoin"],
        figure: Figure::After("server-rejoin:"),
        minutes: 120.0,
    },
    Line {
        id: "resume",
        what: "puts and gets that are killed, interrupted or cut off go on; at most 1.15 times the bytes are moved",
        cargo: &["run", "--release", "-p", "e2e", "--", "transfer-resume"],
        figure: Figure::After("transfer-resume:"),
        minutes: 60.0,
    },
    Line {
        id: "bench",
        what: "throughput and latency on this machine",
        cargo: &["run", "--release", "-p", "bench", "--", "throughput"],
        figure: Figure::After("throughput:"),
        minutes: 120.0,
    },
    Line {
        id: "idle",
        what: "what a cluster that nobody uses costs",
        cargo: &["run", "--release", "-p", "bench", "--", "idle-usage"],
        figure: Figure::After("idle-usage:"),
        minutes: 60.0,
    },
];

/// Members come and go.
const MEMBERS: &[Line] = &[
    Line {
        id: "layouts",
        what: "2,000 files and a busy image get other copies, domains and tiers, two servers leave: bytes moved, forecasts, p99",
        cargo: &["run", "--release", "-p", "e2e", "--", "rebuild", "--only", "layouts"],
        figure: Figure::After("rebuild:"),
        minutes: 60.0,
    },
    Line {
        id: "placement",
        what: "random topologies: copies apart, fill within 5 %, at most 1.1 times the least moves; time of a choice among 10,000 servers",
        cargo: &["test", "--release", "-p", "placement", "--lib", "--", "--nocapture"],
        figure: Figure::Each("placement:"),
        minutes: 30.0,
    },
    Line {
        id: "metadata",
        what: "one, three, five and three metadata servers under load, two of five killed and replaced ten times: no error, names \
               wait at most 2 s for each change",
        cargo: &["run", "--release", "-p", "e2e", "--", "mds-membership", "--rounds", "10"],
        figure: Figure::After("mds-membership:"),
        minutes: 60.0,
    },
    Line {
        id: "drains",
        what: "chunk servers come, leave, stay after all and leave two at once under load: no error, seen within 10 s, at most 1.1 \
               times what has to move is moved",
        cargo: &["run", "--release", "-p", "e2e", "--", "drain"],
        figure: Figure::After("drain:"),
        minutes: 30.0,
    },
];

/// Servers, hosts and disks are lost, sick or full.
const RECOVERY: &[Line] = &[
    Line {
        id: "away",
        what: "a chunk server away for 60 s under 5,000 writes a second: at most 1.2 times the dirty regions move, within 30 s, p99 at most twice",
        cargo: &["run", "--release", "-p", "e2e", "--", "rebuild", "--only", "away"],
        figure: Figure::After("rebuild:"),
        minutes: 30.0,
    },
    Line {
        id: "rebuild",
        what: "a chunk server with 5 GiB lost for good: 70 % of what the disk gives when idle, p99 at most twice when busy",
        cargo: &["run", "--release", "-p", "e2e", "--", "rebuild", "--only", "lost"],
        figure: Figure::After("rebuild:"),
        minutes: 30.0,
    },
    Line {
        id: "lost",
        what: "two of three chunk servers lost in turn: reads go on, writes wait and go on when one returns; then a host of three dies with \
               its disks and an empty one takes its place: no error, every byte there",
        cargo: &["run", "--release", "-p", "e2e", "--", "host-loss"],
        figure: Figure::After("host-loss:"),
        minutes: 30.0,
    },
    Line {
        id: "storm",
        what: "six chunk servers on three hosts restarted one after the other and all at once, a host without power, under writes that need \
               two copies: gaps, and what is copied again; a flush that takes 3 s drops at most 1 % of a server's copies",
        cargo: &["run", "--release", "-p", "e2e", "--", "restart-storm", "--rounds", "50"],
        figure: Figure::After("restart-storm:"),
        minutes: 120.0,
    },
    Line {
        id: "full",
        what: "three chunk servers filled to the brim: told within 1 s, removal works, the same writer goes on when there is room or a server \
               more; three copies wanted of two servers: told within 1 s",
        cargo: &["run", "--release", "-p", "e2e", "--", "disk-full", "--size", "3072"],
        figure: Figure::After("disk-full:"),
        minutes: 30.0,
    },
    Line {
        id: "sick",
        what: "one disk of five takes 200 ms longer for everything: clients are relieved within 10 s; one read in a hundred fails on it: no \
               error, mended, an event",
        cargo: &["run", "--release", "-p", "e2e", "--", "failing-disk"],
        figure: Figure::After("failing-disk:"),
        minutes: 30.0,
    },
];

/// Hosts find clusters by their names.
const DISCOVERY: &[Line] = &[
    Line {
        id: "zone",
        what: "the manual's zone in BIND 9: both clusters, the TXT names and the transfer, as sets; each failure of a server says a \
               sentence; a signed transfer only with the key",
        cargo: &["run", "--release", "-p", "e2e", "--", "discovery", "--only", "zone"],
        figure: Figure::After("discovery:"),
        minutes: 15.0,
    },
    Line {
        id: "list",
        what: "the manual's bootstrap list and a line with all four separators; a bad entry is named by its line",
        cargo: &["run", "--release", "-p", "e2e", "--", "discovery", "--only", "list"],
        figure: Figure::After("discovery:"),
        minutes: 15.0,
    },
    Line {
        id: "multicast",
        what: "Avahi lists our clusters and we its, on two networks, IPv4 and IPv6; a server that stops says goodbye",
        cargo: &["run", "--release", "-p", "e2e", "--", "discovery", "--only", "multicast"],
        figure: Figure::After("discovery:"),
        minutes: 15.0,
    },
    Line {
        id: "leader",
        what: "a follower as the only address leads commands, chunk servers and mounts to the leader, by each way alone, before and after \
               a change; all come back without any way after every metadata server was replaced",
        cargo: &["run", "--release", "-p", "e2e", "--", "discovery", "--only", "leader"],
        figure: Figure::After("discovery:"),
        minutes: 30.0,
    },
    Line {
        id: "names",
        what: "clusters of one name, and of names that differ in case, are kept apart: hosts stay with theirs, a new one is shown both \
               and joins neither without -b",
        cargo: &["run", "--release", "-p", "e2e", "--", "discovery", "--only", "names"],
        figure: Figure::After("discovery:"),
        minutes: 15.0,
    },
    Line {
        id: "fuzz",
        what: "DNS answers, zone transfers, multicast packets and bootstrap lists, 10 minutes each without a failure",
        cargo: &["xtask", "fuzz", "--minutes", "10", "--jobs", "2", "dns", "axfr", "mdns", "bslist"],
        figure: Figure::After("fuzz:"),
        minutes: 60.0,
    },
    Line {
        id: "hostile",
        what: "servers that lie, keep silent, cut answers off or never end a transfer: told apart, passed over, within bounds of time \
               and memory",
        cargo: &["test", "--release", "-p", "discovery", "--test", "servers"],
        figure: Figure::After("test result:"),
        minutes: 30.0,
    },
];

/// Who gets into a cluster with a password, and what that costs.
const TRUST: &[Line] = &[
    Line {
        id: "refusals",
        what: "hosts without a key, wrong passwords, revoked, stolen, foreign and expired keys, replayed and old handshakes, clients as servers, \
               a downgrade, changed, dropped, repeated and swapped frames, 10,000 noisy and 1,000 half-open connections: refused, told, \
               without more memory",
        cargo: &["run", "--release", "-p", "e2e", "--", "security", "--only", "refusals"],
        figure: Figure::After("security:"),
        minutes: 30.0,
    },
    Line {
        id: "change",
        what: "certificates renewed and the password changed while three hosts write and compare: no error, all services start again, a host \
               that was away is told what brings it back; leaders that die in a change split nobody",
        cargo: &["run", "--release", "-p", "e2e", "--", "security", "--only", "change", "--only", "dies"],
        figure: Figure::After("security:"),
        minutes: 40.0,
    },
    Line {
        id: "cost",
        what: "processor time for messages without protection, sealed, and as records of TLS: sealing costs at most 3 us for 4 KiB, and a third \
               of the records for 1 MiB",
        cargo: &["run", "--release", "-p", "e2e", "--", "security", "--only", "cost"],
        figure: Figure::After("security:"),
        minutes: 30.0,
    },
    Line {
        id: "wire",
        what: "all packets between hosts: no password and no key, no name and no content of a file; a second service asks for nothing",
        cargo: &["run", "--release", "-p", "e2e", "--", "security", "--only", "wire"],
        figure: Figure::After("security:"),
        minutes: 20.0,
    },
    Line {
        id: "fuzz",
        what: "handshakes, Hellos, key files, certificates, enrolment and sealed frames, 10 minutes each without a failure",
        cargo: &[
            "xtask",
            "fuzz",
            "--minutes",
            "10",
            "--jobs",
            "2",
            "handshake",
            "frame",
            "key-file",
            "certificate",
            "enrolment",
            "sealed-frame",
        ],
        figure: Figure::After("fuzz:"),
        minutes: 60.0,
    },
    Line {
        id: "advisories",
        what: "no known weakness in any dependency",
        cargo: &["deny", "check", "advisories"],
        figure: Figure::LastLine,
        minutes: 20.0,
    },
    Line {
        id: "guess",
        what: "1,000 wrong passwords from one address slow that address and no other; the event log names it once",
        cargo: &["run", "--release", "-p", "e2e", "--", "security", "--only", "guess"],
        figure: Figure::After("security:"),
        minutes: 15.0,
    },
];

const BYTES: &[Line] = &[
    Line {
        id: "ready",
        what: "`dev` is ready in a fresh folder within 5 s, in an existing one within 3 s",
        cargo: &["run", "--release", "-p", "bench", "--", "startup-time"],
        figure: Figure::After("startup-time:"),
        minutes: 30.0,
    },
    Line {
        id: "share",
        what: "/usr/share put, got back and compared, no difference",
        cargo: &["run", "--release", "-p", "e2e", "--", "tree-copy"],
        figure: Figure::After("tree-copy:"),
        minutes: 120.0,
    },
    Line {
        id: "kills",
        what: "1 GiB written 20 times while servers are killed with kill -9: every answered byte is there",
        cargo: &["run", "--release", "-p", "e2e", "--", "server-kill"],
        figure: Figure::After("server-kill:"),
        minutes: 240.0,
    },
    Line {
        id: "forget",
        what: "what each kind of durability promises, on disks that forget at a power cut",
        cargo: &["run", "--release", "-p", "e2e", "--", "power-loss"],
        figure: Figure::After("power-loss:"),
        minutes: 240.0,
    },
    Line {
        id: "sim",
        what: "3000 seeds of the simulator without a violation",
        cargo: &["run", "--release", "-p", "sim", "--all-features", "--", "seeds", "--count", "3000"],
        figure: Figure::LastLine,
        minutes: 240.0,
    },
    Line {
        id: "mutants",
        what: "each rule of the protocol switched off is found by the simulator",
        cargo: &["run", "--release", "-p", "sim", "--all-features", "--", "mutants"],
        figure: Figure::LastLine,
        minutes: 480.0,
    },
    Line {
        id: "images",
        what: "5000 crash images of chunk store and log recover to what was promised",
        cargo: &["run", "--release", "-p", "sim", "--all-features", "--", "images", "--count", "5000"],
        figure: Figure::LastLine,
        minutes: 60.0,
    },
    Line {
        id: "bench",
        what: "throughput and latency on this machine",
        cargo: &["run", "--release", "-p", "bench", "--", "throughput"],
        figure: Figure::After("throughput:"),
        minutes: 120.0,
    },
];

/// Runs the table that the first argument names.
pub fn run(root: &Path, args: &[String]) -> Result<Report, String> {
    let mut args = args.iter();
    let names: Vec<&str> = TABLES.iter().map(|(n, _)| *n).collect();
    let name = args.next().ok_or_else(|| format!("evidence of what? one of: {}", names.join(", ")))?;
    let (_, table) = TABLES
        .iter()
        .find(|(n, _)| n == name)
        .ok_or_else(|| format!("no evidence is called `{name}`; one of: {}", names.join(", ")))?;
    let (mut again, mut only) = (false, None);
    while let Some(arg) = args.next() {
        match arg.as_str() {
            "--again" => again = true,
            "--only" => {
                let ids: Vec<&str> = table.iter().map(|l| l.id).collect();
                let id = args.next().filter(|id| ids.contains(&id.as_str()));
                only = Some(id.ok_or_else(|| format!("--only takes one of: {}", ids.join(", ")))?.as_str());
            }
            other => return Err(format!("unexpected argument `{other}`")),
        }
    }
    let commit = git(root, &["rev-parse", "HEAD"])?;
    // What is recorded while running must not make the next line unclean.
    let clean = git(
        root,
        &["status", "--porcelain", "--", ".", ":(exclude)docs/evidence", ":(exclude)docs/performance/figures.*"],
    )?
    .is_empty();
    if !clean {
        println!("the tree differs from {commit}: results are recorded but prove nothing");
    }
    let file = ledger::path(root, name);
    let mut report = Report::default();
    let denies = table.iter().any(|l| l.cargo[0] == "deny");
    report.check("setup", None, || setup::evidence(denies));
    for line in table.iter().filter(|l| only.is_none_or(|id| id == l.id)) {
        if !again && clean && ledger::proven(&file, line.id, &commit)? {
            println!("== {}: proven at {commit}", line.id);
            continue;
        }
        let mut failed = None;
        report.check(line.id, None, || match measure(root, line, &commit, clean) {
            Ok(record) => {
                failed = ledger::append(&file, &record).err();
                if record.pass { Vec::new() } else { vec![record.why] }
            }
            Err(e) => vec![e],
        });
        // Without a place to write to, hours of measuring would be for nothing.
        failed.map_or(Ok(()), Err)?;
    }
    Ok(report)
}

fn measure(root: &Path, line: &Line, commit: &str, clean: bool) -> Result<Record, String> {
    let load = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let load = load.split(' ').take(3).collect::<Vec<_>>().join(" ");
    let at = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_secs());
    println!("== {}: {}", line.id, line.what);
    let args = line.cargo.iter().map(|s| s.to_string()).collect();
    let step = Step { name: line.id.into(), program: cargo(), args, minutes: Some(line.minutes), env: Vec::new() };
    let o = execute(root, &step);
    let (figure, pass, why) = judge(&o, line.figure);
    Ok(Record {
        id: line.id.into(),
        what: line.what.into(),
        command: format!("cargo {}", line.cargo.join(" ")),
        commit: commit.into(),
        clean,
        figure,
        load,
        seconds: o.took.as_secs_f64(),
        pass,
        why,
        at,
    })
}

/// The figure, whether the line holds, and why not.
fn judge(o: &Outcome, how: Figure) -> (String, bool, String) {
    let mut said = o.lines.iter().rev().map(|l| l.trim());
    let all;
    let figure = match how {
        Figure::Each(text) => {
            all = said.rev().filter_map(|l| Some(l.split_once(text)?.1.trim())).collect::<Vec<_>>().join("; ");
            Some(all.as_str()).filter(|all| !all.is_empty())
        }
        Figure::LastLine => said.find(|l| !l.is_empty()),
        Figure::After(text) => said.find_map(|l| l.strip_prefix(text)).map(str::trim),
    };
    match (o.ok, figure) {
        (true, Some(f)) => (f.into(), true, String::new()),
        (true, None) => (String::new(), false, "said no figure".into()),
        (false, f) => (f.unwrap_or_default().into(), false, o.why.clone()),
    }
}

fn git(root: &Path, args: &[&str]) -> Result<String, String> {
    let out = Command::new("git").args(args).current_dir(root).output().map_err(|e| format!("git: {e}"))?;
    if !out.status.success() {
        return Err(format!("git {}: {}", args.join(" "), String::from_utf8_lossy(&out.stderr).trim()));
    }
    Ok(String::from_utf8_lossy(&out.stdout).trim().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn a_line_needs_its_figure() {
        let o = |ok: bool, lines: &[&str]| Outcome {
            ok,
            why: if ok { String::new() } else { "ended badly".into() },
            lines: lines.iter().map(|s| s.to_string()).collect(),
            took: Duration::ZERO,
        };
        let said = ["ready: 9 s", "ready: 2.1 s fresh", "bye", ""];
        assert_eq!(judge(&o(true, &said), Figure::LastLine), ("bye".into(), true, String::new()));
        assert_eq!(judge(&o(true, &said), Figure::After("ready:")), ("2.1 s fresh".into(), true, String::new()));
        assert_eq!(judge(&o(true, &said), Figure::After("share:")), (String::new(), false, "said no figure".into()));
        assert_eq!(judge(&o(false, &said), Figure::LastLine), ("bye".into(), false, "ended badly".into()));
    }

    #[test]
    fn ids_are_unique_and_arguments_checked() {
        for (name, table) in TABLES {
            let mut ids: Vec<_> = table.iter().map(|l| l.id).collect();
            ids.sort();
            ids.dedup();
            assert_eq!(ids.len(), table.len(), "{name}");
        }
        let run = |args: &[&str]| run(&crate::root(), &args.iter().map(|s| s.to_string()).collect::<Vec<_>>());
        assert!(run(&[]).unwrap_err().contains("bytes"));
        assert!(run(&["bits"]).unwrap_err().contains("bytes"));
        assert!(run(&["bytes", "--only", "x"]).unwrap_err().contains("kills"));
        assert!(run(&["bytes", "--onyl"]).unwrap_err().contains("--onyl"));
    }
}
