//! The system user that packaged servers run as, and the files that root writes for it.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::Path;

/// The name of the user. The packages create it.
pub const NAME: &str = "_pstorage";

/// A user's id and primary group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Account {
    pub uid: u32,
    pub gid: u32,
}

impl Account {
    pub const ROOT: Account = Account { uid: 0, gid: 0 };

    /// Looks up a name or a number in `/etc/passwd`. A server must be able to start without a directory service.
    pub fn find(user: &str) -> io::Result<Option<Account>> {
        let list = input::config::decode(&fs::read("/etc/passwd")?);
        Ok(list.lines().find_map(|line| match line.split(':').collect::<Vec<_>>()[..] {
            [name, _, uid, gid, ..] if name == user || uid == user => {
                Some(Account { uid: uid.parse().ok()?, gid: gid.parse().ok()? })
            }
            _ => None,
        }))
    }

    /// Returns the name that `/etc/passwd` has for a user id.
    pub fn name_of(wanted: u32) -> Option<String> {
        let list = input::config::decode(&fs::read("/etc/passwd").ok()?);
        list.lines().find_map(|line| match line.split(':').collect::<Vec<_>>()[..] {
            [name, _, uid, ..] if uid.parse() == Ok(wanted) => Some(name.into()),
            _ => None,
        })
    }

    /// Returns the service user, if this host has it.
    pub fn service() -> Option<Account> {
        Account::find(NAME).ok().flatten()
    }
}

/// Replaces a file atomically and durably. In a directory of the service user, the new file belongs to that user, so that
/// running servers can read what root's commands write.
pub fn replace_file(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    // Several processes may write the file at once, and the directory's owner must not be able to plant a link.
    let new = dir.join(format!("{name}.{}.{}", std::process::id(), host::random::nonzero_u64()?));
    let save = || {
        let mut file = File::options().write(true).create_new(true).mode(mode).open(&new)?;
        let (directory, writer) = (File::open(dir)?, file.metadata()?.uid());
        let owner = directory.metadata()?.uid();
        if owner != writer
            && let Some(user) = Account::service().filter(|user| user.uid == owner)
        {
            // A sandbox may forbid this. The next server that starts then takes the file over.
            _ = fchown(&file, Some(user.uid), Some(user.gid));
        }
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(&new, path)?;
        directory.sync_all()
    };
    save().inspect_err(|_| _ = fs::remove_file(&new))
}
