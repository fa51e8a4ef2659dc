//! Restores the claims of a lost cluster into a new one, as the value `backups.restore` demands.
//!
//! Until the phase is `Done`, the CSI controller creates no volume, so a workload that is deployed early waits for its data.

mod attempt;

use super::{View, backups};
use crate::objects::Object;
use crate::plan::backups::Declaration;
use crate::pod::Context;
use crate::release::{RESTORE, Release};
use crate::report::digest;
use anyhow::Result;
use attempt::{Attempt, Monitor, Outcome};
use kube_api::RestorePhase;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

const CHECK_INTERVAL: Duration = Duration::from_secs(20);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(300);
/// A volume is restored with the replicas that it had, so the restore waits for this many of the storage pods.
const READY_PODS: usize = 3;
/// The entry with the digest of the values to which the phase applies.
const VALUES: &str = "values";
const PROBLEM: &str = "RestoreProblem";
const BY_COMMAND: &str = "To restore into this cluster, use `pstorage backup restore`.";

#[derive(Default)]
pub struct Restores {
    checked: Option<Instant>,
    running: Option<Running>,
}

struct Running {
    thread: JoinHandle<Result<Outcome>>,
    monitor: Arc<Monitor>,
    values: String,
    reported: Instant,
}

pub fn phase(state: &Object) -> RestorePhase {
    RestorePhase::parse(state.data.get(RestorePhase::ENTRY).map(String::as_str))
}

fn set_phase(release: &Release, phase: RestorePhase, values: &str) -> Result<()> {
    let entries = [(RestorePhase::ENTRY, Some(phase.name())), (VALUES, Some(values))];
    release.write(RESTORE, &release.read(RESTORE)?, &entries)
}

/// A corrected value leads to another decision.
fn digest_of(declared: &Declaration) -> String {
    let location = declared.targets.get(&declared.restore.target).map(|target| &target.location);
    digest(format!("{:?} {location:?}", declared.restore))
}

impl Restores {
    /// The next attempt, in any pod, continues with what is missing.
    pub fn interrupt(&self) {
        self.running.iter().for_each(|running| running.monitor.interrupt());
    }

    pub fn update(&mut self, cx: &Context, release: &mut Release, view: &View) -> Result<()> {
        if let Some(running) = &mut self.running {
            running.report(cx, release);
        }
        if let Some(running) = self.running.take_if(|running| running.thread.is_finished()) {
            self.checked = Some(Instant::now());
            return running.finish(cx, release);
        } else if self.checked.is_some_and(|time| time.elapsed() < CHECK_INTERVAL) {
            return Ok(());
        }
        self.checked = Some(Instant::now());
        let declared = backups::declaration(release)?;
        match &self.running {
            Some(running) if running.values != digest_of(&declared) => self.interrupt(),
            None if declared.restore.is_enabled => self.running = start(cx, release, view, declared)?,
            _ => {}
        }
        Ok(())
    }
}

/// Returns `None` if there is nothing to do now.
fn start(cx: &Context, release: &mut Release, view: &View, declared: Declaration) -> Result<Option<Running>> {
    let (state, values) = (release.read(RESTORE)?, digest_of(&declared));
    match phase(&state) {
        RestorePhase::PersistentVolumes => return Ok(None),
        RestorePhase::Done if state.data.get(VALUES) == Some(&values) => return Ok(None),
        RestorePhase::Undecided | RestorePhase::Done if attempt::has_claims(&cx.cluster, &cx.options.prefix)? => {
            let message = format!("Nothing is restored, because this cluster already has claims. {BY_COMMAND}");
            release.announce(&cx.node, "RestoreSkipped", &message);
            return set_phase(release, RestorePhase::Done, &values).map(|()| None);
        }
        _ => set_phase(release, RestorePhase::Data, &values)?,
    }
    let ready = view.pods.iter().filter(|pod| pod.is_ready()).count();
    let has_target = backups::is_target_current(release, &declared, &declared.restore.target)?;
    let Some(topology) = view.topology.as_ref().filter(|_| has_target && ready >= view.pods.len().min(READY_PODS))
    else {
        return Ok(None);
    };
    let monitor = Arc::new(Monitor::default());
    let attempt = Attempt {
        cluster: manage::Cluster::new(cx.at.clone()).with_observer(monitor.clone()),
        monitor: monitor.clone(),
        cluster_name: cx.at.name()?.into(),
        cluster_id: topology.report.id.clone(),
        prefix: cx.options.prefix.clone(),
        schedules: declared.schedules.into_keys().collect(),
        values: declared.restore,
    };
    let thread = std::thread::Builder::new().name("restore".into()).spawn(move || attempt.run())?;
    Ok(Some(Running { thread, monitor, values, reported: Instant::now() }))
}

impl Running {
    fn report(&mut self, cx: &Context, release: &mut Release) {
        post_warnings(&self.monitor, cx, release);
        if self.reported.elapsed() >= PROGRESS_INTERVAL {
            self.reported = Instant::now();
            release.announce(&cx.node, "RestoreRunning", &self.monitor.describe_progress());
        }
    }

    fn finish(self, cx: &Context, release: &mut Release) -> Result<()> {
        let result = self.thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        post_warnings(&self.monitor, cx, release);
        let (phase, reason, message) = match result {
            _ if self.monitor.is_interrupted() => return Ok(()),
            Ok(Outcome::Restored { source, count }) => {
                let message =
                    format!("The claims of cluster {source} have been restored. Volumes and directories: {count}.");
                (RestorePhase::PersistentVolumes, "RestoreFinished", message)
            }
            Ok(Outcome::NoBackups) => {
                let message =
                    "Nothing is restored, because the target has no backups of claims from a cluster of this name.";
                (RestorePhase::Done, "RestoreSkipped", message.into())
            }
            Ok(Outcome::NotNew) => {
                let message =
                    format!("Nothing is restored, because this cluster has backed up claims itself. {BY_COMMAND}");
                (RestorePhase::Done, "RestoreSkipped", message)
            }
            Err(e) => {
                let message = format!(
                    "The restore has failed, and is repeated: {e:#}. New claims wait for it, unless you turn \
                     `backups.restore.enabled` off."
                );
                release.warn(&cx.node, PROBLEM, &message);
                return Err(e.context("the restore has failed"));
            }
        };
        set_phase(release, phase, &self.values)?;
        release.announce(&cx.node, reason, &message);
        Ok(())
    }
}

fn post_warnings(monitor: &Monitor, cx: &Context, release: &mut Release) {
    monitor.take_warnings().iter().for_each(|warning| release.warn(&cx.node, PROBLEM, warning));
}
