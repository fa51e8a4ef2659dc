//! Installs the programs that tests and benchmarks need.
//!
//! Each public function installs only what is missing, never prompts, and returns one message for each program that is
//! still missing afterwards.

use crate::arch::Arch;
use crate::step;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// A program or absolute file path to look for, the Debian package that provides it, and what it is needed for.
type Requirement<'a> = (&'a str, &'a str, &'a str);

const TESTS: &[Requirement] = &[
    ("cc", "build-essential", "linking"),
    ("fusermount3", "fuse3", "mounting file systems"),
    ("unshare", "util-linux", "test hosts in namespaces"),
    ("ip", "iproute2", "networks between test hosts"),
    ("nft", "nftables", "network partitions between test hosts"),
    ("/sbin/setcap", "libcap2-bin", "file capability tests"),
    ("setfacl", "acl", "tests of access control lists"),
    ("/sbin/mkfs.btrfs", "btrfs-progs", "testing a chunk server on btrfs"),
    ("iscsi-test-cu", "libiscsi-bin", "iSCSI conformance tests"),
    ("/sbin/mkfs.ext4", "e2fsprogs", "file systems on mapped devices"),
    ("/sbin/mkfs.xfs", "xfsprogs", "CSI tests"),
    ("perl", "perl-base", "scripts on test hosts"),
    ("perlcritic", "libperl-critic-perl", "checking the plug-in for Proxmox VE"),
    ("nbdcopy", "libnbd-bin", "NBD tests"),
    ("fio", "fio", "I/O load with verification"),
    ("qemu-io", "qemu-utils", "NBD tests"),
    ("xz", "xz-utils", "import tests"),
    ("zstd", "zstd", "import tests"),
    ("bzip2", "bzip2", "import tests"),
    ("zip", "zip", "import tests"),
    ("getfattr", "attr", "reading extended attributes"),
    (
        "/usr/lib/python3/dist-packages/cryptography/__init__.py",
        "python3-cryptography",
        "decrypting a volume independently",
    ),
    ("/usr/lib/python3/dist-packages/aiosmtpd/__init__.py", "python3-aiosmtpd", "notification tests"),
    ("curl", "curl", "HTTP tests"),
    ("openssl", "openssl", "certificates for NBD tests"),
    ("certtool", "gnutls-bin", "certificates for NBD tests"),
    ("/usr/lib/ocf/resource.d/heartbeat/IPaddr2", "resource-agents", "HA tests"),
    ("redis-server", "redis-server", "HA tests"),
    ("ganesha.nfsd", "nfs-ganesha", "share tests"),
    ("/usr/share/doc/nfs-ganesha-vfs/copyright", "nfs-ganesha-vfs", "share tests"),
    ("nfs-cp", "libnfs-utils", "share tests"),
    ("/usr/sbin/smbd", "samba", "share tests"),
    ("/usr/share/doc/samba-vfs-modules/copyright", "samba-vfs-modules", "share tests"),
    ("smbclient", "smbclient", "share tests"),
    ("/usr/share/doc/python3-samba/copyright", "python3-samba", "share tests"),
    ("faketime", "faketime", "wrong clocks on test hosts"),
    ("/lib/systemd/systemd", "systemd", "testing the order of the units"),
    ("jq", "jq", "reading JSON in scripts"),
    ("pkill", "procps", "signalling processes on test hosts"),
    ("restic", "restic", "checking backups independently"),
    ("qemu-system-x86_64", "qemu-system-x86", "migration tests"),
    ("/usr/share/doc/qemu-block-extra/copyright", "qemu-block-extra", "QEMU's iSCSI initiator"),
    ("chromium-headless-shell", "chromium-headless-shell", "dashboard tests"),
];
const END_TO_END: &[Requirement] = &[
    ("/usr/share/postgresql-common/supported-versions", "postgresql", "database tests"),
    ("psql", "postgresql-client", "database tests"),
    ("sqlite3", "sqlite3", "database tests"),
    ("qemu-img", "qemu-utils", "virtual machine tests"),
    ("libvirtd", "libvirt-daemon", "libvirt tests"),
    ("virsh", "libvirt-clients", "libvirt tests"),
    ("/usr/share/doc/busybox-static/copyright", "busybox-static", "guest images"),
    ("resize2fs", "e2fsprogs", "block device tests"),
    ("git", "git", "repository workloads"),
    ("rsync", "rsync", "synchronising directory trees"),
    ("named", "bind9", "DNS discovery tests"),
    ("host", "bind9-host", "DNS discovery tests"),
    ("avahi-daemon", "avahi-daemon", "multicast discovery tests"),
    ("avahi-browse", "avahi-utils", "multicast discovery tests"),
    ("/sbin/cryptsetup", "cryptsetup-bin", "tests of encrypted disks"),
    ("debootstrap", "debootstrap", "Debian package tests"),
    ("systemd-nspawn", "systemd-container", "Debian package tests"),
    ("lintian", "lintian", "Debian package tests"),
    ("rpm", "rpm", "RPM tests"),
    ("fence_apc_snmp", "fence-agents", "HA tests"),
    ("snmpd", "snmpd", "HA tests"),
    ("snmpset", "snmp", "HA tests"),
    ("mariadbd", "mariadb-server", "HA tests"),
    ("/usr/lib/galera/libgalera_smm.so", "galera-4", "HA tests"),
    ("corosync", "corosync", "comparing HA outages"),
    ("pacemakerd", "pacemaker", "comparing HA outages"),
    ("crm_mon", "pacemaker-cli-utils", "comparing HA outages"),
    ("dmsetup", "dmsetup", "xfstests and blktests"),
    ("gawk", "gawk", "xfstests and blktests"),
    ("bc", "bc", "xfstests and blktests"),
    ("fuser", "psmisc", "xfstests and blktests"),
    ("hexdump", "bsdextrautils", "xfstests and blktests"),
    ("tmux", "tmux", "terminal tests"),
    ("/usr/share/doc/python3-venv", "python3-venv", "REST API tests"),
    ("promtool", "prometheus", "alert tests"),
];
const KUBERNETES_NODES: &[Requirement] = &[
    ("containerd", "containerd", "Kubernetes nodes"),
    ("runc", "runc", "Kubernetes nodes"),
    ("/usr/lib/cni/bridge", "containernetworking-plugins", "the pod network"),
    ("ip", "iproute2", "the network between Kubernetes nodes"),
    ("iptables", "iptables", "kube-proxy"),
    ("conntrack", "conntrack", "kube-proxy"),
    ("/usr/share/doc/busybox-static/copyright", "busybox-static", "test images"),
    ("/usr/share/postgresql-common/supported-versions", "postgresql", "test images"),
    ("psql", "postgresql-client", "database tests"),
    ("openssl", "openssl", "the API server's certificate"),
    ("curl", "curl", "requests to the API server"),
    ("jq", "jq", "reading JSON in scripts"),
];
/// Packages of conda-forge.
const KUBERNETES: &[&str] = &["etcd", "kubernetes-server", "kubernetes-node", "kubernetes-client", "kubernetes-helm"];

/// The kernel parameter that enables FUSE over io_uring.
const FUSE_URING_PARAMETER: &str = "/sys/module/fuse/parameters/enable_uring";

/// Prepares the machine for `cargo xtask test`.
pub fn for_tests() -> Vec<String> {
    let mut problems = install_packages(TESTS);
    if !Path::new("/dev/fuse").exists() {
        problems
            .push("/dev/fuse is missing: load the `fuse` kernel module, or pass the device to the container".into());
    }
    // With this enabled, the tests cover both FUSE transports.
    if std::fs::write(FUSE_URING_PARAMETER, "Y").is_err() {
        println!("mounts will be tested without io_uring: {FUSE_URING_PARAMETER} is missing or not writable");
    }
    problems
}

/// Prepares the machine for the long end-to-end tests and the benchmarks.
pub fn for_end_to_end() -> Vec<String> {
    [for_tests(), install_packages(END_TO_END)].concat()
}

/// Prepares the machine for the dashboard's long tests.
pub fn for_dashboard() -> Vec<String> {
    [for_s3_servers(), install_packages(&[("npm", "npm", "fetching the accessibility checker")])].concat()
}

/// Installs the tools that build the Debian packages, and with `has_rpm` also the RPM.
pub fn for_packages(has_rpm: bool) -> Vec<String> {
    let purpose = "building packages";
    let rpm = has_rpm.then_some(("rpmbuild", "rpm", purpose));
    let all = [("strip", "binutils", purpose), ("dpkg-shlibdeps", "dpkg-dev", purpose), ("git", "git", purpose)];
    install_packages(&Vec::from_iter(all.into_iter().chain(rpm)))
}

/// Installs the tools that upload a release.
pub fn for_publishing() -> Vec<String> {
    install_packages(&[("skopeo", "skopeo", "uploading the image"), ("gh", "gh", "creating the release")])
}

/// Installs the tools that strip and run the programs of another architecture.
pub fn for_foreign_programs(arch: Arch) -> Vec<String> {
    if arch.is_host() {
        return Vec::new();
    }
    let (triplet, purpose) = (arch.triplet(), &format!("programs for {}", arch.debian()));
    install_packages(&[
        (&format!("{triplet}-gcc"), &format!("gcc-{}", triplet.replace('_', "-")), purpose),
        (&format!("/usr/{triplet}/include/stdio.h"), &format!("libc6-dev-{}-cross", arch.debian()), purpose),
        (&format!("qemu-{}", arch.machine()), "qemu-user", purpose),
    ])
}

/// Returns a Rust compiler that has the standard library for another architecture. Unless the default one has it, the oldest
/// supported release comes from conda-forge into the directory of the cross build.
pub fn for_cross_build(arch: Arch) -> Result<PathBuf, String> {
    let (target, dir) = (arch.rust_target(), arch.dir(&crate::root()).join("rust"));
    let has_target = |rustc: &PathBuf| {
        let output = Command::new(rustc).args(["--print", "target-libdir", "--target", &target]).output();
        output.is_ok_and(|output| Path::new(String::from_utf8_lossy(&output.stdout).trim()).is_dir())
    };
    let find = || ["rustc".into(), dir.join("bin/rustc")].into_iter().find(has_target);
    if let Some(problem) = for_foreign_programs(arch).pop() {
        return Err(problem);
    } else if find().is_none() {
        let libraries = Arch::ALL.map(|arch| format!("rust-std-{}", arch.rust_target()));
        let [rust, a, b] =
            ["rust", &libraries[0], &libraries[1]].map(|name| format!("{name}={}", env!("CARGO_PKG_RUST_VERSION")));
        // The dependencies are conda's own C compiler and library.
        install_from_conda_forge(&dir, &["--no-deps", &rust, &a, &b]);
    }
    find().ok_or(format!(
        "Rust has no standard library for {target}; run `rustup target add {target}`, or install micromamba"
    ))
}

/// Prepares the machine for `cargo xtask arm64`.
pub fn for_arm64_tests() -> Vec<String> {
    let purpose = "the arm64 tests";
    install_packages(&[
        ("qemu-system-aarch64", "qemu-system-arm", purpose),
        ("unshare", "util-linux", purpose),
        ("ip", "iproute2", purpose),
        ("mkfs.ext4", "e2fsprogs", purpose),
        ("modinfo", "kmod", purpose),
        ("cpio", "cpio", purpose),
        ("xz", "xz-utils", purpose),
        ("jq", "jq", purpose),
        ("rpm", "rpm", purpose),
    ])
}

/// Installs an API server, kubectl and Helm from conda-forge into `target/kubernetes`. Debian does not package them.
pub fn for_kubernetes() -> Vec<String> {
    let dir = crate::root().join("target/kubernetes");
    let is_missing = || {
        ["etcd", "kube-apiserver", "kubectl", "helm"]
            .iter()
            .any(|name| !is_installed(name) && !dir.join("bin").join(name).exists())
    };
    if is_missing() {
        install_from_conda_forge(&dir, KUBERNETES);
    }
    Vec::from_iter(
        is_missing()
            .then(|| "the CSI tests need etcd, kube-apiserver, kubectl and helm; install them, or micromamba".into()),
    )
}

/// Installs what `tests/kubernetes/cluster.sh` needs. That script takes all of Kubernetes' programs from one directory.
pub fn for_kubernetes_nodes() -> Vec<String> {
    let mut problems = install_packages(KUBERNETES_NODES);
    let dir = crate::root().join("target/kubernetes");
    let is_missing = || std::env::var_os("PSTORAGE_KUBERNETES_BIN").is_none() && !dir.join("bin/kubelet").exists();
    if is_missing() {
        install_from_conda_forge(&dir, KUBERNETES);
    }
    let message = "target/kubernetes/bin has no kubelet; install micromamba, or set PSTORAGE_KUBERNETES_BIN";
    problems.extend(is_missing().then(|| message.into()));
    [problems, for_s3_servers()].concat()
}

/// Installs MinIO and SeaweedFS from conda-forge into `target/s3-servers`, with a restic that is newer than Debian's.
pub fn for_s3_servers() -> Vec<String> {
    let dir = crate::root().join("target/s3-servers");
    let is_missing = || ["minio", "weed", "restic"].iter().any(|name| !dir.join("bin").join(name).exists());
    if is_missing() {
        install_from_conda_forge(&dir, &["minio-server", "seaweedfs", "restic"]);
    }
    let mut problems = for_tests();
    problems.extend(
        is_missing()
            .then(|| "the S3 tests need minio, weed and restic in target/s3-servers/bin; install micromamba".into()),
    );
    problems
}

/// Returns mdBook. Unless it is installed, it comes from conda-forge into `target/mdbook`, or else from Debian, which has it
/// since release 13. It is never compiled, because that takes minutes.
pub fn for_book() -> Result<PathBuf, String> {
    let dir = crate::root().join("target/mdbook");
    let private = dir.join("bin/mdbook");
    if !is_installed("mdbook") && !private.exists() {
        install_from_conda_forge(&dir, &["mdbook"]);
    }
    if private.exists() {
        return Ok(private);
    }
    match install_packages(&[("mdbook", "mdbook", "building the book")]).pop() {
        None => Ok("mdbook".into()),
        Some(problem) => Err(format!("{problem}, or install micromamba, which fetches it")),
    }
}

fn install_from_conda_forge(dir: &Path, packages: &[&str]) {
    _ = Command::new("micromamba").args(["create", "-yq", "-c", "conda-forge", "-p"]).arg(dir).args(packages).status();
}

/// Returns cargo-deny, which Debian does not package. It comes from conda-forge into `target/cargo-deny`, or else is compiled.
pub fn for_deny() -> Result<PathBuf, String> {
    let dir = crate::root().join("target/cargo-deny");
    let private = dir.join("bin/cargo-deny");
    if !is_installed("cargo-deny") && !private.exists() {
        install_from_conda_forge(&dir, &["cargo-deny"]);
    }
    if private.exists() {
        return Ok(private);
    }
    install_crate("cargo-deny", "cargo-deny", "checking the dependencies").map_or(Ok("cargo-deny".into()), Err)
}

/// Installs Pacemaker's command-line tools, without its daemons.
pub fn for_ha_check() -> Vec<String> {
    install_packages(&[("/usr/sbin/crm_simulate", "pacemaker-cli-utils", "comparing HA plans")])
}

/// Installs valgrind and the runner that reads its output.
pub fn for_counts() -> Vec<String> {
    let purpose = "counting instructions";
    let mut problems = install_packages(&[("valgrind", "valgrind", purpose)]);
    problems.extend(install_crate("gungraun-runner", &format!("{UNOPTIMISED} gungraun-runner@0.20.2"), purpose));
    problems
}

/// Installs cargo-fuzz and the C++ compiler that builds libFuzzer.
pub fn for_fuzzing() -> Vec<String> {
    let mut problems = install_packages(&[("c++", "build-essential", "building libFuzzer")]);
    problems.extend(install_crate("cargo-fuzz", &format!("{UNOPTIMISED} cargo-fuzz@0.13.2"), "fuzzing"));
    problems
}

/// Options of `cargo install` for tools that do so little work that optimising them would not pay off.
const UNOPTIMISED: &str = "--debug --config=profile.dev.debug=false";

/// Runs `cargo install` unless `program` is present. Returns a message if that fails.
fn install_crate(program: &str, args: &str, purpose: &str) -> Option<String> {
    if is_installed(program) {
        return None;
    }
    println!("installing {program}");
    let status = step::command(&step::cargo()).args(["install", "--quiet", "--locked"]).args(args.split(' ')).status();
    let message = || format!("{program} is required for {purpose}; run `cargo install --locked {args}`");
    (!status.is_ok_and(|s| s.success())).then(message)
}

fn install_packages(requirements: &[Requirement]) -> Vec<String> {
    let missing = || requirements.iter().filter(|(program, ..)| !is_installed(program));
    let packages: Vec<&str> = missing().map(|(_, package, _)| *package).collect();
    if !packages.is_empty() && is_installed("apt-get") {
        println!("installing {}", packages.join(" "));
        // A first failure usually means that the package index is out of date.
        if !run_apt("install", &packages) && run_apt("update", &[]) {
            run_apt("install", &packages);
        }
        // Installing one package can remove another that came from a newer release, as happens with QEMU.
        let removed: Vec<&str> = missing().map(|(_, package, _)| *package).filter(|p| !packages.contains(p)).collect();
        if !removed.is_empty() {
            run_apt("install", &removed);
        }
    }
    missing()
        .map(|(program, package, purpose)| {
            format!("{program} is required for {purpose}; install the package {package}")
        })
        .collect()
}

fn is_installed(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let system_dirs = ["/usr/sbin", "/sbin"].map(PathBuf::from);
    std::env::split_paths(&path).chain(system_dirs).any(|dir| dir.join(program).exists())
}

/// Runs apt-get, through sudo if necessary, and returns whether it succeeded.
fn run_apt(subcommand: &str, packages: &[&str]) -> bool {
    let is_root = Command::new("id").arg("-u").output().is_ok_and(|o| o.stdout == b"0\n");
    let mut command = if is_root { Command::new("apt-get") } else { Command::new("sudo") };
    if !is_root {
        command.args(["-n", "apt-get"]);
    }
    command.args(["--yes", "--quiet", subcommand]).args(packages).stdin(Stdio::null());
    command.env("DEBIAN_FRONTEND", "noninteractive");
    command.status().is_ok_and(|s| s.success())
}
