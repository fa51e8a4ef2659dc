//! New HA services, which consist of volumes, addresses and a command.

use super::action_result::ActionResult;
use super::ha::{WAIT, describe};
use crate::input::Body;
use crate::output::Json;
use crate::values::{Int, ServiceName};
use crate::{Call, Error};
use manage::ErrorKind;
use manage::ha::NewService;
use manage::ha::new_service::{Checks, parse_address, parse_volume};
use schemars::JsonSchema;
use serde::Deserialize;
use std::fmt::Display;

const CHECK_INTERVAL_S: u64 = 10;
const START_TIMEOUT_S: u64 = 60;

type Seconds = Int<1, 86_400>;

/// It needs a command, an address or a volume.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewHaService {
    name: ServiceName,
    /// The addresses that move with the service, such as `10.0.0.50/24`.
    addresses: Option<Vec<String>>,
    /// The volumes to mount, as `VOLUME:DIRECTORY`. One that is blank is formatted with ext4.
    volumes: Option<Vec<String>>,
    /// The program and its arguments. It must stay in the foreground, and exist on every node.
    command: Option<Vec<String>>,
    /// Runs the command as this user instead of root.
    user: Option<String>,
    /// The service is healthy only if this shell command succeeds.
    check_command: Option<String>,
    /// The service is healthy only if it accepts a connection on this `[HOST:]PORT`.
    check_tcp: Option<String>,
    /// The service is healthy only if this http:// URL returns a status from 200 to 399.
    check_http: Option<String>,
    /// The seconds between health checks. The default is 10.
    check_interval: Option<Seconds>,
    /// The seconds after which a health check has failed. The default is 5.
    check_timeout: Option<Seconds>,
    /// The seconds that the service may take to become healthy. The default is 60.
    start_timeout: Option<Seconds>,
}

fn invalid(why: impl AsRef<str>) -> Error {
    Error::of(ErrorKind::InvalidInput, why)
}

fn parse_all<'a, T, E: Display>(
    field: &str,
    texts: impl IntoIterator<Item = &'a String>,
    parse: fn(&str) -> Result<T, E>,
) -> Result<Vec<T>, Error> {
    texts.into_iter().map(|text| parse(text).map_err(|why| invalid(format!("invalid `{field}`: {why}")))).collect()
}

impl NewHaService {
    fn parse(self) -> Result<NewService, Error> {
        let checks = Checks {
            command: self.check_command.filter(|command| !command.is_empty()),
            tcp: parse_all("check_tcp", &self.check_tcp, str::parse)?.pop(),
            http: parse_all("check_http", &self.check_http, str::parse)?.pop(),
            interval_s: self.check_interval.map_or(CHECK_INTERVAL_S, Int::get),
            timeout_s: self.check_timeout.map(Int::get),
            start_timeout_s: self.start_timeout.map_or(START_TIMEOUT_S, Int::get),
        };
        let has_checks = checks.command.is_some() || checks.tcp.is_some() || checks.http.is_some();
        let service = NewService {
            name: self.name.0,
            addresses: parse_all("addresses", self.addresses.iter().flatten(), parse_address)?,
            volumes: parse_all("volumes", self.volumes.iter().flatten(), parse_volume)?,
            command: self.command.unwrap_or_default(),
            user: self.user,
            checks,
        };
        if !service.command.is_empty() {
            Ok(service)
        } else if has_checks || service.user.is_some() {
            Err(invalid("`user` and the health checks need a `command`"))
        } else if service.addresses.is_empty() && service.volumes.is_empty() {
            Err(invalid("a service needs a `command`, `addresses` or `volumes`"))
        } else {
            Ok(service)
        }
    }
}

pub fn add(call: Call, Body(new): Body<NewHaService>) -> Result<Json<ActionResult>, Error> {
    let service = new.parse()?;
    Ok(describe(&call, &service.name, &call.cluster.ha().add(&service, Some(WAIT))?))
}
