//! The directory target.

use backup_target::{Directory, ErrorKind, Target};
use std::fs::File;

#[test]
fn meets_the_contract() {
    let dir = tempfile::tempdir().unwrap();
    crate::contract::check(&Directory::new(dir.path()), 3);
}

#[test]
fn a_missing_directory_is_neither_empty_nor_created() {
    let dir = tempfile::tempdir().unwrap();
    let target = Directory::new(dir.path().join("unmounted"));
    assert!(matches!(target.create("a/b", b"").unwrap_err().kind, ErrorKind::MissingDirectory));
    assert!(matches!(target.list("a").unwrap_err().kind, ErrorKind::MissingDirectory));
}

#[test]
fn an_empty_mount_point_or_another_repository_is_not_taken_for_the_open_one() {
    let dir = tempfile::tempdir().unwrap();
    let (root, away) = (dir.path().join("nas"), dir.path().join("away"));
    std::fs::create_dir(&root).unwrap();
    let target = Directory::new(&root);
    target.create("config", b"first").unwrap();
    std::fs::rename(&root, &away).unwrap();
    std::fs::create_dir(&root).unwrap();
    assert!(matches!(target.list("snapshots").unwrap_err().kind, ErrorKind::Replaced));
    Directory::new(&root).create("config", b"other").unwrap();
    assert!(matches!(target.create("data/a", b"").unwrap_err().kind, ErrorKind::Replaced));
    assert!(!root.join("data").exists());
    std::fs::remove_dir_all(&root).unwrap();
    std::fs::rename(&away, &root).unwrap();
    target.create("data/a", b"").unwrap();
}

#[test]
fn only_abandoned_uploads_are_removed() {
    let dir = tempfile::tempdir().unwrap();
    let target = Directory::new(dir.path());
    let names = ["tmp/pstorage-upload-old", "tmp/unrelated", "tmp/pstorage-upload-new"];
    names.iter().for_each(|name| target.create(name, b"").unwrap());
    for name in &names[..2] {
        File::open(dir.path().join(name)).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    }
    target.remove_partial_uploads().unwrap();
    assert_eq!(names.map(|name| dir.path().join(name).exists()), [false, true, true]);
}
