//! What tests and measurements need from the machine: installed where a package manager is at hand, named where not.

use std::path::Path;
use std::process::{Command, Stdio};

/// A program, the package that has it, and what for.
struct Need {
    program: &'static str,
    package: &'static str,
    why: &'static str,
}
const NEEDS: &[Need] = &[
    Need { program: "cc", package: "build-essential", why: "linking" },
    Need { program: "fusermount3", package: "fuse3", why: "mounting file systems" },
    Need { program: "unshare", package: "util-linux", why: "hosts of one's own" },
    Need { program: "ip", package: "iproute2", why: "networks of one's own" },
    Need { program: "nft", package: "nftables", why: "links between hosts that can be cut" },
    Need { program: "/sbin/setcap", package: "libcap2-bin", why: "file capabilities" },
    Need { program: "/sbin/mkfs.btrfs", package: "btrfs-progs", why: "a chunk server on btrfs" },
    Need { program: "perl", package: "perl-base", why: "hosts of one's own, in tests" },
];
/// What measurements need beyond it. A program that its package keeps off the path is named by its place.
const EVIDENCE: &[Need] = &[
    Need {
        program: "/usr/share/postgresql-common/supported-versions",
        package: "postgresql",
        why: "databases on a mount",
    },
    Need { program: "psql", package: "postgresql-client", why: "databases on a mount" },
    Need { program: "sqlite3", package: "sqlite3", why: "databases on a mount" },
    Need { program: "fio", package: "fio", why: "reading and writing with checksums" },
    Need { program: "qemu-system-x86_64", package: "qemu-system-x86", why: "virtual machines on a mount" },
    Need { program: "qemu-img", package: "qemu-utils", why: "virtual machines on a mount" },
    Need { program: "/usr/share/doc/busybox-static/copyright", package: "busybox-static", why: "small guests" },
    Need { program: "resize2fs", package: "e2fsprogs", why: "block devices on a mount" },
    Need { program: "git", package: "git", why: "repositories on a mount" },
    Need { program: "rsync", package: "rsync", why: "trees kept in step" },
    Need { program: "getfattr", package: "attr", why: "extended attributes of trees" },
    Need { program: "named", package: "bind9", why: "finding clusters by DNS" },
    Need { program: "host", package: "bind9-host", why: "finding clusters by DNS" },
    Need { program: "avahi-daemon", package: "avahi-daemon", why: "finding clusters by multicast" },
    Need { program: "debootstrap", package: "debootstrap", why: "clean systems for the package" },
    Need { program: "systemd-nspawn", package: "systemd-container", why: "clean systems for the package" },
    Need { program: "tmux", package: "tmux", why: "a terminal for the tour" },
    Need { program: "curl", package: "curl", why: "asking for metrics" },
    Need { program: "lintian", package: "lintian", why: "judging the package" },
    Need { program: "avahi-browse", package: "avahi-utils", why: "finding clusters by multicast" },
];

/// Lets mounts take their requests over io_uring.
const FUSE_RING: &str = "/sys/module/fuse/parameters/enable_uring";

/// What the tests need; see [`evidence`].
pub fn run() -> Vec<String> {
    let mut wrong = provide(NEEDS);
    if !Path::new("/dev/fuse").exists() {
        wrong.push("/dev/fuse is missing: load the kernel module `fuse`, or pass the device into the container".into());
    }
    // Both ways that requests of the kernel take are tested, where it has both and lets us say so.
    if std::fs::write(FUSE_RING, "Y").is_err() {
        println!("mounts are tested without io_uring: {FUSE_RING} is not there, or for root only");
    }
    wrong
}
/// What measurements need. Returns what is missing and could not be installed. Asks nothing and installs nothing that is
/// there. `deny`: cargo-deny too, which takes minutes to build.
pub fn evidence(deny: bool) -> Vec<String> {
    let mut wrong = run();
    wrong.extend(provide(EVIDENCE));
    // Looks dependencies up in the list of known weaknesses. The registry has it, Debian does not.
    if deny {
        wrong.extend(from_registry("cargo-deny", &["cargo-deny"], "known weaknesses"));
    }
    wrong
}
/// What counting instructions needs.
pub fn counts() -> Vec<String> {
    let why = "counting instructions";
    let mut wrong = provide(&[Need { program: "valgrind", package: "valgrind", why }]);
    // It only reads what valgrind writes: optimizing it would take longer than all its runs.
    wrong.extend(from_registry(
        "gungraun-runner",
        &["--debug", "--config=profile.dev.debug=false", "gungraun-runner@0.20.1"],
        why,
    ));
    wrong
}

/// `cargo install`, unless the program is there; what is wrong if that fails.
fn from_registry(program: &str, args: &[&str], why: &str) -> Option<String> {
    if on_path(program) {
        return None;
    }
    println!("installing {program}");
    let installed = Command::new("cargo").args(["install", "--quiet", "--locked"]).args(args).status();
    let wrong = || format!("{program} is missing, needed for {why}: `cargo install --locked {}`", args.join(" "));
    (!installed.is_ok_and(|s| s.success())).then(wrong)
}

fn provide(needs: &[Need]) -> Vec<String> {
    let mut wrong = Vec::new();
    let absent = |need: &&Need| !on_path(need.program);
    let packages: Vec<&str> = needs.iter().filter(absent).map(|n| n.package).collect();
    if !packages.is_empty() && on_path("apt-get") {
        println!("installing {}", packages.join(" "));
        // An old index is the usual reason for a first failure.
        if !apt(&["install"], &packages) && apt(&["update"], &[]) {
            apt(&["install"], &packages);
        }
        // One may have pushed out another that came from a newer release, as the parts of QEMU do.
        let displaced: Vec<&str> =
            needs.iter().filter(absent).map(|n| n.package).filter(|p| !packages.contains(p)).collect();
        if !displaced.is_empty() {
            apt(&["install"], &displaced);
        }
    }
    for need in needs.iter().filter(absent) {
        wrong.push(format!("{} is missing, needed for {}: install {}", need.program, need.why, need.package));
    }
    wrong
}

fn on_path(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let standard = ["/usr/sbin", "/sbin"].map(std::path::PathBuf::from);
    std::env::split_paths(&path).chain(standard).any(|dir| dir.join(program).is_file())
}

fn apt(verb: &[&str], packages: &[&str]) -> bool {
    let root = Command::new("id").arg("-u").output().is_ok_and(|o| o.stdout == b"0\n");
    let mut command = if root { Command::new("apt-get") } else { Command::new("sudo") };
    if !root {
        command.args(["-n", "apt-get"]);
    }
    command.args(["--yes", "--quiet"]).args(verb).args(packages).stdin(Stdio::null());
    command.env("DEBIAN_FRONTEND", "noninteractive");
    command.status().is_ok_and(|s| s.success())
}
