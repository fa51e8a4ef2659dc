//! Modifies a file at random with O_DIRECT and compares it with an in-memory model after every step.

use anyhow::{Context, Result, bail};
use nix::fcntl::{FallocateFlags, OFlag, fallocate};
use std::fs::File;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use testkit::rng::Rng;

/// Alignment of buffers, offsets and lengths.
const ALIGN: u64 = 4096;
/// Maximum file size in bytes.
const FILE_MAX: u64 = 8 << 20;
/// Maximum length of a read or write in bytes.
const MAX_IO_LEN: u64 = 256 << 10;
/// Number of steps after which the file is reopened.
const REOPEN_INTERVAL: u64 = 97;

/// A buffer aligned to [`ALIGN`].
struct Aligned {
    bytes: Vec<u8>,
    start: usize,
}
impl Aligned {
    fn new(len: usize) -> Aligned {
        let bytes = vec![0; len + ALIGN as usize];
        let start = bytes.as_ptr().align_offset(ALIGN as usize);
        Aligned { bytes, start }
    }
    fn slice(&mut self, len: usize) -> &mut [u8] {
        &mut self.bytes[self.start..self.start + len]
    }
}

/// The file under test, its expected content and the random generator.
struct Exerciser<'a> {
    path: &'a Path,
    file: File,
    model: Vec<u8>,
    rng: Rng,
    memory: Aligned,
    counts: [u64; 5],
}

/// Runs `steps` random operations on a new file in `dir` and returns the result line. The file is removed on success.
pub fn run(dir: &Path, steps: u64, seed: u64) -> Result<String> {
    let path = dir.join(format!("direct-{seed}"));
    File::create(&path).with_context(|| format!("failed to create `{}`", path.display()))?;
    let mut p = Exerciser {
        path: &path,
        file: open(&path)?,
        model: Vec::new(),
        rng: Rng::from_parts(&[seed]),
        memory: Aligned::new(MAX_IO_LEN as usize),
        counts: [0; 5],
    };
    for step in 0..steps {
        p.step(step).with_context(|| format!("step {step} of seed {seed} on `{}`", path.display()))?;
    }
    let whole = std::fs::read(&path)?;
    compare(&whole, &p.model, 0).context("final buffered read of the whole file")?;
    let [writes, reads, cuts, punches, zeros] = p.counts;
    std::fs::remove_file(&path)?;
    Ok(format!(
        "{writes} writes, {reads} reads, {cuts} truncates, {punches} hole punches, {zeros} zero ranges, no \
         mismatch"
    ))
}

fn open(path: &Path) -> Result<File> {
    let file = File::options().read(true).write(true).custom_flags(OFlag::O_DIRECT.bits()).open(path);
    file.with_context(|| format!("failed to open `{}` with O_DIRECT", path.display()))
}

/// Compares the data read at `offset` with the expected data.
fn compare(read: &[u8], model: &[u8], offset: u64) -> Result<()> {
    if read.len() != model.len() {
        bail!("read {} bytes at offset {offset}, expected {}", read.len(), model.len());
    }
    match read.iter().zip(model).position(|(a, b)| a != b) {
        Some(i) => bail!("byte {} is {:#04x}, expected {:#04x}", offset + i as u64, read[i], model[i]),
        None => Ok(()),
    }
}

impl Exerciser<'_> {
    fn step(&mut self, step: u64) -> Result<()> {
        if step % REOPEN_INTERVAL == REOPEN_INTERVAL - 1 {
            self.file = open(self.path)?;
        }
        let offset = self.rng.below(FILE_MAX / ALIGN) * ALIGN;
        let len = ((self.rng.below(MAX_IO_LEN / ALIGN) + 1) * ALIGN).min(FILE_MAX - offset);
        match self.rng.below(10) {
            0..4 => self.write(step, offset, len),
            4..7 => self.read(offset, len),
            7 => self.truncate(offset + self.rng.below(2) * self.rng.below(ALIGN)),
            8 => self.clear(FallocateFlags::FALLOC_FL_PUNCH_HOLE, offset, len, 3),
            _ => self.clear(FallocateFlags::FALLOC_FL_ZERO_RANGE, offset, len, 4),
        }?;
        let size = self.file.metadata()?.len();
        if size != self.model.len() as u64 {
            bail!("the file size is {size}, expected {}", self.model.len());
        }
        self.read(offset / 2 / ALIGN * ALIGN, len)
    }
    fn write(&mut self, step: u64, offset: u64, len: u64) -> Result<()> {
        let (from, to) = (offset as usize, (offset + len) as usize);
        let data = self.memory.slice(len as usize);
        data.as_chunks_mut::<16>().0.iter_mut().enumerate().for_each(|(i, c)| {
            c[..8].copy_from_slice(&step.to_le_bytes());
            c[8..].copy_from_slice(&(offset + 16 * i as u64).to_le_bytes());
        });
        self.file.write_all_at(data, offset).context("write")?;
        if self.model.len() < to {
            self.model.resize(to, 0);
        }
        self.model[from..to].copy_from_slice(data);
        self.counts[0] += 1;
        Ok(())
    }
    fn read(&mut self, offset: u64, len: u64) -> Result<()> {
        let data = self.memory.slice(len as usize);
        let mut got = 0;
        // Reads may be short. Only an empty read means end of file.
        while got < data.len() {
            match self.file.read_at(&mut data[got..], offset + got as u64).context("read")? {
                0 => break,
                n => got += n,
            }
            if !(got as u64).is_multiple_of(ALIGN) {
                break; // An unaligned length also means end of file.
            }
        }
        let size = self.model.len();
        let (from, to) = ((offset as usize).min(size), ((offset + len) as usize).min(size));
        self.counts[1] += 1;
        compare(&data[..got], &self.model[from..to], offset)
    }
    fn truncate(&mut self, size: u64) -> Result<()> {
        self.file.set_len(size).context("failed to truncate")?;
        self.model.resize(size as usize, 0);
        self.counts[2] += 1;
        Ok(())
    }
    /// Zeroes a range without changing the file size.
    fn clear(&mut self, how: FallocateFlags, offset: u64, len: u64, count: usize) -> Result<()> {
        fallocate(&self.file, how | FallocateFlags::FALLOC_FL_KEEP_SIZE, offset.cast_signed(), len.cast_signed())
            .with_context(|| format!("{how:?}"))?;
        let size = self.model.len();
        let (from, to) = ((offset as usize).min(size), ((offset + len) as usize).min(size));
        self.model[from..to].fill(0);
        self.counts[count] += 1;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn differences_are_found_and_memory_is_aligned() {
        assert!(compare(b"abc", b"abc", 7).is_ok());
        let e = compare(b"abc", b"abd", 7).unwrap_err().to_string();
        assert!(e.contains("byte 9"), "{e}");
        assert!(compare(b"ab", b"abd", 7).is_err());
        let aligned = |mut a: Aligned| a.slice(1).as_ptr().align_offset(ALIGN as usize) == 0;
        assert!((1..50).map(|i| Aligned::new(i * 100)).all(aligned));
    }
}
