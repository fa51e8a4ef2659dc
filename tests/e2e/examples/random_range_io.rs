//! Performs random reads and writes (buffered, O_DIRECT and mmap) on one range of a file and checks them against an
//! in-memory model, while another process does the same on the rest of the file.
//!
//! Usage: `random_range_io FILE START END COUNT SEED`. START and END need not be page-aligned, so two processes may
//! share a page.

use anyhow::{Context, Result, bail, ensure};
use clap::Parser;
use nix::sys::mman::{MapFlags, MsFlags, ProtFlags, mmap, msync};
use std::fs::{File, OpenOptions};
use std::num::NonZeroUsize;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::ptr::NonNull;
use testkit::rng::Rng;

const PAGE: usize = 4096;
/// Maximum length of one operation, in bytes.
const MAX_OP_LEN: usize = 64 << 10;

#[derive(Parser)]
struct Arguments {
    path: String,
    start: u64,
    end: u64,
    count: u64,
    seed: u64,
}

fn main() -> Result<()> {
    let Arguments { path, start, end, count, seed } = Arguments::parse();
    let mut part = Part::open(&path, start as usize, end as usize)?;
    let rng = Rng::from_parts(&[seed, start]);
    for number in 0..count {
        part.run_random_op(number, &rng).with_context(|| format!("operation {number} of {start}..{end}"))?;
    }
    part.file.sync_all()?;
    part.compare(&part.read(0, part.model.len())?, 0, "at the end")?;
    Ok(())
}

struct Part {
    path: String,
    file: File,
    direct: File,
    mapping: NonNull<std::ffi::c_void>,
    length: usize,
    /// File offset of the range.
    start: usize,
    /// Expected content of the range.
    model: Vec<u8>,
}

impl Part {
    fn open(path: &str, start: usize, end: usize) -> Result<Part> {
        let both = || OpenOptions::new().read(true).write(true).clone();
        let file = both().open(path).with_context(|| format!("failed to open {path}"))?;
        let direct =
            both().custom_flags(nix::libc::O_DIRECT).open(path).with_context(|| format!("failed to open {path}"))?;
        let length = usize::try_from(file.metadata()?.len())?;
        ensure!(
            start < end && end <= length,
            "range {start}..{end} is empty or exceeds the file size of {length} bytes"
        );
        let size = NonZeroUsize::new(length).context("the file is empty")?;
        let how = ProtFlags::PROT_READ | ProtFlags::PROT_WRITE;
        // SAFETY: the kernel chooses the address, so the mapping overlaps no other memory, and it is never unmapped.
        let mapping = unsafe { mmap(None, size, how, MapFlags::MAP_SHARED, &file, 0) }?;
        Ok(Part { path: path.into(), file, direct, mapping, length, start, model: vec![0; end - start] })
    }

    fn run_random_op(&mut self, number: u64, rng: &Rng) -> Result<()> {
        let at = rng.below(self.model.len() as u64) as usize;
        let n = 1 + rng.below(MAX_OP_LEN.min(self.model.len() - at) as u64) as usize;
        let fill = |b: usize| (number as usize * 31 + b * 7) as u8;
        match rng.below(20) {
            0..5 => {
                let data: Vec<u8> = (at..at + n).map(fill).collect();
                self.file.write_all_at(&data, (self.start + at) as u64).context("write")?;
                self.model[at..at + n].copy_from_slice(&data);
            }
            5..9 => self.compare(&self.read(at, n)?, at, "read")?,
            9..12 => {
                let data: Vec<u8> = (at..at + n).map(fill).collect();
                self.store(at, &data);
                self.model[at..at + n].copy_from_slice(&data);
            }
            12..15 => self.compare(&self.load(at, n), at, "load")?,
            15 => {
                if let Some((at, n)) = self.pages(at, n) {
                    let data: Vec<u8> = (at..at + n).map(fill).collect();
                    let own = aligned(&data);
                    self.direct
                        .write_all_at(own.bytes(), (self.start + at) as u64)
                        .context("failed to write with O_DIRECT")?;
                    self.model[at..at + n].copy_from_slice(&data);
                }
            }
            16 => {
                if let Some((at, n)) = self.pages(at, n) {
                    let mut own = aligned(&vec![0; n]);
                    self.direct
                        .read_exact_at(own.bytes_mut(), (self.start + at) as u64)
                        .context("failed to read with O_DIRECT")?;
                    self.compare(own.bytes(), at, "read with O_DIRECT")?;
                }
            }
            17 => self.file.sync_data().context("fdatasync")?,
            18 => {
                // SAFETY: the address and length describe exactly the mapping.
                unsafe { msync(self.mapping, self.length, MsFlags::MS_SYNC) }.context("msync")?;
            }
            _ => {
                self.file =
                    OpenOptions::new().read(true).write(true).open(&self.path).context("failed to reopen the file")?;
            }
        }
        Ok(())
    }
    /// Returns the offset and length of the whole pages within the given range, if there are any.
    fn pages(&self, at: usize, n: usize) -> Option<(usize, usize)> {
        let from = (self.start + at).next_multiple_of(PAGE);
        let to = (self.start + at + n) / PAGE * PAGE;
        (from < to).then(|| (from - self.start, to - from))
    }
    fn read(&self, at: usize, n: usize) -> Result<Vec<u8>> {
        let mut found = vec![0; n];
        self.file.read_exact_at(&mut found, (self.start + at) as u64).context("read")?;
        Ok(found)
    }
    fn load(&self, at: usize, n: usize) -> Vec<u8> {
        let from = self.mapping.cast::<u8>();
        // SAFETY: the bytes lie within the mapping, and any bit pattern is valid. The read is volatile because the
        // kernel may invalidate and reload pages.
        (0..n).map(|b| unsafe { from.add(self.start + at + b).read_volatile() }).collect()
    }
    fn store(&mut self, at: usize, data: &[u8]) {
        let to = self.mapping.cast::<u8>();
        for (b, byte) in data.iter().enumerate() {
            // SAFETY: the byte lies within the mapping, and this process holds no reference to it.
            unsafe { to.add(self.start + at + b).write_volatile(*byte) };
        }
    }
    fn compare(&self, found: &[u8], at: usize, how: &str) -> Result<()> {
        let expected = &self.model[at..at + found.len()];
        let Some(first) = found.iter().zip(expected).position(|(f, r)| f != r) else { return Ok(()) };
        let wrong = found.iter().zip(expected).filter(|(f, r)| f != r).count();
        let place = self.start + at + first;
        bail!(
            "{how}: byte {place} is {}, expected {}; {wrong} of {} bytes differ",
            found[first],
            expected[first],
            found.len()
        )
    }
}

/// A page-aligned buffer, as O_DIRECT requires.
struct Aligned {
    memory: Vec<u8>,
    skip: usize,
    length: usize,
}
fn aligned(data: &[u8]) -> Aligned {
    let mut memory = vec![0; data.len() + PAGE];
    let skip = memory.as_ptr().align_offset(PAGE);
    memory[skip..skip + data.len()].copy_from_slice(data);
    Aligned { memory, skip, length: data.len() }
}
impl Aligned {
    fn bytes(&self) -> &[u8] {
        &self.memory[self.skip..self.skip + self.length]
    }
    fn bytes_mut(&mut self) -> &mut [u8] {
        &mut self.memory[self.skip..self.skip + self.length]
    }
}
