//! A cluster on loopback addresses whose servers are created, started and stopped one by one, as an operator does. Each
//! process runs the binary that was selected when it started.

use crate::loopback::{AddressBlock, free_block};
use crate::process::{Process, wait_until};
use crate::product::{self, CommandOutput};
use anyhow::{Context, Result, bail, ensure};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use types::{ClusterId, Incarnation, NodeId};
use wire::hello::Hello;
use wire::{FromMds, Msg, ToMds};

/// The cluster's name.
pub const NAME: &str = "manual";
/// Guards against hangs.
pub const TIMEOUT: Duration = Duration::from_secs(120);

/// The cluster. Its servers are named after their directories: `mds1`, `mds2`, … and `cs1`, `cs2`, ….
pub struct ManualCluster {
    dir: PathBuf,
    program: PathBuf,
    block: AddressBlock,
    running: BTreeMap<String, Process>,
    mounts: Vec<PathBuf>,
    keeps_files: bool,
}

impl ManualCluster {
    /// Prepares an empty cluster in the new directory `dir`, which is removed when the cluster is dropped, unless
    /// `PSTORAGE_KEEP` is set.
    pub fn new(dir: &Path, program: &Path) -> Result<ManualCluster> {
        let (block, config) = (free_block(&[2510, 2511])?, dir.join("etc/clusters").join(NAME));
        fs::create_dir_all(&config)?;
        fs::write(config.join("bs.list"), block.addresses().map(|address| format!("{address}:2510\n")).concat())?;
        let (dir, program, keeps_files) = (dir.into(), program.into(), std::env::var_os("PSTORAGE_KEEP").is_some());
        Ok(ManualCluster { dir, program, block, running: BTreeMap::new(), mounts: vec![], keeps_files })
    }
    /// Leaves the directory in place when the cluster is dropped.
    pub fn keep_files(&mut self) {
        self.keeps_files = true;
    }
    /// Returns the selected binary.
    pub fn program(&self) -> &Path {
        &self.program
    }
    /// Selects the binary for later commands and processes.
    pub fn use_program(&mut self, program: &Path) {
        self.program = program.into();
    }
    /// Returns the path of `name` in the cluster's directory, in which all commands run.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }
    /// Returns the address of metadata server number `n`, counted from 1.
    pub fn address(&self, n: usize) -> Ipv4Addr {
        self.block.addresses()[n - 1]
    }
    /// Builds a command from space-separated arguments.
    pub fn command(&self, args: &str) -> Command {
        let mut command = Command::new(&self.program);
        command.args(["-c", NAME]).args(args.split(' ')).current_dir(&self.dir).stdin(Stdio::null());
        command.env("PSTORAGE_CONFIG", self.path("etc")).env("PSTORAGE_FIND_BY", "list");
        command
    }
    /// Builds a shell command that runs in the cluster's directory, with `pstorage` as a function.
    pub fn shell(&self, script: &str) -> Command {
        let mut shell = Command::new("sh");
        let script = format!("pstorage() {{ \"$0\" -c {NAME} \"$@\"; }}; {script}");
        shell.args(["-ec", &script]).arg(&self.program).current_dir(&self.dir);
        shell.envs(self.command("").get_envs().filter_map(|(name, value)| Some((name, value?))));
        shell
    }
    /// Runs a script that must succeed, and returns its standard output.
    pub fn sh(&self, script: &str) -> Result<String> {
        let CommandOutput { status, stdout, stderr, .. } =
            product::run(self.shell(script), script, &self.dir, TIMEOUT)?;
        ensure!(status.success(), "`{script}` failed with {status}: {stdout}{stderr}");
        Ok(stdout)
    }
    /// Runs a command, whatever its exit status.
    pub fn run(&self, args: &str) -> Result<CommandOutput> {
        product::run(self.command(args), "pstorage", &self.dir, TIMEOUT)
    }
    /// Runs a command that must succeed, and returns its standard output.
    pub fn ok(&self, args: &str) -> Result<String> {
        let output = self.run(args)?;
        ensure!(output.status.success(), "`{args}` failed with {}: {}{}", output.status, output.stdout, output.stderr);
        Ok(output.stdout)
    }
    /// Runs a command that must fail with a message that contains `text`.
    pub fn refused(&self, args: &str, text: &str) -> Result<()> {
        let CommandOutput { status, stderr, .. } = self.run(args)?;
        ensure!(
            status.code() == Some(1) && stderr.contains(text),
            "`{args}` must fail with `{text}`: {status}: {stderr}"
        );
        Ok(())
    }
    /// Runs a command with `--json`, whatever its exit status.
    pub fn json(&self, args: &str) -> Result<Value> {
        let output = self.run(&format!("{args} --json"))?;
        crate::product::parse_json(&output.stdout)
            .with_context(|| format!("`{args}`: {}{}", output.stdout, output.stderr))
    }
    /// Waits until `status --json` satisfies `wanted`, and returns it.
    pub fn wait_status(&self, what: &str, wanted: impl Fn(&Value) -> bool) -> Result<Value> {
        let mut status = Value::Null;
        let waited = wait_until(what, TIMEOUT, || {
            status = self.json("status").unwrap_or_default();
            wanted(&status)
        });
        waited.with_context(|| format!("{} {} {}", status["safe"], status["warnings"], status["metadata"]))?;
        Ok(status)
    }
    /// Waits until the cluster is healthy and has this many voters and running chunk servers.
    pub fn wait_healthy(&self, voters: usize, chunk_servers: usize) -> Result<Value> {
        let count = |s: &Value, list: &str, key: &str| {
            s["report"][list].as_array().map(|all| all.iter().filter(|x| x[key] == true).count())
        };
        let counts = |s: &Value| (count(s, "mds", "voter"), count(s, "cs", "alive"));
        self.wait_status("a healthy cluster", |s| {
            s["healthy"] == true && counts(s) == (Some(voters), Some(chunk_servers))
        })
    }

    /// Creates and starts metadata server number `n`, with further arguments for `make-mds`.
    pub fn add_mds(&mut self, n: usize, args: &str) -> Result<()> {
        self.ok(format!("make-mds -a {} -r mds{n} {args}", self.address(n)).trim())?;
        self.start(&format!("mds{n}"))
    }
    /// Creates and starts a small chunk server on a host of its own.
    pub fn add_cs(&mut self, n: usize) -> Result<()> {
        self.add_cs_with(n, "")
    }
    /// Like [`Self::add_cs`], with further arguments for `make-cs`.
    pub fn add_cs_with(&mut self, n: usize, arguments: &str) -> Result<()> {
        let sizes = "--journal 72 --segment 16 --ring 4 --cache 4";
        self.ok(format!("make-cs -a {} -r cs{n} --host h{n} {sizes} {arguments}", self.address(1)).trim_end())?;
        self.start(&format!("cs{n}"))
    }
    /// Puts a file system of `mib` MiB under the chunk server `name`, which must not exist yet.
    pub fn limit_disk(&mut self, name: &str, mib: u64) -> Result<()> {
        let point = self.path(name);
        fs::create_dir(&point)?;
        mount(Some("tmpfs"), &point, Some("tmpfs"), MsFlags::empty(), Some(format!("size={mib}m").as_str()))?;
        self.mounts.push(point);
        Ok(())
    }
    /// Creates a cluster with this many servers, and waits until it is healthy.
    pub fn create(&mut self, metadata_servers: usize, chunk_servers: usize, replicas: &str) -> Result<()> {
        self.add_mds(1, &format!("-I --replicas {replicas}"))?;
        (2..=metadata_servers).try_for_each(|n| self.add_mds(n, ""))?;
        (1..=chunk_servers).try_for_each(|n| self.add_cs(n))?;
        self.wait_healthy(metadata_servers, chunk_servers).map(drop)
    }
    /// Starts a server without waiting for it.
    pub fn spawn(&mut self, name: &str) -> Result<&mut Process> {
        let daemon = if name.starts_with("mds") { "mdsd" } else { "csd" };
        self.spawn_command(name, self.command(&format!("{daemon} -r {name}")))
    }
    /// Starts any command under `name`, with a fresh log.
    pub fn spawn_command(&mut self, name: &str, command: Command) -> Result<&mut Process> {
        let log = self.path(&format!("{name}.log"));
        let _ = fs::rename(&log, log.with_extension("old"));
        Ok(self.running.entry(name.into()).insert_entry(Process::start(name, command, &log)?).into_mut())
    }
    /// Starts a server and waits until it listens.
    pub fn start(&mut self, name: &str) -> Result<()> {
        // Releases word their first line differently.
        Ok(self.spawn(name)?.wait_for(" listen", 0, TIMEOUT)?)
    }
    /// Starts a gateway under `name`, and waits until it is ready.
    pub fn start_gateway(&mut self, name: &str, args: &str) -> Result<()> {
        Ok(self.spawn_command(name, self.command(args))?.wait_for("Serving", 0, TIMEOUT)?)
    }
    /// Returns a running process.
    pub fn process(&mut self, name: &str) -> Result<&mut Process> {
        self.running.get_mut(name).with_context(|| format!("{name} is not running"))
    }
    /// Stops a process with SIGTERM. It must exit cleanly.
    pub fn stop(&mut self, name: &str) -> Result<()> {
        let mut process = self.running.remove(name).with_context(|| format!("{name} is not running"))?;
        let status = process.terminate(TIMEOUT)?;
        ensure!(status.success(), "{name} exited with {status}: {}", process.output()?);
        Ok(())
    }
    /// Kills the space-separated processes.
    pub fn kill(&mut self, names: &str) -> Result<()> {
        names.split(' ').try_for_each(|name| self.process(name)?.kill9().map(drop).context("failed to kill"))
    }
    /// Kills all processes, and makes the chunk servers take that for a power loss. Their files keep even unflushed data.
    pub fn cut_power(&mut self) {
        // The processes end one after another, and a leader that outlived a chunk server would drop it from its chunks.
        self.running.retain(|name, _| !name.starts_with("mds"));
        self.running.clear();
        self.remove_rings();
    }
    /// Removes the chunk servers' shared memory.
    fn remove_rings(&self) {
        let descriptions =
            fs::read_dir(&self.dir).into_iter().flatten().flatten().map(|entry| entry.path().join("cs.json"));
        let descriptions = descriptions.filter_map(|path| serde_json::from_slice::<Value>(&fs::read(path).ok()?).ok());
        for id in descriptions.filter_map(|description| description["cluster_id"].as_str().map(String::from)) {
            let rings = fs::read_dir(host::shm::SHM_DIR).into_iter().flatten().flatten();
            rings
                .filter(|ring| ring.file_name().to_string_lossy().starts_with(&id))
                .for_each(|ring| _ = fs::remove_file(ring.path()));
        }
    }
    /// Mounts the cluster on the new directory `name`.
    pub fn mount(&mut self, name: &str) -> Result<PathBuf> {
        self.mount_with(name, "")
    }
    /// Like [`Self::mount`], with further arguments.
    pub fn mount_with(&mut self, name: &str, args: &str) -> Result<PathBuf> {
        let point = self.path(name);
        fs::create_dir(&point)?;
        self.mounts.push(point.clone());
        let command = self.command(format!("mount -f {name} {args}").trim_end());
        self.spawn_command(name, command)?.wait_for("mounted", 0, TIMEOUT)?;
        Ok(point)
    }
    /// Returns the id of a server.
    pub fn id(&self, name: &str) -> Result<u64> {
        let file = if name.starts_with("mds") { "mds.json" } else { "cs.json" };
        let description: Value = serde_json::from_slice(&fs::read(self.path(name).join(file))?)?;
        description["id"].as_u64().context("the description has no id")
    }

    /// Returns the last log index that metadata server number `n` has applied.
    pub fn applied_by(&self, n: usize) -> Result<u64> {
        let me = Incarnation(host::random::nonzero_u64()?);
        let mut connection = net::BlockingConnection::open((self.address(n), 2511).into(), TIMEOUT, None)?;
        connection.send(&Msg::Hello(Box::new(Hello::new(ClusterId::NONE, NAME, NodeId::Client(me), me))))?;
        connection.send(&Msg::ToMds(ToMds::Status { id: 1 }))?;
        loop {
            if let Msg::FromMds(FromMds::Status { report, .. }) = connection.receive()? {
                return Ok(report.applied);
            }
        }
    }

    /// Uploads `data` as the file `path`.
    pub fn put(&self, path: &str, data: &[u8]) -> Result<()> {
        fs::write(self.path("upload"), data)?;
        self.ok(&format!("fs put -q upload {path}")).map(drop)
    }
    /// Checks that the file `path` contains `data`.
    pub fn verify(&self, path: &str, data: &[u8]) -> Result<()> {
        let _ = fs::remove_file(self.path("download"));
        self.ok(&format!("fs get -q {path} download"))?;
        if fs::read(self.path("download"))? != data {
            bail!("`{path}` has the wrong content");
        }
        Ok(())
    }
}

impl Drop for ManualCluster {
    fn drop(&mut self) {
        // Errors only mean that there is nothing left to clean up.
        self.mounts.iter().for_each(|point| _ = umount2(point, MntFlags::MNT_DETACH | MntFlags::MNT_FORCE));
        self.running.clear();
        self.remove_rings();
        if !self.keeps_files {
            let _ = fs::remove_dir_all(&self.dir);
        }
    }
}

/// Returns `len` bytes that depend on `seed` and differ from block to block.
pub fn pattern(seed: u8, len: usize) -> Vec<u8> {
    (0..len).map(|i| seed ^ (i % 251) as u8 ^ (i >> 12) as u8).collect()
}
