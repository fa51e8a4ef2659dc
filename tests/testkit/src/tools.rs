//! Programs that a story plays with: those of Debian are looked for, those of the registry and of this workspace built.

use anyhow::{Context, Result, bail};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Looks for `program` of Debian's `package`; `cargo xtask evidence` installs what stories need.
pub fn package(program: &str, package: &str) -> Result<()> {
    on_path(program).map(drop).with_context(|| format!("`{program}` is missing: install the package {package}"))
}

/// What cargo says to the programs that it runs about their own package. Some build scripts look at it, and run again when it is
/// another one, with everything that is built on them.
const OF_ITS_PACKAGE: [&str; 5] = ["CARGO_PKG_", "CARGO_MANIFEST_", "CARGO_BIN_", "CARGO_CRATE_", "CARGO_PRIMARY_"];

/// The root directory of the workspace that this program was built from.
pub fn workspace() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("this package is in tests/testkit")
}

/// The cargo that started this process, or the one on the path.
pub fn cargo() -> Command {
    let mut c = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    for name in names.filter(|n| OF_ITS_PACKAGE.iter().any(|p| n.starts_with(p))) {
        c.env_remove(name);
    }
    c
}

/// Where the program of the crate `name` is, in exactly this version: on the path, or built from the registry into a
/// folder beside the builds of this workspace, where the next run finds it.
pub fn crate_program(name: &str, version: &str) -> Result<PathBuf> {
    installed((name, version), name, |found| says_version(found, version))
}
/// The same for a program that has another name than its crate, and does not tell its version.
pub fn program_of_crate(name: &str, version: &str, program: &str) -> Result<PathBuf> {
    installed((name, version), program, Path::is_file)
}
fn installed((name, version): (&str, &str), program: &str, fits: impl Fn(&Path) -> bool) -> Result<PathBuf> {
    let own = beside_builds()?.join("tools");
    let built = own.join("bin").join(program);
    for found in on_path(program).into_iter().chain([built.clone()]) {
        if fits(&found) {
            return Ok(found);
        }
    }
    let mut c = cargo();
    c.args(["install", "--quiet", "--force", "--version", version, name, "--root"]).arg(&own);
    c.env("CARGO_TARGET_DIR", own.join("target"));
    let status = c.status().context("cargo install")?;
    if !status.success() || !fits(&built) {
        bail!("`cargo install {name} --version {version}` ended with {status} and left no such program");
    }
    Ok(built)
}

/// A clean Debian system with systemd, made once into a folder beside the builds of this workspace. Whoever changes it changes it for
/// the next run: lay something over it.
pub fn debian() -> Result<PathBuf> {
    package("debootstrap", "debootstrap")?;
    let folder = beside_builds()?.join("tools");
    let (done, begun) = (folder.join("debian"), folder.join(format!("debian-{}", std::process::id())));
    if !done.is_dir() {
        std::fs::create_dir_all(&folder).with_context(|| format!("make `{}`", folder.display()))?;
        let mut c = Command::new("debootstrap");
        c.args(["--variant=minbase", "--include=systemd,systemd-sysv,iproute2,man-db,psmisc", "bookworm"]).arg(&begun);
        let said = c.stdin(Stdio::null()).output().context("debootstrap")?;
        if !said.status.success() {
            let last = String::from_utf8_lossy(&said.stdout).lines().last().unwrap_or_default().to_owned();
            bail!("debootstrap: {}: {last}; `{}` can be removed", said.status, begun.display());
        }
        std::fs::rename(&begun, &done).context("the new system")?;
    }
    Ok(done)
}

/// Debian's kernel for virtual machines, unpacked once into a folder beside the builds of this workspace. It is not installed:
/// that would change how this machine boots.
pub fn guest_kernel() -> Result<PathBuf> {
    let folder = beside_builds()?.join("tools");
    let (done, begun) = (folder.join("kernel"), folder.join(format!("kernel-{}", std::process::id())));
    if !done.is_dir() {
        std::fs::create_dir_all(&begun).with_context(|| format!("make `{}`", begun.display()))?;
        let script = "apt-get download $(apt-cache depends linux-image-cloud-amd64 | sed -n 's/.*Depends: //p')
                      dpkg-deb -x linux-image-*.deb .; rm ./*.deb";
        run_in(&begun, "sh", ["-ec", script]).context("Debian's kernel cannot be fetched; try `apt-get update`")?;
        std::fs::rename(&begun, &done).context("the unpacked kernel")?;
    }
    Ok(done)
}

/// An example program of a package of this workspace, in this program's profile. It is built first when cargo started
/// this process.
pub fn example(package: &str, name: &str) -> Result<PathBuf> {
    let beside = beside_this()?;
    if std::env::var_os("CARGO").is_some() {
        let mut build = cargo();
        build.args(["build", "-p", package, "--example", name]);
        if beside.ends_with("release") {
            build.arg("--release");
        }
        let status = build.status().context("cargo build")?;
        if !status.success() {
            bail!("cargo build -p {package} --example {name}: {status}");
        }
    }
    let built = beside.join("examples").join(name);
    if !built.is_file() {
        bail!("`{}` is missing: cargo build -p {package} --example {name}", built.display());
    }
    Ok(built)
}

fn beside_this() -> Result<PathBuf> {
    let me = std::env::current_exe().context("this program's own path")?;
    Ok(me.parent().context("this program lies in no folder")?.to_path_buf())
}
fn beside_builds() -> Result<PathBuf> {
    Ok(beside_this()?.parent().context("this program's folder lies in none")?.to_path_buf())
}

fn on_path(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).map(|dir| dir.join(program)).find(|p| p.is_file())
}

fn says_version(program: &Path, version: &str) -> bool {
    let out = Command::new(program).arg("--version").stderr(Stdio::null()).output();
    out.is_ok_and(|o| String::from_utf8_lossy(&o.stdout).split_whitespace().any(|w| w == version))
}

/// Runs a program in a folder; what it said, or an error with the beginning of that.
pub fn run_in<I: AsRef<std::ffi::OsStr>>(
    dir: &Path,
    program: impl AsRef<std::ffi::OsStr>,
    args: impl IntoIterator<Item = I>,
) -> Result<String> {
    let name = program.as_ref().display().to_string();
    let out = Command::new(&program).args(args).current_dir(dir).stdin(Stdio::null()).output();
    let out = out.with_context(|| format!("run {name}; is it installed?"))?;
    if !out.status.success() {
        let said = String::from_utf8_lossy(&out.stderr);
        bail!("{name} ended with {}: {}", out.status, said.lines().take(5).collect::<Vec<_>>().join("; "));
    }
    Ok(String::from_utf8_lossy(&out.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_there_is_found() {
        package("sh", "dash").unwrap();
        let missing = package("no-such-program-at-all", "its-package").unwrap_err().to_string();
        assert!(missing.contains("its-package"), "{missing}");
        assert!(!says_version(Path::new("/bin/true"), "0.0.0-none"));
    }

    #[test]
    fn a_program_that_fails_is_quoted() {
        let dir = std::env::temp_dir();
        assert_eq!(run_in(&dir, "echo", ["x"]).unwrap(), "x\n");
        let e = run_in(&dir, "sh", ["-c", "echo broken >&2; exit 3"]).unwrap_err().to_string();
        assert!(e.contains("broken") && e.contains('3'), "{e}");
    }
}
