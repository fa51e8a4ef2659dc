//! Local files that can stall or run out of space, as cluster volumes do.

use block::{Access, Backend, Error, Event, Handle, Request, Tag};
use gateway::{LocalFiles, Storage};
use std::fs::File;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

pub const VOLUME_SIZE: u64 = 64 << 20;

/// Exports a new sparse file under `name`.
pub fn add_volume(files: &mut LocalFiles, name: &str) -> File {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    let path =
        std::env::temp_dir().join(format!("iscsi-{}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed)));
    let file = File::options().read(true).write(true).create_new(true).open(&path).unwrap();
    file.set_len(VOLUME_SIZE).unwrap();
    files.add(name, &path, Access::ReadWrite).unwrap();
    std::fs::remove_file(&path).unwrap();
    file
}

pub struct FaultyFiles {
    pub files: LocalFiles,
    pub is_stalled: bool,
    pub is_full: bool,
    pub submitted_bytes: u64,
    held: Vec<(Tag, Handle, Request)>,
    running: usize,
    failures: Vec<Event>,
}

impl FaultyFiles {
    pub fn new() -> FaultyFiles {
        let (files, held, failures) = (LocalFiles::new().unwrap(), Vec::new(), Vec::new());
        FaultyFiles { files, is_stalled: false, is_full: false, submitted_bytes: 0, held, running: 0, failures }
    }

    /// Runs the requests unless the storage is stalled, and returns the events once all have completed.
    pub fn run(&mut self) -> Vec<Event> {
        if !self.is_stalled {
            self.running += self.held.len();
            self.held.drain(..).for_each(|(tag, handle, request)| self.files.submit(tag, handle, request));
        }
        let mut events = Vec::new();
        self.take_events(&mut events);
        while self.running > 0 {
            self.files.wait(Duration::from_secs(1)).unwrap();
            self.take_events(&mut events);
        }
        events
    }
}

impl Backend for FaultyFiles {
    fn list(&mut self, tag: Tag) {
        self.files.list(tag);
    }

    fn open(&mut self, tag: Tag, name: &str, access: Access) {
        self.files.open(tag, name, access);
    }

    fn submit(&mut self, tag: Tag, handle: Handle, request: Request) {
        self.submitted_bytes += request.range().end - request.range().start;
        if self.is_full && request.modifies() {
            self.failures.push(Event::Completed { tag, result: Err(Error::NoSpace) });
        } else {
            self.held.push((tag, handle, request));
        }
    }

    fn close(&mut self, handle: Handle) {
        self.files.close(handle);
    }

    fn take_events(&mut self, events: &mut Vec<Event>) {
        let start = events.len();
        self.files.take_events(events);
        self.running -= events[start..].iter().filter(|event| matches!(event, Event::Completed { .. })).count();
        events.append(&mut self.failures);
    }

    fn is_idle(&self) -> bool {
        self.held.is_empty() && self.files.is_idle()
    }
}
