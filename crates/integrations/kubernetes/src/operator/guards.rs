//! Creates and deletes the guard pods and their disruption budgets, as [`crate::plan::drains`] decides.

use super::View;
use super::lease::Lease;
use super::records::{Record, Records};
use crate::objects::{ALLOW_DRAIN, Object, Phase, Pod};
use crate::plan::drains::{Action, Delay, Drains, Guard, Node};
use crate::pod::Context;
use crate::release::{BUDGETS, Kind, POD_TEMPLATES, PODS, Release};
use crate::report::digest;
use anyhow::{Result, ensure};
use kube_api::Method;
use manage::hosts::Host;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Instant;

/// A budget selects its guard by this label. Its value is a digest, because a node's name may be too long for a label.
const NODE_LABEL: &str = "pstorage/guard";
/// The digest of the template from which a guard was created.
const TEMPLATE_ANNOTATION: &str = "pstorage/template";
const LATE_ANNOTATION: &str = "pstorage/created-after-cordon";

pub struct Guards {
    drains: Drains,
    started: Instant,
    /// For each cordoned node, the Unix time at which its drain was first delayed.
    delayed_since: BTreeMap<String, u64>,
}

/// The guards, their budgets and their template, as they are in Kubernetes.
struct Objects {
    name_prefix: String,
    template: Value,
    template_digest: String,
    pods: Vec<Pod>,
    budgets: Vec<Object>,
}

impl Guards {
    pub fn new() -> Guards {
        Guards { drains: Drains::default(), started: Instant::now(), delayed_since: BTreeMap::new() }
    }

    pub fn update(
        &mut self,
        cx: &Context,
        release: &mut Release,
        lease: &mut Lease,
        view: &View,
        records: &Records,
    ) -> Result<()> {
        let objects = Objects::read(release)?;
        let nodes = Vec::from_iter(records.iter().filter_map(|(host, record)| objects.describe(view, host, record)));
        let actions = self.drains.step(&nodes, self.started.elapsed(), |which| find_obstacle(cx, view, records, which));
        let delays = &self.drains.delays;
        cx.health.get().delayed_drains =
            nodes.iter().map(|node| (node.name.clone(), delays.contains_key(&node.name))).collect();
        self.delayed_since.retain(|name, _| view.nodes.get(name).is_some_and(|node| node.is_cordoned()));
        for (node, delay) in delays {
            let since = *self.delayed_since.entry(node.clone()).or_insert_with(session::keys::unix_time);
            release.warn_since(since, node, "DrainDelayed", &explain(node, delay));
        }
        // A guard that cannot be created must not hold up the drain of another node.
        let results = Vec::from_iter(actions.into_iter().map(|(action, node)| match action {
            Action::CreateBudget => objects.create_budget(release, view, node),
            Action::CreateGuard { is_late } => objects.create_guard(release, view, node, is_late).inspect_err(|e| {
                release.warn(
                    node,
                    "StorageProblem",
                    &format!("An unsafe drain of this node would not be delayed: {e:#}"),
                )
            }),
            Action::DeleteGuard => delete(release, PODS, &objects.name(node)),
            Action::DeleteBudget => {
                ensure!(lease.confirm(cx, release)?, "another pod has become the operator");
                delete(release, BUDGETS, &objects.name(node)).inspect(|()| tracing::info!("node {node} may be drained"))
            }
        }));
        objects.delete_others(release, &nodes).and(results.into_iter().collect())
    }
}

/// Returns those of the cordoned `nodes` whose drain cannot have ended, and is not allowed now.
pub fn protected_nodes<'a>(release: &Release, nodes: &[&'a str]) -> Result<Vec<&'a str>> {
    let objects = Objects::read(release)?;
    let is_in_time = |pod: &Pod| pod.is_running() && !pod.metadata.has_flag(LATE_ANNOTATION);
    Ok(nodes
        .iter()
        .copied()
        .filter(|node| objects.has_budget(node) && objects.guard(node).is_some_and(is_in_time))
        .collect())
}

/// Says why the storage cannot do without these nodes now.
fn find_obstacle(cx: &Context, view: &View, records: &Records, which: &[&str]) -> Option<String> {
    if view.topology.is_none() {
        return Some("the storage is unavailable, and may need this node to recover".into());
    }
    let (mut stopping, mut staying) = (Vec::new(), Vec::new());
    for (host, record) in records {
        if which.contains(&record.node.as_str()) || !view.nodes.contains_key(&record.node) {
            stopping.push(host.as_str());
        } else if record.maintenance.is_automatic() {
            staying.push(host.as_str());
        }
    }
    match cx.cluster.servers().check_stop_beside(&stopping, &staying) {
        Ok(check) => check.obstacles.first().map(ToString::to_string),
        Err(e) => Some(format!("the effect is unknown: {e:#}")),
    }
}

fn explain(node: &str, Delay { obstacle, stopped }: &Delay) -> String {
    let others = match stopped.join(", ") {
        names if names.is_empty() => "See `pstorage status`.".into(),
        names => format!("These nodes count as stopped until they are uncordoned and their pods run: {names}."),
    };
    format!(
        "A drain of this node waits, because {obstacle}. {others} If a node will not return, move its data away with `pstorage \
         host remove NODE`. To accept a pause of the storage until this node returns, run `kubectl annotate node \
         {node} {ALLOW_DRAIN}=true`."
    )
}

fn delete(release: &Release, kind: Kind, name: &str) -> Result<()> {
    release.api.change(Method::DELETE, &release.path(kind, name), &json!({ "gracePeriodSeconds": 0 })).map(drop)
}

impl Objects {
    fn read(release: &Release) -> Result<Objects> {
        let template = release.get::<Value>(POD_TEMPLATES, "guard")?["template"].take();
        // In this order, a guard that is seen to run beside its budget has not been evicted before that budget was created.
        let (budgets, pods) = (release.list(BUDGETS, "guard")?, release.list(PODS, "guard")?);
        let (name_prefix, template_digest) = (format!("{}-guard-", release.name), digest(template.to_string()));
        Ok(Objects { name_prefix, template, template_digest, pods, budgets })
    }

    fn name(&self, node: &str) -> String {
        format!("{}{node}", self.name_prefix)
    }

    fn guard(&self, node: &str) -> Option<&Pod> {
        let name = self.name(node);
        self.pods.iter().find(|pod| pod.metadata.name == name)
    }

    fn has_budget(&self, node: &str) -> bool {
        let name = self.name(node);
        self.budgets.iter().any(|budget| budget.metadata.name == name)
    }

    /// Returns `None` for a deleted node.
    fn describe(&self, view: &View, host: &str, Record { node: name, is_new, .. }: &Record) -> Option<Node> {
        let (node, pod) = (view.nodes.get(name)?, self.guard(name));
        let has_failed = !node.is_ready() && !view.host(host).is_some_and(Host::is_responding);
        Some(Node {
            name: name.into(),
            is_cordoned: node.is_cordoned(),
            is_exempt: has_failed || node.metadata.has_flag(ALLOW_DRAIN),
            is_stopping: !view.pods.iter().any(|pod| pod.spec.node_name == *name && pod.is_running()),
            guard: match pod {
                None => Guard::Missing,
                Some(pod) if pod.is_running() => Guard::Running,
                Some(pod) if matches!(pod.status.phase, Phase::Succeeded | Phase::Failed) => Guard::Exited,
                Some(_) => Guard::Changing,
            },
            is_guard_outdated: pod
                .is_some_and(|pod| pod.metadata.annotations.get(TEMPLATE_ANNOTATION) != Some(&self.template_digest)),
            is_guard_late: pod.is_some_and(|pod| pod.metadata.has_flag(LATE_ANNOTATION)),
            is_new: *is_new,
            has_budget: self.has_budget(name),
        })
    }

    /// The owner makes an uninstallation delete the object, and `kubectl drain` refuses a pod without a controller.
    fn set_metadata(&self, metadata: &mut Value, release: &Release, view: &View, node: &str) {
        let owner = &view.state.metadata;
        metadata["name"] = self.name(node).into();
        metadata["ownerReferences"] = json!([{ "apiVersion": "v1", "kind": "ConfigMap", "name": owner.name, "uid": owner.uid, "controller": true }]);
        for (label, value) in release.labels("guard").into_iter().chain([(NODE_LABEL.into(), digest(node))]) {
            metadata["labels"][label] = value.into();
        }
    }

    fn create_budget(&self, release: &Release, view: &View, node: &str) -> Result<()> {
        let mut metadata = Value::Null;
        self.set_metadata(&mut metadata, release, view, node);
        let budget = json!({ "metadata": metadata, "spec": { "minAvailable": 1, "selector": { "matchLabels": metadata["labels"] } } });
        release.api.change(Method::POST, &release.collection(BUDGETS), &budget).map(drop)
    }

    fn create_guard(&self, release: &Release, view: &View, node: &str, is_late: bool) -> Result<()> {
        let mut pod = self.template.clone();
        self.set_metadata(&mut pod["metadata"], release, view, node);
        pod["metadata"]["annotations"][TEMPLATE_ANNOTATION] = self.template_digest.as_str().into();
        pod["metadata"]["annotations"][LATE_ANNOTATION] = is_late.to_string().into();
        pod["spec"]["nodeName"] = node.into();
        release.api.change(Method::POST, &release.collection(PODS), &pod).map(drop)
    }

    /// Deletes the objects of the nodes that have left Kubernetes or the storage.
    fn delete_others(&self, release: &Release, nodes: &[Node]) -> Result<()> {
        let budgets = self.budgets.iter().map(|budget| (BUDGETS, &budget.metadata));
        let all = budgets.chain(self.pods.iter().map(|pod| (PODS, &pod.metadata)));
        let is_needed = |name: &str| nodes.iter().any(|node| name.strip_prefix(&self.name_prefix) == Some(&node.name));
        let mut others = all.filter(|(_, object)| !is_needed(&object.name));
        others.try_for_each(|(kind, object)| delete(release, kind, &object.name))
    }
}
