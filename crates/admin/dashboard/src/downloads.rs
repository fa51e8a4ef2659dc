//! Lets a browser save a download of the REST API straight to disk.
//!
//! A browser's own download cannot have an `Authorization` header, and a script would hold the image in memory. So the page
//! obtains a ticket, and puts that into the address. A ticket has no rights itself: it stands for one path and for the login
//! that has asked for it, which is checked again when the ticket is used.

use crate::access::{self, User};
use crate::http::{Failure, Request, Response, percent_decode};
use crate::routes::Site;
use crate::{lock, rest};
use operations::{Arguments, Lane, PREFIX, Prepared, table};
use rest_api::Error;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::{Duration, Instant};
use web_access::tokens;

/// The ticket follows this path.
pub const PATH: &str = "/api/v1/downloads/";
const TICKET_LIFETIME: Duration = Duration::from_secs(60);
/// A further ticket ends the oldest one.
const TICKETS_MAX: usize = 256;

struct Ticket {
    hash: String,
    /// The hash of the session's secret, or of the token.
    credential: String,
    path: String,
    issued: Instant,
}

/// The unused tickets, newest first.
#[derive(Default)]
pub struct Tickets(Mutex<VecDeque<Ticket>>);

impl Tickets {
    fn add(&self, ticket: Ticket) {
        let mut all = lock(&self.0);
        all.truncate(TICKETS_MAX - 1);
        all.push_front(ticket);
    }

    fn take(&self, secret: &str, now: Instant) -> Option<Ticket> {
        let hash = tokens::hash(secret);
        let mut all = lock(&self.0);
        all.retain(|ticket| now.duration_since(ticket.issued) < TICKET_LIFETIME);
        let position = all.iter().position(|ticket| ticket.hash == hash)?;
        all.remove(position)
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Wanted {
    path: String,
}

/// Checks that `path` is a download that the user may have.
fn prepare(site: &Site, request: &Request, user: &User, path: &str) -> Result<Prepared, Error> {
    let mut candidates = table::matching(path.strip_prefix(PREFIX).unwrap_or_default());
    let found = candidates.find(|found| found.operation.lane == Lane::Download);
    let found = found.ok_or_else(|| Failure::new(400, format!("`path` must be that of a download below {PREFIX}")))?;
    let arguments = Arguments {
        line: format!("GET {}", percent_decode(path)),
        path: found.values,
        query: String::new(),
        body: Ok(json!({})),
        idempotency_key: None,
    };
    let prepared = site.rest.prepare(found.operation, arguments, rest::caller(user, request))?;
    if request.is_http_1_0 {
        return Err(Failure::new(400, "a download needs HTTP/1.1, also from a proxy").into());
    }
    Ok(prepared)
}

fn failure(error: Error) -> Failure {
    Failure::new(error.status(), error.message())
}

pub fn issue_ticket(site: &Site, request: &Request) -> Result<Value, Failure> {
    let user = site.access.require_user(request)?;
    let Wanted { path } = request.json()?;
    prepare(site, request, &user, &path).map_err(failure)?;
    let secret = tokens::new_secret().map_err(|e| Failure::new(500, format!("{e:#}")))?;
    site.tickets.add(Ticket {
        hash: tokens::hash(&secret),
        credential: access::credential(request).expect("the request has a user"),
        path,
        issued: Instant::now(),
    });
    Ok(json!({ "ticket": secret, "expires_in": TICKET_LIFETIME.as_secs() }))
}

pub fn respond(site: &Site, request: &Request, secret: &str) -> Result<Response, Failure> {
    access::require_same_origin(request)?;
    let unknown = || Failure::new(404, "the ticket is unknown, used or expired; start the download again");
    let ticket = site.tickets.take(secret, Instant::now()).ok_or_else(unknown)?;
    let user = site.access.user_with(&ticket.credential, request)?;
    prepare(site, request, &user, &ticket.path).and_then(|prepared| rest::run(site, prepared)).map_err(failure)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ticket_works_once_and_only_for_a_while() {
        let tickets = Tickets::default();
        let issued = Instant::now();
        for secret in ["first", "second"] {
            tickets.add(Ticket { hash: tokens::hash(secret), credential: String::new(), path: secret.into(), issued });
        }
        assert!(tickets.take("third", issued).is_none());
        assert_eq!(tickets.take("first", issued).unwrap().path, "first");
        assert!(tickets.take("first", issued).is_none());
        assert!(tickets.take("second", issued + TICKET_LIFETIME).is_none());
    }
}
