//! The sites, and the one that continues when only the link between them fails.

use super::action_result::ActionResult;
use crate::input::{Body, Query};
use crate::output::Json;
use crate::paging::{Page, Paging};
use crate::values::SiteName;
use crate::{Call, Error};
use manage::hosts::PreferenceState;
use overview::changes::describe_preferred_site;
use overview::sites::{Sites, Summary};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Serialize, JsonSchema)]
pub struct Site {
    name: String,
    /// One of `up`, `catching-up` and `down`.
    state: &'static str,
    /// It runs without a link to another site, and has fallen behind.
    cut_off: bool,
    /// The hosts with disks.
    hosts: Vec<String>,
    /// The bytes on its disks.
    used: u64,
    capacity: u64,
    /// Whether the cluster would survive its loss now. Null if that has not been assessed.
    loss_survived: Option<bool>,
    /// The same in words, with the reasons.
    loss: String,
    preferred: bool,
    has_leader: bool,
}

impl From<Summary<'_>> for Site {
    fn from(site: Summary<'_>) -> Site {
        Site {
            name: site.name.into(),
            state: site.state,
            cut_off: site.is_cut_off,
            hosts: site.hosts.into_iter().map(String::from).collect(),
            used: site.used,
            capacity: site.capacity,
            loss_survived: site.is_loss_survived,
            loss: site.loss,
            preferred: site.is_preferred,
            has_leader: site.has_leader,
        }
    }
}

pub fn list(call: Call, Query(paging): Query<Paging>) -> Result<Json<Page<Site>>, Error> {
    let snapshot = call.cluster.hosts().sites()?;
    Ok(Json(paging.page(Sites::of(&snapshot).summaries().into_iter().map(Site::from), |site| &site.name)))
}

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
