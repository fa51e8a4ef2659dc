//! Copies the content of volumes: [`import()`] and [`export()`] for disk images, and the [`pipeline`] of requests below them.

mod export;
mod image;
mod import;
pub mod pipeline;
mod sparse;

pub use export::{ExportOptions, Exported, export};
pub use import::{ImportOptions, Imported, import};

use crate::volumes::VolumeFile;
use anyhow::{Result, anyhow};
use session::link::Link;
use std::sync::mpsc::{TryRecvError, channel};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The size of a volume is a multiple of this.
pub const SECTOR: u64 = 512;

/// Sets the attributes of a volume's file before data is written to it.
pub type Configure<'a> = &'a dyn Fn(&mut Link, &VolumeFile) -> Result<()>;

/// Runs `work` while another thread renews the link's session.
pub fn keep_session<T>(link: &mut Link, work: impl FnOnce() -> T) -> Result<T> {
    std::thread::scope(|scope| {
        let (working, done) = channel::<()>();
        let renew = move || {
            while done.try_recv() == Err(TryRecvError::Empty) {
                link.poll(POLL_INTERVAL)?;
            }
            Ok(())
        };
        let thread = std::thread::Builder::new().name("session".into()).spawn_scoped(scope, renew)?;
        let result = work();
        drop(working);
        thread.join().map_err(|_| anyhow!("the session's thread has panicked"))?.map(|()| result)
    })
}
