//! Operations that rewrite a volume in place. Its marks name the operation until it is complete, and no gateway opens it.
//!
//! The caller holds the change lock of every volume that it passes in.

use crate::volumes::{self, VolumeFile};
use anyhow::{Result, ensure};
use session::link::Link;
use session::{bail_as, files};
use types::InodeId;
use types::snapshots::Snapshot;
use wire::volume::{ATTACHED_BYTE, Marks, OPENER_XATTR, RestoreFault};

/// How much of a stream a volume has.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Progress {
    pub uuid: u128,
    pub name: String,
    /// 0 for a full stream.
    pub base: u128,
    pub offset: u64,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Rewrite {
    /// To the snapshot with this name.
    Rollback(String),
    Receive(Progress),
    /// An import has begun to overwrite an incomplete volume. This also stands for an operation of a later release.
    Import,
}

impl Rewrite {
    pub fn parse(text: &str) -> Rewrite {
        let id = |text| u128::from_str_radix(text, 16).ok();
        let known = || match text.split(':').collect::<Vec<_>>()[..] {
            ["rollback", name] if wire::file_snapshots::is_valid_name(name) => Some(Rewrite::Rollback(name.into())),
            ["receive", uuid, base, offset, name] if wire::file_snapshots::is_valid_name(name) => {
                Some(Rewrite::Receive(Progress {
                    uuid: id(uuid)?,
                    name: name.into(),
                    base: id(base)?,
                    offset: offset.parse().ok()?,
                }))
            }
            _ => None,
        };
        known().unwrap_or(Rewrite::Import)
    }

    pub fn text(&self) -> String {
        match self {
            Rewrite::Rollback(name) => format!("rollback:{name}"),
            Rewrite::Receive(Progress { uuid, name, base, offset }) => {
                format!("receive:{uuid:x}:{base:x}:{offset}:{name}")
            }
            Rewrite::Import => "import".into(),
        }
    }

    /// Returns a volume's unfinished operation.
    pub fn of(link: &mut Link, ino: InodeId) -> Result<Option<Rewrite>> {
        Ok(volumes::marks(link, ino)?.incomplete.as_deref().map(Rewrite::parse))
    }

    /// Whether this snapshot has the volume's last complete content.
    pub fn depends_on(&self, snapshot: &Snapshot) -> bool {
        match self {
            Rewrite::Rollback(name) => *name == snapshot.name,
            Rewrite::Receive(progress) => progress.base == snapshot.uuid,
            Rewrite::Import => false,
        }
    }

    /// Says what is unfinished, and how to go on.
    pub fn explain(&self) -> String {
        match self {
            Rewrite::Rollback(name) => format!("the rollback to `{name}` is incomplete; run it again"),
            Rewrite::Receive(Progress { name, base: 0, offset, .. }) => {
                format!(
                    "the full stream of `{name}` is incomplete; send it again with --resume {offset}, or delete the volume"
                )
            }
            Rewrite::Receive(Progress { name, offset, .. }) => format!(
                "the incremental stream of `{name}` is incomplete; send it again with --resume {offset}, or roll the volume back"
            ),
            Rewrite::Import => "an import is incomplete; run it again, or delete the volume".into(),
        }
    }

    pub fn record(&self, link: &mut Link, ino: InodeId) -> Result<()> {
        // Rewriting a volume resolves only an earlier rewrite.
        let fault = volumes::marks(link, ino)?.restore_fault();
        if let Some(fault) = fault.filter(|fault| fault.clone_has_gaps || fault.has_reservations) {
            bail_as!(InUse, "{}", fault.explain("--all"));
        }
        volumes::change_marks(link, ino, |marks| marks.incomplete = Some(self.text()))
    }

    /// Marks a volume. Fails if a gateway has it open. `action` completes "cannot …".
    pub fn begin(&self, link: &mut Link, file: &VolumeFile, action: &str) -> Result<()> {
        while_detached(link, file, action, |link| {
            volumes::fence_gateways(link, file).and_then(|()| self.record(link, file.ino))
        })
    }
}

pub fn finish(link: &mut Link, ino: InodeId) -> Result<()> {
    volumes::change_marks(link, ino, |marks| marks.incomplete = None)
}

pub fn check_complete(link: &mut Link, file: &VolumeFile) -> Result<()> {
    let cause = explain_marks(&file.name, &volumes::marks(link, file.ino)?);
    cause.map_or(Ok(()), |cause| bail_as!(InUse, "in volume `{}`, {cause}", file.name))
}

/// Like [`explain`], for any volume. A mirror completes its copies by itself.
pub fn explain_marks(volume: &str, marks: &Marks) -> Option<String> {
    marks.incomplete.as_ref().map(|mark| match marks.mirror {
        Some(_) if marks.restore_fault().is_none() => {
            "a transfer of its mirror is incomplete; wait for it, or use `pstorage mirror test`".into()
        }
        _ => explain(volume, mark),
    })
}

/// Says why a volume is incomplete, and how to go on. `mark` is from an operation or from a restore of the metadata.
pub fn explain(volume: &str, mark: &str) -> String {
    RestoreFault::parse(mark).map_or_else(|| Rewrite::parse(mark).explain(), |fault| fault.explain(volume))
}

/// Runs `work` while no gateway can open a volume.
pub(crate) fn while_detached(
    link: &mut Link,
    file: &VolumeFile,
    action: &str,
    work: impl FnOnce(&mut Link) -> Result<()>,
) -> Result<()> {
    volumes::lock_against_users(link, file, ATTACHED_BYTE..ATTACHED_BYTE + 1, action)?;
    work(link)?;
    super::marks::set_byte_lock(link, file.ino, ATTACHED_BYTE, false)
}

/// Tells whether a volume is written while a command examines it. It leaves no mark, so the command may be interrupted.
pub struct Untouched(Vec<u8>);

impl Untouched {
    /// Fails if the volume is attached.
    pub fn watch(link: &mut Link, file: &VolumeFile, action: &str) -> Result<Untouched> {
        while_detached(link, file, action, |link| volumes::fence_gateways(link, file))?;
        Ok(Untouched(volumes::opener_token(link)))
    }

    /// Like [`Rewrite::begin`], but also fails if a gateway has written in the meantime.
    pub fn begin(self, rewrite: &Rewrite, link: &mut Link, file: &VolumeFile, action: &str) -> Result<()> {
        while_detached(link, file, action, |link| self.check(link, file).and_then(|()| rewrite.record(link, file.ino)))
    }

    /// Fails if a gateway has written in the meantime.
    pub fn check(&self, link: &mut Link, file: &VolumeFile) -> Result<()> {
        let opener = files::xattr(link, file.ino, OPENER_XATTR)?;
        ensure!(opener.as_ref() == Some(&self.0), "it was written in the meantime");
        Ok(())
    }
}
