//! The JSON of the `iscsi` commands.

use super::with_released;
use crate::resources::target_state::Target;
use manage::targets::TargetInfo;
use serde_json::Value;

pub fn target(info: TargetInfo) -> Value {
    let released = overview::targets::to_json(&info);
    with_released(Target::from(info), released)
}
