//! A cluster with a password, the driver's plug-ins, and a gRPC client that repeats calls as Kubernetes does.

use anyhow::{Result, ensure};
use http_body_util::{BodyExt, Full};
use hyper::body::Bytes;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use nix::mount::{MntFlags, umount2};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use prost::Message;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};
use testkit::manual_cluster::{ManualCluster, NAME, TIMEOUT};
use testkit::process::{Process, send_signal, wait_until};
use testkit::procfs;
use tonic::{Code, Status};

pub const CONTROLLER: &str = "controller";
/// The nodes share this machine's kernel. Each has its own configuration directory, and so its own mappings.
pub const NODES: [&str; 2] = ["a", "b"];
/// The exit code after a step of a plug-in's background repairs, which may come at any time.
const BACKGROUND_STEP: Option<i32> = Some(3);

#[derive(Clone, Copy, PartialEq)]
pub enum Crashes {
    Never,
    AfterEachStep,
    /// The plug-in and the programs that it runs are killed during each call, later with each attempt.
    DuringSteps,
}

#[derive(Clone, Copy, PartialEq)]
pub enum Keys {
    Scoped,
    ScopedWithDirectories,
    /// A server key for the controller, and a client-only key for the nodes.
    ForDirectories,
}

pub struct Driver {
    plugins: Mutex<BTreeMap<String, Process>>,
    pub cluster: ManualCluster,
    crashes: Crashes,
    keys: Keys,
    /// Without those that a background step has caused.
    pub restarts: AtomicU32,
    /// For the node plug-ins that are started from now on.
    pub node_options: String,
}

impl Driver {
    pub fn start(test: &str, keys: Keys, crashes: Crashes) -> Result<Driver> {
        Driver::start_in(crate::empty_cluster(test)?, keys, crashes)
    }

    /// Returns `None` if this machine cannot run the driver.
    pub fn with_small_disk(test: &str, mib: u32) -> Result<Option<Driver>> {
        if !testkit::prerequisite::can_mount() || !testkit::prerequisite::has_device("/dev/loop-control") {
            return Ok(None);
        }
        let mut cluster = crate::empty_cluster(test)?;
        cluster.limit_disk("cs1", mib.into())?;
        Driver::start_in(cluster, Keys::Scoped, Crashes::Never).map(Some)
    }

    fn start_in(mut cluster: ManualCluster, keys: Keys, crashes: Crashes) -> Result<Driver> {
        cluster
            .sh(&format!("echo secret | pstorage make-mds -I -P --replicas 1:1 -a {} -r mds1", cluster.address(1)))?;
        cluster.start("mds1")?;
        cluster.add_cs(1)?;
        cluster.wait_healthy(1, 1)?;
        cluster.sh(match keys {
            Keys::Scoped => {
                "pstorage key create controller --volumes 'k8s-*' --allow manage,snapshot
                pstorage key create node --volumes 'k8s-*'"
            }
            Keys::ForDirectories => {
                "cp etc/clusters/*/auth_digest.key controller.key
                echo secret | PSTORAGE_KEY=node.key pstorage auth-node -P --client-only --host node"
            }
            Keys::ScopedWithDirectories => {
                "pstorage key create controller --volumes 'k8s-*' --directories '/kubernetes/k8s-*' --allow manage,snapshot
                pstorage key create node --volumes 'k8s-*' --directories '/kubernetes/k8s-*'"
            }
        })?;
        for plugin in NODES.into_iter().chain([CONTROLLER]) {
            cluster.sh(&format!(
                "mkdir -p {plugin}/clusters/{NAME}; cp etc/clusters/*/bs.list {plugin}/clusters/{NAME}"
            ))?;
        }
        let node_options = "--driver loop".into();
        Ok(Driver { plugins: Mutex::default(), cluster, crashes, keys, restarts: AtomicU32::new(0), node_options })
    }

    fn command(&self, plugin: &str, args: &str) -> Command {
        let mut command = self.cluster.command(args);
        let key = self.cluster.path(if plugin == CONTROLLER { "controller.key" } else { "node.key" });
        command.env("PSTORAGE_CONFIG", self.cluster.path(plugin)).env("PSTORAGE_KEY", key);
        command
    }

    /// Starts a plug-in unless it runs, and returns its socket.
    fn ensure_running(&self, plugin: &str) -> PathBuf {
        let mut plugins = self.plugins.lock().unwrap();
        while !plugins.contains_key(plugin) {
            let role = match (plugin, self.keys) {
                (CONTROLLER, Keys::Scoped) => "controller".into(),
                (CONTROLLER, Keys::ScopedWithDirectories | Keys::ForDirectories) => "controller --directories".into(),
                _ => format!("node --name {plugin} {}", self.node_options),
            };
            let metrics = format!("{}:2530-2539", self.cluster.address(1));
            let mut command = self.command(plugin, &format!("csi {role} --socket {plugin}.sock --metrics {metrics}"));
            command.envs((self.crashes == Crashes::AfterEachStep).then_some(("PSTORAGE_CSI_EXIT_AFTER_STEP", "1")));
            let log = self.cluster.path(&format!("{plugin}.log"));
            let before = fs::read_to_string(&log).unwrap_or_default().matches("Serving").count();
            let mut process = Process::start(plugin, command, &log).unwrap();
            match process.wait_for("Serving", before, TIMEOUT) {
                Ok(()) => _ = plugins.insert(plugin.into(), process),
                Err(e) => assert_eq!(process.kill9().unwrap().code(), BACKGROUND_STEP, "{e}"),
            }
        }
        self.cluster.path(&format!("{plugin}.sock"))
    }

    /// Starts a plug-in unless it runs, and returns its process id.
    pub fn pid(&self, plugin: &str) -> u32 {
        self.ensure_running(plugin);
        self.plugins.lock().unwrap()[plugin].pid()
    }

    /// Kills a plug-in with its process group. The next call starts it again.
    pub fn kill(&self, plugin: &str) {
        let status = self.plugins.lock().unwrap().remove(plugin).map(|mut process| process.kill9().unwrap());
        self.restarts
            .fetch_add(status.is_some_and(|status| status.code() != BACKGROUND_STEP).into(), Ordering::Relaxed);
    }

    /// Repeats a call until the plug-in gives a final answer. The request's type names the method.
    pub fn call<Q, R>(&self, plugin: &str, request: Q) -> Result<R, Box<Status>>
    where
        Q: Message + Clone + 'static,
        R: Message + Default + 'static,
    {
        let started = Instant::now();
        let mut limit = Duration::from_micros(2000 + host::random::nonzero_u64().unwrap() % 8000);
        loop {
            let socket = self.ensure_running(plugin);
            let result =
                exchange(&socket, request.clone(), if self.crashes == Crashes::DuringSteps { limit } else { TIMEOUT });
            limit = TIMEOUT.min(limit.mul_f32(1.3));
            let is_early = started.elapsed() < TIMEOUT;
            match result {
                None if is_early && self.crashes != Crashes::Never => self.kill(plugin),
                None => panic!("{plugin} has not answered {request:?}"),
                Some(Err(e)) if is_early && matches!(e.code(), Code::Aborted | Code::Unavailable) => {
                    std::thread::sleep(Duration::from_millis(50));
                }
                // A program that was killed may hold the device until its system call ends.
                Some(Err(e)) if is_early && self.crashes == Crashes::DuringSteps && e.code() == Code::Internal => {
                    println!("repeating a call after: {}", e.message());
                }
                Some(result) => return result,
            }
        }
    }

    /// Makes a call that must fail, without repeating it.
    pub fn failure(&self, plugin: &str, request: impl Message + 'static) -> Box<Status> {
        let reply = exchange::<_, ()>(&self.ensure_running(plugin), request, TIMEOUT);
        reply.expect("the plug-in must answer").expect_err("the call must fail")
    }

    /// Makes a call that must succeed, and repeats it, which must change nothing.
    pub fn ok<Q, R>(&self, plugin: &str, request: Q) -> Result<R>
    where
        Q: Message + Clone + 'static,
        R: Message + Default + PartialEq + 'static,
    {
        let first = self.call(plugin, request.clone())?;
        if self.crashes != Crashes::Never {
            let restarts = self.restarts.load(Ordering::Relaxed);
            ensure!(self.call::<Q, R>(plugin, request.clone())? == first, "another reply to {request:?}");
            let has_taken_step =
                self.crashes == Crashes::AfterEachStep && self.restarts.load(Ordering::Relaxed) > restarts;
            ensure!(!has_taken_step, "repeating {request:?} has changed something");
        }
        Ok(first)
    }

    #[track_caller]
    pub fn refused(&self, plugin: &str, request: impl Message + Clone + 'static, code: Code, text: &str) {
        let status = self.call::<_, ()>(plugin, request).expect_err("the call must fail");
        assert!(status.code() == code && status.message().contains(text), "{status}");
    }

    pub fn mappings(&self, node: &str) -> Result<Vec<Value>> {
        let listing: Value = serde_json::from_slice(&self.command(node, "showmapped --json").output()?.stdout)?;
        Ok(listing["mappings"].as_array().cloned().unwrap_or_default())
    }

    /// Signals the processes that serve a node's devices and directories.
    pub fn signal_volumes(&self, node: &str, signal: Signal) -> Result<()> {
        self.volume_processes(node).into_iter().try_for_each(|pid| Ok(send_signal(pid, signal)?))
    }

    /// Kills these processes, and waits until they have closed their files.
    pub fn kill_volumes(&self, node: &str) -> Result<()> {
        let pids = self.volume_processes(node);
        ensure!(!pids.is_empty(), "node {node} serves nothing");
        pids.iter().try_for_each(|pid| kill(*pid, Signal::SIGKILL))?;
        // A thread drops its descriptors before it releases their files and locks.
        let is_closing = |thread: Pid| {
            Path::new(&format!("/proc/{thread}/fd/0")).is_symlink() || procfs::state(thread).is_some_and(|s| s == "R")
        };
        let has_files = |pid: &Pid| procfs::threads(*pid).into_iter().any(is_closing);
        Ok(wait_until("the volumes' processes to die", TIMEOUT, || !pids.iter().any(has_files)).map(drop)?)
    }

    fn mount_points(&self) -> Vec<String> {
        let table = fs::read_to_string("/proc/self/mountinfo").unwrap();
        let points = table.lines().filter_map(|line| line.split(' ').nth(4));
        let is_of_node = |point: &&str| NODES.iter().any(|node| Path::new(point).starts_with(self.cluster.path(node)));
        points.filter(is_of_node).map(String::from).collect()
    }

    /// Finds a node's `map` and `mount` processes, by the variable that names their copy of the key.
    pub fn volume_processes(&self, node: &str) -> Vec<Pid> {
        let variable = format!("PSTORAGE_KEY={}/", self.cluster.path(node).display());
        let has_variable = |process: &fs::DirEntry| {
            fs::read(process.path().join("environ")).is_ok_and(|all| String::from_utf8_lossy(&all).contains(&variable))
        };
        let own = fs::read_dir("/proc").unwrap().flatten().filter(has_variable);
        own.filter_map(|process| process.file_name().to_str()?.parse().ok().map(Pid::from_raw)).collect()
    }

    pub fn check_nothing_left(&self) -> Result<()> {
        ensure!(self.mount_points().is_empty(), "mounts are left: {:?}", self.mount_points());
        for node in NODES {
            ensure!(self.mappings(node)?.is_empty(), "devices are left: {:?}", self.mappings(node)?);
            let pods = fs::read_dir(self.cluster.path(node).join("pods")).into_iter().flatten();
            ensure!(pods.count() == 0, "target paths are left");
        }
        wait_until("the volumes' processes to exit", TIMEOUT, || {
            NODES.iter().all(|node| self.volume_processes(node).is_empty())
        })?;
        let left = self.cluster.sh("pstorage volume list; pstorage fs ls /kubernetes || true")?;
        ensure!(!left.contains("k8s-"), "volumes are left: {left}");
        Ok(())
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.plugins = Mutex::default();
        NODES.into_iter().for_each(|node| _ = self.signal_volumes(node, Signal::SIGKILL));
        self.mount_points()
            .iter()
            .rev()
            .for_each(|point| _ = umount2(point.as_str(), MntFlags::MNT_DETACH | MntFlags::MNT_FORCE));
    }
}

/// Returns `None` if the connection breaks or the time runs out.
fn exchange<Q, R>(socket: &Path, request: Q, limit: Duration) -> Option<Result<R, Box<Status>>>
where
    Q: Message + 'static,
    R: Message + Default + 'static,
{
    let method = std::any::type_name::<Q>().rsplit(':').next()?.strip_suffix("Request")?;
    let service = match method {
        _ if method.starts_with("Node") => "Node",
        _ if method.contains("Group") => "GroupController",
        _ => "Controller",
    };
    let call = async {
        let stream = tokio::net::UnixStream::connect(socket).await.ok()?;
        let (mut sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.ok()?;
        tokio::spawn(connection);
        // A message starts with a flag for compression, and its length.
        let message = request.encode_to_vec();
        let body = Full::new(Bytes::from([&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat()));
        let post = hyper::Request::post(format!("http://localhost/csi.v1.{service}/{method}"));
        let request = post.header("content-type", "application/grpc").header("te", "trailers").body(body).ok()?;
        let (head, body) = sender.send_request(request).await.ok()?.into_parts();
        let body = body.collect().await.ok()?;
        let fields = body.trailers().unwrap_or(&head.headers).iter();
        let fields = fields.map(|(name, value)| Some((name.as_str().parse().ok()?, value.as_bytes().try_into().ok()?)));
        match Status::from_header_map(&fields.collect::<Option<_>>()?)? {
            status if status.code() == Code::Ok => Some(Ok(R::decode(body.to_bytes().slice(5..)).unwrap())),
            status => Some(Err(Box::new(status))),
        }
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async { tokio::time::timeout(limit, call).await.ok().flatten() })
}
