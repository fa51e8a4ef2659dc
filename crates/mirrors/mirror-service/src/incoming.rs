//! Serves one connection of a peer, which redeems a token or works on one mirror.

use crate::channel::{Channel, keep_session};
use crate::outgoing::save_attempt;
use crate::peers::{self, Peer};
use crate::site::ClusterSite;
use crate::store::{self, AttemptRecord};
use crate::{Local, copies};
use anyhow::{Context, Result, ensure};
use mirror::{Attempt, Failure, Frame, Refusal, Reply, Request, Rules, Side};
use session::error::ErrorKind;
use session::leader::Leader;
use session::link::{CONNECT_TIMEOUT, Link, with_link};
use session::records::Record;
use std::time::{Duration, Instant};
use trust::Role;
use types::InodeId;
use volume_admin::budget::Estimate;
use volume_admin::volumes;

/// A receiver whose link was cut notices that after 20 s, and then records how far it has come.
const LOCK_TIMEOUT: Duration = Duration::from_secs(30);
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

enum Start<'a> {
    Answered(Frame),
    Locked(Box<Side<ClusterSite<'a>>>, Request),
}

pub(crate) fn serve(local: Local, mut channel: Channel, peer: &Peer) -> Result<()> {
    let (mut side, request) = match start(local, &mut channel, peer) {
        Ok(Start::Locked(side, request)) => (side, request),
        Ok(Start::Answered(reply)) => return Ok(channel.writer.send(&reply, &[])?),
        Err(error) => {
            channel.fail(&error);
            return Err(error);
        }
    };
    side.site.channel = Some(channel);
    let result = handle_all(&mut side, peer, request);
    let (channel, ino) = (side.site.channel.take(), side.site.ino);
    let name = side.site.name.clone();
    let mut closed = side.site.close();
    if let Some(error) = result.as_ref().err().filter(|error| ErrorKind::of(error) == ErrorKind::NoSpace) {
        // The failure has ended the transfer's session.
        closed = closed.and(with_link(local.at, |link| record_lack_of_space(link, &name, ino, error)));
    }
    if let Some((channel, error)) = channel.zip(result.as_ref().err()) {
        channel.fail(error);
    }
    result.and(closed)
}

fn start<'a>(local: Local<'a>, channel: &mut Channel, peer: &Peer) -> Result<Start<'a>> {
    let started = Instant::now();
    let first = channel.receive(|| {
        ensure!(started.elapsed() < FIRST_REQUEST_TIMEOUT, "no request has arrived");
        Ok(())
    })?;
    let mut link = Link::open(local.at, CONNECT_TIMEOUT)?;
    let (name, request) = match (first, channel.identity.role) {
        (Frame::Join { addresses }, Role::Client) => {
            return Ok(Start::Answered(Frame::Joined { key: peers::redeem(&mut link, peer, addresses)? }));
        }
        (Frame::QuerySpace { bytes }, Role::Server) => {
            peers::confirm(&mut link, peer)?;
            return estimate_space(&mut link, bytes).map(Start::Answered);
        }
        (Frame::Request { mirror, request }, Role::Server) => (mirror, request),
        _ => return Err(Refusal::Unexpected.into()),
    };
    if let Some(reply) = admit(&mut link, peer, &name, &request)? {
        return Ok(Start::Answered(Frame::Reply(reply)));
    }
    let ino = store::get(&mut link, &name)?;
    lock(&mut link, ino)?;
    // The removal of a peer fences only the holders of locks.
    let sender = peers::confirm(&mut link, peer)?;
    let mut side = ClusterSite::load(local, link, &name, ino)?;
    side.site.sender = Some(sender);
    Ok(Start::Locked(Box::new(side), request))
}

/// The primary has one sender at a time, so a receiver that still has the lock has lost its sender, and hangs.
fn lock(link: &mut Link, ino: InodeId) -> Result<()> {
    if !store::try_lock(link, ino, LOCK_TIMEOUT)? {
        store::stop_transfer(link, ino)?;
        ensure!(store::try_lock(link, ino, LOCK_TIMEOUT)?, "a command still has the mirror; try again later");
    }
    Ok(())
}

fn estimate_space(link: &mut Link, bytes: u64) -> Result<Frame> {
    let Estimate { needed, available } = copies::estimate(link, bytes)?.context("the cluster's space is unknown")?;
    Ok(Frame::Space { needed, available })
}

/// Creates the record of a new copy, or checks a request against the existing record.
fn admit(link: &mut Link, peer: &Peer, name: &str, request: &Request) -> Result<Option<Reply>> {
    let (peer, summary) = (peers::confirm(link, peer)?, Leader::of(link)?.mirror_summary()?);
    if let Some(ino) = store::find(link, name)? {
        let verdict = store::read(link, name, ino)?.admit(&peer.name, request, summary.restore, Rules::ALL);
        if verdict == Err(Refusal::BothPrimary) {
            record_conflict(link, name, ino, summary.now)?;
        }
        return Ok(verdict?);
    }
    let Some((offer, _)) = request.opening() else { return Err(store::not_found(name)) };
    let mirror = offer.new_copy(&peer.name, &peer.volumes, summary.restore, summary.now)?;
    // The id is what makes a volume a member, so a second record with it would reach the volumes of the first.
    let others = store::Listing::read(&mut Leader::of(link)?)?.mirrors;
    ensure!(others.iter().all(|other| other.mirror.id != mirror.id || other.name == name), Refusal::NameTaken);
    for volume in mirror.names_of(&mirror.volumes) {
        ensure!(volumes::peek(link, &volume)?.is_none(), Refusal::Unrelated(volume));
    }
    store::create(link, name, &mirror).map(|()| None)
}

/// Replaces the record of the last attempt, unless `change` returns `None`.
fn update_attempt(
    link: &mut Link,
    name: &str,
    ino: InodeId,
    change: impl FnOnce(Attempt) -> Option<Attempt>,
) -> Result<()> {
    let last = AttemptRecord::read_or_warn(link, name, ino)?.unwrap_or_default();
    change(last).map_or(Ok(()), |attempt| save_attempt(link, ino, &attempt))
}

/// This cluster's own next transfer may be a whole interval away. It needs no lock, because the next attempt corrects the record.
fn record_conflict(link: &mut Link, name: &str, ino: InodeId, now: u64) -> Result<()> {
    let failure = Failure { cause: Refusal::BothPrimary.to_string(), is_conflict: true, is_reported: false };
    update_attempt(link, name, ino, |last| {
        let is_known = last.failure.as_ref().is_some_and(|failure| failure.is_conflict);
        (!is_known).then_some(Attempt { ended: Some(now), failure: Some(failure), ..last })
    })
}

/// Only this cluster's operator can free the space, so its own status must name the mirror.
fn record_lack_of_space(link: &mut Link, name: &str, ino: InodeId, error: &anyhow::Error) -> Result<()> {
    let failure = Failure { cause: format!("{error:#}"), is_conflict: false, is_reported: false };
    update_attempt(link, name, ino, |last| Some(Attempt { no_space: Some(failure), ..last }))
}

/// Ends the failures of the copy, and records whether a guest could use its new recovery point.
fn record_commit(site: &mut ClusterSite) -> Result<()> {
    let announced = std::mem::take(&mut site.defects);
    let defect = site.find_defects()?.into_iter().chain(announced).next();
    let attempt = Attempt { no_space: None, is_promoting: false, defect, ..site.attempt.clone() };
    if attempt != site.attempt {
        let ino = site.ino;
        save_attempt(site.link()?, ino, &attempt)?;
        site.attempt = attempt;
    }
    Ok(())
}

fn handle_all(side: &mut Side<ClusterSite>, peer: &Peer, mut request: Request) -> Result<()> {
    let observer = side.site.local.observer;
    loop {
        let reply = side.handle(&peer.name, &request)?;
        if matches!(request, Request::Commit(_)) {
            record_commit(&mut side.site)?;
        }
        let (link, channel) = side.site.connections()?;
        reply.map_or(Ok(()), |reply| channel.writer.send(&Frame::Reply(reply), &[]))?;
        request = match channel.receive(|| observer.check_cancelled().and_then(|()| keep_session(link))) {
            Ok(Frame::Request { mirror, request }) if mirror == side.site.name => request,
            Ok(_) => return Err(Refusal::Unexpected.into()),
            // A sender ends by closing the connection, and reports any other failure itself.
            Err(_) => return Ok(()),
        };
    }
}
