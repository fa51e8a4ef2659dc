//! Exports one volume of a backup, read-only, over NBD.

use crate::restore::{VolumeBackup, decrypt_sectors};
use anyhow::Result;
use backup_repository::{Id, ImageReader};
use block::{Access, Error, Extent, Info, Reply, Request};
use bytes::Bytes;
use encryption::{Cipher, SECTOR};
use gateway::{BlockingDevice, Gateway, Listener, LocalFiles};
use nbd::NbdServer;
use session::observer::Observer;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

impl VolumeBackup {
    /// Serves the plain text until the observer cancels. `on_ready` runs once the socket accepts connections.
    pub fn serve(self, socket: &Path, on_ready: impl FnOnce(), observer: &dyn Observer) -> Result<()> {
        let hash = Id::of(format!("{}/{}", self.backup.id, self.name).as_bytes()).0;
        let id = std::array::from_fn(|n| hash[n]);
        let info =
            Info { size: self.size(), access: Access::ReadOnly, physical_block: types::BLOCK, fast_zero: false, id };
        let mut devices = LocalFiles::new()?;
        devices.add_device(&self.name, Arc::new(Device { cipher: self.cipher()?, image: self.image }), info)?;
        let config = nbd::Config { exports: [self.name].into(), read_only: true, ..nbd::Config::default() };
        let mut gateway = Gateway::new(NbdServer::new(config, vec![Listener::unix(socket)?])?, devices)?;
        on_ready();
        while !observer.is_cancelled() {
            gateway.turn(POLL_INTERVAL)?;
        }
        Ok(gateway.shut_down(CLOSE_TIMEOUT).map(drop)?)
    }
}

struct Device {
    image: ImageReader,
    cipher: Option<Cipher>,
}

impl Device {
    fn read(&self, range: Range<u64>) -> Result<Bytes, Error> {
        let (start, end) =
            (range.start - range.start % SECTOR, range.end.next_multiple_of(SECTOR).min(self.image.size()));
        let mut data = vec![0; (end - start) as usize];
        self.image.read_at(start, &mut data).map_err(|e| Error::Io(e.to_string()))?;
        self.cipher.iter().for_each(|cipher| decrypt_sectors(cipher, start, &mut data));
        Ok(Bytes::from(data).slice((range.start - start) as usize..(range.end - start) as usize))
    }

    /// Returns the hole at the start of the range, and the data that follows it.
    fn first_extents(&self, range: Range<u64>) -> Vec<Extent> {
        let data = self.image.data_ranges(range.clone()).next().unwrap_or(range.end..range.end);
        let parts = [(range.start..data.start, false), (data, true)].into_iter().filter(|(part, _)| !part.is_empty());
        parts.map(|(part, allocated)| Extent { offset: part.start, length: part.end - part.start, allocated }).collect()
    }
}

impl BlockingDevice for Device {
    fn size(&self) -> std::io::Result<u64> {
        Ok(self.image.size())
    }

    fn execute(&self, request: Request) -> Result<Reply, Error> {
        match request {
            Request::Read { .. } => self.read(request.range()).map(Reply::Data),
            Request::Extents { .. } => Ok(Reply::Extents(self.first_extents(request.range()))),
            Request::Flush => Ok(Reply::Done),
            _ => Err(Error::ReadOnly),
        }
    }
}
