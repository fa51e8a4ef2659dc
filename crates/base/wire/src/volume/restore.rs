//! What a restore of the metadata records in the [`Marks::incomplete`](super::Marks::incomplete) of volumes and of
//! snapshot stores. Earlier releases take either for an unfinished operation, and so do not use the file.

use types::InodeId;

/// Returns the words of a value with this prefix.
fn words<'a>(text: &'a str, prefix: &str) -> Option<Vec<&'a str>> {
    Some(text.strip_prefix(prefix)?.split(',').collect())
}

fn join(prefix: &str, flags: &[(&str, bool)], rest: impl IntoIterator<Item = String>) -> String {
    let set = flags.iter().filter(|(_, is_set)| *is_set).map(|(word, _)| (*word).to_owned());
    format!("{prefix}{}", set.chain(rest).collect::<Vec<_>>().join(","))
}

/// Why a volume must not be used after a restore, until `volume recover` has run.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RestoreFault {
    /// The volume is a clone, and its file may lack data that its store expects there.
    pub clone_has_gaps: bool,
    /// A rollback, stream or import was unfinished at the backup, and the volume has been written since.
    pub rewrite_is_outdated: bool,
    /// The volume is a LUN with reservations, which may have changed since the backup.
    pub has_reservations: bool,
    /// The volume may have only a part of the writes from after the backup.
    pub lacks_writes: bool,
}

impl RestoreFault {
    const PREFIX: &str = "restored:";

    /// Returns `None` for the mark of another operation.
    pub fn parse(text: &str) -> Option<RestoreFault> {
        let words = words(text, Self::PREFIX)?;
        Some(RestoreFault {
            clone_has_gaps: words.contains(&"clone"),
            rewrite_is_outdated: words.contains(&"rewrite"),
            has_reservations: words.contains(&"reservations"),
            lacks_writes: words.contains(&"writes"),
        })
    }

    /// Returns the fault that replaces a volume's mark. It stands for any unfinished operation in that mark too.
    pub fn replacing(mark: Option<&str>) -> RestoreFault {
        let unfinished = RestoreFault { rewrite_is_outdated: mark.is_some(), ..RestoreFault::default() };
        mark.and_then(RestoreFault::parse).unwrap_or(unfinished)
    }

    pub fn text(&self) -> String {
        let flags = [
            ("clone", self.clone_has_gaps),
            ("rewrite", self.rewrite_is_outdated),
            ("reservations", self.has_reservations),
            ("writes", self.lacks_writes),
        ];
        join(Self::PREFIX, &flags, None)
    }

    /// Names the causes and the remedy. `volume` is the name to put into commands.
    pub fn explain(&self, volume: &str) -> String {
        let causes = [
            (self.clone_has_gaps, "the clone may have been written, flattened or deleted since that state"),
            (self.rewrite_is_outdated, "a rollback, stream or import that was unfinished in that state has continued"),
            (self.has_reservations, "its SCSI reservations are those of that state, and may admit a fenced initiator"),
            (self.lacks_writes, "some of the later writes may be missing"),
        ];
        let causes: Vec<&str> = causes.into_iter().filter(|(applies, _)| *applies).map(|(_, cause)| cause).collect();
        format!(
            "the metadata was restored or recovered from an earlier state, and {}; run `pstorage volume recover {volume}`",
            causes.join(", and ")
        )
    }
}

/// What the server of a snapshot store has to take into account before it serves after a restore.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct StoreFindings {
    /// The time of the backup, in seconds since 1970.
    pub time: u64,
    /// The origin may lack writes from after the backup.
    pub origin_has_gaps: bool,
    /// The store's own file lacks chunks that were allocated after the backup.
    pub has_gaps: bool,
    /// Servers that were given up may have had such chunks.
    pub may_have_gaps: bool,
    /// The file was deleted after the backup, and only the replicas of servers that missed that remain.
    pub was_removed: bool,
    /// The origin was written after the backup, and only servers that were given up may have had the copies for that.
    pub may_be_stale: bool,
    /// The volumes that are marked as its clones.
    pub clones: Vec<InodeId>,
}

impl StoreFindings {
    const PREFIX: &str = "unchecked:";

    pub fn parse(text: &str) -> Option<StoreFindings> {
        let words = words(text, Self::PREFIX)?;
        Some(StoreFindings {
            time: words.iter().find_map(|word| word.strip_prefix("time-")?.parse().ok()).unwrap_or(0),
            origin_has_gaps: words.contains(&"origin"),
            has_gaps: words.contains(&"gaps"),
            may_have_gaps: words.contains(&"unconfirmed"),
            may_be_stale: words.contains(&"stale"),
            was_removed: words.contains(&"removed"),
            clones: words.iter().filter_map(|word| word.parse().ok().map(InodeId)).collect(),
        })
    }

    pub fn text(&self) -> String {
        let flags = [
            ("origin", self.origin_has_gaps),
            ("gaps", self.has_gaps),
            ("unconfirmed", self.may_have_gaps),
            ("removed", self.was_removed),
            ("stale", self.may_be_stale),
        ];
        let clones = self.clones.iter().map(|ino| ino.0.to_string());
        join(Self::PREFIX, &flags, std::iter::once(format!("time-{}", self.time)).chain(clones))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_texts_do_not_change() {
        let fault = RestoreFault {
            clone_has_gaps: true,
            rewrite_is_outdated: true,
            has_reservations: true,
            lacks_writes: true,
        };
        assert_eq!(fault.text(), "restored:clone,rewrite,reservations,writes");
        assert_eq!(RestoreFault::parse(&fault.text()), Some(fault));
        let clones = vec![InodeId(4), InodeId(9)];
        let findings = StoreFindings {
            time: 7,
            origin_has_gaps: true,
            has_gaps: true,
            may_have_gaps: true,
            was_removed: true,
            may_be_stale: false,
            clones,
        };
        assert_eq!(findings.text(), "unchecked:origin,gaps,unconfirmed,removed,time-7,4,9");
        assert_eq!(StoreFindings::parse(&findings.text()), Some(findings));
        assert_eq!(StoreFindings::parse("unchecked:"), Some(StoreFindings::default()));
    }

    #[test]
    fn a_fault_keeps_what_the_earlier_mark_meant() {
        assert_eq!(RestoreFault::replacing(None), RestoreFault::default());
        assert_eq!(RestoreFault::replacing(Some("rollback:a")).text(), "restored:rewrite");
        assert_eq!(RestoreFault::replacing(Some("restored:clone,future")).text(), "restored:clone");
    }
}
