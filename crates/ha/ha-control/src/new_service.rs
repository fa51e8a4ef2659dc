//! Adds a service: a group of built-in agents for volumes, addresses and a command.

use crate::edits;
use crate::store::Store;
use anyhow::Result;
use ha::builtin::Builtin;
use ha::health::{CHECK_ATTEMPTS, CHECK_PAUSE, CHECK_TIMEOUT};
use ha_policy::model::{
    AttributeSet, Configuration, Group, Millis, Operation, Primitive, Resource, Task, first_value, set_value,
};
use session::{ensure_as, error_as};
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

pub use ha::health::{Endpoint, Url};

pub struct NewService {
    pub name: String,
    /// Each with the length of its prefix.
    pub addresses: Vec<(IpAddr, u8)>,
    /// Each with the directory on which it is mounted.
    pub volumes: Vec<(String, String)>,
    /// The program and its arguments. It may be empty.
    pub command: Vec<String>,
    /// Runs the command as this user instead of root.
    pub user: Option<String>,
    pub checks: Checks,
}

/// The health checks of the command. Without any, the times have no effect.
pub struct Checks {
    pub command: Option<String>,
    pub tcp: Option<Endpoint>,
    pub http: Option<Url>,
    pub interval_s: u64,
    pub timeout_s: Option<u64>,
    pub start_timeout_s: u64,
}

impl Checks {
    fn add_to(&self, process: &mut Primitive) {
        let checks = [
            ("check_command", self.command.clone()),
            ("check_tcp", self.tcp.as_ref().map(Endpoint::to_string)),
            ("check_http", self.http.as_ref().map(Url::to_string)),
        ];
        let checks = Vec::from_iter(checks.into_iter().filter_map(|(name, value)| Some((name, value?))));
        if checks.is_empty() {
            return;
        }
        let timeout_s = self.timeout_s.unwrap_or(CHECK_TIMEOUT.as_secs());
        for (name, value) in &checks {
            set_value(&mut process.parameters, name, value);
        }
        set_value(&mut process.parameters, "check_timeout", &Millis::from_secs(timeout_s).to_string());
        let attempt_s = timeout_s.saturating_mul(checks.len() as u64).saturating_add(2 * CHECK_PAUSE.as_secs());
        for operation in &mut process.operations {
            if operation.task == Task::Start {
                operation.timeout = Some(Millis::from_secs(self.start_timeout_s));
            } else if operation.task == Task::Monitor {
                operation.interval = Millis::from_secs(self.interval_s);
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

pub fn parse_volume(text: &str) -> Result<(String, String), &'static str> {
    let parts = text.split_once(':').map(|(volume, directory)| (volume, directory.trim_end_matches('/')));
    let parts = parts.filter(|(volume, directory)| !volume.is_empty() && directory.starts_with('/'));
    let parts = parts.ok_or("expected a volume and an absolute directory other than /, such as www:/srv/www")?;
    Ok((parts.0.into(), parts.1.into()))
}

impl NewService {
    /// Saves the service. It does not wait for its start.
    pub fn add(&self, store: &mut Store) -> Result<()> {
        let resource = Resource::Group(self.group()?);
        self.volumes.iter().try_for_each(|(volume, _)| store.check_volume(volume))?;
        let volumes = self.volumes.iter().map(|(volume, _)| volume.clone());
        let claims = Vec::from_iter(volumes.chain(self.addresses.iter().map(|(ip, _)| ip.to_string())));
        store.edit(&format!("{} was added", self.name), |draft| {
            self.check_directories(&draft.configuration)?;
            edits::add(&mut draft.configuration, &resource, &claims)
        })
    }

    /// Two services may end up on one node, where one mount would hide the other.
    fn check_directories(&self, configuration: &Configuration) -> Result<()> {
        let others =
            configuration.resources.iter().filter(|other| other.id() != self.name).flat_map(Resource::primitives);
        for other in others.filter(|other| other.agent.kind.starts_with("Filesystem")) {
            let Some(taken) = first_value(&other.parameters, "directory") else { continue };
            for (_, own) in &self.volumes {
                let overlaps = Path::new(own).starts_with(taken) || Path::new(taken).starts_with(own);
                ensure_as!(
                    InvalidInput,
                    !overlaps,
                    "{own} overlaps {taken}, which {} mounts; choose another directory",
                    other.id
                );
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
        for (index, (volume, directory)) in self.volumes.iter().enumerate() {
            let parameters = [("volume", volume.as_str()), ("directory", directory), ("format", "ext4")];
            add("volume", index, Builtin::Filesystem, &parameters, 60);
        }
        for (index, (ip, length)) in self.addresses.iter().enumerate() {
            add("vip", index, Builtin::Address, &[("ip", &ip.to_string()), ("cidr_netmask", &length.to_string())], 20);
        }
        if let Some((program, arguments)) = self.command.split_first() {
            ensure_as!(InvalidInput, !program.is_empty(), "the name of the program is empty");
            ensure_as!(
                InvalidInput,
                program.starts_with('/') || !program.contains('/'),
                "the program `{program}` needs an absolute path, because the nodes have no common working directory"
            );
            let words = [program].into_iter().chain(arguments).map(String::as_str);
            let command = shlex::try_join(words).map_err(|e| error_as!(InvalidInput, "invalid command: {e}"))?;
            let user = self.user.as_deref().map(|user| ("user", user));
            add("process", 0, Builtin::Process, &Vec::from_iter([("command", &*command)].into_iter().chain(user)), 20);
            if let Some(process) = members.last_mut() {
                self.checks.add_to(process);
            }
        }
        let mut values = members.iter().flat_map(|member| &member.parameters).flat_map(|set| &set.attributes);
        ensure_as!(
            InvalidInput,
            values.all(|attribute| !attribute.value.contains(char::is_control)),
            "an argument contains a line break or another control character; put the command into a script"
        );
        let meta = vec![AttributeSet::of(edits::FAILURE_POLICY)];
        Ok(Group { id: self.name.clone(), meta, members, ..Group::default() })
    }
}
