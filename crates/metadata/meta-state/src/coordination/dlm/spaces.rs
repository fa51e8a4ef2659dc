//! Lockspaces. One exists while a program has it open or it has a resource.

use super::super::allocate;
use super::Departed;
use crate::kv::Kv;
use crate::table::{self, KeyBuf, KeyReader, OPEN_SPACE, Row, RowError, SPACE, system};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use wire::coordination::locks::{DEFAULT_VALUE_LEN, NAME_MAX, SPACES_MAX, SpaceId, VALUE_LEN_MAX};
use wire::coordination::query::SpaceInfo;
use wire::coordination::{Limit, Owner, Refusal, Reply};

#[derive(Serialize, Deserialize)]
struct SpaceRow {
    name: String,
    value_len: u32,
}
impl Row for SpaceRow {}

#[derive(Serialize, Deserialize)]
struct Opened;
impl Row for Opened {}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Spaces {
    pub by_id: BTreeMap<SpaceId, SpaceInfo>,
    pub by_name: BTreeMap<String, SpaceId>,
}

fn space_key(space: SpaceId) -> KeyBuf {
    KeyBuf::table(SPACE).u32(space.0)
}

fn opened_key(owner: Owner, space: SpaceId) -> KeyBuf {
    Departed::Program(owner).prefix(OPEN_SPACE).u32(space.0)
}

fn space_in(mut key: KeyReader<'_>) -> Option<SpaceId> {
    let space = key.u64().and(key.u32())?;
    key.end(SpaceId(space))
}

impl Spaces {
    /// The caller counts the resources and locks.
    pub fn open<K: Kv>(kv: &K) -> Result<Spaces, RowError> {
        let mut spaces = Spaces::default();
        table::read_all::<SpaceRow, K>(kv, SPACE, |mut k, row| {
            spaces.insert(SpaceId(k.u32()?), row);
            k.end(())
        })?;
        table::read_all::<Opened, K>(kv, OPEN_SPACE, |k, _| {
            spaces.by_id.get_mut(&space_in(k)?)?.programs += 1;
            Some(())
        })?;
        Ok(spaces)
    }

    fn insert(&mut self, id: SpaceId, SpaceRow { name, value_len }: SpaceRow) {
        self.by_name.insert(name.clone(), id);
        self.by_id.insert(id, SpaceInfo { name, value_len, programs: 0, resources: 0, locks: 0, waiting: 0 });
    }

    pub fn is_open<K: Kv>(kv: &K, owner: Owner, space: SpaceId) -> bool {
        kv.get(&opened_key(owner, space)).is_some()
    }

    pub fn join<K: Kv>(
        &mut self,
        kv: &mut K,
        owner: Owner,
        name: &str,
        value_len: Option<u32>,
    ) -> Result<Reply, Refusal> {
        if !(1..=NAME_MAX).contains(&name.len()) {
            return Err(Refusal::Name(NAME_MAX as u32));
        } else if value_len.is_some_and(|len| len > VALUE_LEN_MAX || !len.is_multiple_of(8)) {
            return Err(Limit::ValueLength.into());
        }
        let id = match self.by_name.get(name) {
            Some(id) => *id,
            None if self.by_id.len() >= SPACES_MAX => return Err(Limit::Spaces.into()),
            None => {
                let id = self.allocate_id(kv);
                let row = SpaceRow { name: name.into(), value_len: value_len.unwrap_or(DEFAULT_VALUE_LEN) };
                table::put(kv, &space_key(id), &row);
                self.insert(id, row);
                id
            }
        };
        let space = self.by_id.get_mut(&id).ok_or(Refusal::NoSpace)?;
        if value_len.is_some_and(|len| len != space.value_len) {
            return Err(Refusal::ValueLength(space.value_len));
        }
        if !Spaces::is_open(kv, owner, id) {
            table::put(kv, &opened_key(owner, id), &Opened);
            space.programs += 1;
        }
        Ok(Reply::Space { id, value_len: space.value_len })
    }

    /// Ids wrap around. A program can use only one that it has open, so reusing those of removed lockspaces is safe.
    fn allocate_id<K: Kv>(&self, kv: &mut K) -> SpaceId {
        let mut id = allocate(kv, system::NEXT_SPACE) as u32;
        while self.by_id.contains_key(&SpaceId(id)) {
            id = id.wrapping_add(1);
        }
        SpaceId(id)
    }

    pub fn leave<K: Kv>(&mut self, kv: &mut K, owner: Owner, id: SpaceId) -> Result<Reply, Refusal> {
        kv.delete(&opened_key(owner, id)).then_some(()).ok_or(Refusal::NoSpace)?;
        self.update(kv, id, |space| space.programs -= 1);
        Ok(Reply::Done)
    }

    pub fn leave_all<K: Kv>(&mut self, kv: &mut K, departed: Departed) {
        let prefix = departed.prefix(OPEN_SPACE);
        let open: Vec<_> =
            table::scan::<Opened, K>(kv, &prefix).filter_map(|(k, _)| space_in(KeyReader::new(&k))).collect();
        table::delete_prefix(kv, &prefix);
        open.into_iter().for_each(|id| self.update(kv, id, |space| space.programs -= 1));
    }

    /// Changes a lockspace's counts, and removes it if that leaves it unused.
    pub fn update<K: Kv>(&mut self, kv: &mut K, id: SpaceId, change: impl FnOnce(&mut SpaceInfo)) {
        let Some(space) = self.by_id.get_mut(&id) else { return };
        change(space);
        if space.programs == 0 && space.resources == 0 {
            self.by_name.remove(&space.name);
            self.by_id.remove(&id);
            kv.delete(&space_key(id));
        }
    }
}
