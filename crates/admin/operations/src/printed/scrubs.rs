//! The JSON of `scrub`.

use super::with_released;
use crate::resources::scrubs::Scrub;
use manage::scrub::ScrubStatus;
use serde_json::Value;

pub fn status(status: &ScrubStatus, released: Value) -> Value {
    with_released(Scrub::from(status), released)
}
