//! Manages the hosts and disks of a joined cluster through the REST API of its first host, and checks with the commands.

use crate::fixture::{Fixture, program};
use crate::hosts::{print_diagnosis, token_in};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::time::Instant;
use testkit::hosts::{Operator, SpareDisk};
use testkit::http::{Client, OPERATION_CHECK_TIMEOUT, Response};
use testkit::prerequisite::{has_device, has_root};

struct Site {
    o: Operator,
    api: Client,
}

impl Site {
    /// Sends `METHOD PATH [BODY]`.
    fn send(&mut self, line: &str) -> Result<Response> {
        let mut parts = line.splitn(3, ' ');
        let [method, path, body] = std::array::from_fn(|_| parts.next().unwrap_or_default());
        let send = || self.api.send(method, &format!("/api/v2/{path}"), body);
        self.o.hosts.host(1).namespaces()?.run_in_network(send)
    }

    fn call(&mut self, line: &str, status: u16) -> Result<Value> {
        let response = self.send(line)?;
        ensure!(response.status == status, "{line}: {} {}", response.status, response.body);
        Ok(response.json())
    }

    fn expect(&mut self, line: &str, status: u16, text: &str) -> Result<Value> {
        let body = self.call(line, status)?;
        ensure!(body.to_string().contains(text), "{line}: no `{text}` in {body}");
        Ok(body)
    }

    /// Checks that a background operation is refused. If its checks are slow, the operation has the refusal instead of the response.
    fn expect_refusal(&mut self, line: &str, status: u16, text: &str) -> Result<()> {
        let started = Instant::now();
        let response = self.send(line)?;
        let mut body = response.json();
        if response.status == 202 && started.elapsed() >= OPERATION_CHECK_TIMEOUT {
            body = self.call(&format!("GET operations/{}?wait=60", body["id"].as_str().context("no id")?), 200)?;
        } else {
            ensure!(response.status == status, "{line}: {} {body}", response.status);
        }
        ensure!(body["error"].to_string().contains(text), "{line}: no `{text}` in {body}");
        Ok(())
    }

    /// Returns the path of the operation.
    fn start(&mut self, line: &str) -> Result<String> {
        Ok(format!("operations/{}", self.call(line, 202)?["id"].as_str().context("no id")?))
    }

    fn wait(&mut self, operation: &str, state: &str) -> Result<()> {
        let line = format!("GET {operation}?wait=60");
        self.call(&line, 200)?;
        self.expect(&line, 200, &format!(r#""state":"{state}""#)).map(drop)
    }

    fn complete(&mut self, line: &str) -> Result<()> {
        self.start(line).and_then(|operation| self.wait(&operation, "succeeded"))
    }

    fn device(&mut self, disk: &SpareDisk) -> Result<Option<Value>> {
        let all = self.call("GET hosts/host4/devices", 200)?;
        Ok(all["devices"].as_array().context("no devices")?.iter().find(|device| device["path"] == *disk.path).cloned())
    }

    /// Returns the body that confirms the disk.
    fn check(&mut self, route: &str, disk: &SpareDisk) -> Result<Value> {
        let line = format!("POST {route}/check {}", json!({ "path": disk.path }));
        Ok(json!({ "path": disk.path, "disk": self.expect(&line, 200, r#""needs_formatting":true"#)?["disk"] }))
    }

    fn disk_of(&mut self, host: &str) -> Result<Value> {
        self.o.json(1, &format!(r#"pstorage disk list --json | jq '.disks[] | select(.host == "{host}") | .id'"#))
    }
}

#[test]
fn disks_are_added_and_hosts_are_removed_from_another_host() -> Result<()> {
    if !has_root() || !has_device("/dev/loop-control") {
        return Ok(());
    }
    let files = Fixture::new("hosts-api");
    let mut o = Operator::with_system_directories(program(), &files.path(""), 5)?;
    let join = format!("pstorage join {}", token_in(&o.run_ok(1, "pstorage init mycl --disk /srv/a")?)?);
    (2..=3).try_for_each(|host| o.run_ok(host, &format!("{join} --disk /srv/a")).map(drop))?;
    o.run_ok(4, &join)?;
    o.retry(1, "pstorage get-attr -p / | grep replicas=3:2")?;
    o.run_ok(1, "head -c 4M /dev/urandom >data; pstorage fs put data /file")?;
    let api = Client::new(([127, 0, 0, 1], 2520).into()).with_token(&o.run_ok(1, "pstorage web token create admin")?);
    let mut site = Site { o, api };
    let mut run = || {
        check_guards(&mut site)?;
        move_resources(&mut site)?;
        add_and_replace_disk(&mut site)?;
        remove_running_host(&mut site)?;
        site.o.run_ok(5, &format!("{join} --disk /srv/a"))?;
        remove_dead_disk_and_host(&mut site)?;
        site.o.run_ok(1, "pstorage fs cat /file | cmp - data").map(drop)
    };
    run().inspect_err(|_| print_diagnosis(&mut site.o))
}

fn check_guards(s: &mut Site) -> Result<()> {
    let (all, listed) = (s.call("GET hosts", 200)?, s.o.json(1, "pstorage host list --json")?);
    for index in 0..5 {
        let (host, listed) = (&all["items"][index], &listed["hosts"][index]);
        ensure!(host["name"] == listed["name"] && host["disks"] == listed["chunk_servers"], "{host} is not {listed}");
        ensure!((host["removable"] == true) == (1..4).contains(&index) && host["outdated"] != true, "{host}");
    }
    s.expect("GET hosts/host1/removal", 200, "mycl.password on the host is lost")?;
    s.expect_refusal("DELETE hosts/host1", 422, "it is this host")?;
    s.expect("GET hosts/host2/removal", 200, r#""possible":false"#)?;
    s.expect_refusal("DELETE hosts/host2", 507, "only 2 running chunk servers would remain")?;
    let disk = s.disk_of("host2")?;
    s.expect_refusal(&format!("DELETE disks/{disk}"), 507, "only 2 running chunk servers would remain")
}

fn move_resources(s: &mut Site) -> Result<()> {
    s.o.run_ok(1, "pstorage ha add db -- sleep 100000; pstorage ha move db host1 || :")?;
    s.expect(r#"POST ha/resources/db/move {"node": "host2"}"#, 200, "host2")?;
    s.o.run_ok(1, "pstorage ha status | grep 'db.*host2'")?;
    s.call("PUT ha/nodes/host2/standby", 200)?;
    s.o.retry(1, "pstorage ha status | grep 'db.*host[134]'; pstorage ha status | grep standby")?;
    s.call("DELETE ha/nodes/host2/standby", 200)?;
    s.o.retry(1, "! pstorage ha status | grep standby")?;
    s.call("POST ha/resources/none/move", 404)?;
    s.call("PUT ha/nodes/none/standby", 404)?;
    s.o.run_ok(1, "pstorage ha remove db").map(drop)
}

/// The host has joined without a disk.
fn add_and_replace_disk(s: &mut Site) -> Result<()> {
    let [first, second] = SpareDisk::only_pair(&mut s.o, 4)?;
    let (path, confirmed) = (&first.path, s.check("hosts/host4/disks", &first)?);
    ensure!(s.device(&first)?.is_some_and(|device| device["usable"] == true && device["size"] == 2u64 << 30));
    s.o.run_ok(4, &format!("pstorage disk devices | grep '{path} .*yes'; mkswap {path}"))?;
    s.o.run_ok(2, &format!("pstorage disk devices --host host4 | grep '{path} .*no: it is not empty (swap)'"))?;
    let other = json!({ "path": second.path, "disk": confirmed["disk"] });
    s.expect_refusal(&format!("POST hosts/host4/disks {other}"), 422, "not the one that was confirmed")?;
    s.expect_refusal(&format!("POST hosts/host4/disks {confirmed}"), 422, "not empty (swap)")?;
    s.expect(r#"POST hosts/host4/disks/check {"path": "/srv/new"}"#, 422, "neither a block device")?;
    s.o.run_ok(4, &format!("wipefs {path} | grep swap; wipefs --all {path}"))?;
    // The second request must not format the disk again.
    (0..2).try_for_each(|_| s.complete(&format!("POST hosts/host4/disks {confirmed}")))?;
    ensure!(s.device(&first)?.is_none(), "a disk of the cluster is listed as unused");

    let old = s.disk_of("host4")?;
    let confirmed = s.check(&format!("disks/{old}"), &second)?;
    let new = &s.call(&format!("POST disks/{old}/replace {confirmed}"), 200)?["id"];
    // The mount disappears while the device is still busy. The monitor then rewrites disks.json, and unregisters the server last.
    s.o.retry(4, &format!("jq -e 'all(.services[]; .id != {old})' /etc/pstorage/services.json"))?;
    s.o.run_ok(4, &format!("! findmnt {path}"))?;
    ensure!(s.disk_of("host4")? == *new);

    // The host has an encrypted disk whose key is missing.
    let add_locked = r#"cd /etc/pstorage; cp disks.json plain.json
        jq '.disks += [.disks[0] | .repository = "/srv/locked/cs" | .uuid = "0" | .luks = {key: "lost"}]' plain.json >new.json
        mv new.json disks.json"#;
    s.o.run_ok(4, &format!("wipefs --all {path}; {add_locked}"))?;
    s.expect(&format!("POST hosts/host4/disks/check {}", json!({ "path": path })), 422, "crypt")?;
    s.o.run_ok(4, "cd /etc/pstorage; mv plain.json disks.json").map(drop)
}

fn remove_running_host(s: &mut Site) -> Result<()> {
    let disk = s.disk_of("host2")?;
    // This keeps a removal from finishing.
    s.call("PUT jobs/release/pause", 200)?;
    s.o.run_ok(1, "pstorage fs mkdir /wide; pstorage set-attr -p /wide replicas=4:2; pstorage fs put data /wide/file")?;
    for line in [format!("DELETE disks/{disk}"), "DELETE hosts/host2".into()] {
        let operation = s.start(&line)?;
        ensure!(s.start(&line)? == operation, "a repeated request has started another operation");
        s.o.retry(1, "pstorage disk list | grep 'host2.*releasing'")?;
        s.call(&format!("POST {operation}/cancel"), 200)?;
        s.wait(&operation, "cancelled")?;
        s.o.run_ok(1, "! { pstorage disk list; pstorage host list; } | grep 'releasing\\|removing'")?;
    }
    s.expect("DELETE hosts/host2/removal", 422, "is not being removed")?;
    s.call(&format!("PUT disks/{disk}/drain"), 200)?;
    s.expect(&format!("DELETE disks/{disk}/drain"), 200, "Removal cancelled")?;
    s.o.run_ok(1, "pstorage fs rm /wide/file")?;
    s.call("DELETE jobs/release/pause", 200)?;

    s.expect("GET hosts/host2/removal", 200, r#""possible":true"#)?;
    s.complete("DELETE hosts/host2")?;
    s.o.retry(2, "test ! -e /etc/pstorage/host.json").map(drop)
}

fn remove_dead_disk_and_host(s: &mut Site) -> Result<()> {
    // The disk is removed before the host's monitor has published it.
    let signal_monitor = |signal| format!("pkill -{signal} --full 'dis[k] monitor'");
    s.o.retry(5, &signal_monitor("STOP"))?;
    s.o.run_ok(5, "pstorage disk add /srv/b")?;
    let disk = s.o.json(5, "pstorage service csd stop /srv/b >&2; jq .id /srv/b/cs.json")?;
    s.complete(&format!("DELETE disks/{disk}"))?;
    s.o.run_ok(5, &signal_monitor("CONT"))?;
    s.o.retry(5, "! pstorage service list | grep /srv/b")?;

    s.o.hosts.power_cut(3)?;
    let is_offline = r#"any(.hosts[]; .name == "host3" and .state == "offline")"#;
    s.o.retry(1, &format!("curl -sf --noproxy '*' localhost:2520/api/v1/hosts | jq -e '{is_offline}'"))?;
    s.expect("GET hosts/host3/devices", 409, "does not respond")?;
    s.complete("DELETE hosts/host3")?;
    let hosts = s.o.json(1, "pstorage host list --json | jq '[.hosts[] | [.name, (.chunk_servers | length)]]'")?;
    ensure!(hosts == json!([["host1", 1], ["host4", 1], ["host5", 1]]), "{hosts}");
    Ok(())
}
