//! `cargo xtask arm64`: cross-builds for arm64, and tests the result under QEMU.
//!
//! User-mode emulation runs the tests that need nothing special from the kernel, and a cluster of both architectures. It has no
//! io_uring and few ioctls, so the tests of the kernel's interfaces run in a guest, whose kernel has pages of 16 KiB.

use crate::apt::Apt;
use crate::arch::Arch;
use crate::dev_build::TestProgram;
use crate::dist::{self, files::recreate_dir};
use crate::setup;
use crate::step::{self, Report, Step};
use std::path::{Path, PathBuf};
use std::time::Duration;

const ARCH: Arch = Arch::Arm64;
const BUILD_TIMEOUT: Duration = Duration::from_secs(4 * 3600);
const PACKAGE_CHECK: &str = "tests/e2e/src/operations/release_files/architecture.sh";

/// The crates whose code depends on the CPU's instructions or on the page size.
const MACHINE_CRATES: &str = "-p checksum -p encryption -p stripe -p shm-ring -p read-map -p vhost-user --tests";
/// The tests of formats, and the filter that selects them within their programs.
const FORMAT_TESTS: [(&str, &str); 2] = [
    ("-p wire -p block -p journal -p snapshot-stream --tests", ""),
    ("-p chunk-store -p meta-state -p raft-log --test store --test state --test log", "golden::"),
];
const KERNEL_CRATES: [&str; 5] = ["host", "net", "shm-ring", "fuse", "blockdev"];
/// The emulator ignores `MADV_REMOVE`, so this test runs only in the guest.
const NEEDS_KERNEL: &str = "idle_memory_is_released";
/// The tests with loom. Its model of memory is the same on every CPU.
const MODEL: &str = "model";

/// A common server CPU.
const SERVER: &str = "-cpu neoverse-n1 -p 4096";
const SERVER_WITH_LARGE_PAGES: &str = "-cpu neoverse-n1 -p 65536";
/// Has all instruction set extensions, which select other code in the libraries for checksums and ciphers.
const NEWEST_WITH_LARGE_PAGES: &str = "-cpu max -p 65536";

/// The guest's kernel, whose package has the version in its name in Debian 12, and the programs that the tests run.
const GUEST_PACKAGES: [&str; 15] = [
    "^linux-image-[0-9.-]*arm64-16k$",
    "bash",
    "busybox-static",
    "coreutils",
    "dash",
    "diffutils",
    "e2fsprogs",
    "findutils",
    "fuse3",
    "grep",
    "libgcc-s1",
    "mount",
    "procps",
    "sed",
    "util-linux",
];

#[derive(Clone, Copy, PartialEq, Debug, clap::ValueEnum)]
enum Part {
    /// Checksums, ciphers, erasure codes, shared memory and formats, with pages of 4 and 64 KiB
    Crates,
    /// Disks, sockets, FUSE and block devices, on a kernel with pages of 16 KiB
    Guest,
    /// Servers and clients of both architectures, which then open each other's stores
    Cluster,
    /// The output of `dist` for both architectures, from the same binaries
    Packages,
}

#[derive(clap::Args, Debug)]
pub struct Options {
    /// Run only these parts, separated by commas
    #[arg(long, value_delimiter = ',')]
    only: Vec<Part>,
    /// Use this x86-64 binary instead of building one
    #[arg(long, value_name = "FILE", env = "PSTORAGE_BIN")]
    program: Option<PathBuf>,
}

pub fn run(root: &Path, options: &Options) -> Result<Report, String> {
    if ARCH.is_host() {
        return Err("this host is arm64 and needs no emulator; run `cargo xtask test`".into());
    }
    let mut report = Report::default();
    report.check("setup", setup::for_arm64_tests);
    let is_selected = |part| options.only.is_empty() || options.only.contains(&part);
    if is_selected(Part::Crates) {
        test_crates(root, &mut report)?;
    }
    if is_selected(Part::Guest) {
        report.run(root, &guest(root)?);
    }
    if is_selected(Part::Cluster) || is_selected(Part::Packages) {
        let programs = binaries(root, options)?;
        if is_selected(Part::Cluster) {
            report.run(root, &mixed_cluster(root, &programs)?);
        }
        if is_selected(Part::Packages) {
            report.run(root, &packages(root, &programs)?);
        }
    }
    Ok(report)
}

/// Builds for arm64, and returns the test programs.
fn build(root: &Path, selection: &str) -> Result<Vec<TestProgram>, String> {
    let step = ARCH.cargo(root, &format!("build --message-format json-render-diagnostics {selection}"))?;
    // Optimising takes longer than it saves, except in the packages for which the profile asks for it.
    let step = step.env("CARGO_PROFILE_DEV_OPT_LEVEL", "0").env("CARGO_PROFILE_DEV_DEBUG", "false");
    let step =
        step.env("CARGO_INCREMENTAL", "0").args(["--config", "profile.dev.package.backup-repository.opt-level=0"]);
    let (step, mut lines) = (Step { is_echoed: false, timeout: BUILD_TIMEOUT, ..step }, Vec::new());
    step::execute(root, &step, &mut lines).map_err(|e| format!("the build for arm64 failed: {e}"))?;
    let tests = lines.iter().filter_map(|line| TestProgram::of(&serde_json::from_str(line).ok()?));
    Ok(tests.filter(|test| test.name.as_deref() != Some(MODEL)).collect())
}

fn script(root: &Path, name: &str) -> String {
    root.join("xtask/src/arm64").join(name).display().to_string()
}

/// Returns `step` in namespaces where programs for arm64 start like native ones.
fn emulated(root: &Path, machine: &str, step: Step) -> Step {
    let namespaces = "--user --map-root-user --mount --net --pid --fork --kill-child --mount-proc sh";
    let emulator = format!("{} {machine}", ARCH.emulator());
    let outer = Step::new(&step.name, "unshare", namespaces).args([script(root, "emulate.sh"), emulator, step.program]);
    Step { dir: step.dir, ..outer.args(step.args) }
}

fn test_crates(root: &Path, report: &mut Report) -> Result<(), String> {
    let (machine_tests, mut steps) = (build(root, MACHINE_CRATES)?, Vec::new());
    for (name, machine) in [("crates-4k", SERVER), ("crates-64k", NEWEST_WITH_LARGE_PAGES)] {
        let skipped = ["--skip", NEEDS_KERNEL, "--skip", &format!("{MODEL}::")];
        steps.extend(machine_tests.iter().map(|test| emulated(root, machine, test.step(name).args(skipped))));
    }
    for (selection, filter) in FORMAT_TESTS {
        let tests = build(root, selection)?;
        steps.extend(tests.iter().map(|test| emulated(root, SERVER, test.step("formats").args([filter]))));
    }
    report.run_concurrently(root, steps, 2);
    Ok(())
}

fn work_dir(root: &Path, name: &str) -> Result<PathBuf, String> {
    let dir = ARCH.dir(root).join(name);
    recreate_dir(&dir).map(|()| dir)
}

fn guest(root: &Path) -> Result<Step, String> {
    let tests = build(root, &format!("-p {} --tests --examples", KERNEL_CRATES.join(" -p ")))?;
    let packages = Apt::open(root, ARCH)?.unpack("guest", &GUEST_PACKAGES)?;
    let paths = [packages.root, ARCH.output_dir(root, "debug").join("examples")].map(|path| path.display().to_string());
    let step = Step::new("guest-16k", "sh", "").args([script(root, "guest.sh")]).args(paths);
    Ok(Step { dir: work_dir(root, "guest")?, ..step.args(tests.into_iter().map(|test| test.executable)) })
}

/// Returns the binary for this host, and the one for arm64.
fn binaries(root: &Path, options: &Options) -> Result<[PathBuf; 2], String> {
    let native = match &options.program {
        Some(path) => path.canonicalize().map_err(|e| format!("{}: {e}", path.display()))?,
        None => {
            let build = Step::cargo("build", "build -p pstorage");
            step::execute(root, &build, &mut Vec::new()).map_err(|e| format!("the build failed: {e}"))?;
            root.join("target/debug/pstorage")
        }
    };
    if !Arch::of_program(&native)?.is_host() {
        return Err(format!("--program needs a binary for this host, and {} is not one", native.display()));
    }
    build(root, "-p pstorage --bins --examples")?;
    Ok([native, ARCH.output_dir(root, "debug").join("pstorage")])
}

fn mixed_cluster(root: &Path, programs: &[PathBuf; 2]) -> Result<Step, String> {
    let step = Step::new("mixed-cluster", "bash", "").args([script(root, "cluster.sh")]);
    let step = step.args(programs.iter().map(|path| path.display().to_string()));
    Ok(emulated(root, SERVER_WITH_LARGE_PAGES, Step { dir: work_dir(root, "cluster")?, ..step }))
}

fn packages(root: &Path, programs: &[PathBuf; 2]) -> Result<Step, String> {
    dist::build_all(root, &dist::Options::for_tests(programs), dist::LOCAL_IMAGE)?;
    let paths = [PACKAGE_CHECK, "target/dist"].map(|path| root.join(path).display().to_string());
    let step = Step::new("packages", "sh", "").args(paths).args([ARCH.machine()]);
    Ok(Step { dir: work_dir(root, "packages")?, ..step })
}
