//! Maps a file and, for each line on standard input, prints the current CRC32C of each of its 4 KiB blocks as seen
//! through the mapping. Usage: `mmap_checksums FILE`. The file must not shrink while it is mapped.

use anyhow::{Context, Result, bail};
use nix::sys::mman::{MapFlags, ProtFlags, mmap};
use std::fs::File;
use std::io::{BufRead, Write};
use std::num::NonZeroUsize;
use std::ptr::NonNull;

const BLOCK: usize = 4096;

fn main() -> Result<()> {
    let path = std::env::args_os().nth(1).context("usage: mmap_checksums FILE")?;
    let file = File::open(&path).with_context(|| format!("failed to open {}", path.display()))?;
    let len = usize::try_from(file.metadata()?.len())?;
    if !len.is_multiple_of(BLOCK) {
        bail!("{}: size {len} is not a multiple of the block size", path.display());
    }
    let size = NonZeroUsize::new(len).context("the file is empty")?;
    // SAFETY: the kernel chooses the address, so the mapping overlaps no other memory, and it is never unmapped.
    let start = unsafe { mmap(None, size, ProtFlags::PROT_READ, MapFlags::MAP_SHARED, &file, 0) }?;
    let mut out = std::io::stdout();
    for line in std::io::stdin().lock().lines() {
        line?;
        let sums: Vec<String> =
            (0..len / BLOCK).map(|b| format!("{:08x}", checksum::crc32c(&read_block(start, b)))).collect();
        writeln!(out, "{}", sums.join(" "))?;
        out.flush()?;
    }
    Ok(())
}

/// Copies the current content of one block out of the mapping.
fn read_block(start: NonNull<std::ffi::c_void>, number: usize) -> [u8; BLOCK] {
    // SAFETY: the block lies within the mapping, this process never writes it, and any bit pattern is valid. The read
    // is volatile because other processes modify the file, so the compiler must not reuse an earlier value.
    unsafe { start.cast::<[u8; BLOCK]>().add(number).read_volatile() }
}
