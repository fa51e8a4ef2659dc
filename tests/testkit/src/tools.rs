//! Finds or builds the external programs that tests use: Debian packages, crates from the registry, and workspace
//! examples.

use anyhow::{Context, Result, bail};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Fails unless `program`, from the Debian package `package`, is on the path. `cargo xtask setup` installs the
/// packages that tests need.
pub fn require_program(program: &str, package: &str) -> Result<()> {
    on_path(program).map(drop).with_context(|| format!("`{program}` not found; install the package {package}"))
}

/// Prefixes of the environment variables in which cargo describes the running package. Some build scripts track them,
/// so passing them on to a nested cargo would cause needless rebuilds.
const PACKAGE_ENV_PREFIXES: [&str; 5] =
    ["CARGO_PKG_", "CARGO_MANIFEST_", "CARGO_BIN_", "CARGO_CRATE_", "CARGO_PRIMARY_"];

/// The root directory of the workspace that this program was built from.
pub fn workspace() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("this package is in tests/testkit")
}

/// Builds a command for the cargo that started this process, or else the one on the path.
pub fn cargo() -> Command {
    let mut c = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    for name in names.filter(|n| PACKAGE_ENV_PREFIXES.iter().any(|p| n.starts_with(p))) {
        c.env_remove(name);
    }
    c
}

/// Waits until no other test prepares the shared file or directory `name`. The lock lasts until the result is dropped.
pub fn lock(name: &str) -> Result<std::fs::File> {
    let directory = target_dir()?.join("tools");
    std::fs::create_dir_all(&directory).with_context(|| format!("failed to create `{}`", directory.display()))?;
    let path = directory.join(format!("{name}.lock"));
    let file = std::fs::File::create(&path).and_then(|file| file.lock().map(|()| file));
    file.with_context(|| format!("failed to lock `{}`", path.display()))
}

/// Returns the path of the binary of crate `name` in exactly this version. If it is not on the path, it is installed
/// from the registry into the `tools` directory below the target directory, where later runs reuse it.
pub fn install_crate(name: &str, version: &str) -> Result<PathBuf> {
    find_or_install((name, version), name, |found| has_version(found, version))
}
/// Like [`install_crate`], for a binary that is named differently from its crate and cannot report its version.
pub fn install_crate_binary(name: &str, version: &str, program: &str) -> Result<PathBuf> {
    find_or_install((name, version), program, Path::is_file)
}
fn find_or_install((name, version): (&str, &str), program: &str, fits: impl Fn(&Path) -> bool) -> Result<PathBuf> {
    let _lock = lock(name)?;
    let own = target_dir()?.join("tools");
    let built = own.join("bin").join(program);
    for found in on_path(program).into_iter().chain([built.clone()]) {
        if fits(&found) {
            return Ok(found);
        }
    }
    let mut c = cargo();
    c.args(["install", "--quiet", "--force", "--version", version, name, "--root"]).arg(&own);
    c.env("CARGO_TARGET_DIR", own.join("target"));
    let status = c.status().context("failed to run `cargo install`")?;
    if !status.success() || !fits(&built) {
        bail!(
            "`cargo install {name} --version {version}` exited with {status} and did not install the \
             expected binary"
        );
    }
    Ok(built)
}

/// Returns the directory with the programs of a virtual environment that has these Python packages. It is in the target
/// directory, where later runs reuse it.
pub fn python_environment(packages: &[&str]) -> Result<PathBuf> {
    let root = target_dir()?.join("tools/python");
    let mut create = Command::new("python3");
    let mut install = Command::new(root.join("bin/pip"));
    for command in [create.args(["-m", "venv"]).arg(&root), install.args(["install", "--quiet"]).args(packages)] {
        if !command.stdin(Stdio::null()).status().is_ok_and(|status| status.success()) {
            bail!("{command:?} has failed; it needs the package python3-venv");
        }
    }
    Ok(root.join("bin"))
}

/// Returns a minimal Debian root file system with systemd, which is bootstrapped once into the target directory. Later
/// runs reuse it, so mount an overlay on it instead of modifying it.
pub fn debian_rootfs() -> Result<PathBuf> {
    let _lock = lock("debian")?;
    require_program("debootstrap", "debootstrap")?;
    let directory = target_dir()?.join("tools");
    let (done, partial) = (directory.join("debian-udev"), directory.join(format!("debian-{}", std::process::id())));
    if !done.is_dir() {
        let mut c = Command::new("debootstrap");
        c.args(["--variant=minbase", "--include=systemd,systemd-sysv,udev,iproute2,man-db,psmisc", "bookworm"])
            .arg(&partial);
        let output = c.stdin(Stdio::null()).output().context("failed to run debootstrap")?;
        if !output.status.success() {
            let last = String::from_utf8_lossy(&output.stdout).lines().last().unwrap_or_default().to_owned();
            bail!(
                "debootstrap failed with {}: {last}; the partial result `{}` can be removed",
                output.status,
                partial.display()
            );
        }
        std::fs::rename(&partial, &done).context("failed to rename the new root file system")?;
    }
    Ok(done)
}

/// Like [`debian_rootfs`], after the shell script `script` has run in it.
pub fn debian_rootfs_with(name: &str, script: &str) -> Result<PathBuf> {
    let (base, mut hasher) = (debian_rootfs()?, DefaultHasher::new());
    script.hash(&mut hasher);
    let _lock = lock(&format!("debian-{name}"))?;
    let done = base.with_file_name(format!("debian-{name}-{:016x}", hasher.finish()));
    if !done.is_dir() {
        let partial = done.with_extension(std::process::id().to_string());
        let (from, to) = (base.display().to_string(), partial.display().to_string());
        run_in(&base, "cp", ["-a", &from, &to])?;
        let script = format!("mount -t proc proc /proc\n{script}");
        run_in(&base, "unshare", ["--mount", "--pid", "--fork", "chroot", &to, "sh", "-ec", &script])
            .with_context(|| format!("the partial result `{to}` can be removed"))?;
        std::fs::rename(&partial, &done).context("failed to rename the new root file system")?;
    }
    Ok(done)
}

/// Returns the path of an example binary of a workspace package, in the current build profile. Under cargo it is
/// rebuilt first.
pub fn example(package: &str, name: &str) -> Result<PathBuf> {
    let beside = profile_dir()?;
    if std::env::var_os("CARGO").is_some() {
        let mut build = cargo();
        build.args(["build", "-p", package, "--example", name]);
        if beside.ends_with("release") {
            build.arg("--release");
        }
        let status = build.status().context("failed to run `cargo build`")?;
        if !status.success() {
            bail!("`cargo build -p {package} --example {name}` failed with {status}");
        }
    }
    let built = beside.join("examples").join(name);
    if !built.is_file() {
        bail!("`{}` not found; run `cargo build -p {package} --example {name}`", built.display());
    }
    Ok(built)
}

fn profile_dir() -> Result<PathBuf> {
    crate::build_directory::profile_directory().context("failed to locate the current executable")
}
pub(crate) fn target_dir() -> Result<PathBuf> {
    Ok(profile_dir()?.parent().context("the current executable is not in a cargo target directory")?.to_path_buf())
}

fn on_path(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).map(|dir| dir.join(program)).find(|p| p.is_file())
}

fn has_version(program: &Path, version: &str) -> bool {
    let out = Command::new(program).arg("--version").stderr(Stdio::null()).output();
    out.is_ok_and(|o| String::from_utf8_lossy(&o.stdout).split_whitespace().any(|w| w == version))
}

/// Runs a program in `dir` and returns its standard output. On failure, the error includes the first lines of its
/// standard error.
pub fn run_in<I: AsRef<std::ffi::OsStr>>(
    dir: &Path,
    program: impl AsRef<std::ffi::OsStr>,
    args: impl IntoIterator<Item = I>,
) -> Result<String> {
    let name = program.as_ref().display().to_string();
    let out = Command::new(&program).args(args).current_dir(dir).stdin(Stdio::null()).output();
    let out = out.with_context(|| format!("failed to run {name}; is it installed?"))?;
    if !out.status.success() {
        let output = String::from_utf8_lossy(&out.stderr);
        bail!("{name} failed with {}: {}", out.status, output.lines().take(5).collect::<Vec<_>>().join("; "));
    }
    Ok(String::from_utf8_lossy(&out.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_program_error_names_its_package() {
        require_program("sh", "dash").unwrap();
        let missing = require_program("no-such-program-at-all", "its-package").unwrap_err().to_string();
        assert!(missing.contains("its-package"), "{missing}");
        assert!(!has_version(Path::new("/bin/true"), "0.0.0-none"));
    }

    #[test]
    fn failure_includes_standard_error() {
        let dir = std::env::temp_dir();
        assert_eq!(run_in(&dir, "echo", ["x"]).unwrap(), "x\n");
        let e = run_in(&dir, "sh", ["-c", "echo broken >&2; exit 3"]).unwrap_err().to_string();
        assert!(e.contains("broken") && e.contains('3'), "{e}");
    }
}
