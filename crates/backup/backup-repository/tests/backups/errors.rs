//! Errors name their cause.

use crate::disk::Disk;
use crate::fixture::*;
use crate::mock::{Fault, Server};
use crate::scheduler::Interrupted;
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
fn an_upload_that_is_refused_as_existing_counts_only_if_it_exists() {
    let (f, disk) = (Fixture::new(), Disk::random(BLOB, 1));
    let id = back_up(&f.repository, &disk, None);
    for (seed, prefix) in (2..).zip(["locks/", "data/", "index/", "snapshots/"]) {
        let fault = Fault::Reject(412, "PreconditionFailed");
        f.server.inject(move |request| (request.method == "PUT" && request.key.starts_with(prefix)).then_some(fault));
        failure(try_back_up(&f.repository, &Disk::random(BLOB, seed), None, &Unmonitored), "does not have it");
        restore(&f.repository, id, &disk).unwrap();
    }
    let mut is_lost = false;
    f.server.inject(move |request| {
        is_lost = request.method == "PUT" && !is_lost;
        is_lost.then_some(Fault::LostReply)
    });
    let new = Disk::random(BLOB, 9);
    restore(&f.repository, back_up(&f.repository, &new, None), &new).unwrap();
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

#[test]
fn an_interrupted_initialisation_can_be_repeated() {
    for (second, keys) in [(password(), 1), (Secret::new("other"), 2)] {
        let server = Server::start();
        server.inject(|request| (request.method == "PUT" && request.key == "config").then_some(Fault::Reject(507, "")));
        failure(Repository::init(server.target(), &password(), quick_options()), "full");
        server.inject(|_| None);
        assert!(!Repository::exists(server.target()).unwrap());
        let open = || Repository::open(server.target(), &second, quick_options());
        assert!(matches!(open(), Err(Error::NotInitialised)));
        let repository = Repository::init(server.target(), &second, quick_options()).unwrap();
        assert_eq!((open().unwrap().id(), server.state().objects.len()), (repository.id(), keys + 1));

        // A repository that has lost its configuration is not mistaken for an unfinished one.
        back_up(&repository, &Disk::new(1), None);
        server.state().objects.remove("config");
        failure(open(), "config is damaged");
        assert!(matches!(Repository::init(server.target(), &second, quick_options()), Err(Error::AlreadyInitialised)));
    }
}

#[test]
fn concurrent_initialisations_leave_one_usable_repository() {
    for requests in 0.. {
        let server = Server::start();
        let other = server.target();
        let target = Interrupted::new(server.target(), requests, move || {
            if let Ok(repository) = Repository::init(other.clone(), &password(), quick_options()) {
                back_up(&repository, &Disk::new(1), None);
            }
        });
        let result = Repository::init(target.clone(), &password(), quick_options());
        let repository = Repository::open(server.target(), &password(), quick_options()).unwrap();
        assert!(
            result.map_or_else(|error| matches!(error, Error::AlreadyInitialised), |own| own.id() == repository.id())
        );
        assert_eq!(server.state().objects.keys().filter(|name| name.starts_with("keys/")).count(), 1);
        assert_healthy(&repository);
        if !target.has_happened() {
            break;
        }
    }
}
