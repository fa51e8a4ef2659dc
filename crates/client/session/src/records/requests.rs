//! Asks a host to do something at most once, and waits for its reply.
//!
//! A request is a file named `ADDRESSEE.NONCE`, with one record for the question and one for the reply. The first side to create
//! the reply owns the request, so one that was withdrawn never runs.

use super::{Entry, Record};
use crate::disks::unix_seconds;
use crate::link::Link;
use crate::observer::Unattended;
use anyhow::Result;
use std::time::{Duration, Instant};
use types::InodeId;
use wire::names::{MetaError, XattrMode};

/// How long a host may take to begin a request.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a host may take to finish a request. The sender of an older one has stopped waiting.
const REPLY_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What a kind of request asks for.
pub trait Question: Record<Value = Self> + Sized {
    type Reply: Record<Value = Self::Reply> + PartialEq;

    /// The reply that claims a request.
    const RUNNING: Self::Reply;
}

/// How [`ask`] has ended.
pub enum Outcome<R> {
    Replied(R),
    /// No host has begun the request in time, and none will.
    Withdrawn,
    /// The host may still be working on it.
    Unfinished,
}

/// Submits a request, waits for its reply, and deletes it unless the host still has it.
pub fn ask<Q: Question>(link: &mut Link, addressee: &str, question: Q) -> Result<Outcome<Q::Reply>> {
    let request = Request::submit(link, addressee, question)?;
    let started = Instant::now();
    let outcome = loop {
        match request.reply(link)? {
            Some(reply) if reply != Q::RUNNING => break Outcome::Replied(reply),
            None if started.elapsed() > CLAIM_TIMEOUT && request.claim(link)? => break Outcome::Withdrawn,
            _ if started.elapsed() > REPLY_TIMEOUT => return Ok(Outcome::Unfinished),
            _ => link.sleep(POLL_INTERVAL)?,
        }
    };
    request.delete(link)?;
    Ok(outcome)
}

#[derive(Clone, Debug)]
pub struct Request<Q> {
    pub question: Q,
    /// The time since its last change.
    pub age: Duration,
    name: String,
    ino: InodeId,
}

fn addressee_of(name: &str) -> &str {
    name.split_once('.').map_or("", |(addressee, _)| addressee)
}

impl<Q: Question> Request<Q> {
    /// `addressee` must not contain a dot.
    pub fn submit(link: &mut Link, addressee: &str, question: Q) -> Result<Self> {
        let name = format!("{addressee}.{:016x}", host::random::nonzero_u64()?);
        let ino = super::create(link, Q::DIRECTORY, &name)?;
        Q::write_as(link, ino, &question, XattrMode::Create)??;
        Ok(Request { question, age: Duration::ZERO, name, ino })
    }

    /// Lists the requests whose addressees `is_wanted` selects. One that cannot be read is logged.
    pub fn list(link: &mut Link, is_wanted: impl Fn(&str) -> bool) -> Result<Vec<Self>> {
        let listing = Q::list_where(link, |name| is_wanted(addressee_of(name)))?;
        let mut all = Vec::new();
        for Entry { name, attr, value: question } in listing.warn(&Unattended) {
            let changed = Duration::from_nanos(attr.ctime.max(0).cast_unsigned());
            let age = Duration::from_secs(unix_seconds()).saturating_sub(changed);
            all.push(Request { question, age, name, ino: attr.ino });
        }
        Ok(all)
    }

    pub fn addressee(&self) -> &str {
        addressee_of(&self.name)
    }

    /// Returns whether this host is to carry the request out. It deletes a request whose sender has stopped waiting.
    pub fn accept(&self, link: &mut Link) -> Result<bool> {
        if self.age > REPLY_TIMEOUT {
            self.delete(link)?;
            return Ok(false);
        }
        self.claim(link)
    }

    /// Returns false if the request has been claimed or deleted already.
    pub(crate) fn claim(&self, link: &mut Link) -> Result<bool> {
        match Q::Reply::write_as(link, self.ino, &Q::RUNNING, XattrMode::Create)? {
            Ok(()) => Ok(true),
            Err(MetaError::Exists | MetaError::NotFound) => Ok(false),
            Err(e) => Err(e.into()),
        }
    }

    pub(crate) fn reply(&self, link: &mut Link) -> Result<Option<Q::Reply>> {
        Q::Reply::read(link, &self.name, self.ino)
    }

    pub fn set_reply(&self, link: &mut Link, reply: &Q::Reply) -> Result<()> {
        Q::Reply::write(link, self.ino, reply)
    }

    pub fn delete(&self, link: &mut Link) -> Result<()> {
        Q::delete(link, &self.name)
    }
}
