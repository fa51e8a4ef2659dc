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
        check_rewritable(&volumes::marks(link, ino)?)?;
        volumes::change_marks(link, ino, |marks| marks.incomplete = Some(self.text()))
    }

    /// Marks a volume. Fails if a gateway has it open. `action` completes "cannot …".
    pub fn begin(&self, link: &mut Link, file: &VolumeFile, action: &str) -> Result<()> {
        while_detached(link, file, action, |link| {
            volumes::fence_gateways(link, file).and_then(|()| self.record(link, file.ino))
        })
    }
}

/// Rewriting a volume resolves an earlier rewrite and missing writes, but no other fault from a restore of the metadata.
fn check_rewritable(marks: &Marks) -> Result<()> {
    if let Some(fault) = marks.restore_fault().filter(|fault| fault.clone_has_gaps || fault.has_reservations) {
        bail_as!(InUse, "{}", fault.explain("--all"));
    }
    Ok(())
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{assert_refused, snapshot};
    use session::error::ErrorKind;

    fn receive(base: u128) -> Rewrite {
        Rewrite::Receive(Progress { uuid: u128::MAX, name: "two".into(), base, offset: 4096 })
    }

    fn marked(mark: String) -> Marks {
        Marks { incomplete: Some(mark), ..Marks::default() }
    }

    #[test]
    fn a_mark_that_is_not_understood_still_keeps_the_volume_incomplete() {
        for rewrite in [Rewrite::Rollback("a.b".into()), receive(0), receive(101), Rewrite::Import] {
            let stored = Marks::decode(&marked(rewrite.text()).encode());
            assert_eq!(stored.incomplete.as_deref().map(Rewrite::parse), Some(rewrite));
        }
        for mark in ["", "later:1", "rollback:", "rollback:a/b", "receive:1:0:0", "receive:x:0:0:s", "receive:1:0:-1:s"]
        {
            assert_eq!(Rewrite::parse(mark), Rewrite::Import, "{mark}");
        }
    }

    #[test]
    fn an_unfinished_rewrite_protects_the_snapshot_with_the_last_complete_content() {
        let all = [snapshot(1, "one"), snapshot(2, "two")];
        for (rewrite, expected) in [
            (Rewrite::Rollback("two".into()), [false, true]),
            (receive(all[0].uuid), [true, false]),
            (receive(0), [false, false]),
            (Rewrite::Import, [false, false]),
        ] {
            assert_eq!(all.each_ref().map(|snapshot| rewrite.depends_on(snapshot)), expected, "{rewrite:?}");
        }
    }

    #[test]
    fn each_mark_names_its_own_remedy() {
        let restored = RestoreFault { lacks_writes: true, ..RestoreFault::default() }.text();
        let copy = |mark| Marks { mirror: Some(InodeId(7)), ..marked(mark) };
        assert_eq!(explain_marks("v", &Marks { mirror: Some(InodeId(7)), ..Marks::default() }), None);
        for (marks, remedy) in [
            (marked(Rewrite::Rollback("one".into()).text()), "the rollback to `one` is incomplete; run it again"),
            (marked(receive(0).text()), "--resume 4096, or delete the volume"),
            (marked(receive(101).text()), "--resume 4096, or roll the volume back"),
            (marked(Rewrite::Import.text()), "an import is incomplete"),
            (marked(restored.clone()), "`pstorage volume recover v`"),
            (copy(receive(101).text()), "a transfer of its mirror is incomplete"),
            (copy(restored), "`pstorage volume recover v`"),
        ] {
            let text = explain_marks("v", &marks).unwrap();
            assert!(text.contains(remedy), "{text}");
        }
    }

    #[test]
    fn a_rewrite_does_not_replace_a_fault_that_new_content_leaves_unresolved() {
        let none = RestoreFault::default();
        check_rewritable(&Marks::default()).unwrap();
        check_rewritable(&marked(receive(0).text())).unwrap();
        check_rewritable(&marked(RestoreFault { rewrite_is_outdated: true, lacks_writes: true, ..none }.text()))
            .unwrap();
        for fault in [RestoreFault { clone_has_gaps: true, ..none }, RestoreFault { has_reservations: true, ..none }] {
            assert_refused(check_rewritable(&marked(fault.text())), ErrorKind::InUse, "pstorage volume recover");
        }
    }
}
