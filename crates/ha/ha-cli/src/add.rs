//! `pstorage ha add`: makes a group of built-in agents from a command line.

use crate::manage::Waiting;
use crate::{Console, edits};
use anyhow::{Context, Result, ensure};
use ha::builtin::Builtin;
use ha::health::{CHECK_ATTEMPTS, CHECK_PAUSE, CHECK_TIMEOUT, Endpoint, Url};
use ha::status::State;
use ha_policy::model::{
    AttributeSet, Configuration, Group, Millis, Operation, Primitive, Resource, Task, first_value, set_value,
};
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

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

impl Checks {
    fn add_to(&self, process: &mut Primitive) {
        let checks = [
            ("check_command", self.check_command.clone()),
            ("check_tcp", self.check_tcp.as_ref().map(Endpoint::to_string)),
            ("check_http", self.check_http.as_ref().map(Url::to_string)),
        ];
        let checks = Vec::from_iter(checks.into_iter().filter_map(|(name, value)| Some((name, value?))));
        if checks.is_empty() {
            return;
        }
        let timeout_s = self.check_timeout.unwrap_or(CHECK_TIMEOUT.as_secs());
        checks.iter().for_each(|(name, value)| set_value(&mut process.parameters, name, value));
        set_value(&mut process.parameters, "check_timeout", &Millis::from_secs(timeout_s).to_string());
        let attempt_s = timeout_s.saturating_mul(checks.len() as u64).saturating_add(2 * CHECK_PAUSE.as_secs());
        for operation in &mut process.operations {
            if operation.task == Task::Start {
                operation.timeout = Some(Millis::from_secs(self.start_timeout));
            } else if operation.task == Task::Monitor {
                operation.interval = Millis::from_secs(self.check_interval);
                operation.timeout = Some(Millis::from_secs(attempt_s.saturating_mul(CHECK_ATTEMPTS.into())));
            }
        }
    }
}

pub fn parse_name(text: &str) -> Result<String, &'static str> {
    let is_valid = text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text.len() <= 63
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    is_valid.then(|| text.into()).ok_or("expected up to 63 letters, digits, `-`, `_` and `.`, starting with a letter")
}

pub fn parse_address(text: &str) -> Result<(IpAddr, u8), &'static str> {
    let parsed = text.split_once('/').and_then(|(ip, len)| Some((ip.parse::<IpAddr>().ok()?, len.parse().ok()?)));
    let is_valid = |(ip, len): &(IpAddr, u8)| {
        let is_reserved = |ip: &Ipv4Addr| *len < 31 && [0, u32::MAX << len].contains(&(ip.to_bits() << len));
        !matches!(ip, IpAddr::V4(ip) if is_reserved(ip))
            && (1..=if ip.is_ipv4() { 32 } else { 128 }).contains(len)
            && !ip.is_unspecified()
            && !ip.is_multicast()
    };
    parsed.filter(is_valid).ok_or("expected a host address with the length of its prefix, such as 10.0.0.50/24")
}

fn parse_volume(text: &str) -> Result<(String, String), &'static str> {
    let parts = text.split_once(':').map(|(volume, directory)| (volume, directory.trim_end_matches('/')));
    let parts = parts.filter(|(volume, directory)| !volume.is_empty() && directory.starts_with('/'));
    let parts = parts.ok_or("expected a volume and an absolute directory other than /, such as www:/srv/www")?;
    Ok((parts.0.into(), parts.1.into()))
}

impl Add {
    pub fn run(&self, console: &mut dyn Console) -> Result<()> {
        let (name, group) = (&self.name, self.group()?);
        let mut store = console.store()?;
        self.volume.iter().try_for_each(|(volume, _)| store.check_volume(volume))?;
        let volumes = self.volume.iter().map(|(volume, _)| volume.clone());
        let claims = Vec::from_iter(volumes.chain(self.vip.iter().map(|(ip, _)| ip.to_string())));
        let resource = Resource::Group(group);
        store.edit(&format!("{name} was added"), |draft| {
            self.check_directories(&draft.configuration)?;
            edits::add(&mut draft.configuration, &resource, &claims)
        })?;
        self.waiting.report(console, &mut store, name, Some(State::Running))
    }

    /// Two services may end up on one node, where one mount would hide the other.
    fn check_directories(&self, configuration: &Configuration) -> Result<()> {
        let others =
            configuration.resources.iter().filter(|other| other.id() != self.name).flat_map(Resource::primitives);
        for other in others.filter(|other| other.agent.kind.starts_with("Filesystem")) {
            let Some(taken) = first_value(&other.parameters, "directory") else { continue };
            for (_, own) in &self.volume {
                let overlaps = Path::new(own).starts_with(taken) || Path::new(taken).starts_with(own);
                ensure!(!overlaps, "{own} overlaps {taken}, which {} mounts; choose another directory", other.id);
            }
        }
        Ok(())
    }

    fn group(&self) -> Result<Group> {
        let mut members: Vec<Primitive> = Vec::new();
        let mut add = |suffix: &str, index: usize, agent: Builtin, parameters: &[(&str, &str)], timeout_s: u64| {
            let number = if index == 0 { String::new() } else { (index + 1).to_string() };
            let mut primitive = Primitive::new(format!("{}-{suffix}{number}", self.name), agent.agent());
            primitive.parameters.push(AttributeSet::of(parameters.iter().copied()));
            primitive.operations =
                Vec::from([(Task::Start, 0), (Task::Stop, 0), (Task::Monitor, 10)].map(|(task, s)| Operation {
                    timeout: Some(Millis::from_secs(timeout_s)),
                    ..Operation::new("", task, Millis::from_secs(s))
                }));
            members.push(primitive);
        };
        for (index, (volume, directory)) in self.volume.iter().enumerate() {
            let parameters = [("volume", volume.as_str()), ("directory", directory), ("format", "ext4")];
            add("volume", index, Builtin::Filesystem, &parameters, 60);
        }
        for (index, (ip, length)) in self.vip.iter().enumerate() {
            add("vip", index, Builtin::Address, &[("ip", &ip.to_string()), ("cidr_netmask", &length.to_string())], 20);
        }
        if let Some((program, arguments)) = self.command.split_first() {
            // The nodes do not share this process's working directory.
            let program = if program.contains('/') { std::path::absolute(program)? } else { Path::new(program).into() };
            let program = program.to_str().context("the program's path is not UTF-8; give an absolute one")?;
            let command = shlex::try_join([program].into_iter().chain(arguments.iter().map(String::as_str)))?;
            let user = self.user.as_deref().map(|user| ("user", user));
            add("process", 0, Builtin::Process, &Vec::from_iter([("command", &*command)].into_iter().chain(user)), 20);
            members.last_mut().into_iter().for_each(|process| self.checks.add_to(process));
        }
        let mut values = members.iter().flat_map(|member| &member.parameters).flat_map(|set| &set.attributes);
        ensure!(
            values.all(|attribute| !attribute.value.contains(char::is_control)),
            "an argument contains a line break or another control character; put the command into a script"
        );
        let meta = vec![AttributeSet::of(edits::FAILURE_POLICY)];
        Ok(Group { id: self.name.clone(), meta, members, ..Group::default() })
    }
}
