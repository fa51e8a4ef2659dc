//! A new leader takes every chunk server for unresponsive until it has registered. A check that counts the running servers
//! therefore waits for that, or it would refuse after each election, also after one that the same command has caused.

use session::link::Link;
use std::time::{Duration, Instant};
use wire::status::ClusterReport;

/// A server that is down delays a check by at most this long, and only after an election.
const WAIT_MAX: Duration = Duration::from_secs(ClusterReport::REGISTRATION_SECONDS);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) fn wait(link: &mut Link) -> anyhow::Result<()> {
    let started = Instant::now();
    while link.status()?.awaits_registrations() && started.elapsed() < WAIT_MAX {
        link.sleep(POLL_INTERVAL)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::status::CsReport;

    #[test]
    fn only_a_new_leader_with_a_silent_server_is_waited_for() {
        let report = |led, alive| {
            let server = CsReport { alive, ..CsReport::default() };
            ClusterReport { led, cs: vec![server], ..ClusterReport::default() }
        };
        assert!(report(0, false).awaits_registrations());
        assert!(!report(0, true).awaits_registrations());
        assert!(!report(WAIT_MAX.as_secs(), false).awaits_registrations());
    }
}
