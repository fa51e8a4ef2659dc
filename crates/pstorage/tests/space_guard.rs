//! Fails if code that changes a layout, moves replicas or copies data into the cluster is added without a decision on its space.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The directories in `crates` that have the code of commands.
const SEARCHED: [&str; 11] = [
    "admin",
    "backup",
    "csnap/csnap-engine",
    "filesystem/transfer",
    "ha",
    "hosts",
    "integrations",
    "mirrors",
    "pstorage",
    "shares",
    "volumes/volume-admin",
];

/// What makes the cluster use more space.
const OPERATIONS: [&str; 12] = [
    "Setter::new(",
    "MetaOp::SetLayout",
    "MetaOp::SetTier",
    "MetaOp::SetEncoding",
    "MetaOp::ReleaseCs",
    ".start_removal(",
    "SITES.name",
    "Request::Write {",
    "Request::CompareAndWrite {",
    "ClientOp::Write {",
    "write_sparsely(",
    "write_differences(",
];

enum Decision {
    /// This file calls the guard or the reserve, with this text.
    Guarded(&'static str, &'static str),
    /// Why it needs neither.
    Exempt(&'static str),
}
use Decision::{Exempt, Guarded};

const DECISIONS: [(&str, Decision); 24] = [
    ("mirrors/mirror-service/src/properties.rs", Exempt("it changes only the durability")),
    ("hosts/diagnostics/src/benchmark.rs", Exempt("it measures what a guest would get")),
    ("hosts/host-setup/src/dev/readiness.rs", Exempt("it writes one small file")),
    (
        "hosts/host-setup/src/disk/monitor/requests.rs",
        Exempt("it has no user to tell, and refuses a disk that is too small"),
    ),
    ("admin/manage/src/disks.rs", Guarded("hosts/host-cli/src/disk.rs", ".confirm_space(")),
    ("admin/manage/src/encoding/setting.rs", Guarded("admin/manage/src/layout_space.rs", ".confirm_in(")),
    ("admin/manage/src/files.rs", Guarded("admin/manage/src/files.rs", "layout_space::confirm(")),
    ("admin/manage/src/hosts.rs", Guarded("hosts/host-setup/src/site.rs", "Intent::SetSite")),
    ("admin/manage/src/hosts/removal.rs", Guarded("admin/manage/src/hosts/removal.rs", ".need_of_removal(")),
    ("admin/manage/src/hosts/replicas.rs", Guarded("admin/manage/src/hosts/replicas.rs", "Estimate::for_all_data(")),
    ("admin/manage/src/layout.rs", Guarded("admin/manage/src/layout_space.rs", ".confirm_in(")),
    ("admin/manage/src/retained.rs", Guarded("admin/manage/src/layout_space.rs", "holders::walk(")),
    ("admin/manage/src/servers.rs", Guarded("admin/manage/src/servers.rs", ".need_of_removal(")),
    ("admin/manage/src/volumes.rs", Guarded("admin/manage/src/volumes.rs", "layout_space::confirm(")),
    (
        "backup/backup-volumes/src/directories/sink.rs",
        Guarded("backup/backup-volumes/src/directories/restore.rs", ".within("),
    ),
    ("backup/backup-volumes/src/restore.rs", Guarded("backup/backup-volumes/src/restore.rs", ".within(")),
    ("csnap/csnap-engine/src/convert/copy.rs", Guarded("csnap/csnap-engine/src/convert.rs", "NewData {")),
    ("filesystem/transfer/src/tree/fill.rs", Guarded("filesystem/transfer/src/tree/room.rs", "copied <= free")),
    ("filesystem/transfer/src/uploader.rs", Exempt("`fs put` and `fs cp` write like an application on a mount")),
    ("integrations/kubernetes/src/member/disks.rs", Exempt("it removes disks that are lost already")),
    ("volumes/volume-admin/src/copy/import.rs", Guarded("volumes/volume-admin/src/copy/import.rs", "NewData {")),
    (
        "volumes/volume-admin/src/snapshots/native/flatten.rs",
        Guarded("volumes/volume-admin/src/snapshots/clones.rs", "check_flatten("),
    ),
    (
        "volumes/volume-admin/src/snapshots/receive.rs",
        Guarded("volumes/volume-admin/src/snapshots/receive.rs", ".within("),
    ),
    (
        "volumes/volume-admin/src/snapshots/rollback.rs",
        Guarded("volumes/volume-admin/src/snapshots/rollback.rs", "demand.check("),
    ),
];

/// The files that belong to the guard's own mechanism, or that only a guarded file calls.
const HELPERS: [&str; 2] =
    ["volumes/volume-admin/src/copy/pipeline.rs", "volumes/volume-admin/src/snapshots/overwrite.rs"];

fn crates() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

/// Returns a file's code without its tests.
fn code_of(path: &Path) -> String {
    let text = std::fs::read_to_string(crates().join(path)).unwrap();
    text.split("#[cfg(test)]\nmod tests").next().unwrap().into()
}

fn find_users(path: PathBuf, found: &mut BTreeSet<PathBuf>) {
    if path.file_stem().is_some_and(|name| name == "tests") {
        return;
    }
    if let Ok(entries) = std::fs::read_dir(crates().join(&path)) {
        for entry in entries {
            find_users(path.join(entry.unwrap().file_name()), found);
        }
    } else if path.extension().is_some_and(|extension| extension == "rs") {
        let code = code_of(&path);
        if OPERATIONS.iter().any(|operation| code.contains(operation)) {
            found.insert(path);
        }
    }
}

#[test]
fn all_code_that_needs_space_is_guarded_or_exempt() {
    let mut found = BTreeSet::new();
    for directory in SEARCHED {
        find_users(directory.into(), &mut found);
    }
    let decided = BTreeSet::from_iter(DECISIONS.iter().map(|(file, _)| *file).chain(HELPERS).map(PathBuf::from));
    let different = Vec::from_iter(found.symmetric_difference(&decided));
    assert!(
        different.is_empty(),
        "use `volume_admin::budget` in {different:?} or exempt it, and update this test's list"
    );
    for (file, decision) in DECISIONS {
        match decision {
            Guarded(guard, call) => {
                assert!(code_of(guard.as_ref()).contains(call), "{file} relies on `{call}` in {guard}")
            }
            Exempt(reason) => assert!(!reason.is_empty(), "{file} needs a reason"),
        }
    }
}
