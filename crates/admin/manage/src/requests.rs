//! Stores a request to a host manager, or its answer, as JSON in an extended attribute.
//!
//! Dissolving and port checks have released this form. A new request uses [`session::records::requests`].

use anyhow::Result;
use serde::Serialize;
use session::link::Link;
use types::InodeId;
use wire::names::{MetaError, MetaOp, XattrMode};

/// `None` ends the request.
pub(crate) fn write(
    link: &mut Link,
    ino: InodeId,
    name: Vec<u8>,
    state: Option<&impl Serialize>,
    is_request: bool,
) -> Result<()> {
    // A late answer must not bring back a request that has ended.
    let mode = if is_request { XattrMode::Either } else { XattrMode::Replace };
    let op = match state {
        Some(state) => MetaOp::Setxattr { ino, name, value: serde_json::to_vec(state)?, mode },
        None => MetaOp::Removexattr { ino, name },
    };
    match link.meta(op)? {
        Ok(_) | Err(MetaError::NoAttr) => Ok(()),
        Err(e) => Err(e.into()),
    }
}
