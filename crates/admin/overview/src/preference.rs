//! Presents the preferred site, and whether it has the leader.

use crate::advice::Advice;
use crate::{Verdict, Warning};
use terminal::escape;
use warning_codes::WarningCode;
use wire::failover::{Preference, PreferenceState};

/// Says why the site does not have the leader.
fn reason(state: PreferenceState) -> Option<&'static str> {
    Some(match state {
        PreferenceState::Leading => return None,
        PreferenceState::Moving => "the leadership is about to move there",
        PreferenceState::SitesOff => "sites are off",
        PreferenceState::Behind => "it lacks recent writes",
        PreferenceState::NoVoter => "it has no voting metadata server",
        PreferenceState::VotersUnavailable => "its metadata servers are down, have just returned or have broken paths",
        PreferenceState::HeldForNode => "a node could not reach the leader there in the last ten minutes",
    })
}

/// The `preferred` line of `status`.
pub fn describe(preference: &Preference) -> String {
    let site = escape::text(&preference.site);
    match reason(preference.state) {
        None => format!("site {site}, which has the metadata leader"),
        Some(reason) => format!("site {site}, which does not have the metadata leader: {reason}"),
    }
}

pub(crate) fn evaluate(advice: Advice, preference: &Preference, verdict: &mut Verdict) {
    let remedy = match preference.state {
        PreferenceState::NoVoter => format!(
            "Let a host join that site, and check the voters with {}. Or run {}",
            advice.command("host list"),
            advice.command("site prefer --none")
        ),
        PreferenceState::HeldForNode => {
            "Check the network between the nodes and that site. The leadership returns by itself".into()
        }
        // These end within seconds, or other warnings name their cause.
        PreferenceState::Moving | PreferenceState::Behind | PreferenceState::VotersUnavailable => return,
        PreferenceState::Leading | PreferenceState::SitesOff => return,
    };
    let site = escape::text(&preference.site);
    let reason = reason(preference.state).unwrap_or_default();
    let finding =
        format!("site {site} is preferred, but would not continue if the link between the sites failed: {reason}");
    verdict.warn(Warning::new(WarningCode::SiteNotLeading, finding).advise(remedy));
}
