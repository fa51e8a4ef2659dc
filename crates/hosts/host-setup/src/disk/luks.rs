//! Creates, opens and closes LUKS devices with the system's `cryptsetup`. Keys reach it only through a pipe.

use super::block_device::{BlockDevice, LABEL};
use super::tool;
use anyhow::{Context, Result, ensure};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use volume_admin::volumes::encryption::{self, KeyName, Secret};

/// The type of its signature.
pub const SIGNATURE: &str = "crypto_LUKS";
/// A key slot that an administrator has added may take seconds to try.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Returns the key, and fails if this host could not encrypt a disk with it.
pub fn check_usable(key: KeyName) -> Result<Secret> {
    ensure!(rustix::process::geteuid().is_root(), "only root can encrypt disks; run with sudo");
    let secret = encryption::keyring().load(key)?;
    tool::run(tool::command("cryptsetup").arg("--version"), TIMEOUT)?;
    _ = tool::run(tool::command("modprobe").arg("dm-crypt"), TIMEOUT);
    let has_mapper = std::fs::read_to_string("/proc/misc").is_ok_and(|all| all.contains("device-mapper"));
    ensure!(has_mapper, "this kernel has no device-mapper, which encrypted disks need; load the module dm-crypt");
    Ok(secret)
}

fn run_with_key(command: &mut Command, secret: &Secret) -> Result<()> {
    // A key is never larger than a pipe's buffer.
    let (reader, mut writer) = std::io::pipe()?;
    writer.write_all(secret.bytes())?;
    drop(writer);
    tool::run(command.args(["--key-file", "-"]).stdin(reader), TIMEOUT).map(drop)
}

pub fn format(path: &Path, uuid: &str, secret: &Secret) -> Result<()> {
    let mut command = tool::command("cryptsetup");
    command.args(["luksFormat", "--batch-mode", "--type", "luks2", "--cipher", "aes-xts-plain64", "--key-size", "512"]);
    // The key is too long to be guessed. Stretching it would only cost each disk seconds and 1 GiB of memory at boot.
    command.args(["--pbkdf", "pbkdf2", "--pbkdf-force-iterations", "1000", "--label", LABEL, "--uuid", uuid]);
    run_with_key(command.arg(path), secret)
}

fn name(uuid: &str) -> String {
    format!("pstorage-{uuid}")
}

/// Returns the decrypted device, if it is open.
pub fn opened(uuid: &str) -> Option<BlockDevice> {
    BlockDevice::at(&Path::new("/dev/mapper").join(name(uuid)))
}

/// Returns the path of the block device that has this UUID now.
pub fn find(uuid: &str) -> Result<PathBuf> {
    let found =
        tool::output(tool::command("blkid").args(["--uuid", uuid]), TIMEOUT).context("failed to run `blkid`")?;
    ensure!(found.status.success(), "no device has the UUID {uuid}; check that the disk is connected");
    Ok(String::from_utf8_lossy(&found.stdout).trim().into())
}

/// Opens a block device or a file, and returns the decrypted device.
pub fn open(path: &Path, uuid: &str, secret: &Secret) -> Result<BlockDevice> {
    let mut command = tool::command("cryptsetup");
    // A discard would give up the space that is reserved for a file.
    command.args(["open", "--type", "luks2"]).args((!path.is_file()).then_some("--allow-discards"));
    let result = run_with_key(command.arg(path).arg(name(uuid)), secret);
    // Another process may have been faster.
    let device =
        opened(uuid).map_or_else(|| result.and_then(|()| opened(uuid).context("its device has not appeared")), Ok);
    device.with_context(|| {
        format!("cannot open `{}` with encryption key `{}` from {}", path.display(), secret.name, secret.origin)
    })
}

/// If the device is still in use, as by a disk that hangs, the kernel closes it afterwards.
pub fn close(uuid: &str) -> Result<()> {
    let close =
        |flags: &[&str]| tool::run(tool::command("cryptsetup").arg("close").args(flags).arg(name(uuid)), TIMEOUT);
    if opened(uuid).is_some() { close(&[]).or_else(|_| close(&["--deferred"])).map(drop) } else { Ok(()) }
}
