//! Authenticates and runs the requests of the REST API.

use crate::access::{self, User};
use crate::audit::Outcome;
use crate::http::{JSON, Request, Response};
use crate::routes::Site;
use manage::ErrorKind;
use operations::{Caller, Lane, Operation, Prepared};
use rest_api::{DOCUMENT_PATH, Error};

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
    let operation = found.operation;
    let prepared = rest_api::prepare(&site.rest, found, request, caller(&user, request));
    if operation.is_read || prepared.as_ref().is_ok_and(|prepared| prepared.lane == Lane::Part) {
        return run(site, prepared?);
    }
    let description = match &prepared {
        Ok(prepared) => prepared.description.clone(),
        Err(_) => terminal::escape::text(&format!("{} {}", request.method, request.path)).into(),
    };
    let result = run_change(site, &user, request, operation, prepared);
    let success = if rest_api::is_upload(request) { "started" } else { "done" };
    let outcome = result.as_ref().map_or_else(|e| format!("failed: {}", e.message()), |_| success.into());
    tracing::info!("{}: `{description}`: {outcome}", name_in_log(&user, request));
    result
}

fn name_in_log(user: &User, request: &Request) -> String {
    format!("{} ({user})", request.peer.ip)
}

pub fn caller(user: &User, request: &Request) -> Caller {
    Caller::new(
        name_in_log(user, request),
        user.to_string(),
        user.role(),
        user.scope().cloned(),
        user.user_name().map(String::from),
    )
}

/// Runs a change unless it was refused, and records the outcome in the event log.
fn run_change(
    site: &Site,
    user: &User,
    request: &Request,
    operation: &Operation,
    prepared: Result<Prepared, Error>,
) -> Result<Response, Error> {
    let mut entry = site.audit.begin(user, request, operation.path, operation.summary());
    let success =
        if prepared.as_ref().is_ok_and(|prepared| prepared.continues) { Outcome::Started } else { Outcome::Done };
    let result = prepared.and_then(|mut prepared| {
        entry.describe(&prepared.action, &prepared.description, &prepared.other_volumes);
        if prepared.checks_password {
            site.access.admit_password_change(user).map_err(|why| Error::of(ErrorKind::PermissionDenied, why))?;
        }
        let entry = entry.clone();
        prepared.on_end(move |error| {
            let error = error.cloned().map(Error::from);
            entry.record(error.as_ref().map_or(Outcome::Done, outcome_of));
        });
        run(site, prepared)
    });
    entry.record(result.as_ref().map_or_else(outcome_of, |_| success));
    result
}

fn outcome_of(error: &Error) -> Outcome<'_> {
    Outcome::Failed(error.status(), error.message())
}

pub fn run(site: &Site, prepared: Prepared) -> Result<Response, Error> {
    // An operation would take many seconds to find this out.
    if let Some(why) = (prepared.lane != Lane::Local).then(|| site.observer.outage()).flatten() {
        return Err(Error::of(ErrorKind::NoQuorum, why));
    }
    let reply = match prepared.lane {
        Lane::Query => site.runner.run_query(|cluster| Ok(prepared.run(cluster)))?,
        Lane::Remote => site.runner.run_remote_query(|cluster| Ok(prepared.run(cluster)))?,
        Lane::Action => {
            let result = site.runner.run_action(|cluster| Ok(prepared.run(cluster)));
            site.observer.invalidate();
            result?
        }
        Lane::Local | Lane::Upload | Lane::Part | Lane::Download => prepared.run(site.cluster.management()),
    };
    Ok(rest_api::response(reply?))
}
