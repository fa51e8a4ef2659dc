//! The storage attributes of files and volumes: replicas, failure domain, tier, chunk size, durability and encoding.

use crate::encoding::{self, Encoding, Scheme};
use crate::{Observer, Result};
use anyhow::bail;
use input::config::Assignment;
use session::bail_as;
use session::error::{ErrorKind, OrError};
use session::link::Link;
use std::collections::BTreeSet;
use std::fmt;
use terminal::units;
use types::plural;
use types::{CHUNK_LOG2_MAX, CHUNK_LOG2_MIN, InodeId, LayoutChange};
use volume_admin::copy::keep_session;
use wire::names::{FileKind, MetaOp, MetaOutcome};
use wire::status::CsReport;

pub use types::{Durability, Layout};

/// The unit that holds at most one replica of a chunk. The values are those that a layout stores.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FailureDomain {
    Disk,
    Host,
    Rack,
    Row,
    Room,
}

impl FailureDomain {
    pub const ALL: [FailureDomain; 5] = [Self::Disk, Self::Host, Self::Rack, Self::Row, Self::Room];

    /// Returns `None` for a value of a later release.
    pub fn of(layout: &Layout) -> Option<FailureDomain> {
        Self::ALL.get(usize::from(layout.domain)).copied()
    }

    pub fn name(self) -> &'static str {
        ["disk", "host", "rack", "row", "room"][self as usize]
    }
}

/// The attributes that are `None` stay as they are, or for a new volume are inherited.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Change {
    /// The target number of replicas, and the minimum needed to acknowledge a write.
    pub replicas: Option<(u8, u8)>,
    pub tier: Option<u8>,
    pub failure_domain: Option<FailureDomain>,
    pub durability: Option<Durability>,
    /// The base-2 logarithm of the chunk size. It cannot change once a file has data.
    pub chunk_log2: Option<u8>,
    /// The erasure coding of quiet chunks. With `Some(None)`, they are replicated again.
    pub encoding: Option<Option<Scheme>>,
    /// The seconds without a write after which a chunk is encoded.
    pub encode_after: Option<u32>,
    /// Confirms an encoding that survives fewer failures than the replicas.
    pub allows_less_redundancy: bool,
}

impl Change {
    /// Parses attributes of the form `NAME=VALUE`, such as `replicas=3:2`.
    pub fn parse(attributes: &[String]) -> Result<Change> {
        let mut change = Change::default();
        for text in attributes {
            let Assignment { name, value } = Assignment::parse(text).ok().or_error(ErrorKind::InvalidInput, || {
                format!("invalid attribute `{text}`: expected NAME=VALUE, for example replicas=3:2")
            })?;
            match name.as_str() {
                "replicas" => change.replicas = Some(parse_replicas(value)?),
                "durability" => change.durability = Some(parse_durability(value)?),
                "failure-domain" => change.failure_domain = Some(parse_failure_domain(value)?),
                "chunk-size" => change.chunk_log2 = Some(parse_chunk_size(value)?),
                "encoding" => change.encoding = Some(encoding::parse_scheme(value)?),
                "encode-after" => change.encode_after = Some(encoding::parse_quiet_period(value)?),
                "tier" => change.tier = Some(parse_tier(value)?),
                _ => bail_as!(
                    InvalidInput,
                    "unknown attribute `{name}`: expected replicas, failure-domain, tier, chunk-size, durability, encoding, encode-after, quota-bytes or quota-files"
                ),
            }
        }
        Ok(change)
    }

    pub fn is_empty(self) -> bool {
        Change { allows_less_redundancy: false, ..self } == Change::default()
    }

    pub(crate) fn has_encoding(self) -> bool {
        self.encoding.is_some() || self.encode_after.is_some()
    }

    /// Whether one of its operations may be refused unless the earlier ones have been applied.
    pub(crate) fn is_ordered(self) -> bool {
        self.has_encoding() && (self.tier.is_some() || self.failure_domain.is_some() || self.chunk_log2.is_some())
    }

    /// Fails if it sets a quiet period where nothing would be encoded.
    pub(crate) fn check_quiet_period(self, old: Layout, what: &str) -> anyhow::Result<()> {
        session::ensure_as!(
            InvalidInput,
            self.encode_after.is_none() || self.of(old).encoding().is_some(),
            "encode-after needs an encoding, which {what} would not have; set one too, for example 4+2"
        );
        Ok(())
    }

    pub(crate) fn between(from: &Layout, to: &Layout) -> Change {
        Change {
            replicas: Some((to.norm, to.min)).filter(|replicas| *replicas != (from.norm, from.min)),
            tier: Some(to.tier).filter(|tier| *tier != from.tier),
            failure_domain: FailureDomain::of(to).filter(|_| to.domain != from.domain),
            durability: Some(to.durability).filter(|durability| *durability != from.durability),
            chunk_log2: Some(to.chunk_log2).filter(|log2| *log2 != from.chunk_log2),
            encoding: Some(to.encoding().map(|encoding| encoding.scheme)),
            encode_after: to.encoding().map(|encoding| encoding.after),
            allows_less_redundancy: true,
        }
    }

    fn of_replicas(self) -> LayoutChange {
        let Change { replicas, failure_domain, durability, chunk_log2, .. } = self;
        LayoutChange { replicas, domain: failure_domain.map(|domain| domain as u8), chunk_log2, durability }
    }

    /// Returns `old` with the change applied.
    pub(crate) fn of(self, old: Layout) -> Layout {
        let scheme = self.encoding.unwrap_or(old.encoding().map(|encoding| encoding.scheme));
        let after =
            self.encode_after.or(old.encoding().map(|encoding| encoding.after)).unwrap_or(Encoding::AFTER_DEFAULT);
        let layout = Layout { tier: self.tier.unwrap_or(old.tier), ..self.of_replicas().of(old) };
        layout.with_encoding(scheme.map(|scheme| Encoding { scheme, after }))
    }

    /// Returns the operations that apply the change. The tier is set first, so that any replicas the new layout adds
    /// are created on the right tier. The encoding changes only if `old` is given. It is removed first and set last, because
    /// it must suit the other attributes.
    pub(crate) fn ops(self, ino: InodeId, old: Option<&Layout>) -> impl Iterator<Item = MetaOp> + use<> {
        let change = self.of_replicas();
        let layout = (change != LayoutChange::default()).then_some(MetaOp::SetLayout { ino, change });
        let new = old.and_then(|old| Some(self.of(*old).encoding()).filter(|new| *new != old.encoding()));
        let set = |is_set: bool| {
            new.filter(|new| new.is_some() == is_set).map(|encoding| MetaOp::SetEncoding { ino, encoding })
        };
        [set(false), self.tier.map(|tier| MetaOp::SetTier { ino, tier }), layout, set(true)].into_iter().flatten()
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let attributes = [
            self.replicas.map(|(norm, min)| format!("replicas={norm}:{min}")),
            self.tier.map(|tier| format!("tier={tier}")),
            self.failure_domain.map(|domain| format!("failure-domain={}", domain.name())),
            self.durability.map(|durability| format!("durability={durability:?}").to_lowercase()),
            self.chunk_log2.map(|log2| format!("chunk-size={}", 1u64.unbounded_shl(log2.into()))),
            self.encoding
                .map(|scheme| format!("encoding={}", scheme.map_or("none".into(), |scheme| scheme.to_string()))),
            self.encode_after.map(|seconds| format!("encode-after={}", encoding::period_text(seconds))),
        ];
        f.write_str(&Vec::from_iter(attributes.into_iter().flatten()).join(" "))
    }
}

/// Parses `NORM[:MIN]`. MIN defaults to NORM - 1, but is at least 1.
pub fn parse_replicas(text: &str) -> anyhow::Result<(u8, u8)> {
    let (n, m) = text.split_once(':').map_or((text, None), |(n, m)| (n, Some(m)));
    let parsed = n.parse::<u8>().ok().and_then(|n| {
        let m = m.map_or(Some(n.saturating_sub(1).max(1)), |m| m.parse().ok())?;
        (1..=15).contains(&n).then_some(())?;
        (1..=n).contains(&m).then_some((n, m))
    });
    parsed.or_error(ErrorKind::InvalidInput, || {
        format!(
            "invalid replicas `{text}`: expected NORM[:MIN] with NORM from 1 to 15 and MIN from 1 to NORM, for \
         example 3:2"
        )
    })
}

pub fn parse_tier(text: &str) -> anyhow::Result<u8> {
    text.parse()
        .ok()
        .filter(|t| *t < types::TIERS)
        .or_error(ErrorKind::InvalidInput, || format!("invalid tier `{text}`: expected a number from 0 to 3"))
}

pub fn parse_durability(text: &str) -> anyhow::Result<Durability> {
    match text.to_ascii_lowercase().as_str() {
        "flush" => Ok(Durability::Flush),
        "sync" => Ok(Durability::Sync),
        _ => bail_as!(InvalidInput, "invalid durability `{text}`: expected `flush` or `sync`"),
    }
}

fn parse_failure_domain(text: &str) -> anyhow::Result<FailureDomain> {
    let all = || FailureDomain::ALL.map(FailureDomain::name).join(", ");
    let found = FailureDomain::ALL.into_iter().find(|domain| domain.name().eq_ignore_ascii_case(text));
    found.or_error(ErrorKind::InvalidInput, || format!("invalid failure-domain `{text}`: expected one of {}", all()))
}

/// Parses a size such as `64M`, and returns its base-2 logarithm.
fn parse_chunk_size(text: &str) -> anyhow::Result<u8> {
    let size = input::size::bytes(text).ok().filter(|size| size.is_power_of_two());
    let log2 = size.map(|size| size.trailing_zeros() as u8).filter(|l| (CHUNK_LOG2_MIN..=CHUNK_LOG2_MAX).contains(l));
    let (least, most) = (units::bytes(1 << CHUNK_LOG2_MIN), units::bytes(1 << CHUNK_LOG2_MAX));
    log2.or_error(ErrorKind::InvalidInput, || {
        format!("invalid chunk-size `{text}`: expected a power of two from {least} to {most}, for example 64M")
    })
}

pub(crate) fn get(link: &mut Link, ino: InodeId) -> anyhow::Result<(FileKind, Layout)> {
    from_outcome(link.meta(MetaOp::Getattr { ino })??)
}

pub(crate) fn from_outcome(outcome: MetaOutcome) -> anyhow::Result<(FileKind, Layout)> {
    match outcome {
        MetaOutcome::Attr { attr, layout, .. } => Ok((attr.kind, layout)),
        other => bail!("unexpected reply from the cluster: expected attributes, got {other:?}"),
    }
}

/// Asks the observer before existing data is left with one replica. Messages call it `what`.
pub(crate) fn confirm_redundancy(
    link: &mut Link,
    ino: InodeId,
    change: Change,
    what: &str,
    observer: &dyn Observer,
) -> anyhow::Result<()> {
    if change.replicas.is_none() {
        return Ok(());
    }
    let old = get(link, ino)?.1;
    if old.norm == 1 || change.of(old).norm > 1 {
        return Ok(());
    }
    observer.warn(&format!(
        "{what} goes from {} to one, so the failure of one disk can destroy data. The cluster does not verify the replica that it \
         keeps; `pstorage scrub` does that",
        plural::count(old.norm, "replica")
    ));
    keep_session(link, || observer.confirm("Remove the other replicas?"))?
}

/// Returns a warning for each part of the new layout that the running chunk servers cannot satisfy.
pub(crate) fn warnings(change: Change, l: &Layout, servers: &[CsReport]) -> Vec<String> {
    let (norm, min, mut warnings) = (usize::from(l.norm), usize::from(l.min), vec![]);
    let alive = || servers.iter().filter(|c| c.alive);
    let running = alive().count();
    if change.replicas.is_some() && running < norm {
        let missing =
            if norm - running == 1 { "1 is missing".to_owned() } else { format!("{} are missing", norm - running) };
        let writes = if running < min { format!("; files cannot grow until {min} are running") } else { String::new() };
        warnings.push(format!(
            "{} requested but only {} running ({missing}); the \
             remaining replicas will be created when more servers join{writes}",
            plural::phrase(norm, "replica is", "replicas are"),
            plural::phrase(running, "chunk server is", "chunk servers are")
        ));
    }
    let (tier, on_tier) = (l.tier, alive().filter(|c| c.site.tier == l.tier).count());
    if change.tier.is_some() && on_tier < norm {
        warnings.push(format!(
            "{} requested but only {} of tier {tier} {} running; the \
             remaining replicas will move to that tier when you add servers with `cs create -t {tier}`",
            plural::phrase(norm, "replica is", "replicas are"),
            plural::count(on_tier, "chunk server"),
            plural::select(on_tier, "is", "are")
        ));
    }
    if let Some(domain) = change.failure_domain.filter(|domain| *domain as u8 > FailureDomain::Host as u8) {
        let domains = alive()
            .map(|c| &c.site.location[..FailureDomain::ALL.len() - domain as usize])
            .collect::<BTreeSet<_>>()
            .len();
        if domains < norm {
            warnings.push(format!(
                "{} requested but the running chunk servers span only {}, so \
                 some replicas will share one; write ROOM.ROW.RACK to /etc/pstorage/location on each host \
                 and restart its chunk servers",
                plural::phrase(norm, "replica is", "replicas are"),
                plural::count(domains, domain.name())
            ));
        }
    }
    // A new scheme has been confirmed instead.
    warnings.extend(encoding::warning(l).filter(|_| change.replicas.is_some() && change.encoding.is_none()));
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one(text: &str) -> Result<Change> {
        Change::parse(&[text.into()])
    }

    #[test]
    fn the_scheme_and_the_quiet_period_change_independently() {
        let apply = |layout, text| one(text).unwrap().of(layout);
        let shown =
            |layout: Layout| layout.encoding().map(|e| format!("{} {}", e.scheme, encoding::period_text(e.after)));
        let encoded = apply(Layout::default(), "encoding=4+2");
        assert_eq!(shown(encoded).unwrap(), "4+2 1d");
        assert_eq!(shown(apply(apply(encoded, "encode-after=90m"), "encoding=16+4")).unwrap(), "16+4 90m");
        assert_eq!(apply(encoded, "encoding=none"), Layout::default());
        assert_eq!(apply(Layout::default(), "encode-after=0"), Layout::default());
        for bad in ["4", "1+1", "17+1", "4+0", "4+5", "4+2+1", ""] {
            assert!(one(&format!("encoding={bad}")).is_err(), "{bad}");
        }
        assert!(["367d", "soon", "1ms"].iter().all(|bad| one(&format!("encode-after={bad}")).is_err()));
    }

    #[test]
    fn attributes_are_parsed() {
        let all = ["replicas=3:2", "failure-domain=disk", "chunk-size=64M", "durability=sync"].map(String::from);
        let c = Change::parse(&all).unwrap();
        assert_eq!(one("tier=3").unwrap().tier, Some(3));
        assert_eq!(one("failure-domain=room").unwrap().failure_domain, Some(FailureDomain::Room));
        assert_eq!((c.replicas, c.failure_domain, c.chunk_log2), (Some((3, 2)), Some(FailureDomain::Disk), Some(26)));
        for (text, log2) in [("chunk-size=67108864", 26), ("chunk-size=1MiB", 20), ("chunk-size=1024k", 20)] {
            assert_eq!(one(text).unwrap().chunk_log2, Some(log2), "{text}");
        }
        for bad in
            ["replicas", "replicas=0", "copies=3", "chunk-size=3M", "chunk-size=1T", "failure-domain=town", "tier=4"]
        {
            assert!(one(bad).is_err(), "{bad}");
        }
    }
}
