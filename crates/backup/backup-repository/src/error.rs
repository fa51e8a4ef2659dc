//! Why an operation on a repository failed.

use crate::Id;
use jiff::Timestamp;
use std::io;

pub type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Target(#[from] backup_target::Error),
    #[error("the target contains no backup repository; check its location, or initialise one")]
    NotInitialised,
    #[error("the target already contains a backup repository, or parts of one; open it, or choose another location")]
    AlreadyInitialised,
    #[error("wrong password: it opens none of the repository's keys")]
    WrongPassword,
    #[error("repository version {0} is not supported; `restic migrate upgrade_repo_v2` converts version 1")]
    UnsupportedVersion(u32),
    #[error("image layout version {0} is not supported; use a newer release of pstorage")]
    UnsupportedLayout(u32),
    /// `object` is the name in the target.
    #[error("repository object {object} is damaged: {cause}")]
    Damaged { object: String, cause: Corruption },
    #[error("blob {0} is not in the repository's index; `restic repair index` rebuilds the index")]
    MissingBlob(Id),
    /// The subject is the name of an image, or the path of a directory.
    #[error(
        "`{0}` is no longer what was backed up, because `restic repair snapshots` or `restic rewrite` has removed parts of it; \
         use another backup, or get what is left with `restic restore`, and delete this one"
    )]
    Altered(String),
    #[error(
        "its data may be at wrong offsets, because release 0.4 has built it on backup {0:.8}, from which restic had removed \
         parts; use another backup, and delete this one"
    )]
    AlteredParent(Id),
    #[error(
        "the target has refused to store {0} because it exists already, but does not have it; the server's conditional writes \
         (If-None-Match) are faulty, so upgrade it or use another target"
    )]
    UploadRefused(String),
    /// `backups` is empty if the damage appeared during repacking, when the affected backups are not known.
    #[error("cannot prune: {cause}. {}", advise_on_damage(.backups, .cause))]
    PruneBlocked { backups: Vec<Id>, cause: Box<Error> },
    /// `expires` is a time of the target's clock. The locks of restic do not expire.
    #[error("the repository is locked by process {pid} on {hostname}; if that has ended, {}", advise_on_lock(*.expires))]
    Locked { hostname: String, pid: i64, is_exclusive: bool, expires: Option<Timestamp> },
    #[error("the repository's locks change too quickly to be checked; try again")]
    LockContention,
    #[error("the lock on the repository expired or was removed during the operation; try again")]
    LockLost,
    #[error(
        "the target has listed backup {0} only at the second attempt, so nothing was pruned; check its server, and try again"
    )]
    IncompleteListing(Id),
    #[error("the repository's index exceeds the limit of {0} blobs; raise the limit, or use another repository")]
    IndexTooLarge(usize),
    #[error("backup {0} does not exist")]
    NoSuchBackup(Id),
    #[error("the backup contains no image named `{0}`")]
    NoSuchImage(String),
    #[error("the backup contains no `{0}`")]
    NoSuchPath(String),
    #[error("cannot back up `{path}`: {error}")]
    File { path: String, error: io::Error },
    #[error("{0}")]
    TreeSink(io::Error),
    #[error("{0}")]
    InvalidArgument(&'static str),
    #[error("cannot read image `{image}`: {error}")]
    Source { image: String, error: io::Error },
    /// The failure of [`crate::BackupRequest::before_commit`].
    #[error("{0}")]
    Rejected(io::Error),
    #[error("cannot write the restored image: {0}")]
    Sink(io::Error),
    #[error("the operation was cancelled")]
    Cancelled,
}

fn advise_on_lock(expires: Option<Timestamp>) -> String {
    match expires {
        Some(time) => format!("the lock expires at {time:.0}"),
        None => "remove the lock with `pstorage backup unlock`, because restic's locks do not expire".into(),
    }
}

fn advise_on_damage(backups: &[Id], cause: &Error) -> String {
    if backups.is_empty() {
        return "Run `pstorage backup verify --read-data` to find the affected backups, and then prune again".into();
    }
    let repair = match cause {
        Error::Damaged { object, .. } if object.starts_with("snapshots/") => "Delete",
        Error::Damaged { object, .. } if object.starts_with("index/") => {
            "`restic repair index` rebuilds the index. Otherwise, delete"
        }
        Error::MissingBlob(_) => "Otherwise, delete",
        _ => {
            "A new backup of the same volumes or directories may replace the lost data. If pruning then still fails, delete"
        }
    };
    let ids = Vec::from_iter(backups.iter().map(|id| format!("{id:.8}"))).join(" ");
    format!("{repair} the affected backups with `pstorage backup delete {ids}`, and prune again")
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Corruption {
    #[error("it is missing")]
    Missing,
    #[error("it has the wrong size")]
    Size,
    #[error("its SHA-256 hash does not match")]
    Hash,
    #[error("its authentication code does not match")]
    Authentication,
    #[error("its content is malformed")]
    Malformed,
    #[error("its header disagrees with the index")]
    Header,
    /// Only a verification reports this. The content may be intact.
    #[error("it is archived, and cannot be read until it is restored from its storage class")]
    Archived,
}

impl Corruption {
    pub(crate) fn at(self, object: impl Into<String>) -> Error {
        Error::Damaged { object: object.into(), cause: self }
    }
}

impl Error {
    /// Whether the repository's content is at fault, so that a retry would not help.
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Damaged { .. } | Self::MissingBlob(_) | Self::PruneBlocked { .. }) || self.is_alteration()
    }

    /// Whether the objects are intact, but a backup's content is not what was backed up.
    pub fn is_alteration(&self) -> bool {
        matches!(self, Self::Altered(_) | Self::AlteredParent(_))
    }

    pub fn target_kind(&self) -> Option<&backup_target::ErrorKind> {
        if let Self::Target(error) = self { Some(&error.kind) } else { None }
    }

    pub(crate) fn is_missing_object(&self) -> bool {
        matches!(self, Self::Damaged { cause: Corruption::Missing, .. })
    }
}
