//! Executes blocking disk operations on several threads, so that a store's recovery keeps the disk's queue filled.

use crate::directory::RealDirectory;
use crate::disk::{DiskDone, DiskOp, run_blocking};
use std::sync::{Mutex, PoisonError};

const THREADS_MAX: usize = 16;
/// Starting a thread costs about as much as a small operation.
const OPS_PER_THREAD_MIN: usize = 4;

pub(crate) fn run_all(directory: &RealDirectory, ops: Vec<DiskOp>) -> Vec<DiskDone> {
    let threads = (ops.len() / OPS_PER_THREAD_MIN).min(THREADS_MAX);
    let queue = Mutex::new(ops.into_iter().enumerate());
    let work = || {
        let next = std::iter::from_fn(|| queue.lock().unwrap_or_else(PoisonError::into_inner).next());
        Vec::from_iter(next.map(|(number, op)| (number, run_blocking(&mut directory.clone(), op))))
    };
    let mut results = std::thread::scope(|scope| {
        // This thread works too, so it does not matter how many of the others can be started.
        let others =
            Vec::from_iter((1..threads).filter_map(|_| std::thread::Builder::new().spawn_scoped(scope, work).ok()));
        let mut results = work();
        results.extend(others.into_iter().flat_map(|other| other.join().expect("a disk thread has panicked")));
        results
    });
    results.sort_unstable_by_key(|(number, _)| *number);
    results.into_iter().map(|(_, done)| done).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::Directory;

    #[test]
    fn results_and_errors_keep_the_order_of_their_operations() {
        let path = std::env::temp_dir().join(format!("pstorage-batch-{}", std::process::id()));
        std::fs::create_dir_all(&path).unwrap();
        let mut directory = RealDirectory::open(&path, true, 0).unwrap();
        let (file, offset) = (directory.create("file", 200 * 4096).unwrap(), |n: u8| u64::from(n) * 4096);
        let write = |n| DiskOp::Write { file, offset: offset(n), data: vec![vec![n; 4096].into()] };
        assert!(directory.run_all((0..200).map(write).collect()).iter().all(|done| matches!(done, DiskDone::Ok)));
        let reads = (0..=200).rev().map(|n| DiskOp::Read { file, offset: offset(n), len: 4096 });
        let first_byte = |done| if let DiskDone::Data(data) = done { Some(data[0]) } else { None };
        let found = Vec::from_iter(directory.run_all(reads.collect()).into_iter().map(first_byte));
        assert_eq!(found, Vec::from_iter((0..=200).rev().map(|n| (n < 200).then_some(n))));
        std::fs::remove_dir_all(&path).unwrap();
    }
}
