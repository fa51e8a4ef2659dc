//! Decides whether a stream applies to a volume, and where it continues. Each error follows "cannot receive into volume …".

use super::history::History;
use crate::volumes::encryption;
use crate::volumes::rewrite::{Progress, Rewrite};
use anyhow::Result;
use session::error::{ErrorKind, OrError};
use session::{bail_as, ensure_as};
use snapshot_stream::Header;
use types::snapshots::Snapshot;

/// Returns the progress of a stream of which nothing has been written.
pub(super) fn start_of(header: &Header) -> Progress {
    let base = header.base.as_ref().map_or(0, |(uuid, _)| *uuid);
    Progress { uuid: header.uuid, name: header.name.clone(), base, offset: 0 }
}

fn check_not_resumed(header: &Header) -> Result<()> {
    ensure_as!(
        InvalidInput,
        header.start == 0,
        "the stream is a resumed one, but its start has not been received; send it without --resume"
    );
    Ok(())
}

/// Fails unless the stream can create a volume.
pub(super) fn check_new_volume(header: &Header) -> Result<()> {
    if let Some((_, base)) = &header.base {
        bail_as!(
            NotFound,
            "it does not exist, and the stream has only the changes since `{base}`; send that snapshot first"
        );
    }
    check_not_resumed(header)
}

/// Returns the UUID and the sender's name of the snapshot that a complete volume needs for this stream.
pub(super) fn required_base(header: &Header) -> Result<&(u128, String)> {
    let Some(base) = &header.base else {
        bail_as!(Exists, "it already exists; send only the changes with --from, or choose another name")
    };
    check_not_resumed(header).map(|()| base)
}

/// Returns how much of the stream an incomplete volume has, or `None` if it is incomplete for another reason.
pub(super) fn resume_point(unfinished: &Rewrite, header: &Header) -> Result<Option<Progress>> {
    let new = start_of(header);
    let old = match unfinished {
        Rewrite::Receive(old) if (old.uuid, old.base) == (new.uuid, new.base) => old,
        _ => return Ok(None),
    };
    ensure_as!(
        InvalidInput,
        header.start <= old.offset,
        "the stream starts too late; send it with --resume {}",
        old.offset
    );
    Ok(Some(old.clone()))
}

/// Whether a volume takes the stream's encryption header instead of its own. After a rekey, the sender may destroy the old
/// wrapping key. A site that has its own must not lose access, though.
pub(super) fn adopts_key(
    sent: &encryption::Header,
    own: &encryption::Header,
    can_unlock: impl Fn(&encryption::Header) -> bool,
) -> bool {
    sent.generation > own.generation && (can_unlock(sent) || !can_unlock(own))
}

/// An existing volume that is to get a stream.
pub(super) struct Receiver<'a> {
    volume: &'a str,
    /// Oldest first.
    snapshots: &'a [Snapshot],
    /// The ids of the damaged snapshots.
    damaged: &'a [u32],
    has_damaged_content: bool,
}

impl<'a> Receiver<'a> {
    pub fn of(history: &'a History) -> Receiver<'a> {
        Receiver {
            volume: &history.file.name,
            snapshots: &history.snapshots,
            damaged: &history.damaged,
            has_damaged_content: history.damage.is_damaged(),
        }
    }

    /// Returns the volume's copy of the [`required_base`].
    pub fn find_base(&self, (uuid, name): &(u128, String), header: &Header) -> Result<&'a Snapshot> {
        if let Some(other) = self.snapshots.iter().find(|old| old.uuid == header.uuid || old.name == header.name) {
            bail_as!(Exists, "it already has the snapshot `{}`", other.name);
        }
        let base = self.snapshots.iter().find(|old| old.uuid == *uuid).or_error(ErrorKind::NotFound, || {
            format!(
                "it does not have the stream's base, the sender's snapshot `{name}`; send that first, or choose another with --from"
            )
        })?;
        self.check_base(base, header).map(|()| base)
    }

    /// Fails if the part of the stream that the volume has, or the base below that part, cannot be trusted.
    pub fn check_resumable(&self, header: &Header) -> Result<()> {
        let uuid = start_of(header).base;
        let base = self.snapshots.iter().find(|old| old.uuid == uuid);
        base.map(|base| self.check_base(base, header)).transpose()?;
        let start_again = base.map_or("delete it".into(), |base| format!("roll it back to `{}`", base.name));
        ensure_as!(
            InvalidInput,
            header.is_damaged || !self.has_damaged_content,
            "it has lost data, which may include the part of the stream that it has; {start_again}, and send the stream \
             without --resume"
        );
        Ok(())
    }

    /// Fails if the stream leaves out data for which the receiver's copy of the base cannot be trusted.
    fn check_base(&self, base: &Snapshot, header: &Header) -> Result<()> {
        if !self.damaged.contains(&base.id) || header.has_damaged_base {
            return Ok(());
        }
        let volume = self.volume;
        let intact = self.snapshots.iter().rfind(|other| !self.damaged.contains(&other.id));
        let shortcut = intact.map_or(String::new(), |Snapshot { name, .. }| {
            format!("run `pstorage volume rollback {volume}@{name}` and send with --from @{name}, or ")
        });
        bail_as!(
            InvalidInput,
            "its copy of the stream's base `{}` is damaged, so the changes would not give the sender's snapshot; {shortcut}send a \
             full stream, without --from, to a new volume",
            base.name
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{assert_refused, snapshot, stream, wrapped_key};
    use ErrorKind::{Exists, InvalidInput, NotFound};

    fn receiver<'a>(snapshots: &'a [Snapshot], damaged: &'a [u32]) -> Receiver<'a> {
        Receiver { volume: "copy", snapshots, damaged, has_damaged_content: false }
    }

    fn admit(receiver: &Receiver, header: &Header) -> Result<String> {
        Ok(receiver.find_base(required_base(header)?, header)?.name.clone())
    }

    #[test]
    fn only_a_whole_full_stream_creates_a_volume() {
        let one = snapshot(1, "one");
        check_new_volume(&stream(&one, None)).unwrap();
        assert_refused(check_new_volume(&stream(&snapshot(2, "two"), Some(&one))), NotFound, "changes since `one`");
        assert_refused(check_new_volume(&Header { start: 1, ..stream(&one, None) }), InvalidInput, "without --resume");
    }

    #[test]
    fn a_complete_volume_takes_only_new_changes_since_one_of_its_snapshots() {
        let own = [snapshot(1, "renamed"), snapshot(2, "two")];
        let volume = receiver(&own, &[]);
        let new = snapshot(3, "three");
        // A base is identified by its UUID, and need not be the newest snapshot.
        assert_eq!(admit(&volume, &stream(&new, Some(&snapshot(1, "one")))).unwrap(), "renamed");
        for (header, kind, text) in [
            (stream(&new, None), Exists, "it already exists"),
            (Header { start: 1, ..stream(&new, Some(&own[1])) }, InvalidInput, "its start has not been received"),
            (stream(&new, Some(&snapshot(9, "two"))), NotFound, "does not have the stream's base"),
            (stream(&snapshot(2, "other"), Some(&own[0])), Exists, "already has the snapshot `two`"),
            (stream(&snapshot(9, "two"), Some(&own[0])), Exists, "already has the snapshot `two`"),
        ] {
            assert_refused(admit(&volume, &header), kind, text);
        }
    }

    #[test]
    fn a_damaged_base_needs_a_stream_that_has_all_data() {
        let own = [snapshot(1, "old"), snapshot(2, "intact"), snapshot(3, "base")];
        let changes = stream(&snapshot(4, "new"), Some(&own[2]));
        admit(&receiver(&own, &[1, 2]), &changes).unwrap();
        admit(&receiver(&own, &[3]), &Header { has_damaged_base: true, ..changes.clone() }).unwrap();
        for (damaged, remedy) in [
            (&[3][..], "; run `pstorage volume rollback copy@intact` and send with --from @intact, or send a full"),
            (&[1, 2, 3][..], "; send a full stream"),
        ] {
            assert_refused(admit(&receiver(&own, damaged), &changes), InvalidInput, remedy);
            assert_refused(receiver(&own, damaged).check_resumable(&changes), InvalidInput, remedy);
        }
    }

    #[test]
    fn only_the_interrupted_stream_resumes_and_it_leaves_no_gap() {
        let base = snapshot(1, "one");
        let new = snapshot(2, "two");
        let header = stream(&new, Some(&base));
        let progress = Progress { offset: 4096, ..start_of(&header) };
        let unfinished = Rewrite::Receive(progress.clone());
        let resume = |start| resume_point(&unfinished, &Header { start, ..header.clone() });
        for start in [0, 4095, 4096] {
            assert_eq!(resume(start).unwrap().as_ref(), Some(&progress));
        }
        assert_refused(resume(4097), InvalidInput, "--resume 4096");
        for other in
            [stream(&new, None), stream(&new, Some(&snapshot(9, "one"))), stream(&snapshot(9, "two"), Some(&base))]
        {
            assert_eq!(resume_point(&unfinished, &other).unwrap(), None, "{other:?}");
        }
        for other in [Rewrite::Import, Rewrite::Rollback("two".into())] {
            assert_eq!(resume_point(&other, &header).unwrap(), None, "{other:?}");
        }
    }

    #[test]
    fn an_intact_stream_does_not_resume_after_a_loss_of_data() {
        let own = [snapshot(1, "one")];
        for (base, remedy) in [(None, "; delete it"), (Some(&own[0]), "; roll it back to `one`")] {
            let header = stream(&snapshot(2, "two"), base);
            receiver(&own, &[]).check_resumable(&header).unwrap();
            let damaged = Receiver { has_damaged_content: true, ..receiver(&own, &[]) };
            assert_refused(damaged.check_resumable(&header), InvalidInput, remedy);
            // The volume has the mark from this stream itself.
            damaged.check_resumable(&Header { is_damaged: true, ..header }).unwrap();
        }
    }

    #[test]
    fn a_newer_key_is_adopted_unless_this_host_would_lose_access() {
        let old = wrapped_key("old", 1);
        let new = wrapped_key("new", 2);
        for (keyring, expected) in [("", true), ("new", true), ("old new", true), ("old", false)] {
            let can_unlock = |header: &encryption::Header| keyring.contains(header.key.as_str());
            assert_eq!(adopts_key(&new, &old, can_unlock), expected, "{keyring}");
            assert!(!adopts_key(&old, &new, can_unlock), "{keyring}");
            assert!(!adopts_key(&new, &new, can_unlock), "{keyring}");
        }
    }
}
