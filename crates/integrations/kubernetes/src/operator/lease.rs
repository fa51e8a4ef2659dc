//! Elects the operator through a Lease. A lock in the storage would not do, because drains need an answer during an outage too.

use crate::objects::Metadata;
use crate::pod::Context;
use crate::release::{LEASES, Release};
use anyhow::Result;
use kube_api::Method;
use serde::Deserialize;
use serde_json::json;
use std::time::{Duration, Instant};

const DURATION: Duration = Duration::from_secs(20);
/// A holder without this annotation gives way to any pod that reaches the storage.
const HAS_CONTACT: &str = "pstorage/reaches-storage";
/// It makes each renewal a change.
const RENEWAL: &str = "pstorage/renewal";

#[derive(Deserialize, Default)]
#[serde(default)]
struct Stored {
    metadata: Metadata,
    spec: Spec,
}

#[derive(Deserialize, Default)]
#[serde(default, rename_all = "camelCase")]
struct Spec {
    holder_identity: String,
}

#[derive(Default)]
pub struct Lease {
    /// The version that was read last, and since when it is unchanged. The clocks of two nodes are never compared.
    seen: Option<(String, Instant)>,
    /// The value of [`RENEWAL`] that this process has written last.
    renewal: Option<String>,
}

fn name(release: &Release) -> String {
    format!("{}-operator", release.name)
}

impl Lease {
    /// Takes or renews the lease if possible, and returns whether this pod has it. A pod takes over from its predecessor at once.
    pub fn hold(&mut self, cx: &Context, release: &Release) -> Result<bool> {
        let Some(Stored { metadata, spec }) = release.api.find(&release.path(LEASES, &name(release)))? else {
            return self.write(cx, release, None);
        };
        self.seen.take_if(|(version, _)| *version != metadata.resource_version);
        let (_, since) = self.seen.get_or_insert_with(|| (metadata.resource_version.clone(), Instant::now()));
        let is_preferred = cx.health.get().has_contact && !metadata.has_flag(HAS_CONTACT);
        let is_free = spec.holder_identity == cx.node || since.elapsed() >= DURATION || is_preferred;
        Ok(is_free && self.write(cx, release, Some(&metadata.resource_version))?)
    }

    /// Renews the lease only if no other process has had it in the meantime.
    pub fn confirm(&mut self, cx: &Context, release: &Release) -> Result<bool> {
        let Stored { metadata, .. } = release.api.find(&release.path(LEASES, &name(release)))?.unwrap_or_default();
        let is_unchanged = metadata.annotations.get(RENEWAL) == self.renewal.as_ref();
        Ok(is_unchanged && self.write(cx, release, Some(&metadata.resource_version))?)
    }

    fn write(&mut self, cx: &Context, release: &Release, version: Option<&str>) -> Result<bool> {
        let renewal = self.renewal.insert(format!("{:016x}", host::random::nonzero_u64()?));
        let annotations = json!({ HAS_CONTACT: cx.health.get().has_contact.to_string(), RENEWAL: renewal });
        let lease = json!({
            "metadata": { "name": name(release), "resourceVersion": version, "annotations": annotations },
            "spec": { "holderIdentity": cx.node, "leaseDurationSeconds": DURATION.as_secs() },
        });
        match version {
            Some(_) => release.api.change(Method::PUT, &release.path(LEASES, &name(release)), &lease),
            None => release.api.change(Method::POST, &release.collection(LEASES), &lease),
        }
    }
}
