//! Copies the servers' log files to the pod's log, and keeps those files small. Also keeps a loop from repeating its messages.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

/// A file of this size is copied to `NAME.1`, and emptied.
const FILE_BYTES_MAX: u64 = 8 << 20;

pub struct Forwarder {
    dir: PathBuf,
    /// How much of each file has been copied.
    offsets: BTreeMap<PathBuf, u64>,
}

fn sizes(dir: &Path) -> BTreeMap<PathBuf, u64> {
    let paths = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let logs = paths.filter(|path| path.extension().is_some_and(|extension| extension == "log"));
    logs.filter_map(|path| path.metadata().ok().map(|file| (path, file.len()))).collect()
}

impl Forwarder {
    /// Skips what earlier pods have logged.
    pub fn new(dir: PathBuf) -> Forwarder {
        Forwarder { offsets: sizes(&dir), dir }
    }

    pub fn forward(&mut self, out: &mut impl Write) {
        let mut offsets = sizes(&self.dir);
        for (path, size) in &mut offsets {
            let offset = self.offsets.get(path).copied().filter(|offset| offset <= size).unwrap_or(0);
            if offset < *size {
                *size = copy(path, offset, out).unwrap_or(*size);
            }
        }
        self.offsets = offsets;
    }
}

/// Copies complete lines, and returns the next offset.
fn copy(path: &Path, offset: u64, out: &mut impl Write) -> io::Result<u64> {
    let (mut file, mut text) = (File::options().read(true).write(true).open(path)?, Vec::new());
    file.seek(SeekFrom::Start(offset))?;
    (&file).take(FILE_BYTES_MAX).read_to_end(&mut text)?;
    let length = text.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1);
    out.write_all(&text[..length])?;
    if offset + (text.len() as u64) < FILE_BYTES_MAX {
        return Ok(offset + length as u64);
    }
    // On a full disk, the copy matters less than the space.
    _ = fs::copy(path, path.with_added_extension("1"));
    file.set_len(0).map(|()| 0)
}

/// The messages of a loop's last round.
#[derive(Default)]
pub struct Repeats(Vec<String>);

impl Repeats {
    /// Logs the messages that the last round did not have.
    pub fn log(&mut self, messages: Vec<String>) {
        messages.iter().filter(|message| !self.0.contains(message)).for_each(|message| tracing::warn!("{message}"));
        self.0 = messages;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_new_line_is_forwarded_once_and_a_large_file_is_rotated() {
        let dir = std::env::temp_dir().join(format!("pstorage-forwarder-{}", std::process::id()));
        fs::create_dir_all(&dir).unwrap();
        let mut log = lifecycle::notify::open_log(&dir.join("a.log")).unwrap();
        log.write_all(b"old\n").unwrap();
        let mut forwarder = Forwarder::new(dir.clone());
        let mut after = |text: &str| {
            let mut out = Vec::new();
            log.write_all(text.as_bytes()).unwrap();
            forwarder.forward(&mut out);
            String::from_utf8(out).unwrap()
        };
        assert_eq!([after("one\ntw"), after("o\n"), after("")], ["one\n", "two\n", ""]);
        let large = "x\n".repeat(FILE_BYTES_MAX as usize / 2);
        assert!(after(&large) == large);
        assert_eq!(after("three\n"), "three\n");
        assert_eq!(fs::read(dir.join("a.log")).unwrap(), b"three\n");
        fs::remove_dir_all(dir).unwrap();
    }
}
