//! Writes and reads a claim for `helm test`.

use anyhow::{Context, Result, ensure};
use rustix::fs::{Advice, fadvise};
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;

const MIB: u128 = 4;

pub fn run(dir: &Path) -> Result<()> {
    let seed = host::random::nonzero_u128()?;
    let data = Vec::from_iter((0..(MIB << 20) / 16).flat_map(|n| seed.wrapping_mul(n).to_le_bytes()));
    let path = dir.join(format!("pstorage-test-{seed:x}"));
    let write_and_read = || {
        let mut file = File::create_new(&path)?;
        file.write_all(&data).and_then(|()| file.sync_all())?;
        // The read must come from the cluster, and not from the page cache.
        fadvise(&file, 0, None, Advice::DontNeed)?;
        fs::read(&path)
    };
    let read = write_and_read().with_context(|| format!("failed to write and read `{}`", path.display()))?;
    ensure!(read == data, "`{}` differs from what was written; see `pstorage status`", path.display());
    fs::remove_file(&path).with_context(|| format!("failed to remove `{}`", path.display()))?;
    println!("Wrote, synced and read {MIB} MiB in {}.", dir.display());
    Ok(())
}
