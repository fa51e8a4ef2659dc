//! The values and assertions that the unit tests share.

#[path = "../../../client/session/tests/shared/refusal.rs"]
mod refusal;

pub use refusal::assert_refused;

use snapshot_stream::Header;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use types::SessionId;
use types::snapshots::Snapshot;
use wire::volume::attachment::{Owner, Token, Writer, WriterId};

/// Returns a snapshot of 1 MiB, whose UUID is 100 more than its id.
pub fn snapshot(id: u32, name: &str) -> Snapshot {
    let uuid = 100 + u128::from(id);
    Snapshot { id, uuid, name: name.into(), size: 1 << 20, created: 0, priority: 0, schedule: None, is_deleted: false }
}

/// Returns the header of an intact, plain stream that has not been resumed.
pub fn stream(snapshot: &Snapshot, base: Option<&Snapshot>) -> Header {
    Header {
        uuid: snapshot.uuid,
        name: snapshot.name.clone(),
        size: snapshot.size,
        created: 0,
        base: base.map(|base| (base.uuid, base.name.clone())),
        start: 0,
        encryption: None,
        is_damaged: false,
        has_damaged_base: false,
    }
}

/// Returns an owner that has a writer if that has a session.
pub fn owner(session: Option<SessionId>) -> Owner {
    let writer = Writer { id: WriterId::Unknown, host: "h1".into(), token: Token(1, 1), session };
    Owner { name: "one".into(), since: 0, writer: session.map(|_| writer) }
}

/// Returns the header of a new volume key, wrapped with a key of this name.
pub fn wrapped_key(name: &str, generation: u64) -> encryption::Header {
    let directory = tempfile::tempdir().unwrap();
    let keys = directory.path().join("encryption-keys");
    fs::create_dir(&keys).unwrap();
    let path = keys.join(name);
    fs::write(&path, "0123456789abcdef".repeat(4)).unwrap();
    fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
    let secret = encryption::Keyring::new(vec![directory.path().into()]).load(name.parse().unwrap()).unwrap();
    let mut header = encryption::Header::generate(&secret).unwrap();
    header.generation = generation;
    header
}
