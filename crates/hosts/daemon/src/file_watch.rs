//! Detects that the files of a running server were deleted, replaced or unmounted.

use host::directory::RealDirectory;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

/// Time between checks.
const INTERVAL: Duration = Duration::from_secs(2);

/// Checks the files on a separate thread, because a store has thousands of them and `stat` can block.
pub struct FileWatch(Receiver<String>);

impl FileWatch {
    /// Starts watching the open files of `store` and the server's configuration file, `description`.
    pub fn watch(store: RealDirectory, description: PathBuf) -> std::io::Result<FileWatch> {
        let (report, reports) = channel();
        let check = move || {
            store.check_files().map_err(|e| e.detail)?;
            match description.try_exists() {
                Ok(false) => Err(format!("`{}` was deleted while the server was running", description.display())),
                _ => Ok(()),
            }
        };
        std::thread::Builder::new().name("presence".into()).spawn(move || {
            // Report only a problem seen twice in a row: a log segment that the server itself removes is briefly
            // missing.
            let mut previous = None;
            loop {
                std::thread::sleep(INTERVAL);
                match check().err() {
                    Some(reason) if previous.as_ref() == Some(&reason) => return drop(report.send(reason)),
                    finding => previous = finding,
                }
            }
        })?;
        Ok(FileWatch(reports))
    }
    /// Returns the detected problem, if any. It is returned only once.
    pub fn take_failure(&self) -> Option<String> {
        self.0.try_recv().ok()
    }
}
