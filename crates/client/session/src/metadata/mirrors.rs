//! Lists the cluster's mirrors.

use crate::leader::Leader;
use crate::monitor::Connection;
use anyhow::Result;
use wire::volume::VolumeMsg;
use wire::volume::mirrors::MirrorListing;

impl Connection {
    /// Returns `None` if the server is no longer the leader. A release that does not list them has none.
    pub fn mirrors(&mut self, after: &[u8]) -> Result<Option<MirrorListing>> {
        let mut all = MirrorListing { next: self.serves_mirrors().then(|| after.into()), ..MirrorListing::default() };
        while let Some(after) = all.next.take() {
            let VolumeMsg::Mirrors(mut page) = self.query_volumes(VolumeMsg::ListMirrors { after })? else {
                return Ok(None);
            };
            all.mirrors.append(&mut page.mirrors);
            all = MirrorListing { mirrors: all.mirrors, ..page };
        }
        Ok(Some(all))
    }
}

impl Leader {
    /// It needs a key that may monitor the cluster.
    pub fn mirrors(&mut self) -> Result<MirrorListing> {
        self.mirrors_after(&[])
    }

    /// Like [`Self::mirrors`], but leaves out the mirrors themselves.
    pub fn mirror_summary(&mut self) -> Result<MirrorListing> {
        self.mirrors_after(&[u8::MAX])
    }

    fn mirrors_after(&mut self, after: &[u8]) -> Result<MirrorListing> {
        crate::keys::check_message(self.name(), &VolumeMsg::ListMirrors { after: Vec::new() }.into())?;
        self.call(|_| true, |leader| leader.mirrors(after))
    }
}
