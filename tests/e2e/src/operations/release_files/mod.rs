//! Checks the output of `cargo xtask dist`: the checksums, the contents of all packages, the image, the bill of materials, the
//! book, and the installation of the RPM and the tarball.

use super::debian_package::{Rootfs, build_release};
use anyhow::{Context, Result, ensure};
use std::process::Command;
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::product::{self, Product};
use testkit::tools;
use testkit::work_dir::WorkDir;

const TIMEOUT: Duration = Duration::from_secs(900);

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    a.validate_parts(&[])?;
    let debian = tools::debian_rootfs()?;
    let work_dir = WorkDir::create(a)?;
    let dir = work_dir.dir();
    let files = build_release(&Product::install(dir)?, dir)?;
    let deb = files.iter().rfind(|file| file.extension().is_some_and(|e| e == "deb")).context("no Debian package")?;
    let trees = [Rootfs::new(&debian, &dir.join("rpm"), deb)?, Rootfs::new(&debian, &dir.join("tarball"), deb)?];
    let mut shell = Command::new("unshare");
    shell.args(["--mount", "--pid", "--net", "--fork", "--kill-child", "--mount-proc", "sh", "-exc"]);
    shell.arg(include_str!("check.sh")).env("DIST", deb.parent().context("the package has no directory")?);
    shell.env("SOURCE", tools::workspace()).env_remove("PSTORAGE_CONFIG").current_dir(dir);
    let output = product::run(shell, "check.sh", dir, TIMEOUT)?;
    ensure!(output.status.success(), "{}{}", output.stdout, output.stderr);
    drop(trees);
    work_dir.remove()?;
    Ok(format!("{} files; the RPM and the tarball install, and their servers run unprivileged", files.len()))
}
