//! Errors name their cause.

use crate::disk::Disk;
use crate::fixture::*;
use crate::mock::{Fault, Server};
use backup_repository::*;
use backup_target::{ErrorKind, Secret};

#[track_caller]
fn failure<T>(result: Result<T>, text: &str) -> Error {
    let error = result.err().expect("the operation must fail");
    assert!(error.to_string().contains(text), "{error}");
    error
}

#[test]
fn opening_says_what_is_wrong() {
    let (f, other) = (Fixture::new(), Secret::new("other"));
    let open = || Repository::open(f.server.target(), &other, quick_options());
    assert!(matches!(failure(open(), "wrong password"), Error::WrongPassword));
    f.repository.add_key(&other).unwrap();
    assert_eq!(open().unwrap().id(), f.repository.id());
    assert!(matches!(Repository::init(f.server.target(), &other, quick_options()), Err(Error::AlreadyInitialised)));
    assert!(matches!(f.open(Server::start().target()), Err(Error::NotInitialised)));

    f.server.inject(|_| Some(Fault::Reject(404, "NoSuchBucket")));
    assert!(matches!(failure(open(), "bucket does not exist").target_kind(), Some(ErrorKind::MissingBucket)));
    f.server.inject(|_| Some(Fault::Reject(400, "ExpiredToken")));
    assert!(matches!(failure(open(), "credential has expired").target_kind(), Some(ErrorKind::ExpiredCredential)));
    f.server.inject(|_| None);
    f.server.state().clock_offset_seconds = 3600;
    assert!(matches!(failure(open(), "clocks").target_kind(), Some(ErrorKind::ClockSkew { .. })));
}

#[test]
fn a_full_or_read_only_target_says_so_and_can_still_be_restored_from() {
    let (f, disk) = (Fixture::new(), Disk::random(BLOB, 1));
    let id = back_up(&f.repository, &disk, None);
    for (status, code, text) in [(507, "", "target is full"), (403, "AccessDenied", "access denied")] {
        for prefix in ["", "data/", "index/", "snapshots/"] {
            let fault = Fault::Reject(status, code);
            f.server
                .inject(move |request| (request.method == "PUT" && request.key.starts_with(prefix)).then_some(fault));
            failure(try_back_up(&f.repository, &Disk::random(BLOB, status.into()), None, &Unmonitored), text);
            restore(&f.repository, id, &disk).unwrap();
            assert_healthy(&f.repository);
        }
    }
}

#[test]
fn invalid_names_and_an_oversized_index_are_refused() {
    let (mut f, disk) = (Fixture::new(), Disk::random(8 * BLOB, 1));
    for names in [&[][..], &[""], &[".."], &["a", "a"], &[&"/".repeat(100)]] {
        let images = Vec::from_iter(names.iter().map(|name| Image { name, source: &disk, settings: b"" }));
        let request = BackupRequest { images: &images, ..BackupRequest::default() };
        assert!(matches!(f.repository.back_up(&request, &Unmonitored), Err(Error::InvalidArgument(_))));
    }
    f.options.max_index_blobs = 5;
    let limited = f.open(f.server.target()).unwrap();
    assert!(matches!(try_back_up(&limited, &disk, None, &Unmonitored), Err(Error::IndexTooLarge(5))));
    assert!(matches!(restore(&limited, back_up(&f.repository, &disk, None), &disk), Err(Error::IndexTooLarge(5))));
}
