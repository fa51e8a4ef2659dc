//! The lists of soak tests and benchmarks. `cargo xtask release-check` runs the short forms of the soak tests in this order.
//!
//! An entry is [heavy](super::Demand) unless it says otherwise. Give a reason for each one that runs `alone`.

use super::definition::{Program, Soak, TestTarget, Tools};

const fn sim(name: &'static str, args: &'static str) -> Soak {
    Soak::new(name, Program::Binary("sim"), args).in_spare_time()
}

/// The first word of `args` is the subcommand.
const fn e2e(name: &'static str, args: &'static str) -> Soak {
    Soak::new(name, Program::Binary("e2e"), args)
}

const fn bench(name: &'static str, args: &'static str) -> Soak {
    Soak::new(name, Program::Binary("bench"), args).measures()
}

const fn ignored(name: &'static str, package: &'static str, test: &'static str, filter: &'static str) -> Soak {
    Soak::new(name, Program::Ignored(TestTarget { package, name: Some(test) }), filter)
}

const fn optimised(name: &'static str, package: &'static str, test: &'static str, filter: &'static str) -> Soak {
    Soak::new(name, Program::Optimised(TestTarget { package, name: Some(test) }), filter)
}

const fn library(package: &'static str) -> TestTarget {
    TestTarget { package, name: None }
}

pub const SOAKS: &[Soak] = &[
    // Upgrades and releases.
    Soak::new("dependencies", Program::Cargo, "xtask deny").in_spare_time(),
    ignored("recorded-interface", "e2e", "interface", "unrecorded::").light(),
    e2e("upgrade", "upgrade"),
    e2e("snapshot-upgrade", "snapshot-upgrade"),
    e2e("debian-package", "debian-package"),
    e2e("release-files", "release-files"),
    e2e("installed-cluster", "installed-cluster").short("installed-cluster --only namespaces").measures(),
    // Three systems and an emulated guest take both CPUs, and any restart of the guest fails the test.
    e2e("first-year", "first-year").short("first-year --only upgrade,dead-host").alone(),
    e2e("everything", "everything").short("everything --seconds 120 --only kill-process,power-cut,corrupt,blackout"),
    Soak::new("arm64", Program::CargoWithProduct, "xtask arm64").short("xtask arm64 --only crates,cluster"),
    // Faults.
    e2e("bit-rot", "bit-rot").short("bit-rot --size 64").light(),
    e2e("client-partition", "client-partition").light().measures(),
    e2e("disk-full", "disk-full --size 3072").short("disk-full").measures(),
    e2e("failing-disk", "failing-disk").short("failing-disk --size 64 --rounds 1").light().measures(),
    e2e("host-loss", "host-loss").short("host-loss --size 64").measures(),
    e2e("linearizability", "linearizability").short("linearizability --seconds 45").light(),
    e2e("network-paths", "network-paths").light().measures(),
    e2e("power-loss", "power-loss --rounds 30").short("power-loss --rounds 1"),
    e2e("power-loss-writeback", "power-loss --only mount --rounds 10 --options metadata=writeback")
        .short("power-loss --only mount --rounds 1 --options metadata=writeback"),
    e2e("rebuild", "rebuild").short("rebuild --only offline --size 1024").measures(),
    e2e("restart-storm", "restart-storm --rounds 50").short("restart-storm --rounds 2").light().measures(),
    e2e("server-kill", "server-kill").short("server-kill --rounds 6 --size 256").measures(),
    e2e("server-rejoin", "server-rejoin").short("server-rejoin --size 1024").measures(),
    // Nodes and services.
    e2e("node-failures", "node-failures").light().measures(),
    e2e("node-fencing", "node-fencing").short("node-fencing --rounds 3").light(),
    e2e("node-outages", "node-outages").short("node-outages --rounds 1").light(),
    e2e("node-witness", "node-witness").light(),
    e2e("ha-failover", "ha-failover --rounds 24").short("ha-failover").light(),
    e2e("ha-pvfs2", "ha-pvfs2 --rounds 20").short("ha-pvfs2 --rounds 1").light(),
    e2e("ha-vm", "ha-vm").light(),
    e2e("ha-databases", "ha-databases").light(),
    e2e("ha-disturbances", "ha-disturbances").short("ha-disturbances --rounds 5").light(),
    // It starves all other processes.
    e2e("ha-load", "ha-load").short("ha-load --seconds 20").alone(),
    e2e("ha-watchdog", "ha-watchdog").light(),
    ignored("ha-stop", "e2e", "nodes", "stops_at_once").light().measures(),
    // It cuts a link for 0.2 s less than the failover budget, and allows no failover.
    ignored("two-sites", "e2e", "servers", "sites::database").alone().measures(),
    ignored("space-breakdown", "e2e", "volumes", "holders::").alone().measures(),
    // The file system.
    e2e("databases", "databases").short("databases --rounds 2 --seconds 24"),
    ignored("directory-snapshots", "e2e", "mounts", "directory_snapshots::")
        .short("PSTORAGE_SEEDS=1..2 --skip a_million_files directory_snapshots::")
        .light()
        .measures(),
    ignored("killed-mount", "e2e", "mounts", "killed_mount::").short("killed_mount::the_guard_waits").light(),
    // It drops the kernel's caches.
    e2e("memory-limits", "memory-limits").short("memory-limits --rounds 1").alone().measures(),
    e2e("mount-workloads", "mount-workloads").short("mount-workloads --only /usr/share/perl").measures(),
    ignored("name-contention", "e2e", "mounts", "mount_faults::contention_for_one_name").light(),
    e2e("nfs-export", "nfs-export").short("nfs-export --size 200").light(),
    // A mount silently falls back to the classic FUSE queue if the kernel lacks io_uring support.
    e2e("posix", "posix").short("posix --rounds 5").prints("by io_uring"),
    e2e("posix-classic-queue", "posix --only pjdfstest,fsx,fio --options queue=device")
        .short("posix --only fsx --rounds 5 --options queue=device")
        .prints("by the classic queue"),
    e2e("posix-writeback", "posix --options metadata=writeback")
        .short("posix --only pjdfstest,fsx --rounds 5 --options metadata=writeback"),
    e2e("share-failover", "share-failover").light().measures(),
    ignored("share-hangs", "e2e", "nodes", "shares::a_server").light(),
    e2e("shared-access", "shared-access").short("shared-access --rounds 50").measures(),
    e2e("shared-access-writeback", "shared-access --options metadata=writeback")
        .short("shared-access --rounds 50 --options metadata=writeback")
        .measures(),
    e2e("shared-access-uncached", "shared-access --options cache=none --only cells,records")
        .short("shared-access --rounds 50 --options cache=none --only cells,records")
        .measures(),
    ignored("smbtorture", "e2e", "nodes", "shares::torture::").requires("PSTORAGE_SMBTORTURE"),
    e2e("transfer-resume", "transfer-resume").short("transfer-resume --rounds 3").light(),
    e2e("tree-copy", "tree-copy").short("tree-copy --only /usr/share/perl").light(),
    e2e("virtualization", "virtualization").measures(),
    e2e("xfstests", "xfstests").short("xfstests --only short").requires("PSTORAGE_XFSTESTS"),
    // Volumes.
    e2e("blktests", "blktests").short("blktests --only short").requires("PSTORAGE_BLKTESTS").light(),
    e2e("erasure-coding", "erasure-coding"),
    ignored("guest", "guest", "guest", ""),
    ignored("iscsi-files", "iscsi", "iscsi", "").installs(Tools::EndToEnd),
    e2e("large-disk", "large-disk").short("large-disk --size 2048"),
    e2e("multipath", "multipath").short("multipath --rounds 2 --seconds 1").measures(),
    e2e("native-snapshots", "native-snapshots --seconds 600").short("native-snapshots --seconds 20").light(),
    ignored("restore-seeds", "e2e", "volumes", "restore::").short("PSTORAGE_SEEDS=2..4 restore::").light(),
    e2e("snapshot-hosts", "snapshot-hosts").short("snapshot-hosts --seconds 30").light(),
    e2e("volume-examples", "volume-examples").light(),
    e2e("volume-exclusive", "volume-exclusive").short("volume-exclusive --only qemu").light(),
    e2e("volume-faults", "volume-faults --seconds 600").short("volume-faults --seconds 20").light(),
    e2e("volume-guest", "volume-guest").short("volume-guest --only vhost-user,multipath,full").light(),
    e2e("volume-power-loss", "volume-power-loss --rounds 3").short("volume-power-loss --rounds 1"),
    e2e("volume-snapshots", "volume-snapshots").short("volume-snapshots --seconds 30 --size 128 --rounds 5").light(),
    e2e("volume-stress", "volume-stress --seconds 1200").short("volume-stress --seconds 45").measures(),
    // Backups and mirrors.
    ignored("backup-restore", "e2e", "volumes", "backup_servers::")
        .short("backup_servers::backups_in_minio")
        .installs(Tools::S3Servers),
    optimised("backup-scale", "backup-repository", "backups", "--ignored scale::")
        .short("--ignored scale::sparse")
        .installs(Tools::EndToEnd)
        .in_spare_time(),
    ignored("backup-servers", "backup-repository", "backups", "servers::")
        .short("--skip expired_credential servers::")
        .installs(Tools::S3Servers),
    ignored("backup-restic", "backup-repository", "backups", "restic::matrix::")
        .short("restic::matrix::with_a_recent_restic")
        .installs(Tools::S3Servers),
    ignored("disaster-drills", "e2e", "volumes", "disaster_drills::").installs(Tools::S3Servers),
    ignored("directory-backups", "e2e", "volumes", "directory_backups::").light(),
    ignored("mirror-link", "e2e", "volumes", "mirror_link::").short("PSTORAGE_CUTS=2 mirror_link::").light().measures(),
    // Platforms.
    ignored("csi", "e2e", "volumes", "--skip iscsi csi::")
        .short("--skip iscsi --skip nbd_devices --skip two_hundred --skip grow_under_load csi::")
        .installs(Tools::Kubernetes),
    // Its nodes share the kernel's block devices, and take both CPUs.
    Soak::new("kubernetes", Program::Script("tests/kubernetes/soak.sh"), "")
        .short("--until node-loss")
        .installs(Tools::KubernetesNodes)
        .requires("PSTORAGE_SIDECAR_IMAGES")
        .alone()
        .measures(),
    Soak::new("kubernetes-chart", Program::Script("tests/kubernetes/soak.sh"), "--without-driver")
        .short("--without-driver --until gitops")
        .installs(Tools::KubernetesNodes)
        .alone(),
    ignored("proxmox", "e2e", "volumes", "proxmox::").light(),
    // Operations.
    e2e("admin-commands", "admin-commands").light().measures(),
    e2e("alerts", "alerts").light(),
    ignored("dashboard", "e2e", "dashboard", "").installs(Tools::Dashboard).measures(),
    e2e("discovery", "discovery").light(),
    e2e("drain", "drain").short("drain --size 384").measures(),
    e2e("encrypted-disks", "encrypted-disks").short("encrypted-disks --only init"),
    e2e("event-durability", "event-durability").light(),
    e2e("event-log", "event-log").light(),
    e2e("first-use", "first-use").light(),
    ignored("guides", "e2e", "servers", "manual::").light(),
    // It makes `sync` hang for all processes.
    ignored("hanging-disk", "e2e", "servers", "a_hanging_disk").alone(),
    e2e("host-changes", "host-changes").light(),
    e2e("hwflush-check", "hwflush-check").short("hwflush-check --rounds 2").light(),
    e2e("manual-examples", "manual-examples").light(),
    e2e("mds-membership", "mds-membership --rounds 10").short("mds-membership --rounds 1").light().measures(),
    e2e("rest-api", "rest-api").measures(),
    e2e("security", "security")
        .short("security --only rejections,leader-failure,overhead,eavesdropping,password-guessing")
        .light()
        .measures(),
    // It needs 6 GiB of memory.
    e2e("small-hosts", "small-hosts").short("small-hosts --seconds 1 --size 48").alone(),
    e2e("ssd", "ssd").short("ssd --seconds 5 --size 256").measures(),
    ignored("warnings", "e2e", "servers", "warnings::").light(),
    // Scale.
    // It needs 8 GiB of memory, and its long form 16 GiB.
    optimised("large-cluster", "meta", "large_cluster", "--ignored")
        .short("--ignored --skip ten_times_the_size")
        .alone()
        .measures(),
    optimised("large-store", "chunk-store", "paged", "--ignored").in_spare_time(),
    e2e("metadata-scale", "metadata-scale").short("metadata-scale --size 500").measures(),
    // A release build checks 1,500 random topologies instead of 60.
    Soak::new("placement", Program::Optimised(library("placement")), "").in_spare_time(),
    // The simulator. Its short forms continue after the seeds that CI runs.
    sim("seeds", "seeds --count 2000").short("seeds --first 61 --count 100"),
    sim("large-seeds", "seeds --large --count 2000").short("seeds --large --first 7 --count 10"),
    sim("damage", "seeds --damage --count 1000").short("seeds --damage --first 13 --count 30"),
    sim("clocks", "seeds --clocks 10 --count 1000").short("seeds --clocks 10 --count 30"),
    sim("mixed-seeds", "seeds --system mixed --count 2000").short("seeds --system mixed --first 69 --count 100"),
    sim("writeback-seeds", "seeds --system writeback --count 2000")
        .short("seeds --system writeback --first 41 --count 100"),
    sim("space-seeds", "seeds --system space --count 1000").short("seeds --system space --first 41 --count 60"),
    sim("progress-seeds", "seeds --system progress --count 1000")
        .short("seeds --system progress --first 13 --count 30"),
    sim("status-seeds", "seeds --system status --count 1000").short("seeds --system status --first 13 --count 20"),
    sim("quorum", "seeds --system quorum --count 2000").short("seeds --system quorum --count 30"),
    sim("images", "images --count 50000").short("images --count 6000"),
    sim("mutants", "mutants --limit 2000 --images 50000"),
    sim("mixed-mutants", "mutants --system mixed --limit 2000"),
    sim("writeback-mutants", "mutants --system writeback --limit 2000"),
    // Other models.
    ignored("backup-seeds", "backup-repository", "backups", "seeded::")
        .short("PSTORAGE_SEEDS=6..10 seeded::")
        .in_spare_time(),
    ignored("backup-model", "backup-scheduler", "model", "")
        .short("PSTORAGE_SEEDS=6..12")
        .installs(Tools::S3Servers)
        .in_spare_time(),
    ignored("csnap-seeds", "csnap", "sim", "").short("PSTORAGE_SEEDS=24..40").in_spare_time(),
    ignored("ha-seeds", "ha", "managers", "").short("PSTORAGE_SEEDS=100..200").in_spare_time(),
    ignored("mirror-seeds", "mirror", "mirror", "").short("PSTORAGE_SEEDS=600..2000").in_spare_time(),
    ignored("site-seeds", "sim", "systems", "sites::").short("PSTORAGE_SEEDS=12..24 sites::").in_spare_time(),
    Soak::new("snapshot-images", Program::Ignored(library("csnap-store")), "").in_spare_time(),
    Soak::new("ha-differential", Program::Binary("ha-check"), "differential")
        .short("differential --seeds 200")
        .installs(Tools::HaCheck)
        .in_spare_time(),
    // The code.
    Soak::new("api-docs", Program::ApiDocs, "").in_spare_time(),
    Soak::new("counts", Program::Cargo, "xtask counts").in_spare_time(),
    Soak::new("fuzz", Program::Cargo, "xtask fuzz --minutes 10 --jobs 2")
        .short("xtask fuzz --minutes 0.05 --jobs 2 --dev")
        .in_spare_time(),
];

/// These exist for their figures, so only `cargo xtask targets` runs them.
pub const BENCHMARKS: &[Soak] = &[
    e2e("ha-comparison", "ha-comparison").short("ha-comparison --rounds 3").measures(),
    Soak::new("ha-bench", Program::Binary("ha-check"), "bench").installs(Tools::HaCheck).measures(),
    bench("bench-attachments", "attachments").short("attachments --rounds 1"),
    bench("bench-compare", "compare --busy").short("compare --busy --quick"),
    bench("bench-encryption", "encryption").short("encryption --rounds 3"),
    bench("bench-erasure-coding", "erasure-coding").short("erasure-coding --rounds 1"),
    bench("bench-guest-disks", "guest-disks").short("guest-disks --rounds 1 --seconds 60"),
    bench("bench-volume-speed", "volume-speed").short("volume-speed --rounds 1 --seconds 5"),
    bench("bench-idle-usage", "idle-usage"),
    bench("bench-locks", "locks").short("locks --rounds 1"),
    bench("bench-native-snapshots", "native-snapshots").short("native-snapshots --rounds 1"),
    bench("bench-scrub-overhead", "scrub-overhead").short("scrub-overhead --rounds 15"),
    bench("bench-snapshots", "snapshots").short("snapshots --rounds 1"),
    bench("bench-startup-time", "startup-time"),
    bench("bench-throughput", "throughput"),
    bench("bench-volume-list", "volume-list"),
];

/// Tests that are `#[ignore]`d because another test starts them, or because they write golden files.
pub const NOT_SOAKS: [&str; 4] = ["mount_and_wait", "prints_how", "regenerate", "writes_and_dies"];
