//! Installs Debian packages without starting their services.

use anyhow::{Context, Result, bail};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::{Command, Stdio};

/// Debian packages run this script before starting a service. Exit code 101 forbids the start.
const POLICY: &str = "/usr/sbin/policy-rc.d";

/// Installs the missing packages. They are not removed afterwards.
pub fn install(packages: &[&str]) -> Result<()> {
    let missing: Vec<&str> = packages.iter().copied().filter(|p| version(p).is_err()).collect();
    if missing.is_empty() {
        return Ok(());
    }
    println!("installing {}", missing.join(" "));
    let _quiet = ServiceStartBlocker::new()?;
    // A first failure is usually caused by an outdated package index.
    if apt(&["install"], &missing).is_err() {
        apt(&["update"], &[])?;
        apt(&["install"], &missing)?;
    }
    Ok(())
}

/// Returns the installed version of a package.
pub fn version(package: &str) -> Result<String> {
    let out = Command::new("dpkg-query").args(["-W", "-f", "${db:Status-Status} ${Version}", package]).output();
    let output = out.context("failed to run dpkg-query; installing packages requires Debian")?.stdout;
    let output = String::from_utf8_lossy(&output).into_owned();
    let version = output.strip_prefix("installed ");
    Ok(version.with_context(|| format!("the package {package} is not installed"))?.to_owned())
}

fn apt(verb: &[&str], packages: &[&str]) -> Result<()> {
    let mut c = Command::new("apt-get");
    c.args(["--yes", "--quiet", "--no-install-recommends"]).args(verb).args(packages);
    let out =
        c.env("DEBIAN_FRONTEND", "noninteractive").stdin(Stdio::null()).output().context("failed to run apt-get")?;
    if !out.status.success() {
        let output = String::from_utf8_lossy(&out.stderr);
        let last: Vec<&str> = output.lines().rev().take(3).collect();
        bail!("apt-get {} {}: {}; {}", verb.join(" "), packages.join(" "), out.status, last.join("; "));
    }
    Ok(())
}

/// Prevents packages from starting services until dropped. An existing policy script is left unchanged.
struct ServiceStartBlocker {
    created: bool,
}
impl ServiceStartBlocker {
    fn new() -> Result<ServiceStartBlocker> {
        if Path::new(POLICY).exists() {
            return Ok(ServiceStartBlocker { created: false });
        }
        let file = std::fs::File::options().write(true).create_new(true).mode(0o755).open(POLICY);
        let quiet = ServiceStartBlocker { created: true };
        std::io::Write::write_all(
            &mut file.with_context(|| format!("failed to create `{POLICY}`"))?,
            b"#!/bin/sh\nexit 101\n",
        )?;
        Ok(quiet)
    }
}
impl Drop for ServiceStartBlocker {
    fn drop(&mut self) {
        if self.created
            && let Err(e) = std::fs::remove_file(POLICY)
        {
            eprintln!(
                "failed to remove `{POLICY}`: {e}; remove it manually, or packages will not start their services"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_installed_packages_have_a_version() {
        assert!(version("dpkg").unwrap().starts_with(|c: char| c.is_ascii_digit()));
        assert!(version("no-such-package").unwrap_err().to_string().contains("no-such-package"));
    }
}
