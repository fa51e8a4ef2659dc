//! The built-in agent for a libvirt guest. The guest has an NBD gateway of its own, which ends with the node's lease.

use super::owners::{Owners, Volumes};
use super::process::Processes;
use super::{OnChange, Outcome, duration, lock, misconfigured, required, script, watch_exit};
use crate::Site;
use crate::command::{self, time_until, wait_readable};
use crate::domain::Domain;
use ha::builtin::{Builtin, GUEST_DESTROY_TIME, gateway_socket};
use ha::work::{Call, CallResult};
use ha_policy::model::{ExecutionStatus, Millis, ReturnCode, Task};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::Write;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, Instant};
use wire::volume::attachment::Role;

/// `%n` stands for the target node.
const MIGRATION_URI: &str = "qemu+ssh://%n/system?no_tty=1";
/// The groups that distributions run QEMU with.
const QEMU_GROUPS: [&str; 2] = ["libvirt-qemu", "qemu"];
/// A gateway tries for 20 s to flush its volumes.
const GATEWAY_EXIT_TIME: Duration = Duration::from_secs(25);
/// A guest that is still booting misses the request.
const SHUTDOWN_INTERVAL: Duration = Duration::from_secs(5);
/// The output of `virsh domstate --reason`.
const PAUSED_BY_DISK_ERROR: &str = "paused (I/O error)";
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub struct Machines {
    /// The QEMU process whose exit is awaited, by resource.
    watched: Mutex<BTreeMap<String, Pid>>,
    on_change: OnChange,
}

/// One call.
struct Machine<'a> {
    site: &'a Site,
    call: &'a Call,
    domain: &'a str,
    uuid: &'a str,
    until: Instant,
    /// The process that was last found to be the guest. It is checked first, to save a scan of all processes.
    last_seen: Cell<Option<Pid>>,
}

struct Qemu {
    pid: Pid,
    process: OwnedFd,
    /// False for a guest that was started by other means.
    uses_gateway: bool,
}

impl Machines {
    pub fn new(on_change: OnChange) -> Machines {
        Machines { watched: Mutex::default(), on_change }
    }

    /// A notification announces a live migration to this node.
    pub fn call(&self, site: &Site, gateways: &Processes, owners: &Owners, call: &Call) -> Outcome {
        let machine = Machine::new(site, call)?;
        machine.last_seen.set(lock(&self.watched).get(&call.resource.name).copied());
        let volumes = || Volumes { owners, site, call, names: machine.writable_volumes() };
        let result = match call.task {
            Task::Start => machine.start(gateways, &volumes())?,
            Task::Monitor => machine.monitor(gateways)?,
            Task::Stop => {
                let was_active = machine.qemu().is_some();
                return machine.stop(gateways).inspect(|_| volumes().release(was_active));
            }
            Task::MigrateTo => return machine.migrate(&volumes()),
            Task::MigrateFrom => machine.arrive(gateways, &volumes())?,
            Task::Notify => {
                let warn = |e: &CallResult| tracing::warn!("cannot receive {}: {}", machine.domain, e.describe());
                return machine.start_gateway(gateways).inspect_err(warn);
            }
            _ => return Ok(CallResult::of(ReturnCode::UNIMPLEMENTED)),
        };
        if result.is(ReturnCode::OK)
            && let Some(qemu) = machine.qemu()
        {
            self.watch(&call.resource.name, qemu);
        }
        Ok(result)
    }

    /// Without this thread the monitor still finds a failure, only later.
    fn watch(&self, name: &str, qemu: Qemu) {
        if lock(&self.watched).insert(name.into(), qemu.pid) != Some(qemu.pid) {
            watch_exit("guest", qemu.process, name, &self.on_change);
        }
    }
}

pub fn kill(site: &Site, call: &Call) {
    Machine::new(site, call).iter().for_each(Machine::destroy);
}

impl<'a> Machine<'a> {
    fn new(site: &'a Site, call: &'a Call) -> Result<Machine<'a>, CallResult> {
        let (domain, uuid) = (required(call, "domain")?, required(call, "uuid")?);
        if !uuid.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f' | b'-')) {
            return Err(misconfigured("`uuid` must consist of lower-case hexadecimal digits and dashes"));
        }
        let until = command::deadline(duration(call.timeout));
        Ok(Machine { site, call, domain, uuid, until, last_seen: Cell::new(None) })
    }

    /// A definition that cannot be read starts no guest either.
    fn writable_volumes(&self) -> Vec<String> {
        let domain = self.call.resource.parameter("xml").and_then(|xml| Domain::parse(xml).ok()).unwrap_or_default();
        let socket = gateway_socket(self.uuid);
        domain
            .disks
            .into_iter()
            .filter(|disk| disk.socket == Path::new(&socket))
            .filter_map(|disk| disk.export)
            .collect()
    }

    fn virsh(&self, args: &[&str], limit: Duration) -> Result<String, CallResult> {
        let limit = limit.min(time_until(self.until));
        Ok(script::check(self.site.command("virsh").env("LC_ALL", "C").arg("-q").args(args), limit)?.trim().into())
    }

    /// Leaves half of the remaining time to the caller, because libvirt may hang.
    fn control(&self, action: &str) -> Result<String, CallResult> {
        self.virsh(&[action, "--domain", self.domain], time_until(self.until) / 2)
    }

    /// Finds the guest's process, which outlives a restart of libvirt.
    fn qemu(&self) -> Option<Qemu> {
        let (socket, uuid_option) = (gateway_socket(self.uuid), format!("\0-uuid\0{}\0", self.uuid));
        let inspect = |pid: Pid| {
            let line = fs::read(format!("/proc/{}/cmdline", pid.as_raw_pid())).ok()?;
            let line = String::from_utf8_lossy(&line);
            let is_guest = line.contains(&uuid_option);
            let process = is_guest.then(|| pidfd_open(pid, PidfdFlags::empty()).ok())??;
            Some(Qemu { pid, process, uses_gateway: line.contains(&socket) })
        };
        let pid_of = |entry: fs::DirEntry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?);
        let scan = || fs::read_dir("/proc").ok()?.flatten().filter_map(pid_of).find_map(inspect);
        let qemu = self.last_seen.get().and_then(inspect).or_else(scan);
        self.last_seen.set(qemu.as_ref().map(|qemu| qemu.pid));
        qemu
    }

    /// Returns `None` if the guest is not active.
    fn state(&self) -> Option<String> {
        match self.control("domstate") {
            Ok(state) => (state != "shut off").then_some(state),
            Err(_) => self.qemu().map(|_| "running".into()),
        }
    }

    fn gateway(&self, gateways: &Processes, task: Task) -> Outcome {
        let timeout = Millis(time_until(self.until).max(GATEWAY_EXIT_TIME).as_millis() as u64);
        gateways.call(self.site, Builtin::VirtualMachine, &Call { task, timeout, ..self.call.clone() })
    }

    fn has_lost_its_disks(&self, gateways: &Processes) -> bool {
        self.qemu().is_some_and(|qemu| qemu.uses_gateway)
            && !self.gateway(gateways, Task::Monitor).is_ok_and(|result| result.is(ReturnCode::OK))
    }

    /// A paused guest counts as running: an operator or a full cluster has paused it, and a restart would help neither.
    fn monitor(&self, gateways: &Processes) -> Outcome {
        match self.state().as_deref() {
            // A migration to this node may have been called off.
            None => self
                .gateway(gateways, Task::Stop)
                .map(|_| CallResult::failure(ReturnCode::NOT_RUNNING, "the guest is shut off")),
            Some("crashed") => Err(CallResult::error("the guest has crashed")),
            Some(_) if self.has_lost_its_disks(gateways) => {
                Err(CallResult::error("the gateway for its volumes has exited"))
            }
            Some("paused") if self.call.interval.0 > 0 && self.call.is_managed => {
                self.resume_after_disk_error();
                Ok(CallResult::OK)
            }
            Some(_) => Ok(CallResult::OK),
        }
    }

    /// QEMU repeats the failed requests, and pauses the guest again if they still fail.
    fn resume_after_disk_error(&self) {
        let state = self.virsh(&["domstate", "--reason", "--domain", self.domain], time_until(self.until) / 2);
        if state.is_ok_and(|state| state == PAUSED_BY_DISK_ERROR) {
            match self.control("resume") {
                Ok(_) => tracing::warn!("resumed {}, which a disk error had paused", self.domain),
                Err(e) => tracing::warn!("cannot resume {} after a disk error: {}", self.domain, e.describe()),
            }
        }
    }

    fn start_gateway(&self, gateways: &Processes) -> Outcome {
        if self.call.resource.parameter("volumes").is_none() {
            return Ok(CallResult::OK);
        }
        let socket = gateway_socket(self.uuid);
        let failed =
            |e: std::io::Error| CallResult::error(format!("cannot create `{socket}`: {e}; run the agent as root"));
        let dir = Path::new(&socket).parent().unwrap_or(Path::new("/"));
        DirBuilder::new().recursive(true).mode(0o755).create(dir).map_err(failed)?;
        let mut result = self.gateway(gateways, Task::Start)?;
        while result.is(ReturnCode::OK) && UnixStream::connect(&socket).is_err() {
            if time_until(self.until).is_zero() {
                return Err(CallResult::aborted(ExecutionStatus::Timeout, "the gateway did not start in time"));
            }
            std::thread::sleep(POLL_INTERVAL);
            result = self.gateway(gateways, Task::Monitor)?;
        }
        if !result.is(ReturnCode::OK) {
            return Err(CallResult::error("the gateway for its volumes has exited; the manager's log gives the cause"));
        }
        // Without any of these groups QEMU runs as root, or reports that it cannot connect.
        let configured = std::env::var("SOCKET_GROUP").ok();
        let grant =
            |group: &str| command::check(self.site.command("chgrp").args(["--", group, &socket]), self.until).is_ok();
        let _ = configured.as_deref().into_iter().chain(QEMU_GROUPS).any(grant);
        fs::set_permissions(&socket, Permissions::from_mode(0o660)).map_err(failed)?;
        Ok(CallResult::OK)
    }

    fn start(&self, gateways: &Processes, volumes: &Volumes) -> Outcome {
        let xml = required(self.call, "xml")?;
        if self.state().is_some() {
            return self.monitor(gateways);
        }
        volumes.take(self.until)?;
        self.start_gateway(gateways)?;
        // The definition may contain passwords.
        let path = self.site.dir.join(format!("{}.xml", self.uuid));
        let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&path);
        let written = file.and_then(|mut file| file.write_all(xml.as_bytes()));
        written.map_err(|e| CallResult::error(format!("cannot write `{}`: {e}", path.display())))?;
        let created = self.virsh(&["create", "--file", &path.to_string_lossy()], Duration::MAX);
        let _ = fs::remove_file(path);
        created.map(|_| CallResult::OK)
    }

    fn stop(&self, gateways: &Processes) -> Outcome {
        let left = time_until(self.until);
        let patience = command::deadline(left - GUEST_DESTROY_TIME.min(left / 2));
        while let Some(state) = self.state() {
            let can_shut_down = !["paused", "crashed", "pmsuspended"].contains(&state.as_str());
            let is_patient = can_shut_down && !time_until(patience).is_zero() && !self.has_lost_its_disks(gateways);
            if time_until(self.until).is_zero() {
                return Err(CallResult::aborted(ExecutionStatus::Timeout, "the guest was killed, but has not exited"));
            } else if is_patient {
                let _ = self.control("shutdown");
            } else {
                self.destroy();
            }
            let pause = if is_patient { SHUTDOWN_INTERVAL.min(time_until(patience)) } else { POLL_INTERVAL };
            match self.qemu() {
                Some(qemu) => _ = wait_readable(qemu.process, pause),
                None => std::thread::sleep(pause.min(10 * POLL_INTERVAL)),
            }
        }
        self.gateway(gateways, Task::Stop)
    }

    /// libvirt would first ask QEMU to exit, and wait for it.
    fn destroy(&self) {
        match self.qemu() {
            Some(qemu) => _ = pidfd_send_signal(qemu.process, Signal::KILL),
            None => _ = self.control("destroy"),
        }
    }

    fn migrate(&self, volumes: &Volumes) -> Outcome {
        let target =
            self.call.resource.meta.get("migrate_target").ok_or_else(|| misconfigured("there is no target"))?;
        if self.site.is_simulated {
            return Err(CallResult::error("the nodes share one libvirt, so the guest is restarted instead"));
        }
        let uri = self.call.resource.parameter("migration_uri").unwrap_or(MIGRATION_URI).replace("%n", target);
        // A guest whose memory changes too fast is then paused, so that the migration ends in time.
        let pause_after = (time_until(self.until).as_secs() / 2).max(1).to_string();
        let args = ["migrate", "--live", "--timeout", &pause_after, "--domain", self.domain, "--desturi", &uri];
        let result = volumes.begin_migration(target, self.until).and_then(|()| self.virsh(&args, Duration::MAX));
        let Err(failure) = result else { return Ok(CallResult::OK) };
        // A guest that is paused here may be running there. The stops that follow a failure then end the migration.
        let has_stayed = self.control("domstate").is_ok_and(|state| state == "running");
        if has_stayed {
            volumes.keep(Role::Owner);
        }
        Err(CallResult { has_stayed, ..failure })
    }

    /// Follows a migration that the source has reported as complete.
    fn arrive(&self, gateways: &Processes, volumes: &Volumes) -> Outcome {
        let result = self.monitor(gateways)?;
        if result.is(ReturnCode::OK) {
            volumes.keep(Role::Target);
        }
        Ok(result)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ha::work::Resource;
    use ha_policy::model::Agent;
    use session::cluster::ClusterSpec;
    use std::sync::Arc;

    /// Monitors a guest for which `virsh` reports this reason for a pause. Returns whether it was resumed.
    fn is_resumed(reason: &str, interval: Millis, is_managed: bool) -> bool {
        let dir = std::env::temp_dir().join(format!("pstorage-paused-guest-{}", std::process::id()));
        fs::create_dir_all(dir.join("bin")).unwrap();
        let virsh = format!(
            "#!/bin/sh\ncase $* in *--reason*) echo 'paused ({reason})';; *domstate*) echo paused;; \
             *resume*) : >'{}/resumed';; esac\n",
            dir.display()
        );
        // Another thread's fork could inherit a descriptor of this process, and keep the script busy.
        let mut write = std::process::Command::new("sh");
        write.args(["-c", r#"printf %s "$0" >bin/virsh; chmod +x bin/virsh"#, &virsh]).current_dir(&dir);
        assert!(write.status().unwrap().success());
        let site = Site {
            at: ClusterSpec { name: None, bootstrap: vec![], methods: vec![], node: None, default_name: || Ok("c") },
            cluster: "c".into(),
            node: "n".into(),
            map_dir: dir.clone(),
            is_simulated: false,
            parse: |_, _| Err(String::new()),
            dir: dir.clone(),
        };
        let resource = Resource {
            name: "vm".into(),
            service: "vm".into(),
            position: 0,
            agent: Agent::ocf("pstorage", "VirtualMachine"),
            parameters: [("domain".into(), "vm".into()), ("uuid".into(), "0-0".into())].into(),
            meta: BTreeMap::new(),
            stop_timeout: Millis::from_secs(120),
            stop_on_fail: None,
        };
        let call = Call { interval, is_managed, ..Call::once(Task::Monitor, resource) };
        let result = Machine::new(&site, &call).unwrap().monitor(&Processes::new(Arc::new(|_: &str| ())));
        assert_eq!(result, Ok(CallResult::OK));
        let is_resumed = dir.join("resumed").exists();
        fs::remove_dir_all(dir).unwrap();
        is_resumed
    }

    #[test]
    fn only_a_managed_guest_that_a_disk_error_has_paused_is_resumed() {
        let interval = Millis::from_secs(10);
        assert!(is_resumed("I/O error", interval, true));
        assert!(!is_resumed("user", interval, true) && !is_resumed("migrating", interval, true));
        assert!(!is_resumed("I/O error", interval, false) && !is_resumed("I/O error", Millis::ZERO, true));
    }
}
