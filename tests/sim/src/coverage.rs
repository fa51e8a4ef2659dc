//! Coverage counters: messages by kind and fate, refusals by reason, and coverage points by name. The report lists
//! everything that was never hit, because a rule that no run exercises is untested.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use wire::integrity::IntegrityMsg;
use wire::share::{ShareCtl, ShareMsg, ShareOp, ShareReply};
use wire::snapshot::SnapshotMsg;
use wire::{CsToMds, DataCtl, FromMds, MdsToCs, Msg, Refusal, ReplicaReply, ToMds};

macro_rules! kinds {
    ($($pattern:pat => $name:literal,)+) => {
        /// Names of all kinds of messages.
        pub const KINDS: &[&str] = &[$($name,)+];
        /// Returns the kind of a message.
        pub fn kind(msg: &Msg) -> &'static str {
            match msg {
                $($pattern => $name,)+
            }
        }
    };
}

kinds! {
    // Messages about connections and keys, which the simulator does not have.
    Msg::Hello(_) | Msg::Trust(_) | Msg::Path(_) | Msg::Access(_) => "Hello",
    Msg::Write(_) => "Write",
    Msg::Relay(_) => "Relay",
    Msg::Reach(_) => "Reach",
    Msg::Forwarded(_) => "Forwarded",
    Msg::Read(_) => "Read (reply)",
    Msg::ReplicaData(_) => "ReplicaData",
    Msg::Raft(_) => "Raft",
    Msg::Health(_) => "Health",
    Msg::Admin(_) => "Admin",
    Msg::Ha(_) => "Ha",
    Msg::Volume(_) => "Volume",
    Msg::Csnap(_) => "Csnap",
    Msg::Version(_) => "Version",
    Msg::Stripe(_) => "Stripe",
    Msg::Directory(_) => "Directory",
    Msg::NodeRelay(_) | Msg::Coordination(_) => "Coordination",
    Msg::Snapshot(SnapshotMsg::Offer(_)) => "SnapshotOffer",
    Msg::Snapshot(SnapshotMsg::Fetch(_)) => "SnapshotFetch",
    Msg::Snapshot(SnapshotMsg::Piece(_)) => "SnapshotPiece",
    Msg::Snapshot(SnapshotMsg::Corrupt { .. }) => "SnapshotCorrupt",
    Msg::Data(DataCtl::Read { .. }) => "Read",
    Msg::Data(DataCtl::Allocation { .. }) => "Allocation",
    Msg::Data(DataCtl::Allocated { .. }) => "Allocated",
    Msg::Data(DataCtl::ReadLease(_)) => "ReadLease",
    Msg::Data(DataCtl::Stable(_)) => "Stable",
    Msg::Data(DataCtl::Ack(_)) => "Ack",
    Msg::Data(DataCtl::Flush { .. }) => "Flush",
    Msg::Data(DataCtl::FlushAck { .. }) => "FlushAck",
    Msg::Data(DataCtl::ChunkState(_)) => "ChunkState",
    Msg::Data(DataCtl::State { .. }) => "State",
    Msg::Data(DataCtl::JoinStart { .. }) => "JoinStart",
    Msg::Data(DataCtl::Pull { .. }) => "Pull",
    Msg::Data(DataCtl::JoinState { .. }) => "JoinState",
    Msg::Data(DataCtl::ListExtents { .. }) => "ListExtents",
    Msg::Data(DataCtl::Extents { .. }) => "Extents",
    Msg::Data(DataCtl::ReplicaRead { .. }) => "ReplicaRead",
    Msg::Data(DataCtl::PageDigests { .. }) => "PageDigests",
    Msg::Data(DataCtl::Digests { .. }) => "Digests",
    Msg::Data(DataCtl::Backlogged) => "Backlogged",
    Msg::ToMds(ToMds::Attach { .. }) => "Attach",
    Msg::ToMds(ToMds::Renew { .. }) => "Renew",
    Msg::ToMds(ToMds::Detach { .. }) => "Detach",
    Msg::ToMds(ToMds::Meta { .. } | ToMds::Remove { .. }) => "Meta",
    Msg::ToMds(ToMds::Map { .. }) => "Map",
    Msg::ToMds(ToMds::Return { .. }) => "Return",
    Msg::ToMds(ToMds::ViewChange { .. }) => "ViewChange",
    Msg::ToMds(ToMds::Unsettled { .. }) => "Unsettled",
    Msg::ToMds(ToMds::RevokeAck { .. }) => "RevokeAck",
    Msg::ToMds(ToMds::RecallProgress { .. }) => "RecallProgress",
    Msg::ToMds(ToMds::InvalidateAck { .. }) => "InvalidateAck",
    Msg::ToMds(ToMds::Status { .. }) => "Status",
    Msg::ToMds(ToMds::Events { .. }) => "Events",
    Msg::ToMds(ToMds::Death { .. }) => "Death",
    Msg::FromMds(FromMds::AttachOk { .. }) => "AttachOk",
    Msg::FromMds(FromMds::RenewOk { .. }) => "RenewOk",
    Msg::FromMds(FromMds::SessionGone { .. }) => "SessionGone",
    Msg::FromMds(FromMds::NotLeader { .. }) => "NotLeader (client)",
    Msg::FromMds(FromMds::MetaOk { .. } | FromMds::DetailedReply(_) | FromMds::ReplyWithSnapshots(_)
        | FromMds::ReplyWithOwners(_)) => "MetaOk",
    Msg::FromMds(FromMds::InvalidateAttrs { .. }) => "InvalidateAttrs",
    Msg::FromMds(FromMds::Locked { .. }) => "Locked",
    Msg::FromMds(FromMds::Shared { .. }) => "Shared",
    Msg::FromMds(FromMds::QueryFileEnd { .. }) => "QueryFileEnd",
    Msg::ToMds(ToMds::FileEndReply { .. }) => "FileEndReply",
    Msg::FromMds(FromMds::Grant(_) | FromMds::GrantWithTerms(..) | FromMds::GrantWithSnapshots(_)
        | FromMds::GrantWithOwners(_)) => "Grant",
    Msg::FromMds(FromMds::Quotas(_) | FromMds::OwnerQuotas(_)) => "Quotas",
    Msg::FromMds(FromMds::Mapped { .. } | FromMds::MappedWithStripes { .. } | FromMds::MappedHole { .. }) => "Mapped",
    Msg::FromMds(FromMds::Recall { .. }) => "Recall",
    Msg::FromMds(FromMds::ReturnOk { .. }) => "ReturnOk",
    Msg::FromMds(FromMds::Revoke { .. }) => "Revoke",
    Msg::FromMds(FromMds::ViewUpdate { .. } | FromMds::JoinBegun { .. }) => "ViewUpdate",
    Msg::FromMds(FromMds::Down { .. } | FromMds::Sites(_)) => "Down",
    Msg::FromMds(FromMds::Orphaned { .. }) => "Orphaned",
    Msg::FromMds(FromMds::Status { .. }) => "Status (reply)",
    Msg::FromMds(FromMds::Events { .. }) => "Events (reply)",
    Msg::ToMds(ToMds::Scrub { .. }) => "Scrub",
    Msg::FromMds(FromMds::ScrubStarted { .. }) => "ScrubStarted",
    Msg::CsToMds(CsToMds::Register { .. }) => "Register",
    Msg::CsToMds(CsToMds::Inventory { .. }) => "Inventory",
    Msg::CsToMds(CsToMds::Heartbeat { .. }) => "Heartbeat",
    Msg::CsToMds(CsToMds::SessionFenced { .. } | CsToMds::SessionFencedPart { .. }) => "SessionFenced",
    Msg::CsToMds(CsToMds::Fenced { .. } | CsToMds::FencedWitness { .. } | CsToMds::FencedAfterPowerLoss { .. }) => "Fenced",
    Msg::CsToMds(CsToMds::MarkedClean { .. }) => "MarkedClean",
    Msg::MdsToCs(MdsToCs::MarkClean { .. }) => "MarkClean",
    Msg::Integrity(IntegrityMsg::Report { .. }) => "Report",
    Msg::Integrity(IntegrityMsg::ReportAck { .. }) => "ReportAck",
    Msg::Integrity(IntegrityMsg::GetMembers { .. }) => "GetMembers",
    Msg::Integrity(IntegrityMsg::Members { .. }) => "Members",
    Msg::Integrity(IntegrityMsg::SuspectedCorruption { .. }) => "SuspectedCorruption",
    Msg::Integrity(IntegrityMsg::FetchBlocks { .. }) => "FetchBlocks",
    Msg::Integrity(IntegrityMsg::GetDigest { .. }) => "GetDigest",
    Msg::Integrity(IntegrityMsg::DigestReply { .. }) => "DigestReply",
    Msg::Integrity(IntegrityMsg::StateDigest { .. }) => "StateDigest",
    Msg::Integrity(IntegrityMsg::StateDiverged { .. }) => "StateDiverged",
    Msg::Integrity(IntegrityMsg::Event { .. }) => "Event",
    Msg::Integrity(IntegrityMsg::Removed) => "Removed",
    Msg::Integrity(IntegrityMsg::Vitals(_)) => "Vitals",
    Msg::Integrity(IntegrityMsg::Outvoted { .. }) => "Outvoted",
    Msg::Integrity(IntegrityMsg::ScrubChunk { .. }) => "ScrubChunk",
    Msg::Integrity(IntegrityMsg::ScrubProgress { .. }) => "ScrubProgress",
    Msg::Repair(_) => "Repair",
    Msg::Share(ShareMsg { ctl: ShareCtl::Request(ShareOp::Write { .. }), .. }) => "Share (write)",
    Msg::Share(ShareMsg { ctl: ShareCtl::Request(ShareOp::CompareWrite { .. }), .. }) => "Share (compare)",
    Msg::Share(ShareMsg { ctl: ShareCtl::Request(ShareOp::Append { .. }), .. }) => "Share (append)",
    Msg::Share(ShareMsg { ctl: ShareCtl::Request(ShareOp::Read { .. }), .. }) => "Share (read)",
    Msg::Share(ShareMsg { ctl: ShareCtl::Request(ShareOp::Flush { .. }), .. }) => "Share (flush)",
    Msg::Share(ShareMsg { ctl: ShareCtl::Reply(ShareReply::Ended), .. }) => "Share (over)",
    Msg::Share(ShareMsg { ctl: ShareCtl::Reply(ShareReply::NeedsLease), .. }) => "Share (alone)",
    Msg::Share(ShareMsg { ctl: ShareCtl::Reply(ShareReply::Failed(_)), .. }) => "Share (failed)",
    Msg::Share(ShareMsg { ctl: ShareCtl::Reply(ShareReply::Mismatch { .. }), .. }) => "Share (differs)",
    Msg::Share(ShareMsg { ctl: ShareCtl::Reply(_), .. }) => "Share (done)",
    Msg::CsToMds(CsToMds::Converged { .. }) => "Converged",
    Msg::CsToMds(CsToMds::Replaced { .. }) => "Replaced",
    Msg::CsToMds(CsToMds::Deleted { .. }) => "Deleted",
    Msg::MdsToCs(MdsToCs::RegisterOk { .. }) => "RegisterOk",
    Msg::MdsToCs(MdsToCs::NotLeader { .. }) => "NotLeader (server)",
    Msg::MdsToCs(MdsToCs::InventoryOk { .. }) => "InventoryOk",
    Msg::MdsToCs(MdsToCs::HeartbeatOk { .. }) => "HeartbeatOk",
    Msg::MdsToCs(MdsToCs::Unknown { .. }) => "Unknown",
    Msg::MdsToCs(MdsToCs::FenceSession { .. } | MdsToCs::WitnessSession { .. } | MdsToCs::FenceSessionInParts { .. }) => "FenceSession",
    Msg::MdsToCs(MdsToCs::FenceChunk { .. }) => "FenceChunk",
    Msg::MdsToCs(MdsToCs::Converge { .. }) => "Converge",
    Msg::MdsToCs(MdsToCs::Replace { .. }) => "Replace",
    Msg::MdsToCs(MdsToCs::Delete { .. }) => "Delete",
    Msg::MdsToCs(MdsToCs::Dropped { .. }) => "Dropped",
    Msg::MdsToCs(MdsToCs::Verify { .. }) => "Verify",
    Msg::MdsToCs(MdsToCs::Probe) => "Probe",
    Msg::CsToMds(CsToMds::Lineage { .. }) => "Lineage",
    Msg::CsToMds(CsToMds::Progress { .. }) => "Progress",
    Msg::MdsToCs(MdsToCs::RolledBack { .. }) => "RolledBack",
    Msg::MdsToCs(MdsToCs::Duplicate { .. }) => "Duplicate",
    Msg::MdsToCs(MdsToCs::SessionsEnded(_)) => "SessionsEnded",
    Msg::MdsToCs(MdsToCs::Registered { .. }) => "Registered",
    Msg::CsToMds(CsToMds::Verified { .. }) => "Verified",
}

/// Pairs an uncovered item with its known reason, or with an empty string.
fn with_reason(what: String) -> (String, String) {
    let why = EXPECTED_UNCOVERED.iter().find(|o| o.0 == what).map_or("", |o| o.1);
    (what, why.to_string())
}

/// All refusal reasons.
const REFUSALS: [Refusal; 10] = [
    Refusal::NoReplica,
    Refusal::Fenced,
    Refusal::Diverged,
    Refusal::Unclean,
    Refusal::StaleView,
    Refusal::BadCrc,
    Refusal::Joining,
    Refusal::NoSpace,
    Refusal::Starting,
    Refusal::Failed,
];

/// What can happen to a message.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Fate {
    /// Handed to the network.
    Sent,
    /// Read by its receiver.
    Received,
    /// Dropped at random or by a partition.
    Lost,
    /// In transit for more than a millisecond, or overtaken.
    Late,
    /// Delivered twice.
    Twice,
    /// Arrived after its receiver had exited.
    Void,
}
const FATES: [&str; 6] = ["sent", "received", "lost", "late", "twice", "void"];

/// Items that simulator runs never or rarely cover, with the reason.
const EXPECTED_UNCOVERED: &[(&str, &str)] = &[
    ("message Hello", "the connection handshake is below the simulated network"),
    ("message Ha", "covered by the simulation in the `ha` crate, and by end-to-end tests"),
    ("message Version", "only the snapshots system keeps old content"),
    ("branch client.inherited-unvalidated", "covered by the snapshots system"),
    ("branch client.read-waits-for-bitmap", "covered by the snapshots system"),
    ("branch snapshots.need-takeovers", "covered by the snapshots system"),
    ("branch snapshots.positions-agree", "covered by the snapshots system"),
    ("branch snapshots.thawed-early", "covered by the snapshots system"),
    ("branch trees.read-waits", "covered by the snapshots system"),
    ("branch trees.resumed-early", "covered by the snapshots system"),
    ("branch trees.wait-for-takeovers", "covered by the snapshots system"),
    ("message Status", "sent by administrators, not by the workload"),
    ("message Status (reply)", "requested by administrators, not by the workload"),
    ("message ScrubChunk", "sent by administrators; covered by chunk server and end-to-end tests"),
    ("message ScrubProgress", "requested by administrators; covered by chunk server and end-to-end tests"),
    ("message Detach", "simulated clients crash instead of detaching; covered by end-to-end tests"),
    ("message Death", "sent by a supervising parent process, which is not simulated; covered by end-to-end tests"),
    ("message Down", "follows a crash report from a parent process, which is not simulated"),
    ("message RolledBack", "no seed restores a store; covered by the restored-* scenarios"),
    ("message SnapshotCorrupt", "no seed corrupts a metadata server's disk; covered by the consensus tests"),
    ("branch salvage.metadata-behind", "no seed restores metadata; covered by the metadata-* scenarios"),
    ("branch salvage.term-raised", "no seed restores metadata; covered by the metadata-* scenarios"),
    ("branch salvage.chunk-changed", "no seed loses all replicas of a chunk; covered by the lost-chunk-* scenarios"),
    ("branch takeover.waits-for-witness", "no seed makes a fence final; covered by the fenced-* scenarios"),
    ("message Quotas", "no seed sets a quota; covered by the quota-* scenarios"),
    ("message Duplicate", "the simulator runs one process per server; an end-to-end test runs two"),
    ("message Unknown", "every simulated server is registered with the metadata cluster"),
    ("message Allocation", "sent only for extent queries; covered by the zeros-and-extents scenario"),
    ("message Allocated", "sent only for extent queries; covered by the zeros-and-extents scenario"),
    ("refusal StaleView", "a client with an old view also has an old epoch or replica id, and those are checked first"),
    ("refusal Failed", "a server exits when its disk fails"),
    ("branch member.refuse.stale-view", "see the refusal StaleView"),
    ("branch pull.no-space", "simulated journals rarely fill up"),
    ("branch pull.mark-not-taken", "simulated journals rarely fill up"),
    ("branch sequencer.server-down", "follows a crash report from a parent process, which is not simulated"),
    ("branch sequencer.joiner-far-behind", "a run writes less than 32 MiB"),
    ("branch session.detach-while-holding", "simulated clients crash instead of detaching"),
    ("branch merge.foreign-ranges", "reachable only if a faulty leader sends ranges that no record covers"),
    ("branch member.append.too-many", "reachable only if a faulty lease holder has too many writes in flight"),
    ("branch takeover.below-stable", "defensive check: no clean replica ends below the stable record"),
    ("branch converge.half-filled", "defensive check: a resyncing replica is never asked to merge"),
    ("branch sequencer.old-view", "defensive check: the client compares view versions first"),
    ("branch takeover.older-replica", "defensive check: the server reports the named replica as lost first"),
    ("branch client.loss-by-number", "defensive check: the same grant already reports the loss"),
    ("branch client.other-session", "defensive check: a session is abandoned before another one is requested"),
    ("branch replace.successor-half-filled", "defensive check: a resyncing replica is never chosen as authoritative"),
];

/// Counts of one run, or sums over runs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Coverage {
    messages: BTreeMap<&'static str, [u64; 6]>,
    refusals: BTreeMap<String, u64>,
    points: Vec<u64>,
}

impl Default for Coverage {
    fn default() -> Self {
        Coverage { messages: BTreeMap::new(), refusals: BTreeMap::new(), points: vec![0; marks::NAMES.len()] }
    }
}

/// Returns the replica replies contained in a message.
fn answers(msg: &Msg) -> Vec<&ReplicaReply> {
    match msg {
        Msg::Read(d) | Msg::ReplicaData(d) => vec![&d.ans],
        Msg::Data(DataCtl::FlushAck { answers, .. }) => answers.iter().collect(),
        Msg::Data(
            DataCtl::Ack(ans)
            | DataCtl::Allocated { ans, .. }
            | DataCtl::State { ans, .. }
            | DataCtl::JoinState { ans, .. }
            | DataCtl::Extents { ans, .. },
        ) => vec![ans],
        _ => Vec::new(),
    }
}

impl Coverage {
    /// Counts a message's fate.
    pub fn message(&mut self, kind: &'static str, fate: Fate) {
        self.messages.entry(kind).or_default()[fate as usize] += 1;
    }
    /// Counts the refusals that a message carries.
    pub fn refusals(&mut self, msg: &Msg) {
        for r in answers(msg).into_iter().filter_map(|a| a.refusal) {
            *self.refusals.entry(format!("{r:?}")).or_default() += 1;
        }
    }
    /// Whether a takeover has asked a server for a new replica.
    pub fn has_replacement(&self) -> bool {
        self.count("Replace", Fate::Sent) > 0
    }
    /// Adds the coverage points that this thread has hit since the last call.
    pub fn collect_points(&mut self) {
        self.points.iter_mut().zip(marks::take_counts()).for_each(|(sum, n)| *sum += n);
    }
    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Coverage) {
        for (kind, counts) in &other.messages {
            let mine = self.messages.entry(kind).or_default();
            mine.iter_mut().zip(counts).for_each(|(a, b)| *a += b);
        }
        for (reason, n) in &other.refusals {
            *self.refusals.entry(reason.clone()).or_default() += n;
        }
        self.points.iter_mut().zip(&other.points).for_each(|(a, b)| *a += b);
    }

    fn count(&self, kind: &str, fate: Fate) -> u64 {
        self.messages.get(kind).map_or(0, |c| c[fate as usize])
    }
    /// Returns everything that the seeds never hit, each with its known reason or its count in the scenarios.
    fn uncovered(&self, elsewhere: &Coverage) -> Vec<(String, String)> {
        let mut out = Vec::new();
        for kind in KINDS.iter().filter(|k| self.count(k, Fate::Received) == 0) {
            out.push(with_reason(format!("message {kind}")));
        }
        for reason in REFUSALS.iter().map(|r| format!("{r:?}")).filter(|r| !self.refusals.contains_key(r)) {
            out.push(with_reason(format!("refusal {reason}")));
        }
        for (i, name) in marks::NAMES.iter().enumerate().filter(|(i, _)| self.points[*i] == 0) {
            match elsewhere.points[i] {
                0 => out.push(with_reason(format!("branch {name}"))),
                n => out.push((format!("branch {name}"), format!("hit {n} times by scenarios"))),
            }
        }
        out
    }

    /// Formats a human-readable table. `scenarios` holds the coverage points hit by the scenarios.
    pub fn table(&self, scenarios: &Coverage) -> String {
        let mut out = format!("{:<22}", "message");
        FATES.iter().for_each(|f| write!(out, "{f:>12}").expect("writing to a String cannot fail"));
        out.push('\n');
        for kind in KINDS.iter().filter(|k| self.messages.contains_key(*k)) {
            write!(out, "{kind:<22}").expect("writing to a String cannot fail");
            self.messages[kind].iter().for_each(|n| write!(out, "{n:>12}").expect("writing to a String cannot fail"));
            out.push('\n');
        }
        for (reason, n) in &self.refusals {
            writeln!(out, "refusal {reason:<14}{n:>12}").expect("writing to a String cannot fail");
        }
        writeln!(out, "{:<36}{:>12}{:>12}", "branch", "seeds", "scenarios").expect("writing to a String cannot fail");
        for (i, name) in marks::NAMES.iter().enumerate() {
            writeln!(out, "{name:<36}{:>12}{:>12}", self.points[i], scenarios.points[i])
                .expect("writing to a String cannot fail");
        }
        let never = self.uncovered(scenarios);
        let open = never.iter().filter(|n| n.1.is_empty()).count();
        writeln!(out, "not covered by seeds: {}; {open} of these have no scenario or known reason", never.len())
            .expect("writing to a String cannot fail");
        for (what, why) in never {
            writeln!(out, "  {what}{}{why}", if why.is_empty() { "" } else { ": " })
                .expect("writing to a String cannot fail");
        }
        out
    }
    /// Formats the same report as one line of JSON.
    pub fn json(&self, scenarios: &Coverage) -> String {
        let pairs = |items: Vec<String>| items.join(",");
        let messages = self.messages.iter().map(|(k, c)| {
            let counts = FATES.iter().zip(c).map(|(f, n)| format!("\"{f}\":{n}")).collect();
            format!("\"{k}\":{{{}}}", pairs(counts))
        });
        let refusals = self.refusals.iter().map(|(r, n)| format!("\"{r}\":{n}"));
        let branches = marks::NAMES.iter().enumerate();
        let branches = branches
            .map(|(i, n)| format!("\"{n}\":{{\"seeds\":{},\"scenarios\":{}}}", self.points[i], scenarios.points[i]));
        let never = self
            .uncovered(scenarios)
            .into_iter()
            .map(|(what, why)| format!("{{\"what\":\"{what}\",\"why\":\"{why}\"}}"));
        format!(
            "{{\"messages\":{{{}}},\"refusals\":{{{}}},\"branches\":{{{}}},\"never\":[{}]}}",
            pairs(messages.collect()),
            pairs(refusals.collect()),
            pairs(branches.collect()),
            pairs(never.collect())
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uncovered_items_are_listed() {
        let mut c = Coverage::default();
        let msg = Msg::ToMds(ToMds::Status { id: 1 });
        c.message(kind(&msg), Fate::Sent);
        c.message("Write", Fate::Received);
        let mut other = Coverage::default();
        other.message("Write", Fate::Received);
        other.points[2] = 5;
        c.add(&other);
        assert_eq!(c.count("Write", Fate::Received), 2);
        let none = Coverage::default();
        let table = c.table(&none);
        assert!(table.contains("  message Status: sent by administrators"), "{table}");
        assert!(table.contains("  refusal Diverged\n"), "{table}");
        assert!(table.contains(&format!("  branch {}\n", marks::NAMES[0])), "{table}");
        assert!(!table.contains(&format!("  branch {}\n", marks::NAMES[2])), "{table}");
        assert!(!table.contains("  message Write"), "{table}");
        assert!(c.json(&none).contains("\"Write\":{\"sent\":0,\"received\":2"));
        let known = |o: &str| match o.split_once(' ') {
            Some(("message", k)) => KINDS.contains(&k),
            Some(("refusal", r)) => REFUSALS.iter().any(|x| format!("{x:?}") == r),
            Some(("branch", m)) => marks::NAMES.contains(&m),
            _ => false,
        };
        assert!(EXPECTED_UNCOVERED.iter().all(|o| known(o.0)));
    }
}
