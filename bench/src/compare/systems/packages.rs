//! Packages of Debian: installed without starting the services that they bring.

use anyhow::{Context, Result, bail};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::{Command, Stdio};

/// Asked by Debian's packages before they start a service; 101 forbids it.
const POLICY: &str = "/usr/sbin/policy-rc.d";

/// Installs those that are missing. They stay.
pub fn install(packages: &[&str]) -> Result<()> {
    let missing: Vec<&str> = packages.iter().copied().filter(|p| version(p).is_err()).collect();
    if missing.is_empty() {
        return Ok(());
    }
    println!("installing {}", missing.join(" "));
    let _quiet = Quiet::new()?;
    // An old index is the usual reason for a first failure.
    if apt(&["install"], &missing).is_err() {
        apt(&["update"], &[])?;
        apt(&["install"], &missing)?;
    }
    Ok(())
}

/// The version that is installed.
pub fn version(package: &str) -> Result<String> {
    let out = Command::new("dpkg-query").args(["-W", "-f", "${db:Status-Status} ${Version}", package]).output();
    let said = out.context("run dpkg-query; packages are installed on Debian only")?.stdout;
    let said = String::from_utf8_lossy(&said).into_owned();
    let version = said.strip_prefix("installed ");
    Ok(version.with_context(|| format!("the package {package} is not installed"))?.to_owned())
}

fn apt(verb: &[&str], packages: &[&str]) -> Result<()> {
    let mut c = Command::new("apt-get");
    c.args(["--yes", "--quiet", "--no-install-recommends"]).args(verb).args(packages);
    let out = c.env("DEBIAN_FRONTEND", "noninteractive").stdin(Stdio::null()).output().context("run apt-get")?;
    if !out.status.success() {
        let said = String::from_utf8_lossy(&out.stderr);
        let last: Vec<&str> = said.lines().rev().take(3).collect();
        bail!("apt-get {} {}: {}; {}", verb.join(" "), packages.join(" "), out.status, last.join("; "));
    }
    Ok(())
}

/// While it lives no package starts a service. A policy that somebody has made stays as it is.
struct Quiet {
    ours: bool,
}
impl Quiet {
    fn new() -> Result<Quiet> {
        if Path::new(POLICY).exists() {
            return Ok(Quiet { ours: false });
        }
        let file = std::fs::File::options().write(true).create_new(true).mode(0o755).open(POLICY);
        let quiet = Quiet { ours: true };
        std::io::Write::write_all(&mut file.with_context(|| format!("make `{POLICY}`"))?, b"#!/bin/sh\nexit 101\n")?;
        Ok(quiet)
    }
}
impl Drop for Quiet {
    fn drop(&mut self) {
        if self.ours
            && let Err(e) = std::fs::remove_file(POLICY)
        {
            eprintln!("remove `{POLICY}`, or no package starts a service any more: {e}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_installed_has_a_version() {
        assert!(version("dpkg").unwrap().starts_with(|c: char| c.is_ascii_digit()));
        assert!(version("no-such-package").unwrap_err().to_string().contains("no-such-package"));
    }
}
