//! `qemu-io` as a guest: a process of its own that keeps an NBD export open, and reconnects as QEMU does.

use anyhow::{Context, Result, bail, ensure};
use std::io::{BufReader, Read, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};

const PROMPT: &str = "qemu-io> ";

/// Dropping it kills the process.
pub struct QemuIo {
    child: Child,
    output: BufReader<std::io::PipeReader>,
}

impl QemuIo {
    pub fn open(socket: &Path, export: &str) -> Result<QemuIo> {
        let server = format!("server.type=unix,server.path={}", socket.display());
        let (output, writer) = std::io::pipe()?;
        let child = Command::new("qemu-io")
            .args(["--image-opts", &format!("driver=nbd,{server},export={export},reconnect-delay=60")])
            .stdin(Stdio::piped())
            .stderr(writer.try_clone()?)
            .stdout(writer)
            .spawn()?;
        let mut guest = QemuIo { child, output: BufReader::new(output) };
        guest.reply().map(|_| guest)
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Starts a command such as `write -P 1 0 4k`.
    pub fn send(&mut self, command: &str) -> Result<()> {
        Ok(writeln!(self.child.stdin.as_ref().context("qemu-io has no input")?, "{command}")?)
    }

    /// Waits for the command. Fails if it has failed.
    pub fn reply(&mut self) -> Result<String> {
        let mut text = String::new();
        while !text.ends_with(PROMPT) {
            let Some(byte) = self.output.by_ref().bytes().next().transpose()? else {
                bail!("qemu-io has exited: {text}")
            };
            text.push(byte.into());
        }
        ensure!(!text.contains("failed"), "{text}");
        Ok(text)
    }

    pub fn run(&mut self, command: &str) -> Result<String> {
        self.send(command)?;
        self.reply()
    }

    /// Closes the export cleanly.
    pub fn quit(mut self) -> Result<()> {
        self.send("quit")?;
        Ok(self.child.wait().map(drop)?)
    }
}

impl Drop for QemuIo {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
