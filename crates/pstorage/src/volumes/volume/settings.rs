//! The options that set a volume's storage attributes and rate limits.

use crate::files::attributes;
use anyhow::{Result, bail};
use connect::link::Link;
use connect::volumes::{self, VolumeFile};
use std::num::NonZeroU64;
use wire::names::MetaError;

#[derive(clap::Args, Default, PartialEq, Eq)]
pub struct Settings {
    /// Target number of replicas, and the minimum needed to acknowledge a write.
    #[arg(long, value_name = "NORM[:MIN]")]
    replicas: Option<String>,
    /// Storage tier of the replicas.
    #[arg(long, value_name = "0..3")]
    tier: Option<String>,
    /// Unit that holds at most one replica: disk, host, rack, row or room.
    #[arg(long, value_name = "DOMAIN")]
    failure_domain: Option<String>,
    /// With sync, every write is on disk when it completes, even if the guest does not flush.
    #[arg(long, value_name = "flush|sync")]
    durability: Option<String>,
    /// Most requests per second, or 0 for no limit.
    #[arg(long, value_name = "N")]
    iops: Option<u64>,
    /// Most bytes per second, such as 200M, or 0 for no limit.
    #[arg(long, value_name = "BYTES", value_parser = parse_bandwidth)]
    bandwidth: Option<u64>,
}

fn parse_bandwidth(text: &str) -> Result<u64, String> {
    match input::size::bytes(text.strip_suffix("/s").unwrap_or(text))? {
        1..4096 => Err("the limit is in bytes per second and must be at least 4K; for megabytes, add M".into()),
        bytes => Ok(bytes),
    }
}

impl Settings {
    pub fn apply(&self, link: &mut Link, file: &VolumeFile) -> Result<()> {
        let Settings { replicas, tier, failure_domain, durability, iops, bandwidth } = self;
        let named =
            [("replicas", replicas), ("tier", tier), ("failure-domain", failure_domain), ("durability", durability)];
        let given: Vec<String> =
            named.iter().filter_map(|(name, value)| Some(format!("{name}={}", value.as_ref()?))).collect();
        let change = attributes::parse(&given)?;
        for op in change.ops(file.ino) {
            match link.meta(op)? {
                Ok(_) => {}
                Err(MetaError::NotFound) => return Err(volumes::not_found(&file.name)),
                Err(e) => bail!("cannot set {} on volume `{}`: {e}", given.join(" "), file.name),
            }
        }
        if !given.is_empty() {
            let (layout, report) = (attributes::get_layout(link, file.ino)?.1, link.status()?);
            attributes::layout_warnings(change, &layout, &report.cs)
                .iter()
                .for_each(|line| eprintln!("pstorage: {line}"));
        }
        if iops.or(*bandwidth).is_some() {
            let mut limits = volumes::limits(link, file)?;
            limits.iops = iops.map_or(limits.iops, NonZeroU64::new);
            limits.bandwidth = bandwidth.map_or(limits.bandwidth, NonZeroU64::new);
            volumes::set_limits(link, file, limits)?;
        }
        Ok(())
    }
}
