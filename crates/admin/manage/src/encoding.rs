//! Erasure coding: sets it on files, converts them on request, and tells whether the stripes allow servers to stop.

mod conversion;
mod outage;
mod setting;

pub use conversion::{Conversion, EncodingReport, Problem};
pub(crate) use outage::check_stop;
pub(crate) use setting::{Setter, check_decoding, warning};
pub use types::{Encoding, Scheme};
pub use wire::stripes::{EncodingStatus, FileEncoding, StripeCounts};

use session::bail_as;
use session::error::{ErrorKind, OrError};
use session::leader::Leader;
use session::monitor::Connection;

/// Parses `DATA+PARITY`, or `none`.
pub fn parse_scheme(text: &str) -> anyhow::Result<Option<Scheme>> {
    if text.eq_ignore_ascii_case("none") {
        return Ok(None);
    }
    let parse = |(data, parity): (&str, &str)| Some(Scheme { data: data.parse().ok()?, parity: parity.parse().ok()? });
    let ((data_min, data_max), (parity_min, parity_max)) = (Scheme::DATA.into_inner(), Scheme::PARITY.into_inner());
    text.split_once('+').and_then(parse).filter(|scheme| scheme.is_valid()).map(Some).or_error(ErrorKind::InvalidInput, || {
        format!(
            "invalid encoding `{text}`: expected none, or DATA+PARITY with DATA from {data_min} to {data_max} and PARITY \
             from {parity_min} to {parity_max}, for example 4+2"
        )
    })
}

/// Parses a quiet period, and returns it in seconds.
pub fn parse_quiet_period(text: &str) -> anyhow::Result<u32> {
    match input::duration::whole(text, input::duration::SECOND) {
        Ok(seconds) if seconds <= Encoding::AFTER_MAX.into() => Ok(seconds as u32),
        Ok(_) => {
            bail_as!(InvalidInput, "invalid encode-after `{text}`: the most is {}", period_text(Encoding::AFTER_MAX))
        }
        Err(why) => bail_as!(InvalidInput, "invalid encode-after `{text}`: {why}"),
    }
}

/// Formats a quiet period as [`parse_quiet_period`] accepts it.
pub fn period_text(seconds: u32) -> String {
    if seconds == 0 { "0s".into() } else { wire::file_snapshots::interval_text(seconds.into()) }
}

/// Fails if the leader's release has no erasure coding.
pub(crate) fn require_support(leader: &mut Leader) -> anyhow::Result<()> {
    leader.call(Connection::serves_encoding, |_| Ok(Some(())))
}

/// Whether the cluster has a stripe, or a file or directory with an encoding.
pub fn is_in_use(status: &EncodingStatus) -> bool {
    status.inodes > 0 || stripe_count(status) > 0
}

pub fn stripe_count(status: &EncodingStatus) -> u64 {
    status.schemes.iter().map(|(_, count)| count).sum()
}

/// Returns the number of stripes that lack a shard.
pub fn incomplete_stripes(status: &EncodingStatus) -> u64 {
    let StripeCounts { standby, degraded, urgent, unreadable, .. } = status.counts;
    standby + degraded + urgent + unreadable
}
