//! Backups of the metadata. A backup has the format of a Raft snapshot file, so a server's own snapshot can serve as one.

use anyhow::{Context, Result, anyhow, bail, ensure};
use consensus::{Identity, LogError, SNAPSHOT_DATA_OFFSET, SnapshotInfo};
use meta_state::{SnapshotLoader, State};
use session::observer::{Observer, Progress};
use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

const READ_BYTES: u64 = 4 << 20;

/// The verified content of a backup.
pub struct Contents {
    /// The server that made it.
    pub origin: Identity,
    pub info: SnapshotInfo,
    pub state: State,
}

/// Decodes a header block. The error says what is wrong with it.
pub fn decode_header(block: &[u8]) -> Result<(Identity, SnapshotInfo)> {
    SnapshotInfo::decode_header("", block).map_err(|e| match e {
        LogError::Unsupported { what, .. } => {
            anyhow!("it has {what}, which this release does not support; upgrade pstorage")
        }
        _ => anyhow!("it is not a metadata backup, or its header is corrupt; use another backup"),
    })
}

/// Reads a backup and verifies its checksums.
pub fn read(path: &Path, observer: &dyn Observer) -> Result<Contents> {
    let read = || {
        let (mut file, mut buffer) = (File::open(path)?, Vec::new());
        (&mut file).take(SNAPSHOT_DATA_OFFSET).read_to_end(&mut buffer)?;
        buffer.resize(SNAPSHOT_DATA_OFFSET as usize, 0);
        let (origin, info) = decode_header(&buffer)?;
        let progress = Progress::start(observer, "reading", info.len);
        let (mut data, mut loader, mut crc) = (file.take(info.len), SnapshotLoader::default(), 0);
        while data.limit() > 0 {
            buffer.clear();
            if (&mut data).take(READ_BYTES).read_to_end(&mut buffer)? == 0 {
                bail!("it is truncated: {} bytes are missing; use another backup", data.limit());
            }
            crc = checksum::crc32c_append(crc, &buffer);
            loader.feed(&buffer);
            progress.set_position(info.len - data.limit());
        }
        drop(progress);
        ensure!(crc == info.crc, "its data does not match its checksum; use another backup");
        Ok(Contents { origin, info, state: loader.finish()? })
    };
    read().with_context(|| format!("failed to read the backup `{}`", path.display()))
}

/// Writes a backup under a temporary name, which is removed unless the backup is completed.
pub struct Writer {
    file: File,
    temporary: PathBuf,
    info: SnapshotInfo,
    written: u64,
    crc: u32,
}

impl Writer {
    /// Creates the temporary file next to `path`, readable only by its owner.
    pub fn create(path: &Path, header: &[u8]) -> Result<Writer> {
        let (_, info) = decode_header(header).context("the server sent an invalid header")?;
        let temporary = path.with_added_extension(format!("{}.partial", std::process::id()));
        let file = File::options().write(true).create_new(true).mode(0o600).open(&temporary)?;
        let mut writer = Writer { file, temporary, info, written: 0, crc: 0 };
        writer.file.write_all(header)?;
        Ok(writer)
    }
    pub fn info(&self) -> &SnapshotInfo {
        &self.info
    }
    /// Returns the number of data bytes written so far.
    pub fn written(&self) -> u64 {
        self.written
    }
    pub fn write(&mut self, data: &[u8]) -> Result<()> {
        self.written += data.len() as u64;
        self.crc = checksum::crc32c_append(self.crc, data);
        Ok(self.file.write_all(data)?)
    }
    /// Verifies the data, and durably gives the file its name.
    pub fn finish(self, path: &Path) -> Result<()> {
        ensure!(
            (self.written, self.crc) == (self.info.len, self.info.crc),
            "the server's snapshot does not match its checksum; run `pstorage scrub --now` to replace it, and try again"
        );
        self.file.set_len(self.info.file_bytes())?;
        self.file.sync_all()?;
        fs::rename(&self.temporary, path)?;
        Ok(File::open(path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new(".")))?.sync_all()?)
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        // After `finish`, the name no longer exists.
        let _ = fs::remove_file(&self.temporary);
    }
}
