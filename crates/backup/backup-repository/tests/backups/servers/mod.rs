//! Real S3 servers on the loopback interface. `cargo xtask soak backup-servers` installs them and runs these tests.

mod failures;
mod proxy;
mod server;

use crate::disk::Disk;
use crate::fixture::*;
use crate::restic::Restic;
use backup_repository::*;
use backup_target::{S3, Target};
use server::*;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

#[test]
#[ignore = "soak test"]
fn minio() {
    exercise(&Server::minio(Setup::default()));
}

#[test]
#[ignore = "soak test"]
fn seaweedfs() {
    exercise(&Server::seaweedfs(Setup::default()));
}

fn exercise(server: &Server) {
    failures::check_wrong_settings(server);
    failures::check_proxy(server);
    failures::check_skewed_clocks(server);
    let target = Arc::new(S3::new(server.config()).unwrap());
    // A page has 1,000 objects.
    crate::contract::check(&*target, 1010);

    let repository = Repository::init(target.clone(), &password(), Options::new("test-host")).unwrap();
    let (mut disk, mut rng) = (Disk::random(64 * MIB, 1), fastrand::Rng::with_seed(1));
    disk.fill(8 * MIB..32 * MIB, 0);
    let mut backups: Vec<(Id, Disk)> = Vec::new();
    for _ in 0..10 {
        backups.push((back_up(&repository, &disk, backups.last().map(|(id, _)| *id)), disk.clone()));
        disk.change_randomly(&mut rng);
    }

    let restic = Restic {
        program: program("restic"),
        location: format!("s3:{}/backups/cluster", server.endpoint),
        variables: vec![("AWS_ACCESS_KEY_ID", ACCESS_KEY), ("AWS_SECRET_ACCESS_KEY", SECRET_KEY)],
    };
    let repository = Repository::open(target.clone(), &password(), quick_options()).unwrap();
    let check = |backups: &[(Id, Disk)]| {
        backups.iter().for_each(|(id, disk)| restore(&repository, *id, disk).unwrap());
        assert_healthy(&repository);
        restic.run(&["check", "--read-data"]);
    };
    check(&backups);
    assert!(restic.restore(backups[0].0, &["--sparse"], &backups[0].1).blocks() * 512 < 50 * MIB as u64);
    repository.forget(&Vec::from_iter(backups[..5].iter().map(|(id, _)| *id)), &Unmonitored).unwrap();
    assert!(repository.prune(0, &Unmonitored).unwrap().packs_repacked > 0);
    check(&backups[5..]);
    restic.run(&["forget", "--keep-last", "1", "--prune", "--max-unused", "0"]);
    check(&backups[9..]);
    crate::healing::check_with_restic(&repository, &*target, &restic);
    println!("{:?}", target.request_counts());
}
