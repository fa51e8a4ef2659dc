//! Lets a chunk server follow its host's plan, which changes with the budget, the memory and the number of disks.

use super::{Limits, Plan, plan_if_enabled};
use anyhow::{Context, Result};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;
use terminal::units;

const INTERVAL: Duration = Duration::from_secs(5);

/// A thread reads the files, because the system disk must not stall the event loop.
pub struct Watch(Receiver<Limits>);

#[derive(Default)]
struct Follower {
    limits: Limits,
    last_error: Option<String>,
}

impl Follower {
    /// Returns new limits. An error leaves them as they are.
    fn poll(&mut self) -> Option<Limits> {
        let result = plan_if_enabled().map_err(|e| format!("{e:#}"));
        let last_error = std::mem::replace(&mut self.last_error, result.clone().err());
        if let Some(error) = self.last_error.as_ref().filter(|_| self.last_error != last_error) {
            eprintln!("ignoring this host's memory budget: {error}");
        }
        let plan = result.ok()?;
        let limits = Limits { metadata: None, ..plan.map(|plan| plan.limits).unwrap_or_default() };
        if std::mem::replace(&mut self.limits, limits) == limits {
            return None;
        }
        let [caches, requests] = [limits.cache_bytes(), limits.request_bytes()].map(units::bytes);
        eprintln!("this host's memory budget gives each chunk server {caches} for caches and {requests} for requests");
        plan.iter().filter_map(Plan::shortage).for_each(|shortage| eprintln!("warning: {shortage}"));
        Some(limits)
    }
}

impl Watch {
    /// Also returns the present limits. A server that is not a service of the host keeps the defaults.
    pub fn start(is_service: bool) -> Result<(Watch, Limits)> {
        let ((sender, changes), mut follower) = (channel(), Follower::default());
        let limits = is_service.then(|| follower.poll()).flatten().unwrap_or_default();
        let follow = move || {
            loop {
                std::thread::sleep(INTERVAL);
                if follower.poll().is_some_and(|limits| sender.send(limits).is_err()) {
                    return;
                }
            }
        };
        if is_service {
            std::thread::Builder::new().name("budget".into()).spawn(follow).context("failed to start a thread")?;
        }
        Ok((Watch(changes), limits))
    }

    pub fn take_change(&self) -> Option<Limits> {
        self.0.try_iter().last()
    }
}
