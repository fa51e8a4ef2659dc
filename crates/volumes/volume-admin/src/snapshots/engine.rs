//! The interface of a snapshot engine, and the choice between the two. One volume never has snapshots in both.
//!
//! The caller holds the change lock of every volume that a method changes.

use super::history::{ChangeQuery, Changed};
use super::listing::{CloneBase, Listing};
use super::native::{self, NativeEngine};
use crate::recover::StoreRecovery;
use crate::volumes::{self, VolumeFile};
use anyhow::Result;
use session::cluster::ClusterSpec;
use session::leader::Leader;
use session::link::Link;
use session::observer::Observer;
use session::{bail_as, ensure_as};
use types::InodeId;
use types::snapshots::{Schedule, Snapshot};
use volume_stack::{Plug, Volume, VolumeStack};
use wire::coordination::query::NodeState;
use wire::file_snapshots::{Change, NewSnapshot, Settings};
use wire::names::{MetaError, MetaOp};
use wire::volume::Marks;

/// A snapshot as gateways serve it.
#[derive(Clone, Copy, Debug)]
pub struct SnapshotDevice {
    pub id: [u8; 16],
    pub size: u64,
    pub uuid: u128,
    /// `None` if the engine leaves that record to the volume's [`DamageState`](super::damage::DamageState).
    pub is_damaged: Option<bool>,
}

/// The result of an attempt to take snapshots.
pub enum Taken {
    Snapshots(Vec<Snapshot>),
    /// A volume's user runs a release that does not know the engine. The error names that user.
    UnknownToUser(anyhow::Error),
}

/// A way of keeping the old content of volumes. `ino` and `volume` are a volume's file and its name.
pub trait SnapshotEngine: Sync {
    /// Takes one snapshot of each volume, at one instant.
    fn take(&self, link: &mut Link, files: &[VolumeFile], new: &[NewSnapshot]) -> Result<Taken>;
    /// Sets the schedule with this interval, or without `keep` ends it. Returns false if there was none to end.
    fn set_schedule(&self, link: &mut Link, file: &VolumeFile, interval: u64, keep: Option<u32>) -> Result<bool>;
    fn find(&self, link: &mut Link, ino: InodeId, volume: &str, name: &str) -> Result<Option<SnapshotDevice>>;
    /// Lists the snapshots with their space and their clones, which takes longer than loading the [`Catalog`].
    fn list(&self, link: &mut Link, ino: InodeId, volume: &str) -> Result<Listing>;
    /// Returns `None` if the volume is not a clone of one of this engine's snapshots.
    fn base(&self, link: &mut Link, ino: InodeId) -> Result<Option<Box<dyn Base>>>;
}

/// An engine that keeps the old content in stores, which a volume's [`Marks`] name.
pub trait StoreEngine: SnapshotEngine + StoreRecovery {
    /// Returns `None` if the volume has no store.
    fn catalog(&self, link: &mut Link, file: &VolumeFile) -> Result<Option<Box<dyn Catalog>>>;
    /// Removes the store of a volume that has no snapshots, and returns the marks that the volume had.
    fn remove_empty_store(&self, link: &mut Link, file: &VolumeFile) -> Result<Marks>;
    /// Tells the store of a deleted clone, which had these marks.
    fn forget_clone(&self, link: &mut Link, marks: &Marks);
    /// Returns the volume from whose snapshot a clone reads. The store's server need not be running.
    fn base_volume(&self, link: &mut Link, clone: InodeId) -> Result<Option<InodeId>>;
    /// Returns the UUID of that snapshot. A clone from an early release has not recorded it.
    fn base_uuid(&self, link: &mut Link, clone: InodeId) -> Result<Option<u128>>;
}

/// What it takes to keep some more old content.
#[derive(Clone, Copy, Debug)]
pub struct SpaceNeeded {
    /// The bytes that the snapshots then take.
    pub total: u64,
    pub limit: u64,
    /// The bytes that go into another file than the volume's.
    pub elsewhere: u64,
    /// Completes "may take …", before the size.
    pub what: &'static str,
}

/// The snapshots of one volume, as they were when the catalog was loaded. `file` is always that volume.
pub trait Catalog {
    /// Oldest first, and without those that have been deleted.
    fn snapshots(&self) -> Vec<Snapshot>;
    fn schedules(&self) -> Vec<Schedule>;
    /// Returns the ids of the damaged snapshots. See [`SnapshotDevice::is_damaged`] for `None`.
    fn damaged(&self) -> Option<Vec<u32>>;
    /// Returns the identity of a snapshot as a block device.
    fn device_id(&self, snapshot: &Snapshot) -> [u8; 16];
    /// Visits in order the bytes that may have changed.
    fn each_change(
        &mut self,
        link: &mut Link,
        query: &ChangeQuery<'_>,
        visit: &mut dyn FnMut(Changed) -> Result<()>,
    ) -> Result<()>;
    fn space_to_keep(&self, link: &mut Link, bytes: u64) -> Result<SpaceNeeded>;
    /// Makes a new file read from a snapshot whatever it has not written itself. `name` is the snapshot's, for errors.
    fn add_clone(&mut self, link: &mut Link, snapshot: &Snapshot, name: &str, clone: InodeId) -> Result<()>;
    /// Deletes a snapshot, after waiting a few seconds for its readers to go.
    fn delete(&mut self, link: &mut Link, snapshot: &Snapshot) -> Result<()>;
    /// Releases what the engine no longer needs after a deletion.
    fn tidy(&mut self, _link: &mut Link, _file: &VolumeFile) -> Result<()> {
        Ok(())
    }
    /// Fails if the volume or one of its snapshots is in use, so that not all of them could be deleted.
    fn prepare_to_delete_all(&mut self, link: &mut Link, file: &VolumeFile) -> Result<()>;
}

/// The link between a clone and the snapshot that it reads from.
pub trait Base {
    fn describe(&self, link: &mut Link) -> Result<Option<CloneBase>>;
    /// The bytes at the start of the clone that may come from the snapshot.
    fn inherited_size(&self, clone: &VolumeFile) -> u64;
    /// Copies those bytes into the open clone, which others may be writing.
    fn copy_into(&self, clone: &Volume, size: u64, observer: &dyn Observer) -> Result<()>;
    /// Ends the link after [`Self::copy_into`]. It takes the clone's change lock itself.
    fn remove(&self, link: &mut Link, clone: &VolumeFile) -> Result<()>;
}

/// The engines that a program is linked with.
#[derive(Clone, Copy)]
pub struct Engines {
    pub stores: &'static dyn StoreEngine,
    /// Puts the layers of `stores` into a volume stack.
    pub plug: Plug,
}

impl Engines {
    pub fn get(self, engine: Engine) -> &'static dyn SnapshotEngine {
        match engine {
            Engine::Native => &NativeEngine,
            Engine::Csnap => self.stores,
        }
    }

    /// Returns the catalog of the volume's store, or else its native one, which may be empty.
    pub fn catalog(self, link: &mut Link, file: &VolumeFile) -> Result<Box<dyn Catalog>> {
        self.stores.catalog(link, file)?.map_or_else(|| NativeEngine.catalog(link, file), Ok)
    }

    /// Returns `None` if the volume is not a clone.
    pub fn base(self, link: &mut Link, ino: InodeId) -> Result<Option<Box<dyn Base>>> {
        match self.stores.base(link, ino)? {
            None => NativeEngine.base(link, ino),
            base => Ok(base),
        }
    }

    /// See [`VolumeStack::new`].
    pub fn storage(self, link: Link) -> VolumeStack {
        VolumeStack::new(link, self.plug)
    }

    /// See [`VolumeStack::raw`].
    pub fn raw_storage(self, link: Link) -> VolumeStack {
        VolumeStack::raw(link, self.plug)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Engine {
    /// The chunk servers keep the old blocks.
    Native,
    /// A store keeps them, which the agents serve.
    Csnap,
}

impl Engine {
    pub fn name(self) -> &'static str {
        match self {
            Engine::Native => "native",
            Engine::Csnap => "csnap",
        }
    }

    /// Returns the engine to which a volume is bound by its snapshots, its base, its schedules or its settings.
    pub fn of(link: &mut Link, ino: InodeId) -> Result<Option<Engine>> {
        let marks = volumes::marks(link, ino)?;
        if marks.origin.is_some() || marks.clone.is_some() {
            return Ok(Some(Engine::Csnap));
        }
        let listing = native::list(link, ino)?;
        let is_plain =
            listing.snapshots.is_empty() && listing.base.is_none() && listing.settings == Settings::default();
        Ok((!is_plain).then_some(Engine::Native))
    }

    /// Returns the engine that all these volumes must use, or `None` if neither they nor the user have decided it.
    pub fn required(link: &mut Link, files: &[VolumeFile], wanted: Option<Engine>) -> Result<Option<Engine>> {
        let mut bound = Vec::new();
        for file in files {
            bound.extend(Engine::of(link, file.ino)?.map(|engine| (engine, file.name.as_str())));
        }
        Engine::shared_by(&bound, wanted)
    }

    /// `bound` has the engine and the name of each volume that has an engine already.
    fn shared_by(bound: &[(Engine, &str)], wanted: Option<Engine>) -> Result<Option<Engine>> {
        let mut first: Option<(Engine, &str)> = None;
        for &(engine, name) in bound {
            match (engine, wanted, *first.get_or_insert((engine, name))) {
                (Engine::Csnap, Some(Engine::Native), _) => bail_as!(
                    InvalidInput,
                    "volume `{name}` uses csnap; leave out --engine, or run `pstorage volume convert {name}` first"
                ),
                (Engine::Native, Some(Engine::Csnap), _) => {
                    bail_as!(InvalidInput, "volume `{name}` uses native snapshots, so it cannot have a csnap store")
                }
                (_, _, (other, other_name)) if other != engine => {
                    let (csnap, native) = if engine == Engine::Csnap { (name, other_name) } else { (other_name, name) };
                    bail_as!(
                        InvalidInput,
                        "volume `{native}` uses native snapshots and `{csnap}` uses csnap, so they cannot be taken at \
                         one instant; run `pstorage volume convert {csnap}` first, or take them separately"
                    )
                }
                _ => {}
            }
        }
        Ok(wanted.or(first.map(|(engine, _)| engine)))
    }

    /// Returns the engine of a volume's first snapshot, which depends on the cluster's feature level.
    pub fn preferred(link: &mut Link) -> Result<Engine> {
        // An empty group changes nothing, and the leader checks the level before it refuses the group.
        let probe = link.meta(MetaOp::ChangeSnapshots(Box::new(Change::Take(Vec::new()))))?;
        Ok(if matches!(probe, Err(MetaError::LevelTooLow)) { Engine::Csnap } else { Engine::Native })
    }

    /// Fails if the cluster cannot take snapshots with this engine.
    pub fn check_available(self, link: &mut Link) -> Result<()> {
        match self {
            Engine::Native => native::try_change(link, Change::Take(Vec::new())).map(drop),
            Engine::Csnap => check_servers_can_run(&link.at),
        }
    }
}

/// Fails unless the cluster can run the servers of a new store.
pub fn check_servers_can_run(at: &ClusterSpec) -> Result<()> {
    let mut leader = Leader::open(at)?;
    leader.call(session::monitor::Connection::serves_snapshots, |_| Ok(Some(())))?;
    ensure_as!(
        InvalidInput,
        leader.overview()?.nodes.iter().any(|node| node.state == NodeState::Online),
        "snapshots are served by the agents, and none is running; start one on at least two hosts with `service \
         pstorage-agent start`"
    );
    Ok(())
}

impl std::str::FromStr for Engine {
    type Err = String;

    fn from_str(text: &str) -> Result<Engine, String> {
        let found = [Engine::Native, Engine::Csnap].into_iter().find(|engine| text.eq_ignore_ascii_case(engine.name()));
        found.ok_or("expected `native` or `csnap`".into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::assert_refused;
    use Engine::{Csnap, Native};
    use session::error::ErrorKind;

    #[test]
    fn the_volumes_of_one_command_and_its_option_must_agree_on_the_engine() {
        assert_eq!(Engine::shared_by(&[], None).unwrap(), None);
        for engine in [Native, Csnap] {
            assert_eq!(Engine::shared_by(&[], Some(engine)).unwrap(), Some(engine));
            for wanted in [None, Some(engine)] {
                assert_eq!(Engine::shared_by(&[(engine, "a"), (engine, "b")], wanted).unwrap(), Some(engine));
            }
        }
        for (bound, wanted, text) in [
            (vec![(Csnap, "a")], Some(Native), "run `pstorage volume convert a` first"),
            (vec![(Native, "a")], Some(Csnap), "`a` uses native snapshots, so it cannot have a csnap store"),
            (vec![(Native, "a"), (Csnap, "b")], None, "one instant; run `pstorage volume convert b`"),
            (vec![(Csnap, "a"), (Native, "b")], None, "one instant; run `pstorage volume convert a`"),
        ] {
            assert_refused(Engine::shared_by(&bound, wanted), ErrorKind::InvalidInput, text);
        }
    }
}
