//! Connections of a cluster with a password: handshakes, strangers who prove the password, rules and new certificates.

use super::Report;
use super::{Links, Timer};
use crate::conn::{Broken, Conn, Guard, Stage};
use crate::incoming::Incoming;
use std::net::IpAddr;
use std::time::{SystemTime, UNIX_EPOCH};
use trust::{Facts, Ground, Keeper, Key, Opener, Proved, Refusal, Role, Sealer, Step, handshake, sealed};
use types::{Incarnation, MdsId, Nanos, NodeId};
use wire::hello::{Hello, Security};
use wire::trust::Why;
use wire::{Msg, TrustMsg};

/// Connections that came and are in the middle of a handshake: the oldest beyond it makes room. A flood of them then needs to
/// come faster than an honest host shakes hands.
const HALF_OPEN: usize = 256;
/// What a stranger gets who has begun to prove the password, which takes long on a slow host.
const PROOF_TIME: Nanos = Nanos::from_secs(30);
/// Messages of a stranger over one connection; a host that proves the password needs three.
const QUESTIONS: u8 = 16;
/// Between looks at certificates.
const LOOK: Nanos = Nanos::from_secs(3600);

/// Only for when certificates end. A host whose clock is wrong by months is refused, or renews too early.
fn wall() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_secs())
}
fn refused(e: Refusal) -> Broken {
    Broken::Refused(e.to_string())
}

impl Links {
    pub(super) fn protect_hello(&mut self) {
        if self.trust.is_some() {
            self.hello.security = Security::Sealed;
        }
    }
    pub(crate) fn key(&self) -> Option<&Key> {
        self.trust.as_ref().map(|t| t.key())
    }
    pub(crate) fn keeper(&self) -> Option<&Keeper> {
        self.trust.as_deref()
    }
    /// Has everybody a key of the present password: this host, those of these metadata servers, and who else is connected?
    pub(crate) fn all_have_new_keys(&self, others: &[MdsId]) -> bool {
        let Some(trust) = &self.trust else { return true };
        // Metadata servers make theirs themselves.
        let asks = |c: &Conn| c.stage == Stage::Live && !matches!(c.peer(), Some(NodeId::Mds(_)));
        let has = |c: &Conn| c.facts().is_none_or(|f| trust.is_new(f));
        trust.all_saved(others) && self.conns.iter().flatten().all(|c| !asks(c) || has(c))
    }
    pub(crate) fn offer_key(&mut self, key: Key) {
        if let Some(trust) = &mut self.trust {
            trust.offer(key);
        }
    }

    /// A connection came that has to shake hands.
    pub(super) fn half_open(&mut self, token: u64, now: Nanos) {
        self.newest.push_back(token);
        if self.newest.len() <= HALF_OPEN {
            return;
        }
        if let Some(old) = self.newest.pop_front()
            && self.conn(old).is_some_and(|c| matches!(c.stage, Stage::Shaking | Stage::Stranger))
        {
            // Nobody above knows of it.
            self.close(old, Broken::Refused("others knock, and it does not go on".into()), now, &mut |_| {});
        }
    }
    /// A connection that we have made stands.
    pub(super) fn begin_handshake(&mut self, token: u64) {
        let Some(shake) = self.trust.as_ref().map(|t| t.dial()) else { return };
        let Some(c) = self.conn_mut(token) else { return };
        c.stage = Stage::Shaking;
        // A key that makes no handshake was refused when the process started; were it otherwise, time ends this connection.
        let Ok(mut shake) = shake else { return };
        c.queue.raw(shake.output().into());
        c.guard = Some(Box::new(Guard { shake: Some(shake), ..Guard::default() }));
        self.mark(token);
    }

    /// Bytes of a handshake.
    pub(super) fn shake(&mut self, conn: &mut Conn, bytes: &mut &[u8]) -> Result<(), Broken> {
        let trust = self.trust.as_ref().expect("only a process with a key has connections in this stage");
        let came = conn.dialled.is_none();
        let guard = conn.guard.get_or_insert_default();
        if guard.ended && bytes.first() == Some(&sealed::FIRST_BYTE) {
            // The other side has let us in: until now it could still refuse our certificate.
            (guard.shake, conn.stage) = (None, Stage::Greeting);
            return Ok(());
        }
        if guard.shake.is_none() {
            if bytes.first() != Some(&handshake::FIRST_BYTE) {
                conn.stage = Stage::Stranger;
                return Ok(());
            }
            guard.shake = Some(trust.accept().map_err(refused)?);
        }
        let Some(shake) = &mut guard.shake else { return Ok(()) };
        let step = shake.take(bytes);
        let out = shake.output();
        if !out.is_empty() {
            conn.queue.raw(out.into());
            if !std::mem::replace(&mut conn.dirty, true) {
                self.dirty.push(conn.token);
            }
        }
        if step.map_err(refused)? == Step::More || guard.ended {
            return Ok(());
        }
        let (facts, secret) = shake.finish().map_err(refused)?;
        conn.queue.sealer = Some(Box::new(Sealer::new(secret.send)));
        conn.receiver = Incoming::sealed(Opener::new(secret.receive));
        if let Err(why) = trust.admit(&facts) {
            if matches!(why, Refusal::Revoked(_)) {
                conn.queue.push(Msg::Trust(TrustMsg::Refused(Why::Revoked)).encode());
            }
            return Err(refused(why));
        }
        guard.proved = Some(Proved { theirs: facts, mine: trust.key().facts.number });
        conn.queue.push(Msg::Hello(Box::new(self.hello.clone())).encode());
        if !std::mem::replace(&mut conn.dirty, true) {
            self.dirty.push(conn.token);
        }
        if came {
            (guard.shake, conn.stage) = (None, Stage::Greeting);
        } else {
            guard.ended = true;
        }
        Ok(())
    }

    /// A message without protection, where others have it. It learns name and id of the cluster, and may prove the password.
    pub(super) fn stranger(&mut self, conn: &mut Conn, m: Msg, now: Nanos) -> Result<(), Broken> {
        let Some(trust) = &mut self.trust else { return Ok(()) };
        let guard = conn.guard.get_or_insert_default();
        guard.said += 1;
        if guard.said > QUESTIONS {
            return Err(Broken::Refused("asks on and on, and has no key of this cluster".into()));
        }
        let answer = match m {
            Msg::Hello(_) => {
                let nobody = NodeId::Client(Incarnation::NONE);
                let hello = Hello::new(trust.cluster(), &self.hello.name, nobody, Incarnation::NONE);
                Msg::Hello(Box::new(Hello { security: Security::Sealed, ..hello }))
            }
            Msg::Trust(m) => {
                let guard = conn.guard.get_or_insert_default();
                guard.asked = true;
                let from = conn.remote.map_or(IpAddr::from([0, 0, 0, 0]), |a| a.ip());
                let answer = trust.stranger(&mut guard.challenged, m, from, now, wall());
                match &answer {
                    Err(why) => self.notices.tell(now, conn.remote, &why_not(*why)),
                    Ok(TrustMsg::Given(_)) => {
                        self.notices.tell(now, conn.remote, "a host there has proved the password and got a key")
                    }
                    Ok(_) => {}
                }
                Msg::Trust(answer.unwrap_or_else(TrustMsg::Refused))
            }
            _ => return Err(Broken::Refused("speaks without a key of this cluster".into())),
        };
        conn.queue.push(answer.encode());
        if !std::mem::replace(&mut conn.dirty, true) {
            self.dirty.push(conn.token);
        }
        Ok(())
    }
    /// The usual time is over for a stranger: has it begun to prove the password?
    pub(super) fn may_go_on(&mut self, token: u64, now: Nanos) -> bool {
        let guard = self.conn_mut(token).and_then(|c| c.guard.as_mut());
        let more = guard.is_some_and(|g| g.asked && !std::mem::replace(&mut g.late, true));
        if more {
            self.timers.insert((now + PROOF_TIME, Timer::Greeting(token)));
        }
        more
    }

    /// A message about trust over a connection; `from` is None before its Hello.
    pub(super) fn trust_message(&mut self, conn: &mut Conn, from: Option<NodeId>, m: TrustMsg) -> Result<(), Broken> {
        if matches!(m, TrustMsg::Renew { .. }) && conn.queue.bytes() > self.limits.queue {
            return Err(Broken::Refused(format!("does not take what is sent: {} bytes wait", conn.queue.bytes())));
        }
        let proved = conn.guard.as_mut().and_then(|g| g.proved.as_mut());
        let (Some(trust), Some(proved)) = (&mut self.trust, proved) else {
            return Err(Broken::Refused("wants a password or a key, and this cluster has none".into()));
        };
        let Some(from) = from else {
            return Err(match m {
                TrustMsg::Refused(why) => refused(Refusal::Told(why)),
                _ => Broken::Refused("speaks before its Hello".into()),
            });
        };
        self.rules_changed |= matches!(m, TrustMsg::Rules(_));
        if let Some(answer) = trust.message(from, proved, m, wall()).map_err(refused)? {
            conn.queue.push(Msg::Trust(answer).encode());
            if !std::mem::replace(&mut conn.dirty, true) {
                self.dirty.push(conn.token);
            }
        }
        Ok(())
    }

    pub(crate) fn set_ground(&mut self, ground: Ground, now: Nanos, sink: &mut impl FnMut(Report)) {
        let Some(trust) = &mut self.trust else { return };
        if let Err(e) = trust.set_ground(ground, wall()) {
            self.quiet.always(&format!("this host's key is not renewed: {e}"));
        }
        if !self.timers.iter().any(|t| t.1 == Timer::Trust) {
            self.timers.insert((now + LOOK, Timer::Trust));
        }
        self.tell_rules();
        self.part_with_revoked(now, sink);
    }
    pub(super) fn look_at_trust(&mut self, now: Nanos, sink: &mut impl FnMut(Report)) {
        if let Some(ground) = self.trust.as_mut().and_then(|t| t.take_ground()) {
            self.set_ground(ground, now, sink);
        }
    }
    fn tell_rules(&mut self) {
        let Some(news) = self.trust.as_ref().and_then(|t| t.news()) else { return };
        let news = Msg::Trust(news).encode();
        let live: Vec<u64> = self.conns.iter().flatten().filter(|c| c.stage == Stage::Live).map(|c| c.token).collect();
        for token in live {
            if let Some(c) = self.conn_mut(token) {
                c.queue.push(news.clone());
                self.mark(token);
            }
        }
    }
    /// Closes connections with hosts that are shut out.
    pub(super) fn part_with_revoked(&mut self, now: Nanos, sink: &mut impl FnMut(Report)) {
        let Some(trust) = &self.trust else { return };
        let out = |c: &Conn| c.facts().and_then(|f| trust.admit(f).err()).map(|e| (c.token, e));
        let all: Vec<(u64, Refusal)> = self.conns.iter().flatten().filter_map(|c| out(c)).collect();
        for (token, why) in all {
            self.close(token, refused(why), now, sink);
        }
    }

    /// Notes for people that a connection was refused, where the cluster has a password.
    pub(super) fn notice(&mut self, conn: &Conn, why: &Broken, now: Nanos) {
        let Some(trust) = &mut self.trust else { return };
        if conn.dialled.is_some() {
            // Who was shut out hears of it after the handshake, in place of a Hello.
            if matches!((conn.stage, why), (Stage::Shaking | Stage::Greeting, Broken::Refused(_))) {
                trust.look_again();
            }
            return;
        }
        let guard = conn.guard.as_deref();
        let why = match why {
            Broken::Refused(why) => why.as_str(),
            Broken::Gone(_) if conn.stage != Stage::Stranger => return,
            // The challenge tells a host by itself that its password is wrong.
            Broken::Gone(_) if guard.is_some_and(|g| g.challenged.is_some()) => "wrong password",
            Broken::Gone(_) if guard.is_some_and(|g| g.asked) => return,
            Broken::Gone(_) => "has no key of this cluster",
        };
        let unnamed = |f: &&Facts| !why.contains(&f.host);
        let who = conn.facts().filter(unnamed).map(|f| {
            let kind = if f.role == Role::Client { "client-only host" } else { "host" };
            format!("{kind} {}: {why}", f.host)
        });
        self.notices.tell(now, conn.remote, &format!("refused: {}", who.as_deref().unwrap_or(why)));
    }
}

/// Without the seconds, which would make each refusal a new one.
fn why_not(why: Why) -> String {
    match why {
        Why::Wait(_) => "refused: too many wrong passwords; it has to wait between them".into(),
        why => format!("refused: {why}"),
    }
}
