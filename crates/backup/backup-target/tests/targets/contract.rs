//! What every target must do.

use backup_target::{ErrorKind, Target};

/// Leaves the target as it found it.
pub fn check(target: &dyn Target, object_count: usize) {
    assert_eq!(target.list("a").unwrap(), []);
    let objects = Vec::from_iter((0..object_count).map(|i| (format!("a/b/{i:04}"), 10)));
    let names = || objects.iter().map(|(name, _)| name.as_str()).chain(["ab"]);
    names().for_each(|name| target.create(name, b"0123456789").unwrap());
    let mut listed = target.list("a").unwrap();
    listed.sort();
    assert!(listed.iter().all(|object| object.modified.is_some() && !object.is_archived));
    assert_eq!(Vec::from_iter(listed.into_iter().map(|object| (object.name, object.size))), objects);

    for size in [1, 8 << 20] {
        let error = target.create("ab", &vec![0; size]).unwrap_err();
        assert!(matches!(error.kind, ErrorKind::AlreadyExists), "{error}");
    }
    assert_eq!(target.read("ab", 10).unwrap(), b"0123456789");
    assert!(matches!(target.read("ab", 9).unwrap_err().kind, ErrorKind::TooLarge));
    assert_eq!(target.read_range("ab", 7, 3).unwrap(), b"789");
    for offset in [8, 10, 11] {
        let error = target.read_range("ab", offset, 3).unwrap_err();
        assert!(matches!(error.kind, ErrorKind::OutOfRange), "{error}");
    }
    for name in ["", "a/../ab", "a//b", "ab?c"] {
        assert!(matches!(target.read(name, 10).unwrap_err().kind, ErrorKind::InvalidName));
    }

    names().chain(["absent"]).for_each(|name| target.delete(name).unwrap());
    assert!(matches!(target.read("ab", 10).unwrap_err().kind, ErrorKind::NotFound));
    assert_eq!(target.list("a").unwrap(), []);
}
