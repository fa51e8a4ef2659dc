//! Rewrites backups, also in ways that no release of restic does today. That needs the repository's internals.

use crate::format::pack::BlobKind;
use crate::format::snapshot::Snapshot;
use crate::format::tree::Tree;
use crate::images::layout::StoredImage;
use crate::parallel::Shared;
use crate::storage::blobs::Blobs;
use crate::storage::damage::Damage;
use crate::storage::index::Index;
use crate::storage::keys;
use crate::storage::lock::{Lock, Mode};
use crate::storage::objects::{Kind, Objects};
use crate::storage::packer::Packer;
use crate::storage::store::Store;
use crate::*;
use backup_target::{Directory, Secret};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

const BLOB: usize = 4096;
const SIZE: u64 = 3 * BLOB as u64;

type Change = fn(&mut StoredImage);

/// Each slot is filled with its number, counted from 1. It never changes.
struct Numbered;

impl Source for Numbered {
    fn size(&self) -> u64 {
        SIZE
    }

    fn version(&self) -> String {
        "1".into()
    }

    fn allocated(&self, visit: &mut dyn FnMut(Range<u64>)) -> io::Result<()> {
        visit(0..SIZE);
        Ok(())
    }

    fn changed_since(&self, _: &str, _: &mut dyn FnMut(Range<u64>)) -> io::Result<Changes> {
        Ok(Changes::Known)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        buffer.fill((offset / BLOB as u64) as u8 + 1);
        Ok(())
    }
}

/// Saves a copy of a backup with the same tags.
fn rewrite(store: &Arc<Store>, backup: Id, change: Change) -> Id {
    let lock = Lock::acquire(store, Mode::Shared, &Unmonitored).unwrap();
    let (snapshot, index) = (store.load_snapshot(backup).unwrap(), &Index::load(store, &Unmonitored).unwrap());
    let blobs = Blobs { store, index, damaged_packs: &Shared::default() };
    let mut image = StoredImage::load(blobs, snapshot.tree, "vm").unwrap();
    change(&mut image);
    let packer = Packer::new(store, &lock, index, &Damage::default());
    let root = Tree { nodes: vec![image.save(&packer, "vm").unwrap()] }.encode();
    // Other JSON for the same content has another id.
    let tree = packer.add(BlobKind::Tree, &[&root[..], b" "].concat()).unwrap();
    packer.finish().unwrap();
    store.save(Kind::Snapshot, &Snapshot { tree, time: jiff::Timestamp::UNIX_EPOCH, ..snapshot }).unwrap()
}

fn cut_out_slot(image: &mut StoredImage) {
    image.slots.remove(1);
    image.geometry.size -= BLOB as u64;
}

#[test]
fn every_change_of_an_image_is_damage_and_is_never_inherited() {
    let (dir, password) = (tempfile::tempdir().unwrap(), Secret::new("password"));
    let target = Arc::new(Directory::new(dir.path()));
    let options = Options { blob_size: BLOB, key_cost: 1, lock_delay: Duration::ZERO, ..Options::new("host") };
    let store = Arc::new(keys::init(Objects { target: target.clone() }, &password, options.clone()).unwrap());
    let repository = Repository::open(target, &password, options).unwrap();
    let back_up = |parent| {
        let images = &[Image { name: "vm", source: &Numbered, settings: b"settings" }];
        repository.back_up(&BackupRequest { images, parent, ..BackupRequest::default() }, &Unmonitored).unwrap()
    };
    let first = back_up(None).backup;
    let changes: [(Change, bool); 4] = [
        (|_| {}, false),
        (|image| image.slots.swap(0, 1), true),
        (|image| image.settings.clear(), true),
        (cut_out_slot, true),
    ];
    for (change, is_altered) in changes {
        let copy = rewrite(&store, first.id, change);
        let opened = repository.open_image(copy, "vm", &Unmonitored).map(drop);
        assert_eq!(matches!(opened, Err(Error::Altered(_))), is_altered, "{opened:?}");
        let report = repository.verify(Depth::Structure, &Unmonitored).unwrap();
        assert_eq!(Vec::from_iter(report.unrestorable.into_keys()), Vec::from_iter(is_altered.then_some(copy)));

        let listed = repository.list(&Unmonitored).unwrap().backups;
        assert!(listed[0].id == copy && listed[0].is_rewritten && listed[0].time == first.time);
        assert_eq!(listed[1].id, first.id);
        let next = back_up(Some(copy));
        assert_eq!((next.backup.tree, next.bytes_read), (first.tree, if is_altered { SIZE } else { 0 }));
        repository.forget(&[copy, next.backup.id], &Unmonitored).unwrap();
    }
}
