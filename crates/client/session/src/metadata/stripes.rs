//! Asks the leader about erasure coding. A leader whose release lacks it has no stripes, and is not asked.

use crate::keys;
use crate::leader::Leader;
use crate::monitor::{Connection, Transport};
use anyhow::Result;
use types::{InodeId, Layout};
use wire::Msg;
use wire::stripes::{EncodingStatus, FILES_MAX, FileEncoding, StripeLocation, StripeMsg};

impl<T: Transport> Connection<T> {
    pub(crate) fn query_stripes(&mut self, query: StripeMsg) -> Result<StripeMsg> {
        self.call(query.into(), |reply| if let Msg::Stripe(reply) = reply { Some(*reply) } else { None })
    }

    /// Returns the layout of `/`, or `None` if the server is not the leader or this host's key may not ask.
    pub(crate) fn default_layout(&mut self, cluster: &str) -> Result<Option<Layout>> {
        let query = StripeMsg::QueryFiles { files: vec![crate::files::ROOT], request: None };
        if keys::is_scoped(cluster) || keys::check_message(cluster, &query.clone().into()).is_err() {
            return Ok(None);
        }
        let StripeMsg::Files(files) = self.query_stripes(query)? else { return Ok(None) };
        Ok(files.first().map(|root| root.layout))
    }

    /// Returns `None` if the server is not the leader.
    pub(crate) fn encoding_status(&mut self) -> Result<Option<EncodingStatus>> {
        Ok(if let StripeMsg::Status(status) = self.query_stripes(StripeMsg::QueryStatus)? {
            Some(*status)
        } else {
            None
        })
    }
}

impl Leader {
    fn ask<T: Default>(&mut self, query: StripeMsg, parse: impl Fn(StripeMsg) -> Option<T>) -> Result<T> {
        keys::check_message(self.name(), &query.clone().into())?;
        let ask = |leader: &mut Connection| match leader.serves_encoding() {
            true => leader.query_stripes(query.clone()).map(&parse),
            false => Ok(Some(T::default())),
        };
        self.call(|_| true, ask)
    }

    pub fn encoding_status(&mut self) -> Result<EncodingStatus> {
        self.ask(
            StripeMsg::QueryStatus,
            |reply| if let StripeMsg::Status(status) = reply { Some(*status) } else { None },
        )
    }

    /// Describes those of the files that exist. With a `request` that is new for a file, the leader converts it at once.
    pub fn file_encodings(&mut self, files: &[InodeId], request: Option<u64>) -> Result<Vec<FileEncoding>> {
        let mut all = Vec::new();
        for files in files.chunks(FILES_MAX) {
            let query = StripeMsg::QueryFiles { files: files.into(), request };
            all.extend(self.ask(query, |reply| if let StripeMsg::Files(files) = reply { Some(files) } else { None })?);
        }
        Ok(all)
    }

    pub fn file_encoding(&mut self, ino: InodeId) -> Result<Option<FileEncoding>> {
        Ok(self.file_encodings(&[ino], None)?.pop())
    }

    /// Lists a file's stripes by index.
    pub fn stripes(&mut self, ino: InodeId) -> Result<Vec<StripeLocation>> {
        let (mut all, mut position) = (Vec::new(), Some(0));
        while let Some(first) = position {
            let (page, next) = self.ask(StripeMsg::ListStripes { ino, first }, |reply| match reply {
                StripeMsg::Stripes { stripes, next } => Some((stripes, next)),
                _ => None,
            })?;
            all.extend(page);
            position = next;
        }
        Ok(all)
    }
}
