//! `lun-set`: the settings of a LUN, which have the names of SCST's device attributes.

use crate::observer::Terminal;
use anyhow::{Result, bail};
use connect::cluster::ClusterSpec;
use connect::leader::Leader;
use connect::link::Link;
use iscsi::config::Target;
use iscsi_cluster::{lockspace, store};

#[derive(Clone, Debug)]
pub enum Setting {
    ClusterMode(bool),
    /// `None` restores the default.
    T10DevId(Option<String>),
}

pub fn parse(text: &str) -> Result<Setting, String> {
    match text.split_once('=').map(|(name, value)| (name.trim().replace('-', "_"), value.trim())) {
        Some((name, value)) if name == "cluster_mode" => match value {
            "0" | "off" => Ok(Setting::ClusterMode(false)),
            "1" | "on" => Ok(Setting::ClusterMode(true)),
            _ => Err("cluster_mode must be 0 or 1".into()),
        },
        Some((name, value)) if name == "t10_dev_id" => {
            Ok(Setting::T10DevId(Some(value.into()).filter(|_| !value.is_empty())))
        }
        _ => Err("expected cluster_mode=0, cluster_mode=1 or t10_dev_id=ID".into()),
    }
}

/// Fails if another LUN in the cluster has the same `t10_dev_id` as this one.
pub fn check_id_is_unique(link: &mut Link, target: &Target, number: u32) -> Result<()> {
    let (own, stored) = (target.lun(number)?, store::all(link)?);
    let id = lockspace::t10_dev_id(link, own)?;
    let others = stored.iter().map(|other| &other.config).filter(|other| other.name() != target.name());
    for (other, lun) in others.chain([target]).flat_map(|other| other.luns().iter().map(move |lun| (other, lun))) {
        // Default ids differ from each other, and looking them up takes time.
        let may_match = !std::ptr::eq(lun, own) && (own.t10_dev_id.is_some() || lun.t10_dev_id.is_some());
        if may_match && id.is_some() && lockspace::t10_dev_id(link, lun)? == id {
            bail!("LUN {} of iSCSI target `{}` has the same t10_dev_id; choose another", lun.number, other.name());
        }
    }
    Ok(())
}

pub fn apply(
    at: &ClusterSpec,
    link: &mut Link,
    target: &mut Target,
    number: u32,
    settings: &[Setting],
) -> Result<String> {
    let before = target.lun(number)?.clone();
    let before_id = lockspace::t10_dev_id(link, &before)?;
    for setting in settings {
        match setting {
            Setting::ClusterMode(is_on) => target.set_cluster_mode(number, *is_on)?,
            Setting::T10DevId(id) if id.is_some() && *id == before_id => {}
            Setting::T10DevId(id) => target.set_t10_dev_id(number, id.as_deref())?,
        }
    }
    let after = target.lun(number)?;
    if after.t10_dev_id != before.t10_dev_id {
        check_id_is_unique(link, target, number)?;
        if lockspace::has_registrations(&mut Leader::open(at)?, link, &before)? {
            bail!("LUN {number} has registrations, which a new t10_dev_id would drop; clear them first");
        }
        lockspace::purge(link, &before, &Terminal::default())?;
    }
    let id = lockspace::t10_dev_id(link, after)?.unwrap_or("unknown".into());
    Ok(format!("LUN {number} has cluster_mode={} and t10_dev_id={id}.", u8::from(after.cluster_mode)))
}
