//! The process of a storage pod: its threads, and its orderly end.

use crate::command::Options;
use crate::health::{self, Health};
use crate::logs::Forwarder;
use crate::member::Member;
use crate::operator::Operator;
use crate::release::Release;
use anyhow::{Context as _, Result, ensure};
use host_setup::container::ContainerHost;
use manage::Cluster;
use net::SignalFlag;
use session::cluster::{ClusterSpec, config_dir_override};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

const TICK: Duration = Duration::from_millis(500);
/// How long one operation waits for the cluster. Every step is repeated.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(10);

/// What the threads of a storage pod share.
pub struct Context {
    pub at: ClusterSpec,
    pub cluster: Cluster,
    pub options: Options,
    /// The node's name in Kubernetes. Its host keeps the name under which it has joined.
    pub node: String,
    pub data_dir: PathBuf,
    pub program: PathBuf,
    pub health: Health,
    is_stopping: AtomicBool,
}

impl Context {
    /// Returns `None` if this node is not set up.
    pub fn host(&self) -> Result<Option<ContainerHost>> {
        ContainerHost::open(&self.program, self.options.disks_of(&self.node))
    }

    pub fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }
}

pub fn run(at: &ClusterSpec, options: &Options) -> Result<()> {
    at.name()?;
    let data_dir = config_dir_override().context("PSTORAGE_CONFIG is not set; set it to the node's data directory")?;
    let connect = || Release::connect(options);
    let (for_member, for_operator, mut for_signal) = (connect()?, connect()?, connect()?);
    lifecycle::logging::log_as_server("kubernetes".into());
    let _lock = lock(&data_dir)?;
    let cx = Arc::new(Context {
        at: at.clone(),
        cluster: Cluster::new(at.clone()).with_timeout(CLUSTER_TIMEOUT),
        options: options.clone(),
        node: session::system_host_name(),
        data_dir,
        program: std::env::current_exe().context("failed to get the path of this executable")?,
        health: Health::default(),
        is_stopping: AtomicBool::new(false),
    });
    let signal = SignalFlag::install().context("failed to install signal handlers")?;
    let await_signal = move |cx: &Context| {
        while !signal.is_set() {
            std::thread::sleep(TICK);
        }
        crate::rollout::wait_until_safe(cx, &mut for_signal);
        cx.is_stopping.store(true, Ordering::Relaxed);
    };
    let (mut logs, listener) = (Forwarder::new(lifecycle::notify::log_dir()?), health::listen(options)?);
    let threads = [
        spawn("signal", &cx, await_signal)?,
        spawn("health", &cx, |cx| health::serve(cx, listener))?,
        spawn("member", &cx, |cx| Member::new(cx, for_member).run())?,
        spawn("operator", &cx, |cx| Operator::new(cx, for_operator).run())?,
    ];
    while !threads.iter().any(JoinHandle::is_finished) {
        logs.forward(&mut std::io::stderr());
        std::thread::sleep(TICK);
    }
    let was_asked = cx.is_stopping.swap(true, Ordering::Relaxed);
    tracing::info!("stopping this node's servers");
    let stopped = cx.host()?.map_or(Ok(()), |host| host.stop());
    logs.forward(&mut std::io::stderr());
    ensure!(was_asked, "a thread has failed; see above");
    stopped
}

fn spawn(name: &str, cx: &Arc<Context>, work: impl FnOnce(&Context) + Send + 'static) -> Result<JoinHandle<()>> {
    let cx = cx.clone();
    std::thread::Builder::new().name(name.into()).spawn(move || work(&cx)).context("failed to start a thread")
}

/// After a forced deletion, a pod starts while its predecessor is still running.
fn lock(data_dir: &Path) -> Result<File> {
    let path = data_dir.join("pod.lock");
    let file = File::create(&path).with_context(|| format!("failed to create `{}`", path.display()))?;
    if file.try_lock().is_err() {
        tracing::info!(
            "waiting for another pod to release the data directory; two releases cannot share `storage.dataDir`"
        );
        file.lock().with_context(|| format!("failed to lock `{}`", path.display()))?;
    }
    Ok(file)
}
