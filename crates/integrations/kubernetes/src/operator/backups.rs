//! Sets up the backup targets and schedules that the chart's values declare.
//!
//! Each one is applied when its values or its Secret change. Nothing is ever removed, because `helm upgrade --set` drops values by
//! accident.

use super::restore;
use crate::objects::Object;
use crate::plan::backups::{CA_CERTIFICATES, Declaration, Invocation, Target};
use crate::pod::Context;
use crate::release::{BACKUP_TARGETS, CONFIG_MAPS, RESTORE, Release, STATE};
use crate::report::digest;
use anyhow::{Context as _, Result, anyhow, ensure};
use kube_api::RestorePhase;
use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

const CHECK_INTERVAL: Duration = Duration::from_secs(20);
/// The entry of the ConfigMap `backups` that has the values, and the entry of the state that has [`Applied`].
const ENTRY: &str = "backups";
const CA_FILE: &str = "/tmp/backup-target-ca.crt";

/// By a title such as "target `offsite`", the digest of what has been applied.
type Applied = BTreeMap<String, String>;

/// A target may take minutes to fail, so the commands run in a thread.
#[derive(Default)]
pub struct Backups {
    checked: Option<Instant>,
    running: Option<JoinHandle<Vec<(Change, Result<String>)>>>,
}

struct Change {
    title: String,
    digest: String,
    command: Invocation,
    /// The name of a target, and its private CA.
    target: Option<(String, Option<String>)>,
}

impl Backups {
    pub fn update(&mut self, cx: &Context, release: &mut Release) -> Result<()> {
        if let Some(thread) = self.running.take_if(|thread| thread.is_finished()) {
            self.checked = Some(Instant::now());
            return record(cx, release, thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
        } else if self.running.is_some() || self.checked.is_some_and(|time| time.elapsed() < CHECK_INTERVAL) {
            return Ok(());
        }
        self.checked = Some(Instant::now());
        let changes = find_changes(cx, release)?;
        if !changes.is_empty() {
            let program = cx.program.clone();
            let with_result = move |change| {
                let result = apply(&program, &change);
                (change, result)
            };
            let work = move || changes.into_iter().map(with_result).collect();
            self.running = Some(std::thread::Builder::new().name("backups".into()).spawn(work)?);
        }
        Ok(())
    }
}

fn applied(state: &Object) -> Applied {
    state.data.get(ENTRY).and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
}

fn store(release: &Release, state: &Object, applied: &Applied) -> Result<()> {
    release.write(STATE, state, &[(ENTRY, Some(&serde_json::to_string(applied)?))])
}

fn warn(cx: &Context, release: &mut Release, title: &str, problem: &str) {
    release.warn(&cx.node, "BackupProblem", &format!("The backup {title}: {problem}"));
}

fn change_of_target(release: &Release, title: &str, name: &str, target: &Target) -> Result<Change> {
    let Object { metadata, mut data } = release.secret(&target.secret)?;
    let command = target.command(name, &data).map_err(|problem| anyhow!(problem))?;
    // A digest of the content would let a reader of the ConfigMap guess the password.
    let digest = digest(format!("{:?} {} {}", command.arguments, metadata.uid, metadata.resource_version));
    Ok(Change { title: title.into(), digest, command, target: Some((name.into(), data.remove(CA_CERTIFICATES))) })
}

pub fn declaration(release: &Release) -> Result<Declaration> {
    let values: Object = release.get(CONFIG_MAPS, "backups")?;
    serde_json::from_str(values.data.get(ENTRY).map_or("{}", String::as_str)).context("the value `backups` is invalid")
}

fn title_of_target(name: &str) -> String {
    format!("target `{name}`")
}

/// Whether the target has been set up with its present values and Secret.
pub fn is_target_current(release: &Release, declared: &Declaration, name: &str) -> Result<bool> {
    let target = declared.targets.get(name).with_context(|| format!("`backups.targets` does not have `{name}`"))?;
    let Change { title, digest, .. } = change_of_target(release, &title_of_target(name), name, target)?;
    Ok(applied(&release.read(STATE)?).get(&title) == Some(&digest))
}

/// The targets come first, because the schedules need them.
fn find_changes(cx: &Context, release: &mut Release) -> Result<Vec<Change>> {
    let declared = declaration(release)?;
    // A later restore must not mistake the backups of a partly restored cluster for the latest ones.
    let is_restoring =
        declared.restore.is_enabled && restore::phase(&release.read(RESTORE)?) < RestorePhase::PersistentVolumes;
    let (mut changes, mut titles) = (Vec::new(), Vec::new());
    for (name, target) in &declared.targets {
        let title = title_of_target(name);
        match change_of_target(release, &title, name, target) {
            Ok(change) => changes.push(change),
            Err(e) => warn(cx, release, &title, &format!("{e:#}")),
        }
        titles.push(title);
    }
    for (name, schedule) in &declared.schedules {
        let (title, command) = (format!("schedule `{name}`"), schedule.command(name, &cx.options.prefix));
        titles.push(title.clone());
        if !is_restoring {
            changes.push(Change { title, digest: digest(format!("{:?}", command.arguments)), command, target: None });
        }
    }
    let state = release.read(STATE)?;
    let mut applied = applied(&state);
    let dropped = Vec::from_iter(applied.extract_if(.., |title, _| !titles.contains(title)));
    for (title, _) in &dropped {
        let problem =
            "it is no longer in the values, but stays in use. If that is intended, remove it with `pstorage backup`";
        warn(cx, release, title, problem);
    }
    if !dropped.is_empty() {
        store(release, &state, &applied)?;
    }
    changes.retain(|change| applied.get(&change.title) != Some(&change.digest));
    Ok(changes)
}

/// Returns the command's warnings.
fn apply(program: &Path, Change { command: invocation, target, .. }: &Change) -> Result<String> {
    let mut command = Command::new(program);
    command.args(&invocation.arguments).envs(&invocation.variables);
    if let Some((_, Some(certificates))) = target {
        std::fs::write(CA_FILE, certificates).with_context(|| format!("failed to write `{CA_FILE}`"))?;
        command.env("AWS_CA_BUNDLE", CA_FILE);
    }
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn().context("failed to run `pstorage backup`")?;
    // A command that has not read its input says why.
    _ = child.stdin.take().map(|mut input| input.write_all(invocation.input.as_bytes()));
    let Output { status, stderr, .. } = child.wait_with_output()?;
    let messages = String::from_utf8_lossy(&stderr).trim().to_owned();
    ensure!(status.success(), "{messages}");
    Ok(messages)
}

/// Gives the CSI controller a target, because its key cannot read those of the cluster.
fn share_target(cx: &Context, release: &Release, name: &str) -> Result<()> {
    let path = cx.data_dir.join("backup-targets").join(name);
    let file = std::fs::read_to_string(&path).with_context(|| format!("failed to read `{}`", path.display()))?;
    release.write(BACKUP_TARGETS, &release.read(BACKUP_TARGETS)?, &[(name, Some(&file))])
}

fn record(cx: &Context, release: &mut Release, results: Vec<(Change, Result<String>)>) -> Result<()> {
    let mut done = Applied::new();
    for (Change { title, digest, target, .. }, result) in results {
        let shared = |warnings| target.map_or(Ok(()), |(name, _)| share_target(cx, release, &name)).map(|()| warnings);
        match result.and_then(shared) {
            Ok(warnings) => {
                let message = format!("The backup {title} has been set up. {warnings}");
                release.announce(&cx.node, "BackupConfigured", message.trim_end());
                done.insert(title, digest);
            }
            Err(e) => warn(cx, release, &title, &format!("{e:#}")),
        }
    }
    let state = release.read(STATE)?;
    store(release, &state, &applied(&state).into_iter().chain(done).collect())
}
