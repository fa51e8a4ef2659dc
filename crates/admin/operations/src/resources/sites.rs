//! The site that continues when only the link between the sites fails.

use super::action_result::ActionResult;
use crate::input::Body;
use crate::output::Json;
use crate::values::SiteName;
use crate::{Call, Error};
use manage::hosts::PreferenceState;
use overview::changes::describe_preferred_site;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Serialize, JsonSchema)]
pub struct PreferredSite {
    /// Null if no site is preferred.
    site: Option<String>,
    /// The preferred site has the metadata leader, so it would continue if the link failed now.
    leading: bool,
    /// The `preferred` line of `pstorage status`, which says why it does not.
    description: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SitePreference {
    site: SiteName,
}

pub fn get_preferred(call: Call, (): ()) -> Result<Json<PreferredSite>, Error> {
    let preference = call.cluster.hosts().sites()?.failover.and_then(|report| report.preference);
    Ok(Json(PreferredSite {
        leading: preference.as_ref().is_some_and(|preference| preference.state == PreferenceState::Leading),
        description: preference.as_ref().map(overview::preference::describe),
        site: preference.map(|preference| preference.site),
    }))
}

fn change(call: &Call, site: Option<&str>) -> Result<Json<ActionResult>, Error> {
    call.cluster.hosts().prefer_site(site)?;
    Ok(Json(ActionResult::new(call, &[describe_preferred_site(site)])))
}

pub fn prefer(call: Call, Body(new): Body<SitePreference>) -> Result<Json<ActionResult>, Error> {
    change(&call, Some(&new.site))
}

pub fn remove_preference(call: Call, (): ()) -> Result<Json<ActionResult>, Error> {
    change(&call, None)
}
