//! Makes this node part of the release's cluster: it reports what the node has, and creates, adopts or joins the cluster.

use super::{Waiting, storage_address};
use crate::objects::{DaemonSet, Object, Pod};
use crate::plan::initialization::{Step, Survey};
use crate::pod::Context;
use crate::release::{ACCESS, DAEMON_SETS, PODS, Release, SECRETS, STATE};
use crate::report::{ANNOTATION, JoinAnswer, JoinRequest, KeyFacts, Report};
use anyhow::{Context as _, Result, bail, ensure};
use host_setup::bootstrap::{self, HostOptions, Password};
use host_setup::container::{ContainerHost, write_setting};
use host_setup::disk::has_chunk_server;
use host_setup::host_config::{Container, HostConfig};
use kube_api::Method;
use manage::access::Token;
use manage::files::{Location, QuotaChange};
use manage::layout::Change;
use serde_json::{Value, json};
use session::observer::Observer;
use session::{keys, known};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// The entries of the ConfigMap.
const CLUSTER_ID: &str = "cluster-id";
const INITIALIZER: &str = "initializer";
const DATA_DIRECTORY: &str = "data-directory";
/// This file exists while this node is creating the cluster.
const INITIALIZING_FILE: &str = "initializing";
/// Each attempt takes a token, and revokes the key of the attempt before.
const RETRY_DELAY: Duration = Duration::from_secs(10);

pub struct Enrolment<'a> {
    cx: &'a Context,
    started: Instant,
    published: Option<Report>,
    request: Option<JoinRequest>,
    is_in_release: bool,
    data_dir_on_node: Option<PathBuf>,
}

/// Collects the warnings of `join`, such as those about a firewall, for events.
struct Warnings(mpsc::Sender<String>);

impl Observer for Warnings {
    fn warn(&self, message: &str) {
        tracing::warn!("{message}");
        _ = self.0.send(message.into());
    }
}

impl<'a> Enrolment<'a> {
    pub fn new(cx: &'a Context) -> Enrolment<'a> {
        Enrolment {
            cx,
            started: Instant::now(),
            published: None,
            request: None,
            is_in_release: false,
            data_dir_on_node: None,
        }
    }

    pub fn is_initializing(&self) -> bool {
        self.cx.data_dir.join(INITIALIZING_FILE).exists()
    }

    /// Whether the release is known to use this node's cluster.
    pub fn is_in_release(&self) -> bool {
        self.is_in_release
    }

    pub fn withdraw_request(&mut self) {
        self.request = None;
    }

    /// Returns the value `storage.dataDir` with which this pod was created.
    pub fn data_dir_on_node(&mut self, release: &Release) -> Result<PathBuf> {
        if self.data_dir_on_node.is_none() {
            let own = release.api.find::<Pod>(&release.path(PODS, &self.cx.options.pod))?.unwrap_or_default();
            self.data_dir_on_node = own.spec.data_dir().map(PathBuf::from);
        }
        self.data_dir_on_node.clone().context("this pod has been deleted, or has no host path named `data`")
    }

    /// A pod with the cluster's data shows that the DaemonSet's directory is the right one.
    fn record_data_dir(&mut self, release: &Release, state: &Object) -> Result<()> {
        let own = self.data_dir_on_node(release)?;
        if state.data.get(DATA_DIRECTORY).is_none_or(|recorded| Path::new(recorded) != own)
            && release.get::<DaemonSet>(DAEMON_SETS, "storage")?.template().data_dir() == Some(&own)
        {
            release.try_write(STATE, &release.read(STATE)?, &[(DATA_DIRECTORY, own.to_str())])?;
        }
        Ok(())
    }

    /// Joining with another directory would abandon the node's data.
    fn check_data_dir(&mut self, release: &Release, state: &Object) -> Result<()> {
        let Some(recorded) = state.data.get(DATA_DIRECTORY) else { return Ok(()) };
        let own = self.data_dir_on_node(release)?;
        ensure!(
            own == Path::new(recorded),
            "the data directory is now `{}`, but the cluster's data is in `{recorded}`. Nothing was deleted. Set `storage.dataDir` \
             and `cluster` back",
            own.display()
        );
        Ok(())
    }

    fn cluster_id(&self) -> Result<Option<String>> {
        let name = self.cx.at.name()?;
        let id = keys::find(name)?.map(|key| key.facts.cluster).or_else(|| known::read(name).map(|known| known.id));
        Ok(id.map(|id| format!("{:032x}", id.0)))
    }

    fn publish(&mut self, release: &Release, host: Option<&ContainerHost>) -> Result<()> {
        let (cluster_id, mds) = (self.cluster_id()?, host.and_then(ContainerHost::metadata_server));
        let has_used_disks = host.is_none() && super::disks::paths(self.cx).iter().any(|path| has_chunk_server(path));
        let disks = self.cx.health.get().disks.clone();
        let report = Report {
            host: session::host_name(),
            cluster_id,
            mds,
            has_used_disks,
            disks,
            request: self.request.clone(),
        };
        if self.published.as_ref() != Some(&report) {
            let patch = json!({ "metadata": { "annotations": { ANNOTATION: serde_json::to_string(&report)? } } });
            let exists = release.api.change(Method::PATCH, &release.path(PODS, &self.cx.options.pod), &patch)?;
            self.published = exists.then_some(report);
        }
        Ok(())
    }

    /// Returns the release's cluster as [`Step::Adopt`], or the next step towards having one.
    fn choose_cluster(&mut self, release: &mut Release, state: &Object) -> Result<Step> {
        let own = self.cluster_id()?;
        let step = match state.data.get(CLUSTER_ID) {
            Some(id) => Step::Adopt(id.clone()),
            None => self.survey(release, state)?.decide(&self.cx.node),
        };
        self.is_in_release = false;
        let (Step::Adopt(id), Some(own)) = (&step, own) else { return Ok(step) };
        ensure!(
            own == *id,
            "this node has the data of cluster {own}, but the release uses cluster {id}. Nothing was deleted. Move the data \
             directory away on the nodes of the cluster that you do not want, and install the chart again"
        );
        self.is_in_release = release.try_write(STATE, state, &[(CLUSTER_ID, Some(id))])?;
        if self.is_in_release && !state.data.contains_key(CLUSTER_ID) && !state.data.contains_key(INITIALIZER) {
            release.announce(
                &self.cx.node,
                "StorageAdopted",
                &format!("The release has adopted the existing cluster {id}."),
            );
            let secret = self.cx.options.encryption_secret();
            if release.api.find::<Object>(&release.path(SECRETS, &secret))?.is_none() {
                let message =
                    format!("The Secret `{secret}` is missing. Encrypted claims need it, so create it from your copy.");
                release.warn(&self.cx.node, "EncryptionKeysMissing", &message);
            }
        }
        Ok(step)
    }

    fn survey(&self, release: &Release, state: &Object) -> Result<Survey> {
        let (set, pods) = (release.get::<Value>(DAEMON_SETS, "storage")?, release.storage_pods()?);
        // The count is 0 until the DaemonSet's controller has created the pods.
        let desired = set["status"]["desiredNumberScheduled"].as_u64().filter(|count| *count > 0);
        let reports = pods.iter().filter_map(|pod| Some((pod.spec.node_name.clone(), Report::of(pod)?.cluster_id)));
        let has_used_disks = |pod: &&Pod| Report::of(pod).is_some_and(|report| report.has_used_disks);
        let has_pod = |node: &&String| pods.iter().any(|pod| pod.spec.node_name == **node);
        Ok(Survey {
            reports: reports.collect(),
            expected: desired.map_or(usize::MAX, |count| count as usize),
            with_used_disks: pods.iter().find(has_used_disks).map(|pod| pod.spec.node_name.clone()),
            initializer: state.data.get(INITIALIZER).filter(has_pod).cloned(),
            waited: self.started.elapsed(),
        })
    }

    /// Gives Kubernetes what it should know about a node that is set up.
    pub fn refresh(&mut self, release: &mut Release, host: &ContainerHost) -> Result<()> {
        self.publish(release, Some(host))?;
        let state = release.read(STATE)?;
        self.choose_cluster(release, &state)?;
        if self.is_in_release {
            self.record_data_dir(release, &state)?;
        }
        if let Ok(password) = std::fs::read_to_string(host.config.password_file())
            && self.is_in_release
        {
            release.try_write(ACCESS, &release.read(ACCESS)?, &[("password", Some(password.trim()))])?;
        }
        Ok(())
    }

    /// Returns the addresses that the pods of this node's cluster report for their metadata servers.
    pub fn metadata_servers(&self, release: &Release) -> Result<BTreeMap<u32, SocketAddr>> {
        let (own, pods) = (self.cluster_id()?, release.storage_pods()?);
        Ok(pods
            .iter()
            .filter_map(Report::of)
            .filter(|report| report.cluster_id == own)
            .filter_map(|report| report.mds)
            .collect())
    }

    /// Takes the next step on a node that is not set up.
    pub fn set_up(&mut self, release: &mut Release, has_zone: bool) -> Result<Waiting> {
        if self.is_initializing() {
            return self.initialize(release, has_zone).map(|()| None);
        }
        self.publish(release, None)?;
        // A node that cannot be set up has still reported that it is empty.
        session::node::check_name(&self.cx.node)
            .context("this node cannot store data; exclude it with `storage.nodeSelector`")?;
        storage_address(self.cx)?;
        let state = release.read(STATE)?;
        self.check_data_dir(release, &state)?;
        Ok(match self.choose_cluster(release, &state)? {
            Step::WaitForReports => {
                Some("waiting for the pods on the other nodes, which may have an existing cluster; start or delete any node that is down".into())
            }
            Step::WaitForInitializer(node) => Some(format!("waiting for node {node} to create the cluster")),
            Step::Refuse(node) => bail!(
                "a disk of node {node} has the data of an earlier cluster, but no node has that cluster's data directory. Correct \
                 `storage.dataDir`, or restore a backup of the metadata. To start an empty cluster instead, erase the disks"
            ),
            Step::Initialize if self.cx.options.no_init => bail!(
                "no node has an existing cluster; add the old nodes, correct `storage.dataDir`, or set `storage.createCluster`"
            ),
            Step::Initialize => {
                if release.try_write(STATE, &state, &[(INITIALIZER, Some(&self.cx.node))])? {
                    self.initialize(release, has_zone)?;
                }
                None
            }
            Step::Adopt(_) => (!self.join(release, None, None)?)
                .then(|| "waiting for a join token, which needs a running cluster".into()),
        })
    }

    /// Disks are added later, one by one.
    fn host_options(&self) -> Result<HostOptions> {
        let container = Some(Container { mds_port: self.cx.options.port });
        Ok(HostOptions {
            address: Some(storage_address(self.cx)?),
            assumes_yes: true,
            container,
            ..HostOptions::default()
        })
    }

    fn initialize(&self, release: &mut Release, has_zone: bool) -> Result<()> {
        let (cx, marker) = (self.cx, self.cx.data_dir.join(INITIALIZING_FILE));
        let key = format!("{:032x}{:032x}", host::random::nonzero_u128()?, host::random::nonzero_u128()?);
        let secret =
            json!({ "metadata": { "name": cx.options.encryption_secret() }, "stringData": { "default": key } });
        release.api.change(Method::POST, &release.collection(SECRETS), &secret)?;
        let created = write_setting(INITIALIZING_FILE, "").and_then(|_| {
            bootstrap::init(
                &cx.at,
                &self.host_options()?,
                Password::Random,
                &cx.program,
                &session::observer::Unattended,
            )
        });
        if created.is_err() && HostConfig::read()?.is_none() {
            // Nothing has been created, and another node may be able to.
            _ = std::fs::remove_file(&marker);
            release.write(STATE, &release.read(STATE)?, &[(INITIALIZER, None)])?;
        }
        created?;
        if has_zone {
            let (root, change) =
                (Location { path: "/", inode: None }, Change::parse(&["failure-domain=room".to_owned()])?);
            cx.cluster.files().set_attributes(root, change, QuotaChange::default(), true)?;
        }
        std::fs::remove_file(&marker).with_context(|| format!("failed to remove `{}`", marker.display()))?;
        release.announce(&cx.node, "StorageCreated", &format!("This node has created cluster `{}`.", cx.at.name()?));
        Ok(())
    }

    /// Joins again if the operator finds that this host's key is no longer valid. Returns whether it has.
    pub fn rejoin(&mut self, release: &mut Release, host: &ContainerHost, is_key_refused: bool) -> Result<bool> {
        let key = keys::find(&host.config.cluster)?.filter(|_| !is_key_refused);
        Ok(self.is_in_release && self.join(release, Some(host), key.as_ref().map(KeyFacts::of))?)
    }

    /// Returns false while the operator has not answered.
    fn join(&mut self, release: &mut Release, host: Option<&ContainerHost>, key: Option<KeyFacts>) -> Result<bool> {
        let id = match self.request.take() {
            Some(request) => request.id,
            None => format!("{:016x}", host::random::nonzero_u64()?),
        };
        self.request = Some(JoinRequest { id: id.clone(), key });
        self.publish(release, host)?;
        let answer = release.read(ACCESS)?.data.remove(&JoinAnswer::entry_for(&session::host_name()));
        let answer = answer.and_then(|text| serde_json::from_str::<JoinAnswer>(&text).ok());
        let Some(answer) = answer.filter(|answer| answer.request == id) else { return Ok(false) };
        self.request = None;
        let (cx, token, (sender, warnings)) = (self.cx, answer.token.parse::<Token>()?, mpsc::channel());
        // The host's own metadata server would still accept a revoked key.
        host.map_or(Ok(()), ContainerHost::stop)?;
        let joined = bootstrap::join(&cx.at, &token, &self.host_options()?, &cx.program, &Warnings(sender));
        warnings.try_iter().for_each(|warning| release.warn(&cx.node, "StorageProblem", &warning));
        joined.inspect_err(|_| std::thread::sleep(RETRY_DELAY))?;
        release.announce(&cx.node, "StorageJoined", &format!("This node has joined cluster `{}`.", cx.at.name()?));
        Ok(true)
    }
}
