//! Disk image formats. `qemu-img` converts all but raw, through a private NBD server for the volume.

use anyhow::{Context, Result, bail, ensure};
use connect::ClusterStorage;
use gateway::{Gateway, Listener};
use nbd::{Config, NbdServer};
use net::SignalFlag;
use serde_json::Value;
use std::ffi::OsStr;
use std::io::IsTerminal;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

const MISSING_TOOL: &str =
    "cannot run `qemu-img`, which converts images that are not raw; install the package qemu-utils";
/// The exit code of `qemu-img check` for a corrupt image.
const CORRUPT: i32 = 2;
const SOCKET: &str = "nbd.sock";
const CLOSE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Format {
    Raw,
    Qcow2,
    Qed,
    Vmdk,
    Vdi,
    Vhdx,
    /// VHD.
    Vpc,
}

impl Format {
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    /// Recognizes a format by the first bytes of an image, or by its last sector, where a fixed VHD has its only header.
    pub fn of_content(head: &[u8], last_sector: &[u8]) -> Result<Format> {
        let has = |at: usize, magic: &[u8]| head.get(at..).is_some_and(|rest| rest.starts_with(magic));
        let compressors: [(&[u8], &str); 4] =
            [(b"\x1f\x8b\x08", "gzip"), (b"\xfd7zXZ\0", "xz"), (b"\x28\xb5\x2f\xfd", "zstd"), (b"BZh91AY", "bzip2")];
        if let Some((_, tool)) = compressors.iter().find(|(magic, _)| has(0, magic)) {
            bail!("the image is compressed; unpack it with `{tool} -d` first, or store it as it is with --format raw");
        }
        let formats: [(usize, &[u8], Format); 7] = [
            (0, b"QED\0", Format::Qed),
            (0, b"QFI\xfb", Format::Qcow2),
            (0, b"KDMV", Format::Vmdk),
            (0, b"# Disk DescriptorFile", Format::Vmdk),
            (64, b"\x7f\x10\xda\xbe", Format::Vdi),
            (0, b"vhdxfile", Format::Vhdx),
            (0, b"conectix", Format::Vpc),
        ];
        let otherwise = if last_sector.starts_with(b"conectix") { Format::Vpc } else { Format::Raw };
        Ok(formats.iter().find(|(at, magic, _)| has(*at, magic)).map_or(otherwise, |(.., format)| *format))
    }

    pub fn of_extension(path: &Path) -> Format {
        match path.extension().and_then(OsStr::to_str).map(str::to_ascii_lowercase).as_deref() {
            Some("qcow2") => Format::Qcow2,
            Some("qed") => Format::Qed,
            Some("vmdk") => Format::Vmdk,
            Some("vdi") => Format::Vdi,
            Some("vhdx") => Format::Vhdx,
            Some("vhd") => Format::Vpc,
            _ => Format::Raw,
        }
    }
}

/// Returns the size of the disk in an image. Unless the format `is_stated`, the image may not refer to other files: a guest
/// can write such a header to a raw disk in order to read this host's files.
pub fn virtual_size(path: &Path, format: Format, is_stated: bool) -> Result<u64> {
    let mut command = Command::new("qemu-img");
    let output =
        command.args(["info", "--output=json", "-f", &format.name()]).arg(path).output().context(MISSING_TOOL)?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim().replace('\n', "; "));
    let info: Value = serde_json::from_slice(&output.stdout).context("cannot parse the output of `qemu-img info`")?;
    let details = &info["format-specific"]["data"];
    let is_other_file = |extent: &Value| extent["filename"] != info["filename"];
    let has_extent_files = details["extents"].as_array().is_some_and(|extents| extents.iter().any(is_other_file));
    ensure!(
        is_stated || !(has_extent_files || info.get("backing-filename").or(details.get("data-file")).is_some()),
        "the image refers to other files (see `qemu-img info`); if you trust it, add --format {}",
        format.name()
    );
    // `convert` reads the missing part of a truncated image as zeros.
    let check =
        Command::new("qemu-img").args(["check", "-f", &format.name()]).arg(path).output().context(MISSING_TOOL)?;
    ensure!(check.status.code() != Some(CORRUPT), "the image is truncated or corrupt; see `qemu-img check`");
    info["virtual-size"].as_u64().context("`qemu-img info` reports no size")
}

/// Returns the name under which [`convert`] makes a volume available.
pub fn uri(volume: &str) -> String {
    format!("nbd+unix:///{volume}?socket={SOCKET}")
}

struct PrivateDirectory(PathBuf);

impl Drop for PrivateDirectory {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir(&self.0);
    }
}

/// Runs `qemu-img convert` while serving the volume to it. Paths in `arguments` must be absolute.
pub fn convert(
    storage: ClusterStorage,
    config: Config,
    arguments: &[&OsStr],
    quiet: bool,
    stop: &SignalFlag,
) -> Result<ClusterStorage> {
    let path = std::env::temp_dir().join(format!("pstorage-{:016x}", host::random::nonzero_u64()?));
    std::fs::DirBuilder::new()
        .mode(0o700)
        .create(&path)
        .with_context(|| format!("cannot create `{}`", path.display()))?;
    let directory = PrivateDirectory(path);
    let mut gateway = Gateway::new(NbdServer::new(config, vec![Listener::unix(&directory.0.join(SOCKET))?])?, storage)?;
    // The private server's connections are of no interest.
    daemon::logging::set_level(1);
    let mut command = Command::new("qemu-img");
    command.arg("convert").args((!quiet && std::io::stderr().is_terminal()).then_some("-p")).args(arguments);
    command.current_dir(&directory.0).stdin(Stdio::null()).stdout(std::io::stderr());
    let mut child = command.spawn().context(MISSING_TOOL)?;
    let status = loop {
        let turn = gateway.turn(Duration::from_millis(50));
        if turn.is_err() || stop.is_set() {
            child.kill().and_then(|()| child.wait())?;
            turn?;
            bail!("interrupted");
        }
        if let Some(status) = child.try_wait()? {
            break status;
        }
    };
    ensure!(gateway.shut_down(CLOSE_TIMEOUT)?, "the cluster is not responding; see `pstorage status`");
    ensure!(status.success(), "`qemu-img convert` failed ({status}); see its message above");
    Ok(gateway.storage)
}
