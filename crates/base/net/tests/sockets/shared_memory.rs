//! Tests connections between a client and a chunk server of one host.

use crate::loops::*;
use host::node::Input;
use net::Loop;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use shm_ring::{Channel, Mailbox};
use std::fs::File;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::FileExt;
use std::time::Duration;
use types::rng::Rng;
use wire::Msg;
use wire::frame::{FRAME_HEADER_LEN, FrameHeader};
use wire::hello::{Features, Hello};
use wire::paths::{MemoryMsg, PathMsg};

fn echo_server() -> Server<Echo> {
    Server::start(Echo { id: cs(1025), aligned: true }, hello(cs(1025), 1), |_| {})
}

fn local_client(server: SocketAddr) -> Loop<Collector> {
    let (mut it, _) = client_of(1, cs(1025), server);
    it.set_shared_memory(true);
    it
}

/// Sends the messages at once, and checks that the same come back.
fn assert_echoed(it: &mut Loop<Collector>, messages: &[Msg]) {
    it.node_mut().got.clear();
    messages.iter().for_each(|message| send(it, cs(1025), message.clone()));
    until(it, "the echoes", |it| it.node().got.len() == messages.len());
    let is_same = |(input, sent): (&Input, &Msg)| matches!(input, Input::Message(_, got) if got == sent);
    assert!(it.node().got.iter().zip(messages).all(is_same));
}

/// A client that takes the steps of the negotiation itself.
struct ManualClient(TcpStream);

impl ManualClient {
    fn connect(server: SocketAddr, id: u64) -> ManualClient {
        let mut it = ManualClient(TcpStream::connect(server).unwrap());
        it.0.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        let compat = Features::SUPPORTED.union(Features::SHARED_MEMORY).0;
        it.send(&Msg::Hello(Box::new(Hello { compat, ..hello(client(id), id) })));
        assert!(matches!(it.receive(), Msg::Hello(theirs) if theirs.compat == compat));
        it
    }
    fn send(&mut self, message: &Msg) {
        self.0.write_all(&message.encode().head).unwrap();
    }
    fn receive(&mut self) -> Msg {
        let mut header = [0; FRAME_HEADER_LEN];
        self.0.read_exact(&mut header).unwrap();
        let header = FrameHeader::decode(&header).unwrap();
        let mut body = vec![0; header.body_len as usize];
        self.0.read_exact(&mut body).unwrap();
        Msg::decode(&header, &body, bytes::Bytes::new()).unwrap()
    }
    fn request(&mut self, mailbox: u128, port: u16) -> Msg {
        self.send(&memory(MemoryMsg::Request { mailbox, port }));
        self.receive()
    }
    fn port(&self) -> u16 {
        self.0.local_addr().unwrap().port()
    }
    /// Returns the channel with its memory file. `trailer` follows the last message on the socket.
    fn switch(mut self, trailer: &[u8]) -> (Channel, File) {
        let name = host::random::nonzero_u64().unwrap().into();
        let mailbox = Mailbox::bind(name).unwrap();
        let Msg::Path(PathMsg::Memory(MemoryMsg::Offer { secret })) = self.request(name, self.port()) else {
            panic!("no offer")
        };
        let end = mailbox.receive(secret).unwrap();
        let file = File::from(end.memory.try_clone().unwrap());
        self.0.write_all(&[&memory(MemoryMsg::Accept).encode().head[..], trailer].concat()).unwrap();
        (Channel::open(end).unwrap(), file)
    }
}

fn memory(message: MemoryMsg) -> Msg {
    Msg::Path(PathMsg::Memory(message))
}

fn wait_for(fd: impl std::os::fd::AsFd, flags: PollFlags) {
    let limit = Timespec { tv_sec: 60, tv_nsec: 0 };
    assert_eq!(poll(&mut [PollFd::new(&fd, flags)], Some(&limit)), Ok(1), "timed out waiting for {flags:?}");
}

#[test]
fn frames_of_all_sizes_pass_through_full_rings() {
    let server = echo_server();
    let mut it = local_client(server.addr);
    let messages = (0..100).map(|n| if n % 3 == 0 { small(n) } else { big(n, [1, 2, 31, 300][n as usize % 4]) });
    assert_echoed(&mut it, &Vec::from_iter(messages));
    assert_eq!(it.shared_memory_connections(), 1);
    // Each of these needs a wake-up on both sides, and together they need more than the socket for them holds.
    (0..2000).for_each(|n| assert_echoed(&mut it, &[small(n)]));
    server.stop();
    until(&mut it, "the reset", |it| it.node().resets() == 1);
}

#[test]
fn the_last_frames_of_a_client_that_exits_arrive() {
    let mut config = config(hello(cs(1025), 1)).0;
    config.listen = vec!["127.0.0.1:0".parse().unwrap()];
    let mut server = Loop::new(Collector::new(cs(1025)), config).unwrap();
    let mut it = local_client(server.local_addrs()[0]);
    send(&mut it, cs(1025), small(1));
    until(&mut server, "the first frame", |server| {
        it.turn(Some(Duration::ZERO)).is_ok() && server.node().messages() == 1
    });
    [big(2, 3), big(3, 1000)].into_iter().for_each(|message| send(&mut it, cs(1025), message));
    it.settle().unwrap();
    drop(it);
    until(&mut server, "the reset", |server| server.node().resets() == 1);
    assert_eq!(server.node().messages(), 2, "the third did not fit into the ring");
}

#[test]
fn a_loop_that_waits_for_the_descriptor_misses_no_frame() {
    let server = echo_server();
    let mut it = local_client(server.addr);
    assert_echoed(&mut it, &[small(0)]);
    for n in 2..200 {
        send(&mut it, cs(1025), big(n, if n % 20 == 0 { 600 } else { 1 }));
        it.settle().unwrap();
        while it.node().messages() < n as usize {
            wait_for(&it, PollFlags::IN);
            it.turn(Some(Duration::ZERO)).unwrap();
        }
    }
}

#[test]
fn tcp_remains_if_shared_memory_is_off_or_unreachable() {
    let server = echo_server();
    let (mut it, _) = client_of(1, cs(1025), server.addr);
    assert_echoed(&mut it, &[big(1, 2)]);
    assert_eq!(it.shared_memory_connections(), 0);

    // The first has no mailbox, and the second seems to be behind a proxy.
    let name = host::random::nonzero_u64().unwrap().into();
    let _mailbox = Mailbox::bind(name).unwrap();
    for (id, mailbox, port_change) in [(2, name + 1, 0), (3, name, 1)] {
        let mut manual = ManualClient::connect(server.addr, id);
        assert_eq!(manual.request(mailbox, manual.port() ^ port_change), memory(MemoryMsg::Decline));
        manual.send(&small(id));
        assert_eq!(manual.receive(), small(id));
    }
    assert!(has_line(&server.lines, "uses TCP, not shared memory: the connection passes through a proxy"));
}

#[test]
fn a_frame_on_the_socket_after_the_switch_is_refused() {
    let server = echo_server();
    let (channel, _) = ManualClient::connect(server.addr, 1).switch(&small(1).encode().head);
    wait_for(&channel, PollFlags::RDHUP);
    assert_eq!(server.stop().1.frames_in, 0);
}

#[test]
fn a_client_that_scribbles_over_its_rings_affects_only_itself() {
    let (server, mut rng) = (echo_server(), Rng::new(1));
    let mut it = local_client(server.addr);
    for round in 2..300 {
        let (mut channel, file) = ManualClient::connect(server.addr, round).switch(&[]);
        let size = file.metadata().unwrap().len();
        for _ in 0..rng.below(20) {
            let _ = channel.write(&read(round, 1 + rng.below(200) as u32).encode().head);
            channel.publish();
            // Most of the damage goes to the control words and the first frames.
            let at = rng.below(2) * size / 2
                + [rng.below(4) * 128, (64 << 10) + rng.below(2000), rng.below(size / 2 - 8)][rng.index(3)];
            file.write_all_at(&(rng.next() >> rng.below(64)).to_le_bytes(), at).unwrap();
            rustix::net::send(&channel, &[0], rustix::net::SendFlags::NOSIGNAL).ok();
        }
        assert_echoed(&mut it, &[big(round, 2)]);
    }
    assert!(has_line(&server.lines, "refused"));
    assert!(server.stop().1.refused > 0);
}
