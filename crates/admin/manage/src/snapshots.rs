//! Snapshots of volumes, their clones, and their streams. A snapshot is named `VOLUME@NAME`.
//!
//! A volume's first snapshot is native if the cluster's feature level and the volume's users allow it. Otherwise it creates a
//! csnap store, which needs a running agent.

use crate::volumes::{Settings, VolumeFile, warn_if_full};
use crate::{Cluster, Result};
use csnap_engine::{ENGINES, convert};
use iscsi_cluster::store::refuse_if_lun;
use std::io::{BufRead, Write};
use std::ops::Range;
use std::time::Duration;
use volume_admin::budget::guard::{Accuracy, NewData, Work};
use volume_admin::snapshots::history::History;
use volume_admin::snapshots::{self, clones, damage, diff, names, receive, rollback, schedules, send};
use volume_admin::volumes;

pub use csnap_engine::convert::Converted;
pub use csnap_store::{Schedule, Snapshot};
pub use types::retention::Retention;
pub use volume_admin::snapshots::VolumeSnapshots;
pub use volume_admin::snapshots::engine::Engine;
pub use volume_admin::snapshots::interval::{interval_text, parse_interval};
pub use volume_admin::snapshots::listing::NativeSpace;
pub use volume_admin::snapshots::listing::{Listing, SnapshotInfo};
pub use volume_admin::snapshots::receive::Received;
pub use volume_admin::snapshots::send::Selection;

/// See [`Cluster::snapshots`].
pub struct Snapshots<'a>(pub(crate) &'a Cluster, pub(crate) Option<Engine>);

impl Snapshots<'_> {
    /// Makes [`Self::take`], [`Self::set_schedule`] and [`Self::receive`] use this engine, and fail for a volume that uses the
    /// other.
    pub fn with_engine(self, engine: Option<Engine>) -> Self {
        Snapshots(self.0, engine)
    }

    /// Takes snapshots of up to 64 volumes at one instant, also while they are in use. Returns each with its volume's name.
    pub fn take(&self, names: &[&str]) -> Result<Vec<(String, Snapshot)>> {
        self.take_with_uuids(names, |random| random)
    }

    /// Like [`Self::take`], for a program that must recognise its own snapshots later. `uuid` turns a random number into the
    /// UUID of each, which must be as good as unique, and not zero.
    pub fn take_with_uuids(&self, names: &[&str], uuid: impl Fn(u128) -> u128) -> Result<Vec<(String, Snapshot)>> {
        self.0.with_link(|link| {
            let taken = snapshots::take_with_uuids(ENGINES, link, names, self.1, &uuid)?;
            taken.iter().for_each(|(volume, _)| damage::warn_if_damaged(ENGINES, link, volume, self.0.observer()));
            Ok(taken)
        })
    }

    pub fn list(&self, volume: &str) -> Result<VolumeSnapshots> {
        self.0.with_link(|link| snapshots::list(ENGINES, link, volume))
    }

    /// Like [`Self::list`], but it asks no chunk server for the used space.
    pub fn history(&self, volume: &str) -> Result<(VolumeFile, Vec<Snapshot>)> {
        let History { file, snapshots, .. } = self.read_history(volume)?;
        Ok((file, snapshots))
    }

    /// Returns the snapshot `VOLUME@NAME` with its volume.
    pub fn get(&self, name: &str) -> Result<(VolumeFile, Snapshot)> {
        let (volume, snapshot) = names::parse_name(name)?;
        let history = self.read_history(volume)?;
        let snapshot = history.get(snapshot)?;
        Ok((history.file, snapshot))
    }

    fn read_history(&self, volume: &str) -> Result<History> {
        self.0.with_link(|link| {
            let file = volumes::get(link, volume)?;
            History::of(ENGINES, link, &file)
        })
    }

    /// Fails with [`ErrorKind::InUse`](crate::ErrorKind::InUse) if the snapshot is open, is a LUN or has csnap clones.
    pub fn delete(&self, name: &str) -> Result<Snapshot> {
        self.0.with_link(|link| {
            refuse_if_lun(link, name, "delete")?;
            snapshots::delete_expected(ENGINES, link, name, self.0.expected)
        })
    }

    /// Creates a writable volume that reads from the snapshot whatever it has not written itself.
    pub fn create_clone(&self, snapshot: &str, new_volume: &str, settings: &Settings) -> Result<VolumeFile> {
        let observer = self.0.observer();
        self.0.with_link(|link| {
            let file = clones::clone(
                ENGINES,
                link,
                snapshot,
                new_volume,
                &|link, file| settings.apply_to_clone(link, snapshot, file, observer),
                observer,
            )?;
            warn_if_full(link, &file, observer);
            Ok(file)
        })
    }

    /// Copies into a clone what it still reads from its snapshot. The clone may be in use.
    pub fn flatten(&self, volume: &str) -> Result<VolumeFile> {
        Ok(clones::flatten(ENGINES, &self.0.at, volume, self.0.observer())?)
    }

    /// Whether a volume or `VOLUME@NAME` has lost data, or was made from data that has.
    pub fn is_damaged(&self, name: &str) -> Result<bool> {
        self.0.with_link(|link| volume_admin::snapshots::damage::is_device_damaged(ENGINES, link, name))
    }

    /// Declares the current content of a damaged volume intact, so that its later snapshots are not marked. Returns false if it
    /// was not damaged.
    pub fn clear_damage(&self, volume: &str) -> Result<bool> {
        self.0.with_link(|link| {
            self.0.expected.check_volume(&volumes::get(link, volume)?)?;
            damage::clear(ENGINES, link, volume, self.0.observer())
        })
    }

    /// Returns a detached volume to the content of a snapshot. All its snapshots stay.
    pub fn rollback(&self, snapshot: &str) -> Result<VolumeFile> {
        Ok(rollback::rollback(ENGINES, &self.0.at, snapshot, self.0.expected, self.0.observer())?)
    }

    /// Moves a detached volume and its clones from csnap to native snapshots, and returns them. It returns none if the volume
    /// does not use csnap. The originals stay until all copies are durable, so an interrupted call can be repeated.
    pub fn convert(&self, volume: &str) -> Result<Vec<Converted>> {
        Ok(convert::convert(&self.0.at, volume, &|link, name| refuse_if_lun(link, name, "convert"), self.0.observer())?)
    }

    /// Takes a snapshot once in each `interval` of whole seconds. A plain count keeps the last 1 to 254. Keeping by age needs
    /// native snapshots.
    pub fn set_schedule(&self, volume: &str, interval: Duration, retention: Retention) -> Result<()> {
        self.0.with_link(|link| {
            schedules::set_with_retention(ENGINES, link, volume, interval.as_secs(), retention, self.1)
        })
    }

    /// The schedule's snapshots stay.
    pub fn remove_schedule(&self, volume: &str, interval: Duration) -> Result<()> {
        self.0.with_link(|link| schedules::set(ENGINES, link, volume, interval.as_secs(), None, self.1))
    }

    /// Visits in order the byte ranges in which `VOLUME@NAME` may differ from another snapshot of the volume, or from the
    /// detached volume itself. Returns the size of the newer of the two.
    pub fn diff(&self, first: &str, second: &str, mut visit: impl FnMut(Range<u64>)) -> Result<u64> {
        self.0.with_link(|link| {
            diff::diff(ENGINES, link, first, second, self.0.observer(), |bytes| {
                visit(bytes);
                Ok(())
            })
        })
    }

    /// Writes a snapshot, or its differences from an older one, as a stream for [`Self::receive`].
    pub fn send(&self, selection: &Selection, output: impl Write) -> Result<()> {
        Ok(send::send(ENGINES, &self.0.at, selection, output, self.0.observer())?)
    }

    /// Tells the observer what a stream of this size needs at least. Its header does not say how much data it has.
    pub fn announce_stream(&self, volume: &str, stream_bytes: u64, settings: &Settings) -> Result<()> {
        self.0.with_link(|link| {
            let ino = match volumes::peek(link, volume)? {
                Some((ino, _)) => ino,
                None => volumes::directory(link, wire::volume::DIRECTORY)?.unwrap_or(volume::ROOT),
            };
            let layout = settings.layout.of(crate::layout::get(link, ino)?.1);
            let action = format!("receiving into volume `{volume}`");
            let data = NewData { action, work: Work::Copy, accuracy: Accuracy::AtLeast, layout, bytes: stream_bytes };
            data.confirm(link, self.0.observer())
        })
    }

    /// Applies each of the streams in `input` to a volume, which a full stream creates, and takes the stream's snapshot.
    pub fn receive(
        &self,
        volume: &str,
        input: impl BufRead,
        settings: &Settings,
        on_received: impl FnMut(Received),
    ) -> Result<()> {
        let observer = self.0.observer();
        let to = receive::Destination {
            name: volume,
            configure: &|link, file| settings.apply_to_data(link, file, observer),
            engine: self.1,
        };
        Ok(receive::receive(ENGINES, &self.0.at, &to, input, observer, on_received)?)
    }
}
