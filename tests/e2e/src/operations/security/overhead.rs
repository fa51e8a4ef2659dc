//! Measures the CPU cost of encryption with 4 KiB and 1 MiB messages between two threads.
//!
//! The product's connections are measured plain and sealed, and a blocking socket is measured plain and with TLS
//! records as a control. The modes are interleaved in one run, and each encrypted mode is compared with its plain
//! counterpart. Sealing has two targets. The second allows for the machine: on a CPU whose cipher alone takes over half of the
//! first target, it is twice the cipher's time, but never more than the cost of TLS records.

use super::fixture::{Fixture, NAME, credentials, make_key, unix_time};
use anyhow::{Context, Result, anyhow, ensure};
use bytes::Bytes;
use host::buffer::AlignedBuf;
use host::node::{Effects, Input, Node};
use net::{Loop, LoopConfig};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use ring::aead::{AES_128_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, Connection, RootCertStore, ServerConfig, ServerConnection};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::figure::{self, Target};
use testkit::statistics::median;
use trust::manager::CERT_LIFETIME_SECS;
use trust::password::Record;
use trust::{Authority, Key, ReplicatedTrust, Role};
use types::{ClusterId, Incarnation, InodeId, LeaseEpoch, MdsId, Nanos, NodeId, OpId};
use wire::hello::Hello;
use wire::share::{ShareCtl, ShareMsg, ShareOp};
use wire::{Encoded, Msg};

/// The target for the CPU cost of sealing a 4 KiB message, for both ends together.
const SMALL_TARGET_US: f64 = 3.0;
/// The target for the cost of sealing a 1 MiB message, as a fraction of the cost of TLS records.
const LARGE_TARGET_RATIO: f64 = 1.0 / 3.0;
const TIMEOUT: Duration = Duration::from_secs(120);
const CLUSTER: ClusterId = ClusterId(0xc057);
/// Workloads as (message size, messages per round, messages in flight). The window is small enough for buffers to be
/// reused.
const SIZES: [(usize, usize, usize); 2] = [(4096, 10_000, 500), (1 << 20, 200, 4)];
const ROUNDS: u64 = 7;

/// The transport modes. The last two are implemented by this test.
const MODES: [&str; 4] = ["none", "sealed", "bare", "records"];

pub(super) fn run(_: &mut Fixture, a: &Arguments) -> Result<String> {
    let agreed = ReplicatedTrust {
        number: 1,
        since: 1,
        authority: Authority::generate(CLUSTER)?.encode(),
        password: Record::new(b"cost")?.encode(),
        ..ReplicatedTrust::default()
    };
    let key = make_key(&agreed, CLUSTER, "cost", Role::Server, unix_time() + CERT_LIFETIME_SECS)?;
    let mut results = vec![];
    for (bytes, messages, window) in SIZES {
        // Samples, indexed by mode and then direction.
        let mut all: [[Vec<f64>; 2]; 4] = Default::default();
        let mut cipher = Vec::new();
        for turn in 0..a.rounds.unwrap_or(ROUNDS) {
            cipher.push(measure_cipher(bytes, messages)?);
            for i in 0..MODES.len() {
                let mode = (i + turn as usize) % MODES.len();
                let elapsed = match MODES[mode] {
                    "none" => measure_product(None, bytes, messages, window),
                    "sealed" => measure_product(Some(&key), bytes, messages, window),
                    "bare" => measure_blocking(None, bytes, messages),
                    _ => measure_blocking(Some(&key), bytes, messages),
                };
                for (to, us) in all[mode].iter_mut().zip(elapsed.with_context(|| MODES[mode])?) {
                    to.push(us);
                }
            }
        }
        let us = all.map(|directions| directions.map(median));
        let cipher = median(cipher);
        let (sealed, records) = ([0, 1].map(|d| us[1][d] - us[0][d]), [0, 1].map(|d| us[3][d] - us[2][d]));
        for (d, what) in ["write", "read"].into_iter().enumerate() {
            let kib = bytes >> 10;
            let target = if bytes == 4096 { SMALL_TARGET_US } else { records[d] * LARGE_TARGET_RATIO };
            let name = format!("CPU time to seal a {kib} KiB {what}");
            figure::report(&name, sealed[d], "µs", Target::AtMost(target));
            let attainable = Target::AtMost(target.max(2.0 * cipher).min(records[d]));
            figure::report(&format!("{name}, given the cipher and TLS"), sealed[d], "µs", attainable);
            results.push(format!(
                "{kib} KiB {what}: plain {:.1}, sealed {:.1} ({:+.1}), \
                 cipher {cipher:.1}, TLS records {:+.1} us",
                us[0][d], us[1][d], sealed[d], records[d]
            ));
        }
    }
    Ok(results.join("; "))
}

/// Returns the CPU time used by this process, in microseconds.
fn cpu_time_us() -> Result<f64> {
    let used = getrusage(UsageWho::RUSAGE_SELF)?;
    Ok((used.user_time() + used.system_time()).num_microseconds() as f64)
}
/// Returns the CPU time to encrypt and decrypt a message in place, in microseconds. Two threads do so at once, like the
/// ends of a connection.
fn measure_cipher(bytes: usize, messages: usize) -> Result<f64> {
    let run = || {
        let (key, mut data) = (LessSafeKey::new(UnboundKey::new(&AES_128_GCM, &[1; 16])?), vec![0; bytes]);
        let nonce = || Nonce::assume_unique_for_key([0; 12]);
        (0..messages / 2).try_for_each(|_| {
            let tag = key.seal_in_place_separate_tag(nonce(), Aad::empty(), &mut data)?;
            key.open_in_place_separate_tag(nonce(), Aad::empty(), tag, &mut data, 0..).map(drop)
        })
    };
    let started = cpu_time_us()?;
    let results = std::thread::scope(|scope| [scope.spawn(run), scope.spawn(run)].map(|thread| thread.join()));
    ensure!(results.iter().all(|result| matches!(result, Ok(Ok(())))), "the cipher failed");
    Ok((cpu_time_us()? - started) / messages as f64)
}
/// Wraps a payload in an append request for a shared file.
fn message(payload: Bytes) -> Msg {
    let op = ShareCtl::Request(ShareOp::Append { after: 5 });
    Msg::Share(ShareMsg::new(InodeId(2), LeaseEpoch(4), OpId::default(), 1, op).with_payload(payload))
}
fn payload(bytes: usize) -> Bytes {
    let mut payload = AlignedBuf::zeroed(bytes);
    payload.iter_mut().enumerate().for_each(|(i, b)| *b = (i * 31) as u8);
    payload.freeze()
}
/// Builds a request for `n` messages. With `n` = 0 it acts as a barrier that the server echoes.
fn request(n: u64) -> Msg {
    Msg::ToMds(wire::ToMds::Status { id: n })
}

/// A node that counts received messages and sends messages on request.
struct Endpoint {
    id: NodeId,
    payload: Bytes,
    received: usize,
    barriers: usize,
}
impl Node for Endpoint {
    fn id(&self) -> NodeId {
        self.id
    }
    fn input(&mut self, _: Nanos, input: Input, fx: &mut Effects) {
        match input {
            Input::Message(from, Msg::ToMds(wire::ToMds::Status { id })) if self.id == SERVER => {
                let answers = if id == 0 { vec![request(0)] } else { vec![message(self.payload.clone()); id as usize] };
                fx.send.extend(answers.into_iter().map(|m| (from, m)));
            }
            Input::Message(_, Msg::ToMds(_)) => self.barriers += 1,
            Input::Message(_, Msg::Share(_)) => self.received += 1,
            _ => {}
        }
    }
    fn settle(&mut self, _: Nanos, _: &mut Effects) {}
    fn deadline(&self) -> Nanos {
        Nanos::NEVER
    }
}
const SERVER: NodeId = NodeId::Mds(MdsId(1));

fn new_endpoint(id: NodeId, key: Option<&Key>, bytes: usize, to: Option<SocketAddr>) -> Result<Loop<Endpoint>> {
    let mut config = LoopConfig::new(Hello::new(CLUSTER, NAME, id, Incarnation(1)));
    match to {
        Some(at) => config.addresses = vec![(SERVER, at.to_string())],
        None => config.listen = vec![SocketAddr::from(([127, 0, 0, 1], 0))],
    }
    config.log = Box::new(|_| {});
    config.trust = key.map(credentials).transpose()?;
    Loop::new(Endpoint { id, payload: payload(bytes), received: 0, barriers: 0 }, config).map_err(|e| anyhow!("{e}"))
}
fn send(from: &mut Loop<Endpoint>, messages: impl Iterator<Item = Msg>) {
    let mut fx = Effects::default();
    fx.send.extend(messages.map(|m| (SERVER, m)));
    from.apply(fx);
}
fn run_until(it: &mut Loop<Endpoint>, done: impl Fn(&Endpoint) -> bool) -> Result<()> {
    let started = Instant::now();
    while !done(it.node()) {
        it.turn(Some(Duration::from_secs(1))).map_err(|e| anyhow!("{e}"))?;
        ensure!(started.elapsed() < TIMEOUT, "timed out waiting for the peer");
    }
    Ok(())
}

/// Returns the CPU time per message in each direction over the product's connections, in microseconds.
fn measure_product(key: Option<&Key>, bytes: usize, messages: usize, window: usize) -> Result<[f64; 2]> {
    let mut server = new_endpoint(SERVER, key, bytes, None)?;
    let (at, stop) = (server.local_addrs()[0], server.stop_handle());
    let thread = std::thread::spawn(move || server.run().map_err(|e| anyhow!("{e}")));
    let talk = || -> Result<[f64; 2]> {
        let mut client = new_endpoint(NodeId::Client(Incarnation(7)), key, bytes, Some(at))?;
        send(&mut client, [request(0)].into_iter());
        run_until(&mut client, |c| c.barriers == 1)?;
        let m = message(payload(bytes));
        let started = cpu_time_us()?;
        for n in 1..=messages / window {
            send(&mut client, std::iter::repeat_n(m.clone(), window).chain([request(0)]));
            run_until(&mut client, |c| c.barriers == n + 1)?;
        }
        let there = cpu_time_us()?;
        for n in 1..=messages / window {
            send(&mut client, [request(window as u64)].into_iter());
            run_until(&mut client, |c| c.received == n * window)?;
        }
        Ok([there - started, cpu_time_us()? - there].map(|us| us / messages as f64))
    };
    let elapsed = talk();
    stop.stop();
    thread.join().map_err(|_| anyhow!("the peer thread panicked"))??;
    elapsed
}

/// One end of a blocking connection, with or without TLS records.
struct Pipe {
    stream: TcpStream,
    tls: Option<Connection>,
}
impl Read for Pipe {
    fn read(&mut self, buf: &mut [u8]) -> std::io::Result<usize> {
        match &mut self.tls {
            None => self.stream.read(buf),
            Some(Connection::Client(c)) => rustls::Stream::new(c, &mut self.stream).read(buf),
            Some(Connection::Server(c)) => rustls::Stream::new(c, &mut self.stream).read(buf),
        }
    }
}
impl Write for Pipe {
    fn write(&mut self, buf: &[u8]) -> std::io::Result<usize> {
        match &mut self.tls {
            None => self.stream.write(buf),
            Some(Connection::Client(c)) => rustls::Stream::new(c, &mut self.stream).write(buf),
            Some(Connection::Server(c)) => rustls::Stream::new(c, &mut self.stream).write(buf),
        }
    }
    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}
impl Pipe {
    fn send(&mut self, m: &Encoded) -> Result<()> {
        self.write_all(&m.head)?;
        Ok(self.write_all(&m.payload)?)
    }
    /// Receives and decodes one frame with a header of `head` bytes and a payload of `bytes` bytes.
    fn receive(&mut self, head: usize, bytes: usize) -> Result<()> {
        let mut front = vec![0; head];
        self.read_exact(&mut front)?;
        let mut payload = AlignedBuf::unwritten(bytes);
        self.read_exact(&mut payload)?;
        Msg::decode_frame(&Encoded { head: front.into(), payload: payload.freeze() }).map_err(|e| anyhow!("{e}"))?;
        Ok(())
    }
}

/// Returns the CPU time per message in each direction over a blocking connection, in microseconds.
fn measure_blocking(key: Option<&Key>, bytes: usize, messages: usize) -> Result<[f64; 2]> {
    let m = message(payload(bytes)).encode();
    let (head, listener) = (m.head.len(), TcpListener::bind("127.0.0.1:0")?);
    let at = listener.local_addr()?;
    let both = key.map(tls).transpose()?;
    let (client, server) = both.map_or((None, None), |(c, s)| (Some(c), Some(s)));
    let back = m.clone();
    let thread = std::thread::spawn(move || -> Result<()> {
        let (stream, _) = listener.accept()?;
        stream.set_nodelay(true)?;
        let mut end = Pipe { stream, tls: server };
        (0..messages).try_for_each(|_| end.receive(head, bytes))?;
        end.write_all(b"!")?;
        (0..messages).try_for_each(|_| end.send(&back))
    });
    let stream = TcpStream::connect(at)?;
    stream.set_nodelay(true)?;
    let mut end = Pipe { stream, tls: client };
    let started = cpu_time_us()?;
    (0..messages).try_for_each(|_| end.send(&m))?;
    end.read_exact(&mut [0])?;
    let there = cpu_time_us()?;
    (0..messages).try_for_each(|_| end.receive(head, bytes))?;
    let all = cpu_time_us()?;
    thread.join().map_err(|_| anyhow!("the peer thread panicked"))??;
    Ok([there - started, all - there].map(|us| us / messages as f64))
}

/// Creates both ends of a TLS 1.3 connection configured like the product's handshake, which negotiates AES-256-GCM.
fn tls(key: &Key) -> Result<(Connection, Connection)> {
    #[expect(deprecated, reason = "the same algorithms as the product's")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from(key.authority.clone()))?;
    let versions = &[&rustls::version::TLS13];
    let client = ClientConfig::builder_with_provider(provider.clone()).with_protocol_versions(versions)?;
    let client = client.with_root_certificates(roots).with_no_client_auth();
    let private = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(super::eavesdropping::private_key(key)?));
    let server = ServerConfig::builder_with_provider(provider).with_protocol_versions(versions)?;
    let chain = vec![CertificateDer::from(key.certificate.clone())];
    let server = server.with_no_client_auth().with_single_cert(chain, private)?;
    let name = ServerName::try_from(trust::identity::server_name(CLUSTER))?;
    let client = ClientConnection::new(Arc::new(client), name)?;
    Ok((client.into(), ServerConnection::new(Arc::new(server))?.into()))
}
