//! The course of a random run: commands under faults, and then the checks that need a healthy cluster.

use super::calls::Request;
use super::cells::{self, WINDOWS};
use super::model::{Stage, Writers};
use super::workload::SIZES;
use super::{ALARM_EXTRA_FAULT, ALARM_FAULT, CLIENTS, OPERATOR, Run, STALL_LIMIT, Setting, replicas};
use crate::actor::{AppOp, SlotId};
use crate::block::Seen;
use crate::disks::Tear;
use crate::faults::Fault;
use crate::history::Loss;
use crate::network::NetConfig;
use crate::system::System;
use crate::world::{MS, S};
use client::{ClientAnswer, ClientOp, SnapshotOp};
use types::InodeId;
use wire::file_snapshots::{Change, SnapshotId};

/// Under faults, the operator goes on after this time, so that commands overlap.
const PATIENCE: u64 = 2 * S;
/// The operator removes a file instead of making a clone when this many are in use.
const READY_FILES_MAX: usize = 5;

impl<W: Setting> Run<W> {
    /// Creates the files with which the clients start.
    pub(crate) fn create_own_files(&mut self) -> Result<(), String> {
        for size in [self.pick(&SIZES).unwrap_or(0), cells::END] {
            self.create(self.operator(), size, None)?.ok_or("failed to create a file")?;
        }
        Ok(())
    }

    /// Runs the clients, the operator's commands and the faults for some time. `observe` is called after each command.
    pub(crate) fn run_load(&mut self, time: u64, mut observe: impl FnMut(&mut Self)) -> Result<(), String> {
        if self.has_faults {
            self.world.network.config = NetConfig::draw(&mut self.rng);
        }
        (self.is_under_load, self.patience, self.truncates) = (true, PATIENCE, self.rng.percent(60));
        let now = self.world.now();
        (0..OPERATOR as u64).for_each(|client| self.world.alarm(now, client));
        self.world.alarm(now + S / 2, ALARM_FAULT);
        while self.world.now() < now + time {
            let pause = self.rng.below(500 * MS);
            self.run_for(pause)?;
            self.find_snapshots();
            self.command()?;
            observe(self);
        }
        (self.is_under_load, self.patience) = (false, STALL_LIMIT);
        Ok(())
    }

    fn any_client(&mut self) -> SlotId {
        let running =
            self.clients.iter().copied().filter(|slot| self.world.is_up(*slot) && !self.world.is_frozen(*slot));
        self.pick(&Vec::from_iter(running)).unwrap_or(self.clients[OPERATOR])
    }

    fn command(&mut self) -> Result<(), String> {
        let (slot, files, snapshots) = (self.any_client(), self.model.ready_files(), self.model.live_snapshots());
        let (Some(file), snapshot) = (self.pick(&files), self.pick(&snapshots)) else { return Ok(()) };
        let own = self.model.own_files();
        if !own.is_empty() && self.rng.percent(40) {
            self.busy_until = self.world.now() + 15 * MS;
            (0..OPERATOR).for_each(|client| _ = self.work(client));
            if self.rng.percent(30) {
                let at = self.world.now() + self.rng.below(8 * MS);
                self.world.alarm(at, ALARM_EXTRA_FAULT);
            }
            let lead = self.rng.below(4 * MS);
            self.run_for(lead)?;
        }
        if !self.schemes.is_empty() && self.encoding_command(slot, file)? || !self.takes_snapshots {
            return Ok(());
        }
        match (self.rng.below(20), snapshot) {
            (0..4 | 12, Some(snapshot)) => {
                if self.rng.percent(70) {
                    self.read_snapshot(slot, snapshot)?;
                }
                self.delete(slot, snapshot)?;
            }
            (4..7, Some(snapshot)) if own.len() < READY_FILES_MAX => {
                let size = self.pick(&SIZES).unwrap_or(0);
                if let Some(clone) = self.create(slot, size, Some(snapshot))? {
                    self.favourites[self.rng.below(OPERATOR as u64) as usize] = clone;
                }
            }
            (4..8, _) if own.len() > 2 && own.contains(&file) => _ = self.remove(slot, file)?,
            (8..11, _) if self.may_flatten(file) => _ = self.flatten(file)?,
            (11, _) if own.contains(&file) => {
                let size_limit = Some(self.rng.percent(40).then_some(16 << 10));
                self.change(slot, Change::Configure { ino: self.ino(file), size_limit, when_full: None })?;
            }
            (8..16, _) if self.tree.is_some() => {
                if self.take_tree_snapshot(slot)? && self.faults.includes(Fault::PowerAll) && self.rng.percent(8) {
                    self.cut_power();
                }
            }
            _ => {
                let share = if self.rng.percent(40) { (200 / files.len() as u32).min(70) } else { 0 };
                let group = Vec::from_iter(files.into_iter().filter(|other| *other == file || self.rng.percent(share)));
                if self.take(slot, &group)? && self.faults.includes(Fault::PowerAll) && self.rng.percent(8) {
                    self.cut_power();
                }
            }
        }
        Ok(())
    }

    fn may_flatten(&self, file: u32) -> bool {
        let file = &self.model.files[file as usize];
        file.is_clone && file.writers != Writers::Exclusive
    }

    /// All servers lose power, and whatever they have not flushed.
    pub(super) fn cut_power(&mut self) {
        let hosts = Vec::from_iter(self.world.server_hosts().into_iter().filter(|host| self.world.has_power(*host)));
        if self.has_faults && self.cluster.may_power_off(&mut self.world, &hosts) {
            *self.faults.counts.entry(Fault::PowerAll).or_default() += 1;
            let regions = self.cluster.losses(&mut self.world, &hosts);
            self.model.history.losses.push(Loss { at: self.start_time(), regions });
            self.widen_last_loss();
            for host in hosts {
                self.world.power_off(host, Tear::None);
                self.world.power_on_later(host, 300 * MS);
            }
        }
    }

    /// Repeats a step that may fail while the cluster recovers.
    pub(crate) fn insist(
        &mut self,
        what: &str,
        mut step: impl FnMut(&mut Self) -> Result<bool, String>,
    ) -> Result<(), String> {
        let (limit, mut pause) = (self.world.now() + STALL_LIMIT, 50 * MS);
        while !step(self)? {
            if self.world.now() > limit {
                let open = Vec::from_iter(self.pending.iter().map(|(ticket, call)| (ticket, &call.request)).take(3));
                return Err(format!("stall: failed to {what}; open calls: {open:?}").chars().take(600).collect());
            }
            pause = (2 * pause).min(5 * S);
            self.run_for(pause)?;
        }
        Ok(())
    }

    pub(crate) fn succeed(
        &mut self,
        slot: SlotId,
        mut request: impl FnMut(&mut Self) -> Request,
    ) -> Result<(), String> {
        self.insist("complete an operation", |run| {
            let request = request(run);
            Ok(matches!(run.call(slot, request)?, Some(Ok(_))))
        })
    }

    pub(super) fn read_files(&mut self) -> Result<(), String> {
        for file in self.model.ready_files() {
            let slot = self.any_client();
            for window in WINDOWS {
                self.succeed(slot, |_| {
                    Request::File(AppOp::Read { file, block: window.start, count: window.len() as u32 })
                })?;
            }
            self.succeed(slot, |_| Request::Extents(file))?;
        }
        Ok(())
    }

    pub(crate) fn complete_open_calls(&mut self) -> Result<(), String> {
        self.insist("complete the open calls", |run| Ok(run.pending.is_empty()))
    }

    /// Checks that everything makes progress, and reads all that exists.
    pub(crate) fn verify(&mut self) -> Result<(), String> {
        let (operator, files) = (self.clients[OPERATOR], self.model.own_files());
        // One of them may set a limit.
        self.complete_open_calls()?;
        for &file in &files {
            let unlimited = Change::Configure { ino: self.ino(file), size_limit: Some(None), when_full: None };
            self.insist("lift a limit", |run| Ok(run.change(operator, unlimited.clone())? == Some(Ok(()))))?;
        }
        for (&file, slot) in files
            .iter()
            .flat_map(|file| self.clients[..OPERATOR].iter().map(move |slot| (file, *slot)))
            .collect::<Vec<_>>()
        {
            self.succeed(slot, |_| Request::File(AppOp::Flush { file }))?;
        }
        for file in 0..self.model.files.len() {
            if self.model.files[file].stage != Stage::Ready {
                self.insist("remove a file", |run| run.remove(operator, file as u32))?;
            }
        }
        self.read_files()?;
        self.insist("take a snapshot", |run| run.take(operator, &run.model.ready_files()))?;
        self.insist("take a snapshot of the tree", |run| Ok(run.tree.is_none() || run.take_tree_snapshot(operator)?))?;
        for client in (0..CLIENTS.len()).filter(|_| !files.is_empty()) {
            let (file, block) = (files[client % files.len()], WINDOWS[client].start);
            let write = |run: &mut Self| AppOp::Write { file, block, values: run.model.new_values(3), buffered: false };
            self.succeed(self.clients[client], |run| Request::File(write(run)))?;
        }
        self.await_conversions()?;
        self.settle()?;
        let snapshots = self.model.live_snapshots();
        for &newer in &snapshots {
            let slot = self.any_client();
            self.insist("read a snapshot", |run| run.read_snapshot(slot, newer))?;
            self.succeed(slot, |_| Request::SnapshotExtents(newer))?;
            let id = |snapshot: usize| self.model.snapshots[snapshot].id;
            let earlier = snapshots
                .iter()
                .copied()
                .filter(|older| self.model.are_comparable(*older, newer) && id(*older) < id(newer));
            if let Some(older) = self.pick(&Vec::from_iter(earlier)) {
                self.succeed(slot, |_| Request::Changes([older, newer]))?;
            }
        }
        self.read_files()?;
        let snapshots = Vec::from_iter(snapshots.into_iter().filter(|own| self.model.snapshots[*own].tree.is_none()));
        self.pick(&snapshots).map_or(Ok(()), |snapshot| self.check_changes_since(snapshot))?;
        // Rebalancing may have moved replicas since the last survey.
        self.settle()?;
        replicas::compare(&mut self.world, &self.cluster.survey)
    }

    /// Compares a snapshot with the current content, which has just been read.
    fn check_changes_since(&mut self, snapshot: usize) -> Result<(), String> {
        let (operator, SnapshotId { ino, id: since }) = (self.clients[OPERATOR], self.model.snapshots[snapshot].id);
        self.insist("settle a file", |run| Ok(run.change(operator, Change::Settle { ino })? == Some(Ok(()))))?;
        let (offset, length) = (0, cells::bytes(cells::END));
        let changes = SnapshotOp::Changes { snapshot: SnapshotId::current(ino), since, offset, length };
        let reply = self.call(operator, Request::Other(ClientOp::Snapshot(changes)))?;
        let Some(Ok(ClientAnswer::Extents(extents))) = reply else {
            return Err(format!("changes ended with {reply:?}"));
        };
        let snapshot = &self.model.snapshots[snapshot];
        let differs = |cell: &u32| snapshot.content[cell] != Seen::Value(self.model.latest[&(snapshot.file, *cell)]);
        let missed = cells::holes(&extents).find(differs);
        missed.map_or(Ok(()), |cell| Err(format!("cell {cell} has changed since {:?}, but is not listed", snapshot.id)))
    }

    /// Waits until repairs and trims have finished.
    pub(super) fn settle(&mut self) -> Result<(), String> {
        let mut obstacle = Ok(());
        let is_settled = self.run_until(2 * STALL_LIMIT, |run| {
            let trimming = super::newest_state(&mut run.world)
                .and_then(|s| s.file_snapshots().trimming_after(InodeId::NONE).next());
            obstacle = match trimming {
                Some(ino) => Err(format!("stall: inode {ino} is still being trimmed")),
                None => run.cluster.settled(&mut run.world).map_err(|why| format!("stall: {why}")),
            };
            obstacle.is_ok()
        })?;
        self.find_snapshots();
        if is_settled { self.cluster.survey.inspect(&mut self.world, &[], 1) } else { obstacle }
    }

    /// Deletes all snapshots and then all files, and checks that their space returns.
    pub(crate) fn clean_up(&mut self) -> Result<(), String> {
        let operator = self.clients[OPERATOR];
        for snapshot in self.shuffled(self.model.snapshots.len()) {
            self.insist("delete a snapshot", |run| run.delete(operator, snapshot))?;
        }
        self.delete_tree_snapshots()?;
        for file in self.model.ready_files() {
            if self.may_flatten(file) && self.rng.percent(30) {
                self.insist("flatten a clone", |run| run.flatten(file))?;
            }
        }
        self.await_conversions()?;
        self.settle()?;
        replicas::check_trimmed(&mut self.world, &self.cluster.survey)?;
        self.read_files()?;
        for file in self.shuffled(self.model.files.len()) {
            self.insist("remove a file", |run| run.remove(operator, file as u32))?;
        }
        self.remove_tree()?;
        self.insist("free all chunks", |run| {
            let is_empty = |state: &meta_state::State| {
                state.counts().chunks == 0
                    && state.stripes().is_empty()
                    && state.file_snapshots().all_after(InodeId::NONE).next().is_none()
            };
            Ok(super::newest_state(&mut run.world).is_some_and(is_empty))
        })?;
        self.await_no_garbage()?;
        self.cluster.survey.inspect(&mut self.world, &[], 1)
    }

    fn shuffled(&mut self, count: usize) -> Vec<usize> {
        let mut all = Vec::from_iter(0..count);
        all.sort_by_cached_key(|_| self.rng.next());
        all
    }
}
