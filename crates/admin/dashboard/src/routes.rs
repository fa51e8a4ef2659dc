//! Maps a request to a file, to the cluster's state or to a management operation.

use crate::Cluster;
use crate::access::{self, Access, Readers, SESSION_LIFETIME, User};
use crate::actions::Action;
use crate::api;
use crate::audience::Audience;
use crate::audit::{Audit, Outcome};
use crate::cluster::Observation;
use crate::downloads::{self, Tickets};
use crate::error::Error;
use crate::http::{Failure, JSON, Request, Response, TEXT, percent_decode};
use crate::notifications::Notifications;
use crate::observer::Observer;
use crate::queries::Query;
use crate::runner::Runner;
use crate::volumes::Volumes;
use manage::access::{Rights, Scope};
use serde_json::{Value, json};
use std::sync::Arc;

const API: &str = "/api/v1/";
const API_METHODS: &str = "GET, HEAD, POST, DELETE";
const HTML: &str = "text/html; charset=utf-8";
const METRICS: &str = "text/plain; version=0.0.4; charset=utf-8";

const INDEX: &str = include_str!("../assets/index.html");
/// The place in [`INDEX`] for the summary that needs no JavaScript.
const SUMMARY: &str = "<!-- summary -->";
const MODULES: &str = "<!-- modules -->";

pub struct Site {
    pub cluster: Arc<Cluster>,
    pub observer: Arc<Observer>,
    pub notifications: Notifications,
    pub access: Access,
    pub audit: Arc<Audit>,
    pub runner: Runner,
    pub tickets: Tickets,
    pub volumes: Arc<Volumes>,
    pub rest: operations::Server,
}

impl Site {
    pub fn respond(&self, request: &Request, readers: Readers) -> Response {
        if rest_api::is_api_path(&request.path) {
            return crate::rest::respond(self, request).unwrap_or_else(Response::from);
        }
        if let Some(ticket) = request.path.strip_prefix(downloads::PATH).filter(|_| request.method == "GET") {
            return downloads::respond(self, request, ticket).unwrap_or_else(Response::from);
        }
        let response = match request.path.strip_prefix(API) {
            Some(_) if !API_METHODS.split(", ").any(|method| method == request.method) => {
                Ok(Response::from(Failure::new(405, format!("use one of {API_METHODS}"))).allowing(API_METHODS))
            }
            Some("volume-summaries" | "volume-summaries/") if request.is_read() => {
                self.volume_summaries(request, readers)
            }
            Some(rest) => {
                let segments: Vec<String> = rest.trim_end_matches('/').split('/').map(percent_decode).collect();
                self.api(&segments.iter().map(String::as_str).collect::<Vec<_>>(), request, readers)
                    .map(|value| Response::json(&value))
            }
            None if request.is_read() => self.page(request, readers),
            None => Ok(Response::new(405, TEXT, "method not allowed; use GET\n").allowing("GET, HEAD")),
        };
        response.unwrap_or_else(Response::from)
    }

    fn page(&self, request: &Request, readers: Readers) -> Result<Response, Failure> {
        let state = || self.access.allow_status_page(request, readers).map(|()| self.observer.current());
        let audience = || Audience::of(self.access.user(request).ok().flatten().as_ref());
        Ok(match request.path.as_str() {
            "/" => {
                let (status, summary) = match state().map(|state| state.html(audience())) {
                    Ok(Ok(summary)) => (200, summary),
                    Ok(Err(why)) => (503, why),
                    Err(_) => (200, "Logging in needs JavaScript.".into()),
                };
                Response::new(
                    status,
                    HTML,
                    INDEX.replace(MODULES, &crate::assets::preload_links()).replace(SUMMARY, &summary),
                )
            }
            "/metrics" => {
                Response::new(200, METRICS, self.metrics(&*state()?, request) + &self.notifications.metrics())
            }
            "/status.json" => match state()?.report(audience()) {
                Ok(report) => Response::new(200, JSON, report),
                Err(why) => Response::new(503, TEXT, why + "\n"),
            },
            path => match path.strip_prefix("/assets/").and_then(crate::assets::find) {
                Some((content_type, content)) => Response::new(200, content_type, content),
                None => Response::new(404, TEXT, format!("not found; use /, /metrics, /status.json or {API}status\n")),
            },
        })
    }

    fn api(&self, path: &[&str], request: &Request, readers: Readers) -> Result<Value, Failure> {
        access::require_same_origin(request)?;
        match (request.method.as_str(), path) {
            ("POST", ["session"]) => self.access.log_in(request).map(|(secret, user)| {
                json!({ "token": secret, "user": user.to_string(), "expires_in": SESSION_LIFETIME.as_secs() })
            }),
            ("DELETE", ["session"]) => {
                self.access.log_out(request);
                Ok(json!({}))
            }
            ("GET" | "HEAD", ["session"]) => self.access.user(request).map(|user| json!({
                "time": crate::unix_seconds(),
                "cluster": self.cluster.name(),
                "version": env!("CARGO_PKG_VERSION"),
                "user": user.as_ref().map(User::to_string),
                "user_name": user.as_ref().and_then(User::user_name),
                "role": user.as_ref().map(User::role),
                "has_scope": user.as_ref().is_some_and(|user| user.scope().is_some()),
                "has_users": self.access.has_users(),
                "login_required": self.access.requires_login_for_api(request, readers),
                "login_possible": self.access.is_login_possible(request),
                "has_password": self.cluster.password_id().is_some(),
            })),
            ("POST", ["downloads"]) => downloads::issue_ticket(self, request),
            _ if request.is_read() => self.read(path, request, readers),
            _ => self.act(path, request),
        }
    }

    /// A scoped token gets the series of only its own volumes, unless it is just for monitoring.
    fn metrics(&self, state: &Observation, request: &Request) -> String {
        if state.outage().is_some() {
            return state.metrics();
        }
        let scope = self.access.user(request).map(|user| user.and_then(|user| user.scope().cloned()));
        let covers = |scope: &Scope, name: &str| scope.rights == Rights::MONITOR || scope.includes(name.as_bytes());
        let is_visible = |name: &str| scope.as_ref().is_ok_and(|scope| scope.iter().all(|s| covers(s, name)));
        state.metrics() + &self.volumes.metrics(self.cluster.name(), is_visible)
    }

    fn volume_summaries(&self, request: &Request, readers: Readers) -> Result<Response, Failure> {
        access::require_same_origin(request)?;
        self.allow_query(&["volumes"], request, readers)?;
        Ok(Response::new(200, JSON, self.volumes.summaries(request)?))
    }

    fn allow_query(&self, path: &[&str], request: &Request, readers: Readers) -> Result<Audience, Failure> {
        let user = self.access.allow_reading(request, readers)?;
        // Nearly all records of the audit log are about volumes.
        let is_about_volumes =
            path == ["events"] && request.parameters().any(|(name, _)| name == "volume" || name == "audit");
        if is_about_volumes || matches!(path, ["volumes" | "iscsi", ..]) {
            user.as_ref().map_or(Ok(()), User::require_no_scope)?;
        }
        user.as_ref().map_or(Ok(()), User::require_monitor)?;
        Ok(Audience::of(user.as_ref()))
    }

    fn read(&self, path: &[&str], request: &Request, readers: Readers) -> Result<Value, Failure> {
        let audience = self.allow_query(path, request, readers)?;
        match path {
            ["volumes", name, "history"] => self.volumes.history(request, || {
                let name = api::check_text(name)?.to_owned();
                self.require_leader()?;
                self.runner.run_query(move |cluster| Ok(cluster.volumes().inode(&name).map_err(Error::from)?))
            }),
            ["status"] => Ok(self.observer.current().status(audience)),
            ["history"] => Ok(self.observer.history(api::history_range(request)?.as_secs())),
            _ => match api::query(path, request, audience)? {
                // The event log can be read without a leader.
                query @ Query::Events(..) => self.runner.query(&query).map_err(|e| match e.status {
                    422 => self.require_leader().err().unwrap_or(e),
                    _ => e,
                }),
                query => {
                    if query == Query::Targets {
                        self.access.allow_reading_sensitive(request, readers)?;
                    }
                    self.require_leader().and_then(|()| self.runner.query(&query))
                }
            },
        }
    }

    fn act(&self, path: &[&str], request: &Request) -> Result<Value, Failure> {
        let user = self.access.require_user(request)?;
        let action = user
            .require_no_scope()
            .and_then(|()| user.require_role(api::role_for_action(path)))
            .and_then(|()| api::action(path, request));
        let mut entry = self.audit.begin(&user, request, &api::route_of_action(path), "Change the cluster");
        let line = terminal::escape::text(&format!("{} {API}{}", request.method, path.join("/"))).into_owned();
        let description = action.as_ref().map_or(line.clone(), Action::to_string);
        let result = action.and_then(|action| {
            let created = if let Action::CreateVolume { name, .. } = &action { Some(name.clone()) } else { None };
            entry.describe(&action.in_words(), &format!("{line} ({action})"), created.as_slice());
            let result = self.require_leader().and_then(|()| self.runner.act(&action));
            self.observer.invalidate();
            result
        });
        entry.record(result.as_ref().map_or_else(|e| Outcome::Failed(e.status, &e.message), |_| Outcome::Done));
        let outcome = result.as_ref().map_or_else(|failure| format!("failed: {}", failure.message), |_| "done".into());
        tracing::info!("{} ({user}): `{description}`: {outcome}", request.peer.ip);
        result
    }

    /// An operation would take many seconds to find this out.
    fn require_leader(&self) -> Result<(), Failure> {
        self.observer.outage().map_or(Ok(()), |why| Err(Failure::new(503, why)))
    }
}
