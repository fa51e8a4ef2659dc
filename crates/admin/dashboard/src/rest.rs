//! Authenticates and runs the requests of the REST API.

use crate::access;
use crate::http::{JSON, Request, Response};
use crate::routes::Site;
use manage::ErrorKind;
use rest_api::{Caller, DOCUMENT_PATH, Error, Lane, Prepared};

pub fn respond(site: &Site, request: &Request) -> Result<Response, Error> {
    access::require_same_origin(request)?;
    match request.path == DOCUMENT_PATH {
        true if request.is_read() => return Ok(Response::new(200, JSON, rest_api::document())),
        true => return Err(Error::wrong_method("GET")),
        false => {}
    }
    let found = rest_api::find(request)?;
    let user = site.access.require_user(request).map_err(|failure| match failure.status {
        503 => Error::of(ErrorKind::NoQuorum, failure.message),
        _ => failure.into(),
    })?;
    let name = format!("{} ({user})", request.peer.ip);
    let caller = Caller { name: name.clone(), scope: user.scope().cloned() };
    let (description, result) = match site.rest.prepare(found, request, caller) {
        Ok(prepared) if request.is_read() => return run(site, prepared),
        Ok(prepared) => (prepared.description.clone(), run(site, prepared)),
        Err(e) if request.is_read() => return Err(e),
        Err(e) => (terminal::escape::text(&format!("{} {}", request.method, request.path)).into(), Err(e)),
    };
    let success = if rest_api::is_upload(request) { "started" } else { "done" };
    let outcome = result.as_ref().map_or_else(|e| format!("failed: {}", e.message()), |_| success.into());
    tracing::info!("{name}: `{description}`: {outcome}");
    result
}

fn run(site: &Site, prepared: Prepared) -> Result<Response, Error> {
    // An operation would take many seconds to find this out.
    if let Some(why) = (prepared.lane != Lane::Local).then(|| site.observer.outage()).flatten() {
        return Err(Error::of(ErrorKind::NoQuorum, why));
    }
    match prepared.lane {
        Lane::Query => site.runner.run_query(|cluster| Ok(prepared.run(cluster)))?,
        Lane::Action => {
            let result = site.runner.run_action(|cluster| Ok(prepared.run(cluster)));
            site.observer.invalidate();
            result?
        }
        Lane::Local | Lane::Upload | Lane::Download => prepared.run(site.cluster.management()),
    }
}
