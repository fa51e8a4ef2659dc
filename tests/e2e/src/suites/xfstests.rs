//! Runs the quick generic tests of xfstests on mounts, and on XFS and ext4 over volumes. `--options` adds mount options.

use super::places::{Place, client_guest, create_cluster};
use super::report::{Outcome, compare, expected_failures};
use super::{Selection, batches, locate};
use anyhow::{Context, Result};
use guest::Options;
use std::path::Path;
use testkit::arguments::Arguments;
use testkit::manual_cluster::{ManualCluster, NAME};
use testkit::product::Product;
use testkit::work_dir::WorkDir;

const SOURCE: &str = "https://git.kernel.org/pub/scm/fs/xfs/xfstests-dev.git";
const FAILURES: &str = include_str!("../../xfstests-failures.txt");
const USERS: &str = include_str!("scripts/xfstests_users.sh");
const MAPPER: &str = include_str!("scripts/xfstests_mapper.sh");
const MOUNT: &str = include_str!("scripts/xfstests_mount.sh");

/// A test that contains one of these runs only in a guest. It changes settings of the kernel, drops its caches, or needs modules,
/// swap or loop devices.
const KERNEL_WIDE: [&str; 15] = [
    "/proc/sys/vm",
    "/proc/sys/kernel",
    "/sys/devices",
    "sysctl",
    "cgroup",
    "modprobe",
    "_require_loadable",
    "_require_loop",
    "_require_scratch_swapfile",
    "swapon",
    "scsi_debug",
    "open_by_handle",
    "stale_handle",
    "fsync-tester",
    // Raising a limit needs a capability that many containers withhold.
    "ulimit -f unlimited",
];
/// The groups whose tests make a file system flush, discard, zero, recover and bypass its cache.
const DEVICE_GROUPS: [&str; 5] = ["trim", "shutdown", "aio", "log", "zero"];

const SHORT_ON_HOST: &str = "002 035 080 099 126 131 193 213 306 375 424 430 448 478 633 683 684 758";
const SHORT_ON_VOLUME: &str = "034 537";

#[derive(Clone, Copy)]
enum Configuration {
    /// A mount on this host, with this value of `metadata`.
    Mount(&'static str),
    /// A mount in a guest, for the tests that must not run on this host.
    GuestMount,
    /// XFS in a guest whose disks QEMU gets from an NBD gateway.
    Xfs,
    /// ext4 in a guest whose disks are vhost-user devices.
    Ext4,
}

const CONFIGURATIONS: [(&str, Configuration); 5] = [
    ("writeback", Configuration::Mount("writeback")),
    ("sync", Configuration::Mount("sync")),
    ("guest", Configuration::GuestMount),
    ("xfs", Configuration::Xfs),
    ("ext4", Configuration::Ext4),
];

struct Test {
    name: String,
    is_kernel_wide: bool,
    /// An index into [`DEVICE_GROUPS`].
    device_group: Option<usize>,
}

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    let suite = locate("PSTORAGE_XFSTESTS", SOURCE, "ltp/fsstress")?;
    let all = read_quick_group(&suite)?;
    let names: Vec<String> = all.iter().map(|test| test.name.clone()).collect();
    let selection = Selection::parse(a, &CONFIGURATIONS.map(|c| c.0), &names)?;
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let mut results = Vec::new();
    for (name, configuration) in CONFIGURATIONS {
        let short: Vec<String> =
            configuration.short_form().split_whitespace().map(|n| format!("generic/{n}")).collect();
        let short: Vec<&str> = short.iter().map(String::as_str).collect();
        let tests = selection.filter(name, configuration.tests(&all), &short);
        if tests.is_empty() {
            continue;
        }
        let outcomes = batches::run(name, &tests, a.seconds, outcome_of, |batch| {
            configuration.start(create_cluster(&work_dir.dir().join(name), product.exe())?, &suite, batch, &a.options)
        });
        results.push((name, outcomes.and_then(|outcomes| compare(&outcomes, &expected_failures(FAILURES, name)?))));
    }
    anyhow::ensure!(
        !results.is_empty(),
        "--only selects no test; those that change the kernel need `guest`, `xfs` or `ext4`"
    );
    work_dir.finish(&results)
}

fn read_quick_group(suite: &Path) -> Result<Vec<Test>> {
    let read = |name: &str| {
        let path = suite.join("tests/generic").join(name);
        let bytes = std::fs::read(&path).with_context(|| format!("failed to read `{}`", path.display()))?;
        anyhow::Ok(String::from_utf8_lossy(&bytes).into_owned())
    };
    let mut tests = Vec::new();
    for line in read("group.list")?.lines().filter(|line| !line.starts_with('#')) {
        let words: Vec<&str> = line.split_whitespace().collect();
        if words.contains(&"quick") {
            let source = read(words[0])?;
            tests.push(Test {
                name: format!("generic/{}", words[0]),
                is_kernel_wide: KERNEL_WIDE.iter().any(|word| source.contains(word)),
                device_group: DEVICE_GROUPS.iter().position(|group| words.contains(group)),
            });
        }
    }
    Ok(tests)
}

impl Configuration {
    fn short_form(self) -> &'static str {
        match self {
            Configuration::Mount(_) => SHORT_ON_HOST,
            Configuration::GuestMount => "",
            Configuration::Xfs | Configuration::Ext4 => SHORT_ON_VOLUME,
        }
    }

    fn tests(self, all: &[Test]) -> Vec<String> {
        let mut tests: Vec<&Test> = all.iter().collect();
        match self {
            Configuration::Mount(_) => tests.retain(|test| !test.is_kernel_wide),
            Configuration::GuestMount => tests.retain(|test| test.is_kernel_wide),
            // The whole group takes hours under emulation. The device's groups come first and take turns, for `--seconds`.
            Configuration::Xfs | Configuration::Ext4 => tests.sort_by_cached_key(|test| {
                let earlier =
                    all.iter().filter(|other| other.device_group == test.device_group && other.name < test.name);
                (test.device_group.is_none(), earlier.count())
            }),
        }
        tests.into_iter().map(|test| test.name.clone()).collect()
    }

    fn start(self, mut cluster: ManualCluster, suite: &Path, tests: &[String], options: &str) -> Result<Place> {
        let check = format!("{USERS}cd /suite; RESULT_BASE=$RESULTS ./check --exact-order {}", tests.join(" "));
        let on_mounts = |cluster: &ManualCluster, metadata: &str| {
            cluster.ok("fs mkdir /test")?;
            cluster.ok("fs mkdir /scratch")?;
            let options = format!("metadata={metadata},{options}");
            anyhow::Ok(format!("CLUSTER={NAME} OPTIONS='{}'\n{MOUNT}{check}", options.trim_end_matches(',')))
        };
        // The guest gets the libraries of these programs, which the suite's other programs use too.
        let mut programs = vec![suite.join("ltp/fsstress"), suite.join("ltp/fsx")];
        let (hardware, script) = match self {
            Configuration::Mount(metadata) => {
                let script = on_mounts(&cluster, metadata)?;
                return Place::on_host(cluster, suite, &script);
            }
            Configuration::GuestMount => {
                programs.push(cluster.program().into());
                let (hardware, introduction) = client_guest(&cluster)?;
                (hardware, introduction + &on_mounts(&cluster, "writeback")?)
            }
            Configuration::Xfs => (attach_over_nbd(&mut cluster)?, on_disks("xfs", options) + &check),
            Configuration::Ext4 => (attach_over_vhost_user(&mut cluster)?, on_disks("ext4", options) + &check),
        };
        Place::in_guest(
            cluster,
            suite,
            &programs.iter().map(|path| path.as_path()).collect::<Vec<_>>(),
            hardware,
            &script,
        )
    }
}

/// The guest sees them as `/dev/vdc`, `/dev/vdd` and `/dev/vde`.
const VOLUMES: [&str; 3] = ["test", "scratch", "log"];

fn on_disks(file_system: &str, options: &str) -> String {
    let options = if options.is_empty() { String::new() } else { format!("-o {options}") };
    format!(
        "{MAPPER}modprobe -a xfs loop; mkdir -p /mnt/test /mnt/scratch; mkfs.{file_system} -q /dev/vdc
         export FSTYP={file_system} TEST_DEV=/dev/vdc TEST_DIR=/mnt/test SCRATCH_DEV=/dev/vdd SCRATCH_MNT=/mnt/scratch
         export LOGWRITES_DEV=/dev/vde MOUNT_OPTIONS='{options}' TEST_FS_MOUNT_OPTS='{options}'\n"
    )
}

/// Creates the volumes, and returns the QEMU arguments that `attach` gives for them.
fn attach_volumes(
    cluster: &mut ManualCluster,
    attach: impl Fn(&mut ManualCluster, &str, &str) -> Result<String>,
) -> Result<Vec<String>> {
    let mut arguments = Vec::new();
    for volume in VOLUMES {
        cluster.ok(&format!("volume create {volume} --size 2G"))?;
        let socket = cluster.path(&format!("{volume}.sock")).display().to_string();
        arguments.extend(attach(cluster, volume, &socket)?.split(' ').map(String::from));
    }
    Ok(arguments)
}

fn attach_over_nbd(cluster: &mut ManualCluster) -> Result<Options> {
    let qemu_arguments = attach_volumes(cluster, |cluster, volume, socket| {
        cluster.start_gateway(volume, &format!("nbd --socket {socket}"))?;
        Ok(format!(
            "-blockdev driver=nbd,node-name={volume},server.type=unix,server.path={socket},export={volume},discard=unmap \
             -device virtio-blk-pci,drive={volume}"
        ))
    })?;
    Ok(Options { qemu_arguments, ..Options::default() })
}

fn attach_over_vhost_user(cluster: &mut ManualCluster) -> Result<Options> {
    let qemu_arguments = attach_volumes(cluster, |cluster, volume, socket| {
        cluster.start_gateway(volume, &format!("vhost-user {volume} --socket {socket}"))?;
        Ok(format!("-chardev socket,id={volume},path={socket} -device vhost-user-blk-pci,chardev={volume}"))
    })?;
    Ok(Options { qemu_arguments, shared_memory: true, ..Options::default() })
}

/// `check` prints the duration of a test, such as `5s`, only if it has passed. A summary follows the last test.
fn outcome_of(section: &str) -> Outcome {
    let own = section.split("\nRan: ").next().unwrap_or_default();
    let seconds = own.split_whitespace().next_back().and_then(|word| word.strip_suffix('s'));
    if own.contains("[not run]") {
        Outcome::NotRun
    } else if seconds.is_some_and(|seconds| seconds.parse::<u64>().is_ok()) && !own.contains("output mismatch") {
        Outcome::Passed
    } else {
        Outcome::Failed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_duration_means_that_a_test_has_passed() {
        assert_eq!(outcome_of("generic/001   5s\n"), Outcome::Passed);
        assert_eq!(outcome_of("generic/001   5s\nRan: generic/001\nPassed all 1 tests\n"), Outcome::Passed);
        assert_eq!(
            outcome_of("generic/001  [not run] no quotas\nRan: generic/001\nPassed all 1 tests\n"),
            Outcome::NotRun
        );
        assert_eq!(outcome_of("generic/001  - output mismatch\n    +waited 5s\n"), Outcome::Failed);
        assert_eq!(outcome_of("generic/001  [failed, exit status 1]\n"), Outcome::Failed);
        assert_eq!(outcome_of("generic/001  "), Outcome::Failed);
    }

    #[test]
    fn the_manual_explains_each_expected_failure() {
        let page = include_str!("../../../../docs/reference/posix.md");
        for (name, _) in CONFIGURATIONS {
            for test in expected_failures(FAILURES, name).unwrap() {
                assert!(page.contains(test), "docs/reference/posix.md does not mention {test}");
            }
        }
    }
}
