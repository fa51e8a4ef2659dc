//! Tests nodes, service groups and the lock manager through commands and deliveries, as a leader sees them.

mod fencing;
mod format;
mod groups;
mod holdings;
mod queues;
mod shared_writers;
mod tables;

use crate::world::World;
use meta_state::Command;
use meta_state::coordination::{CoordinationCommand, NodeChange, deliveries, stream};
use types::Incarnation;
use wire::coordination::locks::{Flags, Grant, LockId, LockOp, Mode, SpaceId, Value, ValueUpdate};
use wire::coordination::{
    Batch, BootId, Channel, Epoch, HostId, NodeIdentity, Notice, Op, Owner, ProgramId, Refusal, Reply, Request, Timing,
};

const fn owner(host: u32, program: u32) -> Owner {
    Owner { host: HostId(host), program: ProgramId(program) }
}
const A: Owner = owner(1, 1);
const B: Owner = owner(2, 1);
const C: Owner = owner(2, 2);
const SPACE: SpaceId = SpaceId(1);

type Held = (Owner, LockId);

/// Two nodes, whose programs have one lockspace open.
struct Cluster {
    world: World,
    number: u64,
    /// The notices other than replies, since they were last taken.
    notices: Vec<(Owner, Notice)>,
    commands: Vec<Command>,
}

impl Cluster {
    fn new() -> Cluster {
        let mut c = Cluster { world: World::new(), number: 0, notices: vec![], commands: vec![] };
        c.world.apply(Command::FeatureLevel { level: 3 });
        ["n1", "n2"].into_iter().for_each(|name| c.join(name, 1));
        for program in [A, B, C] {
            let open = LockOp::OpenSpace { name: "s".into(), value_len: None };
            assert_eq!(c.call(program, Op::Lock(open)), Ok(Reply::Space { id: SPACE, value_len: 64 }));
        }
        c
    }

    /// Applies a command, and collects what it has delivered.
    fn apply(&mut self, command: CoordinationCommand) {
        let channels = || [1, 2].into_iter().flat_map(|host| Channel::ALL.map(|channel| (HostId(host), channel)));
        let before: Vec<u64> =
            channels().map(|(host, channel)| stream(self.world.state.kv(), host, channel).produced).collect();
        self.commands.push(Command::Coordination { command, time: 1 });
        self.world.apply(self.commands.last().unwrap().clone());
        for ((host, channel), first) in channels().zip(before) {
            let new = deliveries(self.world.state.kv(), host, channel, first).flat_map(|(delivery, _)| delivery.0);
            self.notices.extend(new.map(|(program, notice)| (Owner { host, program }, notice)));
        }
    }

    fn join(&mut self, name: &str, boot: u128) {
        let version = self.world.state.coordination().nodes.by_name(name).map_or(0, |(_, node)| node.version);
        let addresses = vec![[10, 0, 0, name.as_bytes()[1] - b'0'].into()];
        let identity = NodeIdentity { name: name.into(), host_name: String::new(), addresses, boot: BootId(boot) };
        let (agent, timing, after) = (Incarnation(9), Timing(5000), Epoch(0));
        self.apply(CoordinationCommand::Join { identity, agent, version, timing, after });
    }

    fn change(&mut self, host: HostId, change: NodeChange) {
        let version = self.world.state.coordination().nodes.get(host).unwrap().version;
        self.apply(CoordinationCommand::ChangeNode { host, version, change });
    }

    fn call(&mut self, Owner { host, program }: Owner, op: Op) -> Result<Reply, Refusal> {
        self.number += 1;
        let (channel, epoch) = (op.channel(), self.world.state.coordination().nodes.get(host).unwrap().epoch);
        let position = stream(self.world.state.kv(), host, channel);
        let requests = vec![Request { program, pid: 100 + program.0, number: self.number, op }];
        let batch = Batch { host, epoch, channel, seq: position.applied + 1, received: position.produced, requests };
        self.apply(CoordinationCommand::Requests { batch, ports: (7000, 7001), is_memory_full: false });
        let mut replies = self.notices.extract_if(.., |(_, notice)| matches!(notice, Notice::Reply { .. }));
        let Some((_, Notice::Reply { result, .. })) = replies.next() else { panic!("no reply") };
        result
    }

    fn request(&mut self, owner: Owner, name: &str, mode: Mode, flags: Flags) -> (Held, Result<Reply, Refusal>) {
        let result = self.call(owner, Op::Lock(LockOp::Lock { space: SPACE, name: name.into(), mode, flags }));
        ((owner, LockId(self.number)), result)
    }

    /// Takes a lock on the resource `r` that must be granted at once.
    #[track_caller]
    fn hold(&mut self, owner: Owner, mode: Mode, flags: Flags) -> Held {
        let (lock, result) = self.request(owner, "r", mode, flags);
        assert_eq!(granted(result).mode, mode);
        lock
    }

    #[track_caller]
    fn wait(&mut self, owner: Owner, mode: Mode, flags: Flags) -> Held {
        let (lock, result) = self.request(owner, "r", mode, flags);
        assert_eq!(result, Ok(Reply::Queued));
        lock
    }

    fn convert(&mut self, (owner, lock): Held, mode: Mode, flags: Flags) -> Result<Reply, Refusal> {
        self.call(owner, Op::Lock(LockOp::Convert { lock, mode, flags, update: ValueUpdate::Keep }))
    }

    fn unlock(&mut self, (owner, lock): Held, update: ValueUpdate) {
        assert_eq!(self.call(owner, Op::Lock(LockOp::Unlock { lock, update, force: false })), Ok(Reply::Done));
    }

    fn exit(&mut self, owner: Owner) {
        Channel::ALL.into_iter().for_each(|channel| assert_eq!(self.call(owner, Op::Exit(channel)), Ok(Reply::Done)));
    }

    /// Reads the value block of `r`.
    fn value(&mut self) -> Value {
        let (lock, result) = self.request(A, "r", Mode::Nl, Flags::READ_VALUE | Flags::EXPEDITE);
        self.unlock(lock, ValueUpdate::Keep);
        granted(result).value.unwrap()
    }

    /// Takes the notices, and returns the locks that were granted.
    fn grants(&mut self) -> Vec<Held> {
        let grant = |(owner, notice)| match notice {
            Notice::Completed { lock, result: Ok(_) } => Some((owner, lock)),
            _ => None,
        };
        self.notices.drain(..).filter_map(grant).collect()
    }
}

#[track_caller]
fn granted(result: Result<Reply, Refusal>) -> Grant {
    let Ok(Reply::Granted(grant)) = result else { panic!("not granted: {result:?}") };
    grant
}

fn set(text: &'static str) -> ValueUpdate {
    ValueUpdate::Set(text.into())
}
