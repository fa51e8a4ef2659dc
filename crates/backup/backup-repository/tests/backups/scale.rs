//! The requests, reads and memory that large images need. Times are printed, but not checked.

use crate::fixture::*;
use backup_repository::*;
use backup_target::{Directory, Target};
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

const GIB: u64 = 1 << 30;

/// An image whose blocks of 4 KiB are computed from their offsets, and from the number of writes that cover them.
struct Synthetic {
    size: u64,
    allocated: u64,
    /// How much of each block is incompressible.
    random_bytes: usize,
    writes: Vec<Range<u64>>,
}

impl Source for Synthetic {
    fn size(&self) -> u64 {
        self.size
    }

    fn version(&self) -> String {
        self.writes.len().to_string()
    }

    fn allocated(&self, visit: &mut dyn FnMut(Range<u64>)) -> io::Result<()> {
        visit(0..self.allocated);
        Ok(())
    }

    fn changed_since(&self, version: &str, visit: &mut dyn FnMut(Range<u64>)) -> io::Result<Changes> {
        self.writes.iter().skip(version.parse().unwrap()).cloned().for_each(visit);
        Ok(Changes::Known)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        buffer.fill(0);
        for (offset, block) in (offset..self.allocated).step_by(4096).zip(buffer.chunks_mut(4096)) {
            let writes = self.writes.iter().filter(|range| range.contains(&offset)).count();
            fastrand::Rng::with_seed(offset + writes as u64).fill(&mut block[..self.random_bytes]);
        }
        Ok(())
    }
}

/// Opens the repository without a cache, runs `action`, and returns its result with the number of requests.
fn measure<T>(label: &str, dir: &Path, options: &Options, action: impl FnOnce(&Repository) -> T) -> (T, u64) {
    // This resets the peak of the resident memory.
    std::fs::write("/proc/self/clear_refs", "5").unwrap();
    let (target, start) = (Arc::new(Directory::new(dir)), Instant::now());
    let result = action(&Repository::open(target.clone(), &password(), options.clone()).unwrap());
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let peak: u64 = status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1).unwrap().parse().unwrap();
    let counts = target.request_counts();
    let (requests, uploaded, peak) = (counts.total(), counts.bytes_written >> 20, peak >> 10);
    println!("{label}: {requests} requests, {uploaded} MiB uploaded, {peak} MiB of memory, {:.1?}", start.elapsed());
    assert!(peak < 512);
    (result, requests)
}

fn new_repository() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    Repository::init(Arc::new(Directory::new(dir.path())), &password(), quick_options()).unwrap();
    dir
}

#[test]
#[ignore = "soak test"]
fn sparse_tebibyte() {
    for blob_size in [MIB, 4 * MIB] {
        println!("blobs of {} MiB", blob_size / MIB);
        let (dir, options, mut parent) = (new_repository(), Options { blob_size, ..quick_options() }, None);
        let mut run = |label, source: &Synthetic| {
            let action = |repository: &_| try_back_up(repository, source, parent, &Unmonitored).unwrap();
            let (report, requests) = measure(label, dir.path(), &options, action);
            println!("  {} MiB read", report.bytes_read >> 20);
            parent = Some(report.backup.id);
            (report.bytes_read, requests)
        };
        let mut source = Synthetic { size: 1024 * GIB, allocated: GIB, random_bytes: 4096, writes: Vec::new() };
        run("full", &source);
        assert!(run("unchanged", &source).1 < 10);
        source.writes.push(4096..4096 + (64 << 20));
        let (bytes_read, requests) = run("64 MiB changed", &source);
        assert!(bytes_read < 256 << 20 && requests < 100);
        source.writes.extend((0..128).map(|i| i * GIB / 128).map(|offset| offset..offset + 4096));
        run("128 scattered writes", &source);
        measure("restore", dir.path(), &options, |repository| {
            let reader = repository.open_image(parent.unwrap(), "vm", &Unmonitored).unwrap();
            reader.restore_to_file(&dir.path().join("image"), &Unmonitored).unwrap();
        });
    }
}

/// With blobs of 4 KiB, an image of 4 GiB has the index and the tree of a full image of 1 TiB.
#[test]
#[ignore = "soak test"]
fn index_of_a_full_tebibyte() {
    let (dir, options) = (new_repository(), Options { blob_size: 4096, ..quick_options() });
    let mut source = Synthetic { size: 4 * GIB, allocated: 4 * GIB, random_bytes: 16, writes: Vec::new() };
    let (full, _) = measure("full", dir.path(), &options, |repository| back_up(repository, &source, None));
    source.writes.push(0..64 * 4096);
    assert!(
        measure("incremental", dir.path(), &options, |repository| back_up(repository, &source, Some(full))).1 < 100
    );
    measure("prune", dir.path(), &options, |repository| {
        repository.forget(&[full], &Unmonitored).unwrap();
        repository.prune(0, &Unmonitored).unwrap();
    });
    if let Some(restic) = crate::restic::Restic::for_directory(dir.path()) {
        restic.run(&["check", "--read-data"]);
    }
}
