//! A connection between two clusters, with the handshake and the sealed frames that a cluster uses internally.
//!
//! One thread reads, and another sends keep-alives. A silent link therefore ends the connection, but a busy peer does not.

use crate::peers::{Peer, parse_address};
use crate::properties::Properties;
use anyhow::{Context, Result, anyhow, bail, ensure};
use mirror::{Frame, Refusal};
use session::link::Link;
use std::io::{self, BufRead, BufReader, Cursor, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use trust::handshake::TlsConfig;
use trust::sealed::{PIECE, PREFIX_LEN, Prefix};
use trust::{Handshake, Identity, Key, Opener, Sealer, Step};

/// The last byte is the version of the protocol.
const MAGIC: &[u8; 8] = b"PSTMIRR\x01";
pub(crate) const PAYLOAD_MAX: usize = PIECE;
const HEAD_MAX: u32 = 256 << 10;
const QUEUED_FRAMES_MAX: usize = 32;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// An agent starts the service of a cluster's first peer within this time.
const START_TIMEOUT: Duration = Duration::from_secs(20);
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(4);
const SILENCE_MAX: Duration = Duration::from_secs(20);
/// Keep-alives continue while either cluster's I/O hangs. A healthy copy may be busy with a rollback for minutes.
const STALL_MINUTES: u64 = 15;
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Set while this process cannot reach its own cluster. Its connections then end, because they would keep the peer from using
/// another host for as long as their threads wait for the cluster.
pub(crate) static IS_CUT_OFF: AtomicBool = AtomicBool::new(false);

/// A frame and its payload.
type Received = (Frame, Vec<u8>);

/// No mirror service of a peer has completed a handshake.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot connect to peer `{peer}` ({causes}); check the link and the firewall, and that its hosts run an agent and still have \
     this peer"
)]
pub(crate) struct Unreachable {
    peer: String,
    causes: String,
}

#[derive(Clone)]
pub(crate) struct Writer(Arc<Mutex<(TcpStream, Sealer)>>);

impl Writer {
    pub fn send(&self, frame: &Frame, payload: &[u8]) -> io::Result<()> {
        let (socket, sealer) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut sealed = vec![0; payload.len()];
        let mut bytes = sealer.seal(&frame.encode(), payload, &mut sealed);
        bytes.append(&mut sealed);
        socket.write_all(&bytes)
    }

    /// Tells the receiver how much data the next stream has. Release 0.4 ignores it.
    pub fn announce(&self, bytes: u64) -> io::Result<()> {
        self.send(&Frame::KeepAlive, &bytes.to_le_bytes())
    }

    /// Tells the receiver the properties of the next stream's volume. Release 0.4 ignores them.
    pub fn describe(&self, properties: &Properties) -> io::Result<()> {
        self.send(&Frame::KeepAlive, &properties.encode())
    }
}

pub(crate) struct Channel {
    peer: String,
    pub identity: Identity,
    pub writer: Writer,
    socket: TcpStream,
    frames: Receiver<Result<Received>>,
    /// The unread part of the last payload.
    data: Cursor<Vec<u8>>,
    /// What the peer has last passed to [`Writer::announce`].
    pub announced: Option<u64>,
    /// Likewise for [`Writer::describe`].
    pub properties: Option<Properties>,
    /// Dropping it ends the keep-alives.
    _alive: Sender<()>,
}

/// Runs `work` in another thread, and calls `idle` meanwhile. The first error of `idle` calls `abort`, and becomes the result.
pub(crate) fn supervise<T: Send>(
    work: impl FnOnce() -> Result<T> + Send,
    mut idle: impl FnMut() -> Result<()>,
    abort: impl FnOnce(),
) -> Result<T> {
    std::thread::scope(|scope| {
        let (done, results) = sync_channel(1);
        std::thread::Builder::new().name("mirror".into()).spawn_scoped(scope, move || _ = done.send(work()))?;
        loop {
            match results.recv_timeout(POLL_INTERVAL) {
                Err(RecvTimeoutError::Timeout) => {}
                result => return result?,
            }
            if let Err(error) = idle() {
                abort();
                return Err(error);
            }
        }
    })
}

/// Keeps a session alive during a wait, and fails if it has been fenced.
pub(crate) fn keep_session(link: &mut Link) -> Result<()> {
    link.poll(Duration::ZERO).and_then(|()| {
        link.check_session().ok().context("a command has taken over the mirror, or the session has expired")
    })
}

/// Fails if the last progress was too long ago.
pub(crate) fn check_progress(last: Instant) -> Result<()> {
    ensure!(
        last.elapsed().as_secs() < STALL_MINUTES * 60,
        "the transfer has made no progress for {STALL_MINUTES} minutes; check `pstorage status` in both clusters"
    );
    Ok(())
}

fn explain(error: io::Error) -> anyhow::Error {
    match error.kind() {
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => anyhow!("it does not respond"),
        io::ErrorKind::UnexpectedEof => anyhow!("it has closed the connection"),
        _ => error.into(),
    }
}

fn read_frame(input: &mut impl Read, opener: &mut Opener) -> Result<Received> {
    let mut start = [0; PREFIX_LEN];
    input.read_exact(&mut start).map_err(explain)?;
    let prefix =
        Prefix::decode(&start).filter(|prefix| prefix.head <= HEAD_MAX && prefix.payload as usize <= PAYLOAD_MAX);
    let prefix = prefix.context("it has rejected the key, or has sent an invalid frame")?;
    let (mut front, mut payload) = (vec![0; prefix.front_len()], vec![0; prefix.payload as usize]);
    front[..PREFIX_LEN].copy_from_slice(&start);
    input.read_exact(&mut front[PREFIX_LEN..]).and_then(|()| input.read_exact(&mut payload)).map_err(explain)?;
    let head = opener.open_front(&prefix, &mut front)?;
    if !payload.is_empty() {
        opener.open_piece(&front, 0, &mut payload)?;
    }
    Ok((Frame::decode(&front[head]).ok_or(Refusal::Unexpected)?, payload))
}

/// Returns the next bytes of a handshake, which has one deadline for all its reads.
fn fill(input: &mut BufReader<TcpStream>, deadline: Instant) -> Result<&[u8]> {
    let rest = deadline.saturating_duration_since(Instant::now());
    ensure!(!rest.is_zero(), "its handshake takes too long");
    input.get_ref().set_read_timeout(Some(rest))?;
    Some(input.fill_buf().map_err(explain)?).filter(|bytes| !bytes.is_empty()).context("it has closed the connection")
}

impl Channel {
    /// Tries all addresses, starting with a random one, so that the peer's hosts share the work.
    pub fn dial(link: &mut Link, peer: &str, addresses: &[String], key: &Key) -> Result<Channel> {
        let mut order = addresses.to_vec();
        order.rotate_left(host::random::nonzero_u64()? as usize % addresses.len().max(1));
        let mut causes = Vec::new();
        for address in order {
            let attempt = || {
                let mut result = Err(anyhow!("it has no address"));
                for resolved in parse_address(&address)?.resolve().map_err(anyhow::Error::msg)? {
                    result = result.or_else(|_| Channel::connect(peer, resolved, key));
                }
                result
            };
            match supervise(|| Ok(attempt()), || keep_session(link), || ())? {
                Ok(channel) => return Ok(channel),
                Err(error) => causes.push(format!("{address}: {error:#}")),
            }
        }
        causes.sort();
        causes.truncate(3);
        Err(Unreachable { peer: peer.into(), causes: causes.join("; ") }.into())
    }

    /// Like [`Self::dial`], for a peer whose service may still be starting.
    pub fn dial_patiently(link: &mut Link, peer: &str, addresses: &[String], key: &Key) -> Result<Channel> {
        let started = Instant::now();
        loop {
            match Channel::dial(link, peer, addresses, key) {
                Err(e) if e.is::<Unreachable>() && started.elapsed() < START_TIMEOUT => {
                    link.sleep(5 * POLL_INTERVAL)?
                }
                result => return result,
            }
        }
    }

    fn connect(peer: &str, address: SocketAddr, key: &Key) -> Result<Channel> {
        let mut socket = TcpStream::connect_timeout(&address, CONNECT_TIMEOUT)?;
        let mut handshake = TlsConfig::new(key, None)?.dial()?;
        socket.write_all(&[&MAGIC[..], &key.facts.cluster.0.to_le_bytes(), &handshake.output()].concat())?;
        Channel::establish(peer, BufReader::new(socket), handshake, key, Instant::now() + HANDSHAKE_TIMEOUT)
    }

    /// `find` returns the peer whose pair has an id.
    pub fn accept(socket: TcpStream, find: impl FnOnce(u128) -> Option<Peer>) -> Result<(Channel, Peer)> {
        let (mut input, deadline) = (BufReader::new(socket), Instant::now() + HANDSHAKE_TIMEOUT);
        let (mut magic, mut id) = ([0; 8], [0; 16]);
        for byte in magic.iter_mut().chain(&mut id) {
            *byte = fill(&mut input, deadline)?[0];
            input.consume(1);
        }
        ensure!(magic == *MAGIC, "it does not use this version of the mirror protocol");
        let peer = find(u128::from_le_bytes(id)).context("it is not a peer of this cluster")?;
        let key = peer.key()?;
        let handshake = TlsConfig::new(&key, None)?.accept()?;
        Ok((Channel::establish(&peer.name, input, handshake, &key, deadline)?, peer))
    }

    fn establish(
        peer: &str,
        mut input: BufReader<TcpStream>,
        mut handshake: Handshake,
        key: &Key,
        deadline: Instant,
    ) -> Result<Channel> {
        let mut socket = input.get_ref().try_clone()?;
        socket.set_nodelay(true)?;
        loop {
            let mut bytes = fill(&mut input, deadline)?;
            let (available, step) = (bytes.len(), handshake.feed(&mut bytes));
            let used = available - bytes.len();
            input.consume(used);
            socket.write_all(&handshake.output())?;
            if step? == Step::Done {
                break;
            }
        }
        let (identity, secret) = handshake.finish()?;
        ensure!(identity.host != key.facts.host, "it belongs to this cluster");
        socket.set_read_timeout(Some(SILENCE_MAX))?;
        let closer = socket.try_clone()?;
        let writer = Writer(Arc::new(Mutex::new((socket.try_clone()?, Sealer::new(secret.send)))));
        let ((queue, frames), (_alive, ended)) = (sync_channel(QUEUED_FRAMES_MAX), channel());
        let new = Channel {
            peer: peer.into(),
            identity,
            writer: writer.clone(),
            socket,
            frames,
            data: Cursor::default(),
            announced: None,
            properties: None,
            _alive,
        };
        std::thread::Builder::new().name("mirror-read".into()).spawn(move || {
            let mut opener = Opener::new(secret.receive);
            loop {
                let result = read_frame(&mut input, &mut opener);
                let has_failed = result.is_err();
                let is_idle = matches!(&result, Ok((Frame::KeepAlive, payload)) if payload.is_empty());
                if !is_idle && (queue.send(result).is_err() || has_failed) {
                    // This also ends a write that waits for a dead link.
                    return drop(input.get_ref().shutdown(Shutdown::Both));
                }
            }
        })?;
        std::thread::Builder::new().name("mirror-alive".into()).spawn(move || {
            while ended.recv_timeout(KEEP_ALIVE_INTERVAL) == Err(RecvTimeoutError::Timeout)
                && !IS_CUT_OFF.load(Ordering::Relaxed)
                && writer.send(&Frame::KeepAlive, &[]).is_ok()
            {}
            _ = closer.shutdown(Shutdown::Both);
        })?;
        Ok(new)
    }

    /// Returns the next frame, if it arrives in time. The peer's refusal or failure is an error.
    pub fn poll(&self, limit: Duration) -> Result<Option<Received>> {
        let peer = &self.peer;
        let received = match self.frames.recv_timeout(limit) {
            Err(RecvTimeoutError::Timeout) => return Ok(None),
            result => result.unwrap_or_else(|_| Err(anyhow!("it has closed the connection"))),
        };
        match received.with_context(|| format!("the connection to peer `{peer}` has failed"))? {
            (Frame::Refused(refusal), _) => Err(anyhow::Error::new(refusal).context(format!("peer `{peer}` refuses"))),
            (Frame::Failed(cause), _) => bail!("peer `{peer}` reports: {}", terminal::escape::text(&cause)),
            other => Ok(Some(other)),
        }
    }

    /// Waits for the next frame, and calls `idle` meanwhile.
    pub fn receive(&mut self, mut idle: impl FnMut() -> Result<()>) -> Result<Frame> {
        loop {
            match self.poll(POLL_INTERVAL)? {
                Some((Frame::KeepAlive, payload)) => match payload[..].try_into() {
                    Ok(bytes) => self.announced = Some(u64::from_le_bytes(bytes)),
                    Err(_) => self.properties = Properties::decode(&payload),
                },
                Some((frame, payload)) => {
                    self.data = Cursor::new(payload);
                    return Ok(frame);
                }
                None => {}
            }
            idle()?;
        }
    }

    pub fn call(&mut self, link: &mut Link, frame: &Frame) -> Result<Frame> {
        // If the write fails, the reader has the cause.
        _ = self.writer.send(frame, &[]);
        let started = Instant::now();
        self.receive(|| check_progress(started).and_then(|()| keep_session(link)))
    }

    /// Sends an error, and waits for the peer to close. Closing with unread data would reset the connection, and lose the error.
    pub fn fail(self, error: &anyhow::Error) {
        let frame = error.downcast_ref().cloned().map_or_else(|| Frame::Failed(format!("{error:#}")), Frame::Refused);
        let started = Instant::now();
        if self.writer.send(&frame, &[]).is_ok() {
            while started.elapsed() < SILENCE_MAX && self.poll(POLL_INTERVAL).is_ok() {}
        }
    }

    pub fn close(&self) {
        _ = self.socket.shutdown(Shutdown::Both);
    }
}

/// Reads the payloads of consecutive data frames.
impl Read for Channel {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.data.fill_buf()?.is_empty() {
            if self.receive(|| Ok(())).map_err(|e| io::Error::other(format!("{e:#}")))? != Frame::Data {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        self.data.read(buffer)
    }
}

impl Drop for Channel {
    fn drop(&mut self) {
        self.close();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{NOW, assert_refused, invitation, invitation_at};
    use mirror::Reply;
    use session::error::ErrorKind::Other;
    use std::net::TcpListener;
    use trust::key::NewKey;
    use trust::{Authority, Role};

    /// Connects to a listener that knows only `peer`, and returns the dialling and the accepting end.
    fn connect(key: &Key, peer: &Peer) -> (Result<Channel>, Result<Channel>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let pair = peer.key().unwrap().facts.cluster.0;
        std::thread::scope(|scope| {
            let dialled = scope.spawn(|| Channel::connect("west", address, key));
            let accepted = Channel::accept(listener.accept().unwrap().0, |id| (id == pair).then(|| peer.clone()));
            (dialled.join().unwrap(), accepted.map(|(channel, _)| channel))
        })
    }

    fn paired_channels() -> (Channel, Channel) {
        let mut peer = invitation().0;
        let key = Key::parse(&peer.claim().unwrap()).unwrap();
        let (dialled, accepted) = connect(&key, &peer);
        (dialled.unwrap(), accepted.unwrap())
    }

    fn next(channel: &mut Channel) -> Result<Frame> {
        channel.receive(|| Ok(()))
    }

    #[test]
    fn the_receiver_learns_whether_the_sender_has_a_token_or_the_permanent_key() {
        let (peer, token) = invitation();
        let (_sender, receiver) = connect(&token.key().unwrap(), &peer);
        assert_eq!(receiver.unwrap().identity.role, Role::Client);
        assert_eq!(paired_channels().1.identity.role, Role::Server);
    }

    #[test]
    fn an_announcement_is_not_a_frame_of_its_own() {
        let (sender, mut receiver) = paired_channels();
        sender.writer.announce(7).unwrap();
        sender.writer.send(&Frame::Data, b"x").unwrap();
        assert_eq!(next(&mut receiver).unwrap(), Frame::Data);
        assert_eq!(receiver.announced, Some(7));
    }

    #[test]
    fn the_issuer_itself_refuses_an_expired_token() {
        let (peer, token) = invitation_at(NOW);
        let (_sender, receiver) = connect(&token.key().unwrap(), &peer);
        assert_refused(receiver, Other, "expired");
    }

    #[test]
    fn only_the_other_cluster_of_the_pair_is_accepted() {
        let peer = invitation().0;
        let (sender, receiver) = connect(&invitation().1.key().unwrap(), &peer);
        assert!(sender.is_err());
        assert_refused(receiver, Other, "not a peer of this cluster");

        // A wrong address can lead a cluster to one of its own hosts.
        let (sender, receiver) = connect(&peer.key().unwrap(), &peer);
        assert_refused(sender, Other, "it belongs to this cluster");
        assert!(receiver.is_err());

        // The id of the pair is not secret, so it must not be enough.
        let facts = Identity { host: "joiner".into(), ..peer.key().unwrap().facts };
        let authority = Authority::generate(facts.cluster).unwrap();
        let key = NewKey::generate();
        let certificate = authority.sign(&facts, key.public()).unwrap();
        let (sender, receiver) =
            connect(&key.with_certificate(certificate, authority.certificate().into()).unwrap(), &peer);
        assert!(sender.is_err());
        assert!(receiver.is_err());
    }

    #[test]
    fn another_protocol_is_refused_before_any_peer_is_looked_up() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        for (greeting, text) in [
            (&b"PSTMIRR\x020123456789abcdef"[..], "does not use this version"),
            (&b"PSTMIRR\x01short"[..], "has closed the connection"),
        ] {
            TcpStream::connect(listener.local_addr().unwrap()).unwrap().write_all(greeting).unwrap();
            let accepted = Channel::accept(listener.accept().unwrap().0, |_| panic!("a peer was looked up"));
            assert_refused(accepted, Other, text);
        }
    }

    #[test]
    fn a_handshake_ends_at_its_deadline_even_if_bytes_keep_arriving() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut sender = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        sender.write_all(MAGIC).unwrap();
        let mut input = BufReader::new(listener.accept().unwrap().0);
        assert_refused(fill(&mut input, Instant::now()), Other, "takes too long");
    }

    #[test]
    fn data_frames_form_one_stream_that_skips_keep_alives_and_ends_at_another_frame() {
        let (sender, mut receiver) = paired_channels();
        let data = Vec::from_iter((0..PAYLOAD_MAX + 3).map(|n| (n % 251) as u8));
        for part in data.chunks(PAYLOAD_MAX) {
            sender.writer.send(&Frame::Data, part).unwrap();
            sender.writer.send(&Frame::KeepAlive, &[]).unwrap();
        }
        sender.writer.send(&Frame::Reply(Reply::Done), &[]).unwrap();
        let mut received = Vec::new();
        assert_eq!(receiver.read_to_end(&mut received).unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
        assert!(received == data);
        drop(sender);
        assert_refused(next(&mut receiver), Other, "the connection to peer `east` has failed");
    }

    #[test]
    fn a_refusal_keeps_its_type_and_the_text_of_a_failure_is_escaped() {
        let pass_on = |error: anyhow::Error| {
            let (mut sender, receiver) = paired_channels();
            let failing = std::thread::spawn(move || receiver.fail(&error));
            let received = next(&mut sender).unwrap_err();
            drop(sender);
            failing.join().unwrap();
            received
        };
        let refusal = pass_on(anyhow!(Refusal::BothPrimary).context("outer"));
        assert_eq!(refusal.downcast_ref::<Refusal>(), Some(&Refusal::BothPrimary));
        let failure = pass_on(anyhow!("full\x1b[2J").context("outer")).to_string();
        assert!(failure.starts_with("peer `west` reports: outer: full"), "{failure}");
        assert!(!failure.contains('\x1b'), "{failure:?}");
    }

    #[test]
    fn a_frame_that_is_changed_cut_repeated_or_too_large_is_rejected() {
        let secret = [1; 32];
        let seal = |payload: &[u8]| {
            let mut sealed = vec![0; payload.len()];
            let front = Sealer::new(secret).seal(&Frame::Data.encode(), payload, &mut sealed);
            [front, sealed].concat()
        };
        let read = |mut bytes: &[u8]| read_frame(&mut bytes, &mut Opener::new(secret));
        let bytes = seal(b"payload");
        let mut opener = Opener::new(secret);
        assert_eq!(read_frame(&mut &bytes[..], &mut opener).unwrap(), (Frame::Data, b"payload".to_vec()));
        assert!(read_frame(&mut &bytes[..], &mut opener).is_err());
        for position in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[position] ^= 1;
            assert!(read(&changed).is_err(), "{position}");
            assert_refused(read(&bytes[..position]), Other, "has closed the connection");
        }
        for prefix in [Prefix { head: HEAD_MAX + 1, payload: 0 }, Prefix { head: 1, payload: PAYLOAD_MAX as u32 + 1 }] {
            assert_refused(read(&prefix.encode()), Other, "has sent an invalid frame");
        }
    }

    #[test]
    fn a_lost_session_aborts_the_work_and_becomes_its_result() {
        let (abort, aborted) = channel();
        let work = move || Ok(aborted.recv_timeout(Duration::from_secs(600))?);
        assert_refused(supervise(work, || bail!("fenced"), || abort.send(()).unwrap()), Other, "fenced");
        assert_eq!(supervise(|| Ok(7), || Ok(()), || panic!("aborted")).unwrap(), 7);
    }
}
