//! The REST API below `/api/v2`: the HTTP transport of the [`operations`], and their OpenAPI [`document`].
//!
//! The dashboard's server authenticates a request, runs what [`prepare`] returns, and sends the [`response`].
#![forbid(unsafe_code)]

mod error;
mod headers;
mod openapi;

pub use error::Error;
pub use openapi::document;

use http_server::{JSON, Request, Response, TEXT, percent_decode};
use manage::ErrorKind;
use operations::table::{self, Found};
use operations::{Arguments, Caller, KEY_HEADER, Lane, PREFIX, Prepared, Reply, Server};
use serde_json::{Value, json};

/// The path of the OpenAPI document, which needs no token.
pub const DOCUMENT_PATH: &str = "/api/v2/openapi.json";

pub fn is_api_path(path: &str) -> bool {
    path.strip_prefix(PREFIX).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

fn takes_data(found: &Found) -> bool {
    matches!(found.operation.lane, Lane::Upload | Lane::Part)
}

/// Whether the body of a request is data for a volume, which may have any size.
pub fn is_upload(request: &Request) -> bool {
    is_api_path(&request.path) && find(request).is_ok_and(|found| takes_data(&found))
}

pub fn find(request: &Request) -> Result<Found, Error> {
    let mut all = Vec::from_iter(table::matching(request.path.strip_prefix(PREFIX).unwrap_or_default()));
    let method = if request.method == "HEAD" { "GET" } else { &request.method };
    match all.iter().position(|found| found.operation.method == method) {
        Some(index) if request.method != "HEAD" || all[index].operation.lane != Lane::Download => {
            Ok(all.swap_remove(index))
        }
        _ if all.is_empty() => {
            Err(Error::of(ErrorKind::NotFound, format!("there is no route {}; see {DOCUMENT_PATH}", request.path)))
        }
        _ => Err(Error::wrong_method(&Vec::from_iter(all.iter().map(|found| found.operation.method)).join(", "))),
    }
}

/// Checks a request without contacting the cluster.
pub fn prepare(server: &Server, found: Found, request: &Request, caller: Caller) -> Result<Prepared, Error> {
    let body = if takes_data(&found) { Ok(json!({})) } else { request.json() };
    let arguments = Arguments {
        line: format!("{} {}", request.method, percent_decode(&request.path)),
        path: found.values,
        query: request.query.clone(),
        body: body.map_err(|failure| operations::Error::malformed(failure.message)),
        idempotency_key: request.header(KEY_HEADER).map(String::from),
    };
    let prepared = server.prepare(found.operation, arguments, caller)?;
    headers::check(found.operation, request)?;
    Ok(prepared)
}

pub fn response(reply: Reply) -> Response {
    let json = |status, value: Value| Response::new(status, JSON, format!("{value}\n"));
    let failure = |error: operations::Error| Response::from(Error::from(error));
    match reply {
        Reply::Nothing => Response::new(204, TEXT, ""),
        Reply::Json(value) => json(200, value),
        Reply::Created(value) => json(201, value),
        Reply::Accepted { id, operation } => {
            json(202, operation).with_header("Location", &format!("{PREFIX}/operations/{id}"))
        }
        Reply::Upload(receive) => Response::upload(move |body| receive(body).map_or_else(failure, response)),
        Reply::Download(send) => Response::download(move |body| send(body).map_err(failure)),
    }
}
