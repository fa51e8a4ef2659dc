//! What an operator should know. An event is a line: the name of its kind, what it is about, a tab, a sentence. So the log of the state
//! and servers on their way to it carry text, and every version of the program can keep what a newer one says.

use std::fmt::{self, Display};

/// How much it matters.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Severity {
    /// Good to know.
    Info,
    /// Somebody should look at it, soon.
    Warn,
    /// Something is lost or stands still.
    Err,
}
impl Severity {
    /// All of them, lowest first.
    pub const ALL: [Severity; 3] = [Severity::Info, Severity::Warn, Severity::Err];
    /// As it is printed.
    pub fn name(self) -> &'static str {
        match self {
            Severity::Info => "info",
            Severity::Warn => "warn",
            Severity::Err => "err",
        }
    }
}

/// Which part of the cluster it comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Source {
    /// The metadata group: the cluster as a whole.
    Mds,
    /// The log that the metadata servers share.
    Jrn,
    /// A chunk server.
    Cs,
    /// A client.
    Clnt,
    /// Password and keys.
    Auth,
}
impl Source {
    /// As it is printed.
    pub fn name(self) -> &'static str {
        match self {
            Source::Mds => "MDS",
            Source::Jrn => "JRN",
            Source::Cs => "CS",
            Source::Clnt => "CLNT",
            Source::Auth => "AUTH",
        }
    }
}

macro_rules! kinds {
    ($(#[doc = $what:literal] $kind:ident = $name:literal, $source:ident, $severity:ident;)+) => {
        /// What an event is about.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum Kind {
            $(#[doc = $what] $kind,)+
        }
        impl Kind {
            /// All of them.
            pub const ALL: &[Kind] = &[$(Kind::$kind,)+];
            fn facts(self) -> (&'static str, Source, Severity, &'static str) {
                match self {
                    $(Kind::$kind => ($name, Source::$source, Severity::$severity, $what),)+
                }
            }
        }
    };
}
kinds! {
    /// A metadata server has begun to lead.
    Leader = "leader", Jrn, Info;
    /// A metadata server does not answer.
    MdsSilent = "mds-silent", Jrn, Warn;
    /// It answers again.
    MdsBack = "mds-back", Jrn, Info;
    /// A metadata server runs and is far behind in the log.
    MdsBehind = "mds-behind", Jrn, Warn;
    /// It has caught up.
    MdsCaughtUp = "mds-caught-up", Jrn, Info;
    /// Metadata servers join or leave, and who decides.
    MdsGroup = "mds-group", Jrn, Info;
    /// Files of the log of a metadata server are damaged.
    LogDamaged = "log-damaged", Jrn, Warn;
    /// That log is whole again.
    LogWhole = "log-whole", Jrn, Info;
    /// Metadata servers hold different states.
    MdsDiffer = "mds-differ", Jrn, Err;
    /// An operator had a command skipped.
    Skipped = "skipped", Jrn, Err;
    /// A chunk server has started.
    CsStarted = "cs-started", Cs, Info;
    /// A chunk server does not answer.
    CsSilent = "cs-silent", Cs, Warn;
    /// It has not for so long that its copies are made anew.
    CsOffline = "cs-offline", Cs, Warn;
    /// It answers again.
    CsBack = "cs-back", Cs, Info;
    /// A chunk server gives up its copies, stays after all, or was dropped.
    CsRelease = "cs-release", Cs, Info;
    /// A disk has failed, and its chunk server with it.
    CsFailed = "cs-failed", Cs, Err;
    /// A chunk server was damaged while it was down.
    CsDamaged = "cs-damaged", Cs, Warn;
    /// A chunk server runs on an older copy of its store; its replicas are checked and repaired.
    CsRestored = "cs-restored", Cs, Warn;
    /// A second process with the id of a running chunk server was refused.
    CsDuplicate = "cs-duplicate", Cs, Err;
    /// The disk of a chunk server takes much longer than others.
    CsSlow = "cs-slow", Cs, Warn;
    /// It does not any more.
    CsSwift = "cs-swift", Cs, Info;
    /// A chunk server has no room for further copies.
    CsFull = "cs-full", Cs, Warn;
    /// It has room again.
    CsRoom = "cs-room", Cs, Info;
    /// Damaged blocks were found and mended.
    Mended = "mended", Cs, Warn;
    /// A copy holds something wrong, and another one takes its place.
    CopyGivenUp = "copy-given-up", Cs, Warn;
    /// Copies differ, and none is known to be right.
    CopiesDiffer = "copies-differ", Cs, Err;
    /// Data is lost, unless a server comes back that has it.
    Lost = "lost", Cs, Err;
    /// A look at everything that is stored begins or ends.
    Scrub = "scrub", Cs, Info;
    /// Chunks go on without some of their copies.
    CopiesDropped = "copies-dropped", Mds, Warn;
    /// Chunks lack copies, which are made anew.
    Repair = "repair", Mds, Warn;
    /// Chunks lack copies, and no chunk server can take them.
    RepairStuck = "repair-stuck", Mds, Warn;
    /// All chunks have their copies again.
    Repaired = "repaired", Mds, Info;
    /// So many hosts are away that nothing is made anew for it.
    Failed = "failed", Mds, Err;
    /// Enough of them are back.
    FailedOver = "failed-over", Mds, Info;
    /// The cluster fills up.
    SpaceLow = "space-low", Mds, Warn;
    /// It has space again.
    SpaceBack = "space-back", Mds, Info;
    /// A file could not grow: too few chunk servers have room.
    NoRoom = "no-room", Mds, Err;
    /// A takeover or background job keeps failing.
    TaskFailing = "task-failing", Mds, Warn;
    /// It no longer fails.
    TaskRecovered = "task-recovered", Mds, Info;
    /// A client said where a file ends before it may.
    EndIgnored = "end-ignored", Clnt, Warn;
    /// An operator has ended the session of a client.
    Revoked = "revoked", Clnt, Warn;
    /// The password was changed, or a change of it has ended.
    Password = "password", Auth, Info;
    /// A host has got a key.
    KeyGiven = "key-given", Auth, Info;
    /// A host was shut out by an operator.
    HostOut = "host-out", Auth, Info;
    /// Somebody was refused.
    Refused = "refused", Auth, Warn;
    /// A metadata server cannot give keys.
    NoKeys = "no-keys", Auth, Err;
    /// A setting was changed.
    Setting = "setting", Mds, Info;
    /// Something else; told by another version of the program.
    Other = "other", Mds, Info;
}

impl Kind {
    /// As it is stored and asked for.
    pub fn name(self) -> &'static str {
        self.facts().0
    }
    /// Where it comes from.
    pub fn source(self) -> Source {
        self.facts().1
    }
    /// How much it matters.
    pub fn severity(self) -> Severity {
        self.facts().2
    }
    /// What it says, in a sentence.
    pub fn meaning(self) -> &'static str {
        self.facts().3.trim()
    }
    /// The kind of that name.
    pub fn named(name: &str) -> Option<Kind> {
        Kind::ALL.iter().copied().find(|k| k.name() == name)
    }
}
impl Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// An event as it is kept. `about` names a server or host; it holds no blank, or nothing at all.
pub fn line(kind: Kind, about: impl Display, text: impl Display) -> String {
    let about = about.to_string();
    let blank = if about.is_empty() { "" } else { " " };
    format!("{kind}{blank}{about}\t{text}")
}

/// What a line says.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Said<'a> {
    /// Kind.
    pub kind: Kind,
    /// Server or host that it is about; may be empty.
    pub about: &'a str,
    /// The sentence.
    pub text: &'a str,
}

/// Words of events that are sentences alone, and their kinds. The state writes some itself when it applies a command: all metadata
/// servers must then write the same bytes, whatever their versions. Others are from before there were kinds.
const SENTENCES: &[(&str, Kind)] = &[
    ("LOST: ", Kind::Lost),
    ("writes after record", Kind::Lost),
    ("CRITICAL: ", Kind::MdsDiffer),
    ("skipped by an operator", Kind::Skipped),
    ("before the file was zeroed", Kind::EndIgnored),
    ("is being released", Kind::CsRelease),
    ("holds nothing any more and was dropped", Kind::CsRelease),
    (" stays", Kind::CsRelease),
    ("the group", Kind::MdsGroup),
    ("metadata servers that decide", Kind::MdsGroup),
    ("the setting ", Kind::Setting),
    ("the password was changed", Kind::Password),
    ("the change of the password has ended", Kind::Password),
    (" was shut out", Kind::HostOut),
];

/// Reads a line; total.
pub fn read(line: &str) -> Said<'_> {
    if let Some((head, text)) = line.split_once('\t') {
        let (name, about) = head.split_once(' ').unwrap_or((head, ""));
        if !name.is_empty() && name.bytes().all(|b| b == b'-' || b.is_ascii_lowercase()) && !about.contains(' ') {
            return Said { kind: Kind::named(name).unwrap_or(Kind::Other), about, text };
        }
    }
    let kind = SENTENCES.iter().find(|s| line.contains(s.0)).map_or(Kind::Other, |s| s.1);
    Said { kind, about: "", text: line }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_lead_to_their_kinds_and_fit_into_a_line() {
        for kind in Kind::ALL.iter().copied() {
            assert_eq!(Kind::named(kind.name()), Some(kind), "two kinds have one name");
            for about in ["", "1026"] {
                let kept = line(kind, about, "it happened\tso");
                assert_eq!(read(&kept), Said { kind, about, text: "it happened\tso" });
            }
            assert!(kind.meaning().ends_with('.'), "{kind}");
        }
        assert!(Severity::Info < Severity::Err && Kind::Lost.severity() == Severity::Err);
    }

    #[test]
    fn what_other_versions_say_is_read() {
        let newer = read("disk-hot 1026\tthe disk is hot");
        assert_eq!((newer.kind, newer.about, newer.text), (Kind::Other, "1026", "the disk is hot"));
        let older = "chunk server 1027 holds nothing any more and was dropped";
        assert_eq!(read(older), Said { kind: Kind::CsRelease, about: "", text: older });
        for odd in ["", "\t", "a b c\td", "what is this", "Ärger 1\tx"] {
            assert_eq!(read(odd), Said { kind: Kind::Other, about: "", text: odd });
        }
    }
}
