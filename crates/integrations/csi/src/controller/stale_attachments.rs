//! Unpublishes a volume from the nodes that Kubernetes has no record of, as after the loss of its database.
//!
//! A VolumeAttachment exists from before a volume is published until after it is unpublished. Without that object, nothing would
//! ever unpublish the volume. The node may still run its old pod, so it is fenced as in any other unpublish.

use super::Controller;
use crate::error::{Error, Result};
use crate::plan::attachment;
use serde::de::IgnoredAny;

impl Controller {
    /// The caller has the volume's guard. `except` is the node to which the volume is being published.
    pub(super) fn release_stale_attachments(&self, name: &str, except: Option<&str>) -> Result<()> {
        let Some(api) = &self.attachments else { return Ok(()) };
        let Some(volume) = self.cluster.volumes().state(name)? else { return Ok(()) };
        for (id, node) in attachment::published_nodes(&volume.attachment, &self.prefix, except) {
            let path = format!("/apis/storage.k8s.io/v1/volumeattachments/{}", self.driver.attachment_name(name, node));
            if api.find::<IgnoredAny>(&path).map_err(Error::pending)?.is_none() {
                tracing::warn!("taking volume {name} from node {node}, which has no VolumeAttachment for it");
                self.change_attachment(name, id, attachment::unpublish(&self.volume(name)?, Some(id))?)?;
            }
        }
        Ok(())
    }
}
