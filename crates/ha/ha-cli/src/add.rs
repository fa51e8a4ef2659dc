//! `pstorage ha add`: makes a group of built-in agents from a command line.

use crate::Console;
use crate::manage::Waiting;
use anyhow::{Context, Result};
use ha::status::State;
use ha_control::new_service::{self, Endpoint, NewService, Url, parse_address, parse_name, parse_volume};
use std::net::IpAddr;

/// Keep a command, a virtual address or a file system running on one node.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage ha add clock -- sleep infinity
  pstorage ha add web --vip 10.0.0.50/24 --volume www:/srv/www -- nginx -g 'daemon off;'
  pstorage ha add api --check-http http://localhost:8080/health -- /opt/api/server

The file systems are mounted first, then the addresses are added, and then the command starts. It must stay in the foreground,
and exist on every node. It is restarted when it exits or fails three health checks in a row, and moves to another node after
three failures within a minute.")]
pub struct Add {
    /// The name of the service.
    #[arg(value_parser = parse_name)]
    name: String,
    /// An address that moves with the service. The node must have another one in the same network.
    #[arg(long, value_name = "ADDR/LEN", value_parser = parse_address)]
    vip: Vec<(IpAddr, u8)>,
    /// Mount a volume. One that is blank is formatted with ext4.
    #[arg(long, value_name = "VOLUME:DIR", value_parser = parse_volume)]
    volume: Vec<(String, String)>,
    /// Run the command as this user instead of root.
    #[arg(long, requires = "command")]
    user: Option<String>,
    #[command(flatten)]
    checks: Checks,
    #[command(flatten)]
    waiting: Waiting,
    /// The program and its arguments.
    #[arg(last = true, required_unless_present_any = ["vip", "volume"])]
    command: Vec<String>,
}

#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("check").multiple(true).requires("command"))]
struct Checks {
    /// The service is healthy only if this shell command succeeds. It runs as the service's user.
    #[arg(long, value_name = "COMMAND", group = "check", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    check_command: Option<String>,
    /// The service is healthy only if it accepts a TCP connection.
    #[arg(long, value_name = "[HOST:]PORT", group = "check")]
    check_tcp: Option<Endpoint>,
    /// The service is healthy only if this http:// URL returns a status from 200 to 399.
    #[arg(long, value_name = "URL", group = "check")]
    check_http: Option<Url>,
    /// The time between health checks.
    #[arg(long, value_name = "TIME", default_value = "10s", requires = "check", value_parser = input::duration::positive_seconds)]
    check_interval: u64,
    /// The time after which a health check has failed. Defaults to 5s.
    #[arg(long, value_name = "TIME", requires = "check", value_parser = input::duration::positive_seconds)]
    check_timeout: Option<u64>,
    /// The time that the service may take to become healthy after its start.
    #[arg(long, value_name = "TIME", default_value = "60s", requires = "check", value_parser = input::duration::positive_seconds)]
    start_timeout: u64,
}

impl Add {
    pub fn run(&self, console: &mut dyn Console) -> Result<()> {
        let service = self.service()?;
        let mut store = console.store()?;
        service.add(&mut store)?;
        self.waiting.report(console, &mut store, &self.name, Some(State::Running))
    }

    fn service(&self) -> Result<NewService> {
        let mut command = self.command.clone();
        // The nodes do not share this process's working directory.
        if let Some(program) = command.first_mut().filter(|program| program.contains('/')) {
            let path = std::path::absolute(&program)?;
            *program = path.to_str().context("the program's path is not UTF-8; give an absolute one")?.into();
        }
        let checks = new_service::Checks {
            command: self.checks.check_command.clone(),
            tcp: self.checks.check_tcp.clone(),
            http: self.checks.check_http.clone(),
            interval_s: self.checks.check_interval,
            timeout_s: self.checks.check_timeout,
            start_timeout_s: self.checks.start_timeout,
        };
        Ok(NewService {
            name: self.name.clone(),
            addresses: self.vip.clone(),
            volumes: self.volume.clone(),
            command,
            user: self.user.clone(),
            checks,
        })
    }
}
