//! Deletes the lock files that their holder no longer needs, if necessary after an outage of the target.
//!
//! A file that stays would block pruning until it expires. Its id is therefore noted in the cache, where the next operation of
//! this host finds it. A process that keeps running also waits for the return of an unmounted directory.

use super::LOST_AFTER;
use crate::Id;
use crate::storage::objects::Kind;
use crate::storage::store::Store;
use backup_target::ErrorKind;
use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The most locks that wait for their directory. Further ones are only noted.
const WAITING_MAX: usize = 32;

/// The threads that wait for a directory, one for each lock.
static WAITING: Mutex<Vec<JoinHandle<()>>> = Mutex::new(Vec::new());

/// Returns the directory that has an empty file for each released lock.
fn notes(store: &Store) -> Option<PathBuf> {
    Some(store.options.cache_dir.as_ref()?.join(store.id.to_string()).join("released-locks"))
}

/// A lock that can be neither deleted nor noted expires.
pub fn release(store: &Arc<Store>, id: Id) {
    let Err(error) = store.objects.delete(Kind::Lock, id) else { return };
    if let Some(directory) = notes(store) {
        let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(&directory);
        _ = created.and_then(|()| fs::write(directory.join(id.to_string()), []));
    }
    if matches!(error.target_kind(), Some(ErrorKind::Replaced | ErrorKind::MissingDirectory)) {
        delete_in_background(store.clone(), id);
    }
}

fn delete_in_background(store: Arc<Store>, id: Id) {
    let (mut waiting, started) = (WAITING.lock().unwrap_or_else(PoisonError::into_inner), Instant::now());
    waiting.retain(|thread| !thread.is_finished());
    if waiting.len() < WAITING_MAX {
        waiting.extend(std::thread::Builder::new().name("unlock".into()).spawn(move || {
            while started.elapsed() < LOST_AFTER && store.objects.delete(Kind::Lock, id).is_err() {
                std::thread::sleep(RETRY_INTERVAL);
            }
        }));
    }
}

/// The caller has just written to the target, so each lock gets only one more attempt.
pub fn delete_noted(store: &Store) {
    for note in notes(store).and_then(|directory| fs::read_dir(directory).ok()).into_iter().flatten().flatten() {
        if let Ok(id) = note.file_name().to_string_lossy().parse::<Id>() {
            _ = store.objects.delete(Kind::Lock, id);
            _ = fs::remove_file(note.path());
        }
    }
}
