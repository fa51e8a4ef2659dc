//! The JSON of the `site` commands.

use super::with_released;
use crate::resources::sites::Site;
use overview::sites::Sites;
use serde_json::{Value, json};

pub fn list(sites: Sites) -> Value {
    let all = Vec::from_iter(sites.summaries().into_iter().map(Site::from));
    with_released(json!({ "sites": all }), sites.to_json())
}
