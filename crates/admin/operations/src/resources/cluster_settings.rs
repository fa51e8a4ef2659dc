//! The cluster-wide settings.

use super::action_result::ActionResult;
use crate::input::{Body, Path, Query};
use crate::output::Json;
use crate::paging::{Page, Paging};
use crate::values::{SettingName, SettingText};
use crate::{Call, Error};
use manage::config::{ALL, Setting, Values, find_setting, parse_changes};
use overview::changes::describe_settings;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Deserialize, JsonSchema)]
pub struct InSetting {
    setting: SettingName,
}

#[derive(Serialize, JsonSchema)]
pub struct ClusterSetting {
    name: &'static str,
    /// A word, or a number in the unit that the description names.
    value: String,
    default: String,
    is_default: bool,
    description: &'static str,
    /// The words that it accepts. Empty if it takes a number.
    choices: Vec<&'static str>,
}

impl ClusterSetting {
    pub fn new(setting: &'static Setting, values: &Values) -> ClusterSetting {
        let value = values.get(setting);
        ClusterSetting {
            name: setting.name,
            value: setting.show(value),
            default: setting.show(setting.default),
            is_default: value == setting.default,
            description: setting.description,
            choices: setting.words().to_vec(),
        }
    }
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SettingValue {
    /// As for `pstorage config set`. Times and sizes can have a unit.
    value: SettingText,
}

#[derive(Serialize, JsonSchema)]
pub struct ChangedSetting {
    #[serde(flatten)]
    setting: ClusterSetting,
    #[serde(flatten)]
    result: ActionResult,
}

pub fn list(call: Call, Query(paging): Query<Paging>) -> Result<Json<Page<ClusterSetting>>, Error> {
    let values = call.cluster.config().get()?;
    Ok(Json(paging.page(ALL.iter().map(|setting| ClusterSetting::new(setting, &values)), |setting| setting.name)))
}

/// An empty value restores the default.
fn change(call: &Call, name: &str, value: &str) -> Result<Json<ChangedSetting>, Error> {
    let setting = find_setting(name).map_err(|e| Error::not_found(e.to_string()))?;
    let changes = parse_changes(&[format!("{}={value}", setting.name)])?;
    let values = call.cluster.config().set(&changes, None)?;
    let result = ActionResult::new(call, &describe_settings(&changes, &values));
    Ok(Json(ChangedSetting { setting: ClusterSetting::new(setting, &values), result }))
}

pub fn set(
    call: Call,
    (Path(at), Body(new)): (Path<InSetting>, Body<SettingValue>),
) -> Result<Json<ChangedSetting>, Error> {
    change(&call, &at.setting, &new.value)
}

pub fn reset(call: Call, Path(at): Path<InSetting>) -> Result<Json<ChangedSetting>, Error> {
    change(&call, &at.setting, "")
}
