//! An example of each holder of data. A new holder does not compile without one.

use wire::holders::DataHolder;

/// The scripts run in a cluster that is mounted at `mount`. `$name` is the case's name, and the file `$name.data` has the data that
/// only the holder keeps. `overwrite` replaces the content of a volume.
pub struct Case {
    pub name: &'static str,
    /// As in `space --json`.
    pub holder: &'static str,
    /// The volume or directory under which `space` lists the data.
    pub listed_as: &'static str,
    /// The path through which commands reach the data.
    pub path: &'static str,
    pub create: &'static str,
    /// Prints the data.
    pub read: &'static str,
    pub delete: &'static str,
}

/// The test holds this file open while its case deletes it.
pub const OPEN_FILE: &str = "mount/open/file";

const READ_ONLY_SNAPSHOT: &str = "print $name@$(pstorage volume snapshots $name --json | jq -r '.snapshots[0].name')";

pub fn case_of(holder: DataHolder) -> Option<Case> {
    Some(match holder {
        DataHolder::Volume => Case {
            name: "plain",
            holder: "volume",
            listed_as: "plain",
            path: "/.volumes/plain",
            create: "import",
            read: "print $name",
            delete: "pstorage volume delete $name; pstorage volume purge $name",
        },
        DataHolder::File => Case {
            name: "files",
            holder: "file",
            listed_as: "/files",
            path: "/files",
            create: "pstorage fs mkdir -p /files/a/b; pstorage fs put -q $name.data /files/a/b/file",
            read: "pstorage fs cat /files/a/b/file",
            delete: "pstorage fs rm -r /files",
        },
        DataHolder::Snapshot => Case {
            name: "snapshotted",
            holder: "snapshot",
            listed_as: "snapshotted",
            path: "/.volumes/snapshotted",
            create: "import; pstorage volume snapshot $name@old; overwrite",
            read: "print $name@old",
            delete: "pstorage volume delete $name@old",
        },
        // Its subdirectory no longer exists either.
        DataHolder::DirectorySnapshot => Case {
            name: "office",
            holder: "directory_snapshot",
            listed_as: "/office",
            path: "/office/team",
            create: "pstorage fs mkdir -p /office/team/old; pstorage fs put -q $name.data /office/team/old/file
                pstorage fs snapshot /office@monday; pstorage fs rm -r /office/team/old",
            read: "pstorage fs cat /office/.snapshots/monday/team/old/file",
            delete: "pstorage fs snapshot --delete /office@monday",
        },
        DataHolder::CsnapStore => Case {
            name: "origin",
            holder: "csnap_store",
            listed_as: "origin",
            path: "/.volumes/origin",
            create: "import; pstorage volume snapshot --engine csnap $name@old; overwrite",
            read: "print $name@old",
            delete: "pstorage volume delete $name@old",
        },
        DataHolder::BackupSnapshot => Case {
            name: "saved",
            holder: "backup_snapshot",
            listed_as: "saved",
            path: "/.volumes/saved",
            create: "import; mkdir nas; echo hunter2 | pstorage backup target add nas nas -P
                pstorage backup create $name; overwrite",
            read: READ_ONLY_SNAPSHOT,
            delete: "pstorage backup create $name",
        },
        DataHolder::MirrorSnapshot => Case {
            name: "mirrored",
            holder: "mirror_snapshot",
            listed_as: "mirrored",
            path: "/.volumes/mirrored",
            create: "import; pstorage mirror add $name --name m --every 365d; pstorage mirror sync m; overwrite",
            read: READ_ONLY_SNAPSHOT,
            delete: "pstorage mirror sync m",
        },
        DataHolder::CloneBase => Case {
            name: "gold",
            holder: "clone_base",
            listed_as: "gold",
            path: "/.volumes/clone",
            create: "import; pstorage volume snapshot $name@old; pstorage volume clone $name@old clone
                pstorage volume delete $name --with-snapshots; pstorage volume purge $name",
            read: "print clone",
            delete: "pstorage volume delete clone; pstorage volume purge clone",
        },
        DataHolder::DeletedVolume => Case {
            name: "deleted",
            holder: "deleted_volume",
            listed_as: "deleted",
            path: "/.deleted-volumes",
            create: "import; pstorage volume delete $name",
            read: "pstorage volume undelete $name >&2; print $name; pstorage volume delete $name >&2",
            delete: "pstorage volume purge $name",
        },
        DataHolder::OpenDeletedFile => Case {
            name: "open",
            holder: "open_deleted_file",
            listed_as: "/open",
            path: "/open",
            create: "dd if=$name.data of=mount/open/file bs=1M conv=fsync; rm mount/open/file",
            read: "dd if=/proc/$(cat open.pid)/fd/3 iflag=direct bs=1M",
            delete: "kill $(cat open.pid)",
        },
        // It lasts only moments. Each deletion passes through it.
        DataHolder::Removal => return None,
    })
}
