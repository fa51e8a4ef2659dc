//! Reads and changes the Kubernetes objects of one Helm release.

use crate::command::Options;
use crate::objects::{List, Node, Object, Pod};
use anyhow::{Context, Result, ensure};
use data_encoding::BASE64;
use kube_api::{Api, Events, Method, Severity};
use serde::de::DeserializeOwned;
use serde_json::json;
use std::collections::BTreeMap;

/// An API group and a resource in it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Kind(&'static str, &'static str);

pub const CONFIG_MAPS: Kind = Kind("api/v1", "configmaps");
pub const PODS: Kind = Kind("api/v1", "pods");
pub const POD_TEMPLATES: Kind = Kind("api/v1", "podtemplates");
pub const SECRETS: Kind = Kind("api/v1", "secrets");
pub const DAEMON_SETS: Kind = Kind("apis/apps/v1", "daemonsets");
pub const BUDGETS: Kind = Kind("apis/policy/v1", "poddisruptionbudgets");
pub const LEASES: Kind = Kind("apis/coordination.k8s.io/v1", "leases");

/// A ConfigMap or Secret that the chart creates empty, and the pods fill.
#[derive(Clone, Copy)]
pub struct Store(Kind, &'static str);

pub const STATE: Store = Store(CONFIG_MAPS, "state");
pub const RESTORE: Store = Store(CONFIG_MAPS, "restore");
pub const ACCESS: Store = Store(SECRETS, "access");
pub const KEYS: Store = Store(SECRETS, "keys");
pub const BACKUP_TARGETS: Store = Store(SECRETS, "backup-targets");

pub struct Release {
    pub api: Api,
    pub name: String,
    namespace: String,
    events: Events,
    drain_taints: Vec<String>,
}

fn decode(mut secret: Object) -> Object {
    for value in secret.data.values_mut() {
        *value = String::from_utf8_lossy(&BASE64.decode(value.as_bytes()).unwrap_or_default()).into();
    }
    secret
}

impl Release {
    pub fn connect(options: &Options) -> Result<Release> {
        let (api, namespace) = (Api::in_cluster()?, Api::own_namespace()?);
        let name = options.release.clone();
        let events = Events::new(&format!("{name}-storage"));
        Ok(Release { api, name, namespace, events, drain_taints: options.drain_taints.clone() })
    }

    pub fn collection(&self, Kind(group, resource): Kind) -> String {
        format!("/{group}/namespaces/{}/{resource}", self.namespace)
    }

    pub fn path(&self, kind: Kind, name: &str) -> String {
        format!("{}/{name}", self.collection(kind))
    }

    /// Returns the chart's object `RELEASE-SUFFIX`.
    pub fn get<T: DeserializeOwned>(&self, kind: Kind, suffix: &str) -> Result<T> {
        let (Kind(_, resource), name) = (kind, format!("{}-{suffix}", self.name));
        let found = self.api.find(&self.path(kind, &name))?;
        found.with_context(|| format!("{resource}/{name} is missing; run `helm upgrade` to create it"))
    }

    pub fn labels(&self, component: &str) -> BTreeMap<String, String> {
        let labels = [("name", "pstorage"), ("instance", &self.name), ("component", component)];
        labels.map(|(name, value)| (format!("app.kubernetes.io/{name}"), value.into())).into()
    }

    pub fn list<T: DeserializeOwned>(&self, kind: Kind, component: &str) -> Result<Vec<T>> {
        let labels = Vec::from_iter(self.labels(component).iter().map(|(name, value)| format!("{name}%3D{value}")));
        self.items(&format!("{}?labelSelector={}", self.collection(kind), labels.join(",")))
    }

    fn items<T: DeserializeOwned>(&self, path: &str) -> Result<Vec<T>> {
        Ok(self.api.find::<List<T>>(path)?.with_context(|| format!("the API server does not serve {path}"))?.items)
    }

    pub fn storage_pods(&self) -> Result<Vec<Pod>> {
        self.list(PODS, "storage")
    }

    pub fn node(&self, name: &str) -> Result<Node> {
        let node = self.api.find::<Node>(&format!("/api/v1/nodes/{name}"))?;
        Ok(node.with_context(|| format!("node {name} has been deleted"))?.with_drain_taints(&self.drain_taints))
    }

    pub fn nodes(&self) -> Result<Vec<Node>> {
        let nodes = self.items::<Node>("/api/v1/nodes")?;
        Ok(nodes.into_iter().map(|node| node.with_drain_taints(&self.drain_taints)).collect())
    }

    /// The entries of a Secret are decoded.
    pub fn read(&self, Store(kind, suffix): Store) -> Result<Object> {
        let object = self.get(kind, suffix)?;
        Ok(if kind == SECRETS { decode(object) } else { object })
    }

    /// Returns a Secret that the values name, with its entries decoded.
    pub fn secret(&self, name: &str) -> Result<Object> {
        let secret = self.api.find(&self.path(SECRETS, name))?;
        secret
            .map(decode)
            .with_context(|| format!("the Secret `{name}` is missing; create it in namespace {}", self.namespace))
    }

    /// Sets or deletes entries. Returns false if the object has changed since it was read.
    pub fn try_write(&self, Store(kind, _): Store, read: &Object, changes: &[(&str, Option<&str>)]) -> Result<bool> {
        let encode = |text: &str| if kind == SECRETS { BASE64.encode(text.as_bytes()) } else { text.into() };
        let changes = changes.iter().filter(|(name, value)| read.data.get(*name).map(String::as_str) != *value);
        let data = BTreeMap::from_iter(changes.map(|(name, value)| (name, value.map(encode))));
        let patch = json!({ "metadata": { "resourceVersion": read.metadata.resource_version }, "data": data });
        Ok(data.is_empty() || self.api.change(Method::PATCH, &self.path(kind, &read.metadata.name), &patch)?)
    }

    pub fn write(&self, store: Store, read: &Object, changes: &[(&str, Option<&str>)]) -> Result<()> {
        ensure!(
            self.try_write(store, read, changes)?,
            "another pod has just changed `{}`; trying again",
            read.metadata.name
        );
        Ok(())
    }

    /// Reports a lasting problem of a node. The event is repeated twice an hour. No step fails for lack of its event.
    pub fn warn(&mut self, node: &str, reason: &str, message: &str) {
        self.warn_since(0, node, reason, message);
    }

    /// Like [`Self::warn`], for a problem that gets a new event each time it begins. `since` is that Unix time.
    pub fn warn_since(&mut self, since: u64, node: &str, reason: &str, message: &str) {
        _ = self.events.post_on_node(
            &self.api,
            node,
            &format!("{since} {message}"),
            Severity::Warning,
            reason,
            message,
        );
    }

    /// Reports a step that has just been taken.
    pub fn announce(&mut self, node: &str, reason: &str, message: &str) {
        tracing::info!("node {node}: {message}");
        let occasion = format!("{} {message}", session::keys::unix_time());
        _ = self.events.post_on_node(&self.api, node, &occasion, Severity::Normal, reason, message);
    }
}
