//! Runs the system's disk utilities.

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use std::io::{self, ErrorKind};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

/// Services and `su` often lack these in their search path.
const SYSTEM_DIRECTORIES: &str = "/usr/sbin:/usr/bin:/sbin:/bin";

pub fn command(program: &str) -> Command {
    let path = match std::env::var("PATH") {
        Ok(path) if !path.is_empty() => format!("{path}:{SYSTEM_DIRECTORIES}"),
        _ => SYSTEM_DIRECTORIES.into(),
    };
    let mut command = Command::new(program);
    command.env("PATH", path).env("LC_ALL", "C").stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Returns after `limit` even if the process is stuck in the kernel, where no signal ends it.
pub fn output(command: &mut Command, limit: Duration) -> io::Result<Output> {
    let child = command.spawn()?;
    let (pid, (sender, result)) = (Pid::from_child(&child), std::sync::mpsc::channel());
    std::thread::Builder::new().name("tool".into()).spawn(move || sender.send(child.wait_with_output()))?;
    result.recv_timeout(limit).unwrap_or_else(|_| {
        _ = kill_process(pid, Signal::KILL);
        Err(io::Error::new(ErrorKind::TimedOut, format!("no response in {} s", limit.as_secs())))
    })
}

/// Returns the standard output, or an error with the program's own message.
pub fn run(command: &mut Command, limit: Duration) -> Result<Vec<u8>> {
    let program = command.get_program().display().to_string();
    let package = match program.as_str() {
        "cryptsetup" => "cryptsetup",
        mkfs if mkfs.starts_with("mkfs") => "e2fsprogs",
        _ => "util-linux",
    };
    let Output { status, stdout, stderr } = match output(command, limit) {
        Err(e) if e.kind() == ErrorKind::NotFound => {
            Err(e).context(format!("`{program}` is missing; install {package}"))
        }
        result => result.with_context(|| format!("failed to run `{program}`")),
    }?;
    let message = String::from_utf8_lossy(&stderr);
    ensure!(
        status.success(),
        "`{program}` failed ({status}): {}",
        Vec::from_iter(message.split_whitespace()).join(" ")
    );
    Ok(stdout)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_that_hangs_or_is_missing_is_an_error() {
        let hung = output(command("sleep").arg("600"), Duration::from_millis(10));
        assert_eq!(hung.unwrap_err().kind(), ErrorKind::TimedOut);
        let missing = run(&mut command("mkfs.none"), Duration::from_secs(60));
        assert!(missing.unwrap_err().to_string().contains("install e2fsprogs"));
    }
}
