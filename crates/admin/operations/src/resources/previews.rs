//! Shows what a request would destroy, so that a dialog can ask, and the request can then name what the user has seen.

use crate::input::Body;
use crate::output::Remote;
use crate::resources::backup_targets::TARGET_TIMEOUT;
use crate::values::{HttpMethod, RequestTarget};
use crate::{Arguments, Call, Error, PREFIX, Server, table};
use manage::ErrorKind;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use terminal::escape;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PlannedRequest {
    method: HttpMethod,
    /// With its query, if it has one.
    path: RequestTarget,
    body: Option<Map<String, Value>>,
}

#[derive(Serialize, JsonSchema)]
pub struct Preview {
    /// What the request does, in the words of its audit record.
    action: String,
    /// What would be gone for good. Null if nothing would.
    loss: Option<String>,
    /// Pass it as the request's query parameter `expect`. Null if no such request destroys anything.
    expect: Option<String>,
}

pub fn create(call: Call, Body(planned): Body<PlannedRequest>) -> Result<Remote<Preview>, Error> {
    let invalid = |why: &str| Error::of(ErrorKind::InvalidInput, format!("cannot preview the request: {why}"));
    let (path, query) = planned.path.split_once('?').unwrap_or((&planned.path, ""));
    let mut candidates = table::matching(path.strip_prefix(PREFIX).unwrap_or(path));
    let found = candidates.find(|found| found.operation.method == &*planned.method);
    let found = found.ok_or_else(|| invalid("there is no such route"))?;
    let arguments = Arguments {
        line: format!("{} {path}", planned.method.0),
        path: found.values,
        query: query.into(),
        body: Ok(Value::Object(planned.body.unwrap_or_default())),
        idempotency_key: None,
    };
    let prepared = Server { running: call.running.clone() }.prepare(found.operation, arguments, call.caller.clone());
    let prepared = prepared.map_err(|e| if e.is(ErrorKind::InvalidInput) { invalid(e.message()) } else { e })?;
    call.monitor.cancel_after(TARGET_TIMEOUT);
    let impact = prepared.destruction.map(|destruction| destruction.examine(&call.cluster)).transpose()?;
    Ok(Remote(Preview {
        action: escape::text(&prepared.action).into(),
        loss: impact.as_ref().and_then(|impact| Some(escape::text(impact.loss.as_ref()?).into())),
        expect: impact.map(|impact| impact.id),
    }))
}
