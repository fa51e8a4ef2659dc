//! A damaged object is named, is never restored as data, and never makes pruning delete anything else that is needed.

use crate::disk::Disk;
use crate::fixture::*;
use crate::mock::Fault;
use backup_repository::*;

#[test]
fn every_damaged_object_is_named() {
    let (f, old) = (Fixture::new(), Disk::random(6 * BLOB, 1));
    let mut new = old.clone();
    new.fill(0..2 * BLOB, 1);
    let backups = [&old, &new].map(|disk| (back_up(&f.repository, disk, None), disk));
    let intact = f.server.state().objects.clone();
    for (name, data) in &intact {
        let flip = |position: usize| Some([&data[..position], &[!data[position]], &data[position + 1..]].concat());
        let mut variants = vec![flip(20), flip(data.len() - 10), Some(data[..data.len() / 2].into())];
        variants.extend(name.starts_with("data/").then_some(None));
        for variant in variants {
            let mut objects = intact.clone();
            objects.remove(name);
            objects.extend(variant.map(|data| (name.clone(), data)));
            f.server.state().objects = objects;
            check_named(&f, name, &backups);

            _ = f.repository.prune(0, &Unmonitored);
            f.server.state().objects.insert(name.clone(), data.clone());
            assert_healthy(&f.repository);
        }
    }
}

pub fn check_named(f: &Fixture, name: &str, backups: &[(Id, &Disk)]) {
    let assert_named =
        |error: &Error| assert!(matches!(error, Error::Damaged { object, .. } if object == name), "{error}");
    let report = f.repository.verify(Depth::Data, &Unmonitored).unwrap();
    assert_eq!(Vec::from_iter(report.damaged_objects.keys()), [name]);
    let Ok(repository) = f.open(f.server.target()).inspect_err(assert_named) else { return };
    assert_eq!(repository.list(&Unmonitored).unwrap().damaged.len(), usize::from(name.starts_with("snapshots/")));
    for (id, disk) in backups {
        if restore(&repository, *id, disk).inspect_err(assert_named).is_err() {
            assert_named(&report.unrestorable[id]);
        }
    }
}

#[test]
fn a_lost_index_file_stops_pruning() {
    let f = Fixture::new();
    let id = back_up(&f.repository, &Disk::random(BLOB, 1), None);
    f.server.state().objects.retain(|name, _| !name.starts_with("index/"));
    assert!(f.repository.verify(Depth::Structure, &Unmonitored).unwrap().unrestorable.contains_key(&id));
    let before = f.names("");
    let Err(Error::PruneBlocked { backups, cause }) = f.repository.prune(0, &Unmonitored) else {
        panic!("not blocked")
    };
    assert!(backups == [id] && matches!(*cause, Error::MissingBlob(_)));
    assert_eq!(f.names(""), before);
}

#[test]
fn a_listing_that_omits_backups_stops_pruning() {
    let f = Fixture::new();
    let id = back_up(&f.repository, &Disk::random(BLOB, 1), None);
    let before = f.names("");
    let mut empty = Some(Fault::Body("<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>"));
    f.server.inject(move |request| empty.take_if(|_| request.query.get("prefix").is_some_and(|is| is == "snapshots/")));
    let result = f.repository.prune(0, &Unmonitored);
    assert!(matches!(result, Err(Error::IncompleteListing(omitted)) if omitted == id), "{result:?}");
    assert_eq!(f.names(""), before);
}

#[test]
fn the_intact_copy_of_a_duplicate_is_restored_and_kept() {
    let (f, disk) = (Fixture::new(), Disk::random(2 * BLOB, 1));
    let empty = f.server.state().objects.clone();
    let id = back_up(&f.repository, &disk, None);
    let mut both = std::mem::replace(&mut f.server.state().objects, empty);
    back_up(&f.repository, &disk, None);
    both.append(&mut f.server.state().objects);
    for name in both.keys().filter(|name| name.starts_with("data/")) {
        f.server.state().objects = both.clone();
        f.server.state().objects.get_mut(name).unwrap()[20] ^= 1;
        restore(&f.repository, id, &disk).unwrap();
        assert!(f.repository.verify(Depth::Data, &Unmonitored).unwrap().unrestorable.is_empty());
        f.repository.prune(0, &Unmonitored).unwrap();
        assert_healthy(&f.repository);
    }
}
