//! A snapshot of a volume as the source of a backup.

use crate::error::to_io;
use backup_repository::{Changes, Source};
use block::{Reply, Request};
use session::observer::Observer;
use std::io;
use std::ops::Range;
use std::time::{Duration, Instant};
use types::ClusterId;
use types::snapshots::Snapshot;
use volume_admin::copy::pipeline::Pipeline;
use volume_stack::Volume;

/// Identifies a snapshot's content in a repository.
pub(crate) fn version(cluster: ClusterId, snapshot: &Snapshot) -> String {
    format!("{:032x}-{:032x}", cluster.0, snapshot.uuid)
}

/// What has changed since the snapshot of an earlier backup.
pub(crate) struct Difference {
    pub since: String,
    pub ranges: Vec<Range<u64>>,
}

pub(crate) struct SnapshotSource<'a> {
    /// Reads an encrypted volume as cipher text.
    pub content: Volume,
    pub size: u64,
    pub version: String,
    pub difference: Option<Difference>,
    /// How long one request may take.
    pub patience: Option<Duration>,
    pub observer: &'a dyn Observer,
}

/// Cancels a request that takes too long.
struct Impatient<'a> {
    observer: &'a dyn Observer,
    deadline: Instant,
}

impl Observer for Impatient<'_> {
    /// The only note is about the wait, and is worded for a terminal.
    fn note(&self, _: &str) {
        self.observer.note("waiting for the cluster to deliver the volume's data");
    }

    fn is_cancelled(&self) -> bool {
        self.observer.is_cancelled() || Instant::now() >= self.deadline
    }
}

impl SnapshotSource<'_> {
    fn request<T>(&self, run: impl FnOnce(Pipeline) -> anyhow::Result<T>) -> io::Result<T> {
        let Some(limit) = self.patience else { return run(Pipeline::new(&self.content, self.observer)).map_err(to_io) };
        let observer = Impatient { observer: self.observer, deadline: Instant::now() + limit };
        run(Pipeline::new(&self.content, &observer)).map_err(|error| match Instant::now() >= observer.deadline {
            true => io::Error::other(format!(
                "the cluster has not delivered its data within {} s; see `pstorage status`",
                limit.as_secs()
            )),
            false => to_io(error),
        })
    }
}

impl Source for SnapshotSource<'_> {
    fn size(&self) -> u64 {
        self.size
    }

    fn version(&self) -> String {
        self.version.clone()
    }

    fn allocated(&self, visit: &mut dyn FnMut(Range<u64>)) -> io::Result<()> {
        let mut position = 0;
        while position < self.size {
            for extent in self.request(|volume| volume.extents(position..self.size))? {
                position = extent.offset + extent.length;
                if extent.allocated {
                    visit(extent.offset..position);
                }
            }
        }
        Ok(())
    }

    fn changed_since(&self, version: &str, visit: &mut dyn FnMut(Range<u64>)) -> io::Result<Changes> {
        let Some(difference) = self.difference.as_ref().filter(|known| known.since == version) else {
            return Ok(Changes::Unknown);
        };
        difference.ranges.iter().cloned().for_each(visit);
        Ok(Changes::Known)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let request = Request::Read { offset, length: buffer.len() as u32 };
        let Reply::Data(data) = self.request(|volume| volume.run(request))? else {
            return Err(io::Error::other("unexpected reply from the cluster: expected data"));
        };
        buffer.copy_from_slice(&data);
        Ok(())
    }
}
