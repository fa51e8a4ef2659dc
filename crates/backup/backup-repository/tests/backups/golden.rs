//! The repositories that release 0.4 has written must remain readable.

use crate::disk::Disk;
use crate::fixture::*;
use crate::mock::Server;
use backup_repository::*;
use data_encoding::BASE64;

/// Each line has the name of an object, and its content in Base64.
const LAYOUT_1: &str = include_str!("layout-1.txt");
/// pstorage without seals and restic 0.18 have written it, in these steps:
///
/// | Backup | Content | Afterwards |
/// |---|---|---|
/// | 0 | `vm`, whose four MiB have the bytes 1, 1, 3, 4 | |
/// | 1 | `vm` with 1, 2, 3, 4 | Its new pack is lost. |
/// | 2 | `/d` with the file `a` | |
/// | 3 | `/d` with the files `a` and `b` | Its new pack is lost. `restic repair index`, `restic repair snapshots --forget` |
/// | 4 | `vm`, unchanged | |
/// | 5 | `vm` with 5, 2, 3, 4 | |
/// | 6 | `vm` with 6, 2, 3, 4 | |
const REPAIRED: &str = include_str!("repaired-0.4.txt");

fn serve(objects: &str) -> (Server, Repository) {
    let server = Server::start();
    for (name, content) in objects.lines().map(|line| line.split_once(' ').unwrap()) {
        server.state().objects.insert(name.into(), BASE64.decode(content.as_bytes()).unwrap());
    }
    let repository = Repository::open(server.target(), &password(), quick_options()).unwrap();
    (server, repository)
}

#[test]
fn layout_1_is_read_and_reproduced() {
    let mut disk = Disk::new(3 * MIB + 5);
    disk.fill(10..20, 1);
    let (_server, repository) = serve(LAYOUT_1);
    let golden = repository.list(&Unmonitored).unwrap().backups.remove(0);
    restore(&repository, golden.id, &disk).unwrap();
    let again = try_back_up(&repository, &disk, None, &Unmonitored).unwrap();
    assert_eq!((again.backup.images, again.bytes_uploaded), (golden.images, 0));
}

fn disk_of(bytes: [u8; 4]) -> Disk {
    Disk::from(bytes.map(|byte| vec![byte; MIB]).concat())
}

#[test]
fn what_restic_has_altered_or_release_0_4_has_built_on_it_is_reported() {
    let (_server, repository) = serve(REPAIRED);
    let backups = repository.list(&Unmonitored).unwrap().backups;
    let ids = Vec::from_iter(backups.iter().map(|backup| backup.id));
    let report = repository.verify(Depth::Data, &Unmonitored).unwrap();
    let finding = |id| match report.unrestorable.get(id) {
        None => "intact",
        Some(Error::Altered(_)) => "altered",
        Some(Error::AlteredParent(_)) => "inherited",
        Some(error) => panic!("{error}"),
    };
    let expected = ["intact", "altered", "intact", "altered", "altered", "inherited", "inherited"];
    assert_eq!(Vec::from_iter(ids.iter().map(finding)), expected);
    assert!(report.damaged_objects.is_empty());

    restore(&repository, ids[0], &disk_of([1, 1, 3, 4])).unwrap();
    let open = |number: usize| repository.open_image(ids[number], "vm", &Unmonitored);
    assert!([1, 4].into_iter().all(|number| matches!(open(number), Err(Error::Altered(_)))));
    assert_eq!([0, 5, 6].map(|number| open(number).unwrap().doubt().is_some()), [false, true, true]);
    repository.open_path(ids[2], "/d/a", &Unmonitored).unwrap();
    assert!(matches!(repository.open_path(ids[3], "/d", &Unmonitored), Err(Error::Altered(_))));

    // The finding outlasts the altered ancestors.
    repository.forget(&ids[..5], &Unmonitored).unwrap();
    repository.prune(0, &Unmonitored).unwrap();
    let report = repository.verify(Depth::Structure, &Unmonitored).unwrap();
    assert!(ids[5..].iter().all(|id| matches!(report.unrestorable[id], Error::AlteredParent(_))));
    assert!(open(6).unwrap().doubt().is_some());
}

#[test]
fn the_first_backup_after_release_0_4_reads_everything_once() {
    let (_server, repository) = serve(REPAIRED);
    let wrong = repository.list(&Unmonitored).unwrap().backups.pop().unwrap();
    let mut disk = disk_of([6, 2, 3, 4]);
    disk.alias(&wrong.images[0].version);
    let first = try_back_up(&repository, &disk, Some(wrong.id), &Unmonitored).unwrap();
    assert_eq!(first.bytes_read, 4 * MIB as u64);
    restore(&repository, first.backup.id, &disk).unwrap();
    assert_eq!(try_back_up(&repository, &disk, Some(first.backup.id), &Unmonitored).unwrap().bytes_read, 0);
    assert!(!repository.verify(Depth::Structure, &Unmonitored).unwrap().unrestorable.contains_key(&first.backup.id));
}
