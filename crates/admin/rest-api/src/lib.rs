//! The REST API below `/api/v2`, for volumes, snapshots, attachments, backups, mirrors and iSCSI targets.
//!
//! The table in `routes` and the types of its handlers are the only description of the API: they parse the requests, and they
//! generate the OpenAPI [`document`]. So the comments on those types are written for the API's users. The dashboard's server
//! authenticates a request, and runs what [`Api::prepare`] returns.
#![forbid(unsafe_code)]

mod caller;
mod error;
mod idempotency;
mod input;
mod openapi;
mod output;
mod paging;
mod resources;
mod route;
mod routes;
mod running;
mod secrets;
mod upload_pipe;
mod values;

pub use caller::Caller;
pub use error::Error;
pub use openapi::document;
pub use resources::hosts::hosts_and_upgrade;
pub use route::Lane;

use http_server::{Request, Response};
use input::Parts;
use manage::Cluster;
use route::{Route, Work};
use running::{Monitor, Running};
use std::sync::Arc;

pub const PREFIX: &str = "/api/v2";
/// The path of the OpenAPI document, which needs no token.
pub const DOCUMENT_PATH: &str = "/api/v2/openapi.json";

pub fn is_api_path(path: &str) -> bool {
    path.strip_prefix(PREFIX).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Whether the body of a request is data for a volume, which may have any size.
pub fn is_upload(request: &Request) -> bool {
    is_api_path(&request.path) && find(request).is_ok_and(|found| matches!(found.route.lane, Lane::Upload | Lane::Part))
}

/// A route with the values in its path.
pub struct Found {
    route: &'static Route,
    path: Vec<(&'static str, String)>,
}

pub fn find(request: &Request) -> Result<Found, Error> {
    let path = request.path.strip_prefix(PREFIX).unwrap_or_default();
    let mut all: Vec<_> =
        routes::ALL.iter().filter_map(|route| Some(Found { route, path: route.matches(path)? })).collect();
    let method = if request.method == "HEAD" { "GET" } else { &request.method };
    match all.iter().position(|found| found.route.method == method) {
        Some(index) if request.method != "HEAD" || all[index].route.lane != Lane::Download => {
            Ok(all.swap_remove(index))
        }
        _ if all.is_empty() => {
            Err(Error::not_found(format!("there is no route {}; see {DOCUMENT_PATH}", request.path)))
        }
        _ => Err(Error::wrong_method(&Vec::from_iter(all.iter().map(|found| found.route.method)).join(", "))),
    }
}

impl Found {
    /// The path below `/api/v2`, with placeholders such as `{volume}`.
    pub fn route(&self) -> &'static str {
        self.route.path
    }
}

/// What a handler works with.
pub(crate) struct Call {
    /// It reports to `monitor`.
    cluster: Cluster,
    caller: Caller,
    monitor: Arc<Monitor>,
    running: Arc<Running>,
    /// The request without its secrets.
    description: String,
}

/// A request that is valid, and that its caller may make.
pub struct Prepared {
    pub lane: Lane,
    /// The request without its secrets, for the log.
    pub description: String,
    /// The volumes that it concerns, apart from one that its path names as `/volumes/NAME`.
    pub other_volumes: Vec<String>,
    /// A successful [`Self::run`] only starts the change.
    pub continues: bool,
    /// It checks the caller's password, so its attempts must be limited.
    pub checks_password: bool,
    work: Work,
    caller: Caller,
    running: Arc<Running>,
}

impl Prepared {
    /// Has `report` called with the error, if any, when a transfer or an operation in the background ends.
    pub fn on_end(&mut self, report: impl Fn(Option<&Error>) + Send + Sync + 'static) {
        self.caller.on_end = Some(Arc::new(report));
    }

    pub fn run(self, cluster: Cluster) -> Result<Response, Error> {
        let (Prepared { description, work, caller, running, .. }, monitor) = (self, Arc::new(Monitor::default()));
        work(Call { cluster: cluster.with_observer(monitor.clone()), caller, monitor, running, description })
    }
}

/// The state of one server.
#[derive(Default)]
pub struct Api {
    running: Arc<Running>,
}

impl Api {
    /// Checks a request without contacting the cluster.
    pub fn prepare(&self, Found { route, path }: Found, request: &Request, caller: Caller) -> Result<Prepared, Error> {
        let parts = Parts { request, path };
        // A scope allows no more than its role does, and its refusal names the missing right.
        if caller.scope.is_none() {
            caller.require_role(route.role())?;
        }
        let work = (route.parse)(&parts)?;
        caller.require(route.needs, parts.volume())?;
        Ok(Prepared {
            lane: route.lane,
            description: parts.describe(),
            other_volumes: parts.other_volumes(route.path),
            continues: route.continues,
            checks_password: matches!(route.needs, caller::Needs::OwnPassword),
            work,
            caller,
            running: self.running.clone(),
        })
    }
}
