//! The storage attributes of files and volumes: replicas, failure domain, tier, chunk size and durability.

use crate::Result;
use anyhow::bail;
use connect::bail_as;
use connect::error::{ErrorKind, OrError};
use connect::link::Link;
use input::config::Assignment;
use std::collections::BTreeSet;
use std::fmt;
use terminal::units;
use types::{CHUNK_LOG2_MAX, CHUNK_LOG2_MIN, InodeId, LayoutChange};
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
                "tier" => change.tier = Some(parse_tier(value)?),
                _ => bail_as!(
                    InvalidInput,
                    "unknown attribute `{name}`: expected replicas, failure-domain, tier, chunk-size, durability, quota-bytes or quota-files"
                ),
            }
        }
        Ok(change)
    }

    pub fn is_empty(self) -> bool {
        self == Change::default()
    }

    /// Returns the operations that apply the change. The tier is set first, so that any replicas the new layout adds
    /// are created on the right tier.
    pub(crate) fn ops(self, ino: InodeId) -> impl Iterator<Item = MetaOp> {
        let Change { replicas, tier, failure_domain, durability, chunk_log2 } = self;
        let change =
            LayoutChange { replicas, domain: failure_domain.map(|domain| domain as u8), chunk_log2, durability };
        let layout = (change != LayoutChange::default()).then_some(MetaOp::SetLayout { ino, change });
        tier.map(|tier| MetaOp::SetTier { ino, tier }).into_iter().chain(layout)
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
    match link.meta(MetaOp::Getattr { ino })?? {
        MetaOutcome::Attr { attr, layout, .. } => Ok((attr.kind, layout)),
        other => bail!("unexpected reply from the cluster: expected attributes, got {other:?}"),
    }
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
            "{norm} replicas are requested but only {running} chunk servers are running ({missing}); the \
             remaining replicas will be created when more servers join{writes}"
        ));
    }
    let (tier, on_tier) = (l.tier, alive().filter(|c| c.site.tier == l.tier).count());
    if change.tier.is_some() && on_tier < norm {
        warnings.push(format!(
            "{norm} replicas are requested but only {on_tier} chunk servers of tier {tier} are running; the \
             remaining replicas will move to that tier when you add servers with `make-cs -t {tier}`"
        ));
    }
    if let Some(domain) = change.failure_domain.filter(|domain| *domain as u8 > FailureDomain::Host as u8) {
        let domains = alive()
            .map(|c| &c.site.location[..FailureDomain::ALL.len() - domain as usize])
            .collect::<BTreeSet<_>>()
            .len();
        if domains < norm {
            warnings.push(format!(
                "{norm} replicas are requested but the running chunk servers span only {domains} {}(s), so \
                 some replicas will share one; write ROOM.ROW.RACK to /etc/pstorage/location on each host \
                 and restart its chunk servers",
                domain.name()
            ));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one(text: &str) -> Result<Change> {
        Change::parse(&[text.into()])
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
