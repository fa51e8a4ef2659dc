//! Tests of channels in real shared memory.

use shm_ring::{Channel, Mailbox, PeerEnd};
use std::fs::File;
use std::os::unix::fs::MetadataExt;

/// Returns both ends, and their memory file.
fn pair() -> (Channel, Channel, File) {
    let (server, end) = Channel::create().unwrap();
    let file = File::from(end.memory.try_clone().unwrap());
    (server, Channel::open(end).unwrap(), file)
}

#[test]
fn the_positions_wrap_around() {
    let (mut server, mut client, _) = pair();
    let (sent, mut received) = (Vec::from_iter((0..100_003u32).map(|n| (n % 251) as u8)), vec![0; 100_003]);
    for _ in 0..=u32::MAX as usize / sent.len() {
        assert_eq!(client.write(&sent), Ok(sent.len()));
        client.publish();
        assert_eq!(server.read(&mut received), Ok(sent.len()));
        server.publish();
        assert!(received == sent);
    }
}

#[test]
fn the_peer_cannot_resize_the_memory() {
    let (_, _, file) = pair();
    assert!(file.set_len(0).is_err() && file.set_len(1 << 30).is_err());
}

#[test]
fn memory_that_could_shrink_is_refused() {
    let (_, PeerEnd { memory, socket }) = Channel::create().unwrap();
    let unsealed = File::from(rustix::fs::memfd_create("test", rustix::fs::MemfdFlags::ALLOW_SEALING).unwrap());
    unsealed.set_len(File::from(memory).metadata().unwrap().len()).unwrap();
    assert!(Channel::open(PeerEnd { memory: unsealed.into(), socket }).is_err());
}

#[test]
fn idle_memory_is_released_unless_it_holds_unread_bytes() {
    let (mut server, mut client, file) = pair();
    let (allocated, mut buffer) = (|| file.metadata().unwrap().blocks() * 512, vec![0; 100_000]);
    assert_eq!(server.write(&[7; 100_000]), Ok(100_000));
    server.publish();
    assert!((0..3).all(|_| server.release_idle_memory()));
    assert_eq!((client.read(&mut buffer), buffer[99_999]), (Ok(100_000), 7));
    client.publish();
    let before = allocated();
    assert!(!server.release_idle_memory());
    assert!(before - allocated() >= 100_000);
}

#[test]
fn only_the_end_with_the_secret_is_accepted() {
    let name = u128::from(std::process::id());
    let mailbox = Mailbox::bind(name).unwrap();
    let ((_, forged), (mut server, genuine)) = (Channel::create().unwrap(), Channel::create().unwrap());
    forged.send(name, 1).unwrap();
    genuine.send(name, 2).unwrap();
    let client = Channel::open(mailbox.receive(2).unwrap()).unwrap();
    server.write(b"x").unwrap();
    server.publish();
    assert!(client.is_readable());
    assert!(Channel::create().unwrap().1.send(name, 2).is_err(), "the mailbox is gone");
}
