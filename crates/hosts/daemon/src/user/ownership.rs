//! Gives files to the service user. That user may already control the directories, so no link is followed.

use anyhow::{Context, Result, ensure};
use rustix::fs::{AtFlags, Dir, FileType, Gid, Mode, OFlags, Uid, chownat, fstat, open, openat};
use rustix::io::Errno;
use session::service_user::Account;
use std::ffi::CStr;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The change of owner of one server's files. If the first one fails, the server's directory returns to root, so that the
/// next one is the first again.
pub struct Handover {
    pub user: Account,
    /// The server's directory, if it still belongs to root.
    first: Option<PathBuf>,
}

impl Handover {
    pub fn begin(user: Account, home: &Path) -> Result<Handover> {
        let owner = std::fs::metadata(home).with_context(|| format!("failed to read `{}`", home.display()))?.uid();
        ensure!(owner == 0 || owner == user.uid, "`{}` belongs to user {owner}", home.display());
        Ok(Handover { user, first: (owner == 0).then(|| home.into()) })
    }

    /// Passes on a problem that the user's own files can cause, but only in the first handover. Afterwards it is logged,
    /// because a compromised server could otherwise arrange to be restarted as root.
    pub fn check(&self, result: Result<()>) -> Result<()> {
        match (result, &self.first) {
            (Ok(()), _) => Ok(()),
            (Err(e), Some(home)) => {
                _ = std::os::unix::fs::lchown(home, Some(0), None);
                Err(e)
            }
            (Err(e), None) => {
                eprintln!("pstorage: warning: {e:#}");
                Ok(())
            }
        }
    }

    pub fn is_first(&self) -> bool {
        self.first.is_some()
    }

    /// Gives away a directory, if it exists, and the regular files in it that `is_wanted` selects.
    pub fn give_directory(&self, path: &Path, is_wanted: impl Fn(&str) -> bool) -> Result<()> {
        let give = || {
            let Some(dir) = open_directory(path)? else { return Ok(()) };
            let owner = fstat(&dir)?.st_uid;
            ensure!(owner == 0 || owner == self.user.uid, "it belongs to user {owner}");
            let result = give_files(&dir, Account::ROOT, self.user, self.is_first(), is_wanted);
            if owner == 0 && (result.is_ok() || !self.is_first()) {
                set_owner(&dir, self.user)?;
            }
            result
        };
        self.check(give().with_context(|| format!("failed to change the owner of `{}`", path.display())))
    }
}

pub fn open_directory(path: &Path) -> Result<Option<OwnedFd>> {
    match open(path, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty()) {
        Err(Errno::NOENT) => Ok(None),
        opened => Ok(Some(opened?)),
    }
}

/// Changes the owner of the selected regular files that belong to `from`. All are tried, and the first failure is returned.
pub fn give_files(
    dir: &OwnedFd,
    from: Account,
    to: Account,
    is_trusted: bool,
    is_wanted: impl Fn(&str) -> bool,
) -> Result<()> {
    // Automatic backups are hard links. Without this protection, so could be any file of root.
    let allows_links = is_trusted || std::fs::read("/proc/sys/fs/protected_hardlinks").is_ok_and(|text| text == b"1\n");
    let give = |name: &CStr| {
        let file = match openat(dir, name, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty()) {
            Err(Errno::NOENT) => return Ok(()),
            opened => opened?,
        };
        let stat = fstat(&file)?;
        if FileType::from_raw_mode(stat.st_mode) != FileType::RegularFile || stat.st_uid != from.uid {
            return Ok(());
        }
        ensure!(stat.st_nlink == 1 || allows_links, "it has several hard links");
        Ok(set_owner(&file, to)?)
    };
    let mut first = Ok(());
    for entry in Dir::read_from(dir)? {
        let entry = entry?;
        if let Some(name) = entry.file_name().to_str().ok().filter(|name| is_wanted(name)) {
            first = first.and(give(entry.file_name()).with_context(|| format!("`{name}`")));
        }
    }
    first
}

fn set_owner(file: impl AsFd, user: Account) -> rustix::io::Result<()> {
    chownat(file, "", Some(Uid::from_raw(user.uid)), Some(Gid::from_raw(user.gid)), AtFlags::EMPTY_PATH)
}
