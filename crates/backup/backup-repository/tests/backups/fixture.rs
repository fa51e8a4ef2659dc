//! A repository with small blobs on the mock server, with a clock that the test controls. The server has the same clock.

use crate::disk::Disk;
use crate::mock::Server;
use backup_repository::*;
use backup_target::{Secret, Target};
use std::sync::atomic::{AtomicI64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

pub const BLOB: usize = 4096;
pub const MIB: usize = 1 << 20;

pub fn password() -> Secret {
    Secret::new(crate::restic::PASSWORD)
}

pub fn quick_options() -> Options {
    Options { key_cost: 4, lock_delay: Duration::ZERO, ..Options::new("test-host") }
}

#[derive(Clone, Default)]
pub struct Clock(Arc<AtomicI64>);

impl Clock {
    pub fn advance_minutes(&self, minutes: i64) {
        self.0.fetch_add(60 * minutes, SeqCst);
    }
}

pub struct Fixture {
    pub repository: Repository,
    pub server: Server,
    pub clock: Clock,
    pub options: Options,
}

impl Fixture {
    pub fn new() -> Self {
        let (server, clock) = (Server::start(), Clock::default());
        let seconds = clock.0.clone();
        let now = Arc::new(move || jiff::Timestamp::from_second(1_700_000_000 + seconds.load(SeqCst)).unwrap());
        let options = Options { blob_size: BLOB, pack_size: 4 * BLOB, threads: 1, clock: now, ..quick_options() };
        server.state().clock = options.clock.clone();
        let repository = Repository::init(server.target(), &password(), options.clone()).unwrap();
        Self { repository, server, clock, options }
    }

    pub fn open(&self, target: Arc<dyn Target>) -> Result<Repository> {
        Repository::open(target, &password(), self.options.clone())
    }

    /// Returns the locks and the records of damage.
    pub fn locks(&self) -> Vec<String> {
        self.names("locks/").into_iter().filter(|name| !name.starts_with("locks/read-")).collect()
    }

    /// Lets the server's clock run ahead of the hosts' clocks.
    pub fn skew_server(&self, minutes: i64) {
        let clock = self.options.clock.clone();
        self.server.state().clock = Arc::new(move || clock() + jiff::SignedDuration::from_mins(minutes));
    }

    pub fn names(&self, prefix: &str) -> Vec<String> {
        self.server.state().objects.keys().filter(|name| name.starts_with(prefix)).cloned().collect()
    }
}

pub fn try_back_up(
    repository: &Repository,
    source: &dyn Source,
    parent: Option<Id>,
    monitor: &dyn Monitor,
) -> Result<BackupReport> {
    let images = [Image { name: "vm", source, settings: b"settings" }];
    repository.back_up(&BackupRequest { images: &images, parent, ..BackupRequest::default() }, monitor)
}

#[track_caller]
pub fn back_up(repository: &Repository, source: &dyn Source, parent: Option<Id>) -> Id {
    try_back_up(repository, source, parent, &Unmonitored).unwrap().backup.id
}

/// Checks each write as it arrives, so that even a failing restore cannot deliver wrong data unnoticed.
struct CheckingSink<'a> {
    expected: &'a [u8],
    written: Mutex<Vec<u8>>,
}

impl Sink for CheckingSink<'_> {
    fn write_at(&self, offset: u64, data: &[u8]) -> std::io::Result<()> {
        let range = offset as usize..offset as usize + data.len();
        assert!(self.expected[range.clone()] == *data, "wrong data at {range:?}");
        self.written.lock().unwrap()[range].copy_from_slice(data);
        Ok(())
    }
}

pub fn restore(repository: &Repository, backup: Id, expected: &Disk) -> Result<()> {
    compare(&repository.open_image(backup, "vm", &Unmonitored)?, expected)
}

pub fn compare(reader: &ImageReader, expected: &Disk) -> Result<()> {
    let sink = CheckingSink { expected: &expected.data, written: Mutex::new(vec![0; reader.size() as usize]) };
    reader.restore(&sink, &Unmonitored)?;
    assert!(sink.written.into_inner().unwrap() == expected.data, "the restored image is incomplete");
    Ok(())
}

#[track_caller]
pub fn assert_healthy(repository: &Repository) {
    let report = repository.verify(Depth::Data, &Unmonitored).unwrap();
    assert!(report.is_healthy(), "{report:?}");
}
