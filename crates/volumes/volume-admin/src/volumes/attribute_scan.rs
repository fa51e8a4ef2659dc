//! Reads one extended attribute of every volume, with many requests in flight.

use anyhow::{Result, bail};
use client::{ClientAnswer, ClientError, ClientOp};
use session::leader::Leader;
use session::link::Link;
use wire::LeaseKind;
use wire::names::{MetaError, MetaOp, MetaOutcome};
use wire::volume::VolumeSummary;

const IN_FLIGHT_MAX: usize = 256;

/// Returns each volume with the value of the attribute, if it has one.
pub fn all_with_xattr(link: &mut Link, name: &str) -> Result<Vec<(VolumeSummary, Option<Vec<u8>>)>> {
    let volumes = super::all_volumes(&mut Leader::of(link)?)?;
    let mut values = Vec::with_capacity(volumes.len());
    for batch in volumes.chunks(IN_FLIGHT_MAX) {
        let submit = |volume: &VolumeSummary| {
            let op = MetaOp::Getxattr { ino: volume.ino, name: name.into() };
            link.submit(ClientOp::Meta { op, want: LeaseKind::None })
        };
        let tickets = Vec::from_iter(batch.iter().map(submit));
        let replies = tickets.into_iter().map(|ticket| link.wait(ticket)).collect::<Result<Vec<_>>>()?;
        link.check_session()?;
        for reply in replies {
            values.push(match reply {
                Ok(ClientAnswer::Meta(MetaOutcome::Body(value))) => Some(value),
                Ok(_) => bail!("unexpected reply from the cluster: expected an extended attribute"),
                Err(ClientError::Meta(MetaError::NoAttr | MetaError::NotFound)) => None,
                Err(e) => return Err(e.into()),
            });
        }
    }
    Ok(volumes.into_iter().zip(values).collect())
}
