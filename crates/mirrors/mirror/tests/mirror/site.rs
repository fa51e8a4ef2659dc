//! A session in a model cluster. Before each of its steps, it may crash, guests may write, and other commands may run.

use crate::world::{Blocks, Cluster, Disk, VOLUMES, Violation, World};
use mirror::{
    Found, Mirror, Partial, Point, Refusal, Reply, Request, Role, Side, Site, Snapshot, Transfer, Volume, member,
};
use std::cell::{RefCell, RefMut};
use std::collections::BTreeMap;

#[derive(Debug)]
pub struct Failed;

impl From<Refusal> for Failed {
    fn from(_: Refusal) -> Failed {
        Failed
    }
}

pub struct Session<'a> {
    world: &'a RefCell<World>,
    side: usize,
    id: u64,
    /// The peer's session for this connection.
    receiver: Option<Box<Side<Session<'a>>>>,
    /// The blocks of the incoming stream. Those that equal the base are `None`.
    stream: Vec<Option<u32>>,
}

/// Takes the lock, and thus fences its holder.
pub fn lock(world: &RefCell<World>, side: usize) -> Result<Side<Session<'_>>, Failed> {
    let World { clusters, rules, .. } = &mut *world.borrow_mut();
    clusters[side].holder += 1;
    let session = Session { world, side, id: clusters[side].holder, receiver: None, stream: Vec::new() };
    let mut locked = Side::new(session, clusters[side].record.clone().ok_or(Failed)?);
    locked.rules = *rules;
    Ok(locked)
}

impl<'a> Session<'a> {
    fn is_hit(&self, one_in: u64) -> bool {
        let mut world = self.world.borrow_mut();
        world.has_faults && world.rng.one_in(one_in)
    }

    fn cluster(&self) -> RefMut<'a, Cluster> {
        RefMut::map(self.world.borrow_mut(), |world| &mut world.clusters[self.side])
    }

    fn step(&self) -> Result<RefMut<'a, Cluster>, Failed> {
        if self.is_hit(8) {
            self.world.borrow_mut().write();
        }
        if self.is_hit(150) && self.world.borrow().depth < 3 {
            crate::seeded::act(self.world);
        }
        if self.is_hit(150) && self.cluster().holder == self.id {
            self.cluster().holder += 1;
            self.world.borrow_mut().count("crash");
        }
        Some(self.cluster()).filter(|cluster| cluster.holder == self.id).ok_or(Failed)
    }

    fn disk(&self, name: &str) -> Result<RefMut<'a, Disk>, Failed> {
        Ok(RefMut::map(self.step()?, |cluster| cluster.disks.get_mut(name).unwrap()))
    }

    fn begin_rewrite(&self, name: &str, size: usize, partial: Option<Partial>) -> Result<(), Failed> {
        drop(self.step()?);
        self.world.borrow_mut().before_overwrite(self.side);
        let mut cluster = self.cluster();
        let disk = cluster.disks.entry(name.into()).or_insert(Disk { is_read_only: true, ..Disk::default() });
        (disk.is_incomplete, disk.partial) = (true, partial);
        disk.blocks.resize(size, 0);
        Ok(())
    }

    /// The request or its reply may be lost.
    fn deliver(&mut self, request: &Request, stream: Vec<Option<u32>>) -> Result<Option<Reply>, Failed> {
        drop(self.step()?);
        if self.is_hit(40) {
            return Err(Failed);
        }
        if let (Some((offer, _)), record @ None) =
            (request.opening(), &mut self.world.borrow_mut().clusters[1 - self.side].record)
        {
            *record = Some(offer.new_copy("peer", &["*".into()], 0, 0)?);
        }
        let mut receiver = self.receiver.take().map_or_else(|| lock(self.world, 1 - self.side).map(Box::new), Ok)?;
        receiver.site.stream = stream;
        let reply = receiver.handle("peer", request)?;
        self.receiver = Some(receiver);
        if self.is_hit(40) { Err(Failed) } else { Ok(reply) }
    }
}

impl Site for Session<'_> {
    type Error = Failed;

    fn restore(&self) -> u64 {
        self.cluster().restore
    }

    fn now(&self) -> u64 {
        0
    }

    fn random(&mut self) -> Result<u64, Failed> {
        Ok(self.world.borrow_mut().rng.next())
    }

    fn save(&mut self, mirror: &Mirror) -> Result<(), Failed> {
        let old = self.step()?.record.replace(mirror.clone()).unwrap();
        if mirror.is_primary() && !old.is_primary() {
            self.world.borrow_mut().on_promoted(self.side, &old);
        } else if let Some(point) =
            mirror.complete.filter(|_| old.role == Role::Copy && mirror.complete != old.complete)
        {
            let at =
                |disk: &Disk| disk.snapshots.iter().find(|(uuid, _)| Snapshot::point_of(*uuid) == point.id)?.1.clone();
            let content = self.cluster().permanent_disks().filter_map(at).collect();
            self.world.borrow_mut().on_delivered(self.side, content);
        }
        Ok(())
    }

    fn inspect(&mut self, volume: &str) -> Result<Found, Failed> {
        let describe = |(uuid, content): &(u128, Option<Blocks>)| Snapshot {
            uuid: *uuid,
            size: content.as_ref().map_or(0, Vec::len) as u64,
            is_intact: content.is_some(),
        };
        Ok(self.step()?.disks.get(volume).map_or(
            Found::Nothing,
            |&Disk { is_read_only, is_incomplete, partial, ref snapshots, .. }| {
                Found::Member(Volume {
                    is_read_only,
                    is_exclusive: false,
                    is_incomplete,
                    snapshots: snapshots.iter().map(describe).collect(),
                    partial,
                })
            },
        ))
    }

    fn set_read_only(&mut self, volume: &str, is_read_only: bool) -> Result<(), Failed> {
        let is_attached = is_read_only && self.is_hit(30);
        if is_attached { Err(Failed) } else { self.disk(volume).map(|mut disk| disk.is_read_only = is_read_only) }
    }

    fn take(&mut self, volumes: &[String], point: Point) -> Result<(), Failed> {
        let mut cluster = self.step()?;
        for (name, index) in volumes.iter().zip(0..) {
            let disk = cluster.disks.get_mut(name).unwrap();
            disk.snapshots.push((Snapshot::uuid_in(point.id, index), Some(disk.blocks.clone())));
        }
        let members = cluster.members(volumes);
        drop(cluster);
        self.world.borrow_mut().points.insert(point.id, members);
        Ok(())
    }

    fn preserve(&mut self, volumes: &[String]) -> Result<(), Failed> {
        let cluster = &mut *self.step()?;
        let permanent = volumes.iter().filter(|name| VOLUMES.contains(&name.as_str()));
        cluster.preserved.insert(permanent.map(|name| cluster.disks[name].blocks.clone()).collect());
        Ok(())
    }

    fn delete_snapshot(&mut self, volume: &str, uuid: u128) -> Result<(), Failed> {
        let is_open = self.is_hit(20);
        self.disk(volume)
            .map(|mut disk| disk.snapshots.retain(|(own, content)| *own != uuid || is_open && content.is_some()))
    }

    fn revert(&mut self, volume: &str, uuid: Option<u128>) -> Result<(), Failed> {
        let old = self.disk(volume)?.clone();
        let content = uuid.map_or(vec![0; old.blocks.len()], |uuid| old.snapshot(uuid).unwrap());
        self.begin_rewrite(volume, content.len(), None)?;
        for (index, block) in
            content.into_iter().enumerate().filter(|(index, block)| old.blocks.get(*index) != Some(block))
        {
            self.disk(volume)?.blocks[index] = block;
        }
        self.disk(volume).map(|mut disk| disk.is_incomplete = uuid.is_none())
    }

    fn receive(&mut self, &Transfer { ref volume, snapshot, base, offset, .. }: &Transfer) -> Result<(), Failed> {
        self.begin_rewrite(volume, self.stream.len(), Some(Partial { snapshot, base, offset }))?;
        for (index, block) in self.stream.iter().enumerate().skip(offset as usize) {
            let Some(block) = block else { continue };
            self.disk(volume)?.blocks[index] = *block;
            self.disk(volume)?.partial = Some(Partial { snapshot, base, offset: index as u64 + 1 });
        }
        let content = self.cluster().disks[volume].blocks.clone();
        self.disk(volume)?.snapshots.push((snapshot, Some(content)));
        self.disk(volume).map(|mut disk| (disk.is_incomplete, disk.partial) = (false, None))
    }

    fn call(&mut self, request: Request) -> Result<Reply, Failed> {
        self.deliver(&request, Vec::new())?.ok_or(Failed)
    }

    fn send(&mut self, transfer: Transfer) -> Result<(), Failed> {
        let disk = self.disk(&transfer.volume)?.clone();
        let base = transfer.base.map_or(Vec::new(), |uuid| disk.snapshot(uuid).unwrap());
        let blocks =
            disk.snapshot(transfer.snapshot).unwrap().into_iter().zip(base.into_iter().chain(std::iter::repeat(0)));
        let mut world = self.world.borrow_mut();
        let may_be_full = world.delivered.is_empty() || world.allows_restores || !member::is_original(&transfer.volume);
        world.require(transfer.base.is_some() || may_be_full, Violation::FullTransfer);
        world.count(if transfer.offset > 0 { "resumed stream" } else { "stream" });
        drop(world);
        self.deliver(&Request::Transfer(transfer), blocks.map(|(new, old)| (new != old).then_some(new)).collect())
            .map(drop)
    }

    fn send_until_due(&mut self, transfer: Transfer) -> Result<bool, Failed> {
        if self.is_hit(2) {
            self.receiver = None;
            return Ok(false);
        }
        self.send(transfer).map(|()| true)
    }

    fn check_changeable(&mut self) -> Result<(), Failed> {
        Ok(())
    }

    fn is_in_scope(&self, _: &str) -> bool {
        true
    }

    fn member_in_slot(&mut self, name: &str) -> Result<Option<String>, Failed> {
        Ok(self.step()?.disks.keys().find(|own| member::slot(own) == member::slot(name)).cloned())
    }

    fn source_names(&mut self) -> Result<BTreeMap<String, String>, Failed> {
        Ok(BTreeMap::new())
    }

    fn rename_copies(&mut self) -> Result<(), Failed> {
        Ok(())
    }

    fn dismiss(&mut self, name: &str) -> Result<(), Failed> {
        self.step()?.disks.remove(name);
        Ok(())
    }
}
