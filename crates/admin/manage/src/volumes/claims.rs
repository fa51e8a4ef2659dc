//! The record of the Kubernetes claim that a volume or directory belongs to. It outlasts the loss of Kubernetes' own database.

use super::{VolumeInfo, Volumes};
use crate::Result;
use serde::{Deserialize, Serialize};
use session::link::Link;
use std::fmt;
use std::time::Duration;
use types::InodeId;
use volume_admin::volumes;
use wire::names::{MetaError, MetaOp, MetaOutcome, XattrMode};

const CLAIM_XATTR: &str = wire::attributes::CLAIM.name;
/// A listing is useful without the claims, so it does not wait long for a session.
const LISTING_TIMEOUT: Duration = Duration::from_secs(5);

/// Other releases read this, so fields are only added. The texts are spelled as in Kubernetes.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Claim {
    pub namespace: String,
    pub name: String,
    pub persistent_volume: String,
    pub access_modes: Vec<String>,
    pub is_block: bool,
    /// `None` leaves the choice to the driver.
    pub file_system: Option<String>,
    pub mount_options: Vec<String>,
    /// `None` until the driver has seen the PersistentVolume, and empty if that has no class.
    pub storage_class: Option<String>,
    pub attributes_class: Option<String>,
    pub reclaim_policy: Option<String>,
    /// The claim has been deleted, and another one may have its name by now.
    pub is_released: bool,
    /// When the record last changed, in seconds since the Unix epoch.
    pub recorded: u64,
}

impl fmt::Display for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}{}", self.namespace, self.name, if self.is_released { " (released)" } else { "" })
    }
}

impl Volumes<'_> {
    /// Returns `None` if the volume has no record, or does not exist.
    pub fn claim(&self, name: &str) -> Result<Option<Claim>> {
        self.0.with_link(|link| volumes::peek(link, name)?.map_or(Ok(None), |(ino, _)| read(link, ino)))
    }

    /// Does nothing if the volume does not exist.
    pub fn record_claim(&self, name: &str, claim: &Claim) -> Result<()> {
        self.0.with_link(|link| volumes::peek(link, name)?.map_or(Ok(()), |(ino, _)| write(link, ino, claim)))
    }

    /// The driver's volumes are exclusive and named `PREFIX-NAME`, so a listing of others needs no session.
    pub(super) fn add_claims(&self, all: &mut [VolumeInfo]) {
        let mut candidates =
            all.iter_mut().filter(|info| info.summary.attachment.is_exclusive() && info.name.contains('-')).peekable();
        if candidates.peek().is_some()
            && let Err(e) = self.0.with_link_within(LISTING_TIMEOUT, |link| {
                candidates.try_for_each(|info| read(link, info.summary.ino).map(|claim| info.claim = claim))
            })
        {
            self.0.observer.warn(&format!("cannot tell which volumes belong to Kubernetes claims: {e:#}"));
        }
    }
}

/// An invalid record counts as missing, so that the driver replaces it.
pub(crate) fn read(link: &mut Link, ino: InodeId) -> anyhow::Result<Option<Claim>> {
    match link.meta(MetaOp::Getxattr { ino, name: CLAIM_XATTR.into() })? {
        Ok(MetaOutcome::Body(value)) => Ok(serde_json::from_slice(&value).ok()),
        Ok(_) | Err(MetaError::NoAttr | MetaError::NotFound) => Ok(None),
        Err(e) => Err(e.into()),
    }
}

pub(crate) fn write(link: &mut Link, ino: InodeId, claim: &Claim) -> anyhow::Result<()> {
    let value = serde_json::to_vec(claim)?;
    link.meta(MetaOp::Setxattr { ino, name: CLAIM_XATTR.into(), value, mode: XattrMode::Either })??;
    Ok(())
}
