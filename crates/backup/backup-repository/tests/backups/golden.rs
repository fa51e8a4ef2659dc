//! A repository with image layout version 1 must remain readable.

use crate::disk::Disk;
use crate::fixture::*;
use crate::mock::Server;
use backup_repository::*;
use data_encoding::BASE64;

/// Each line has the name of an object, and its content in Base64.
const LAYOUT_1: &str = include_str!("layout-1.txt");

#[test]
fn layout_1_is_read_and_reproduced() {
    let mut disk = Disk::new(3 * MIB + 5);
    disk.fill(10..20, 1);
    let server = Server::start();
    for (name, content) in LAYOUT_1.lines().map(|line| line.split_once(' ').unwrap()) {
        server.state().objects.insert(name.into(), BASE64.decode(content.as_bytes()).unwrap());
    }
    let repository = Repository::open(server.target(), &password(), quick_options()).unwrap();
    let golden = repository.list(&Unmonitored).unwrap().backups.remove(0);
    restore(&repository, golden.id, &disk).unwrap();
    let again = try_back_up(&repository, &disk, None, &Unmonitored).unwrap();
    assert_eq!((again.backup.images, again.bytes_uploaded), (golden.images, 0));
}
