//! A man-in-the-middle proxy between a test client and a metadata server that tampers with one frame.

use super::fixture::{NAME, TIMEOUT, credentials};
use anyhow::{Context, Result, bail};
use net::BlockingConnection;
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;
use trust::sealed::{self, PREFIX_LEN, Prefix};
use trust::{Key, admission};
use types::{ClusterId, Incarnation, NodeId};
use wire::hello::{Hello, Security};
use wire::{FromMds, Msg, ToMds};

/// What the proxy does to the first frame after the Hello.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Tampering {
    Nothing,
    /// Flips one bit.
    Flip,
    /// Turns the frame into another message of the same length with valid checksums, as an attacker who knows the
    /// plaintext can do to a stream cipher.
    Forge,
    Drop,
    Repeat,
    /// Swaps the frame with the next one.
    Swap,
}

/// Builds a status request with the given id.
fn status_request(id: u64) -> Msg {
    Msg::ToMds(ToMds::Status { id })
}

/// Sends three requests to `server` through the proxy. Returns the ids of those that got a reply, and all bytes that
/// the client sent.
pub(super) fn send_through_proxy(server: SocketAddr, key: &Key, tampering: Tampering) -> Result<(Vec<u64>, Vec<u8>)> {
    let listener = TcpListener::bind((std::net::Ipv4Addr::UNSPECIFIED, 0))?;
    let at = SocketAddr::new(std::net::Ipv4Addr::LOCALHOST.into(), listener.local_addr()?.port());
    std::thread::scope(|s| {
        let middle = s.spawn(|| proxy(&listener, server, tampering));
        let mut answers = vec![];
        let mut line = BlockingConnection::open(at, TIMEOUT, Some(&credentials(key)?))?;
        line.send(&hello(key))?;
        let Msg::Hello(_) = line.receive()? else { bail!("expected a Hello message") };
        for id in 1..=3 {
            // The server may already have closed the connection.
            let _ = line.send(&status_request(id));
        }
        line.set_read_timeout(Duration::from_secs(30))?;
        while answers.len() < 3 {
            match line.receive() {
                Ok(Msg::FromMds(FromMds::Status { id, .. })) => answers.push(id),
                Ok(_) => {}
                Err(_) => break,
            }
        }
        drop(line);
        let sent = middle.join().map_err(|_| anyhow::anyhow!("the proxy thread panicked"))??;
        Ok((answers, sent))
    })
}
/// Builds the Hello message of a client with this key.
pub(super) fn hello(key: &Key) -> Msg {
    let me = admission::client_id(&key.facts.host, Incarnation(77));
    hello_as(NodeId::Client(me), Security::Sealed)
}
pub(super) fn hello_as(node: NodeId, security: Security) -> Msg {
    let hello = Hello::new(ClusterId::NONE, NAME, node, Incarnation(77));
    Msg::Hello(Box::new(Hello { security, ..hello }))
}

/// Proxies one connection until it closes and returns the bytes that the client sent.
fn proxy(listener: &TcpListener, to: SocketAddr, tampering: Tampering) -> Result<Vec<u8>> {
    let (mut from, _) = listener.accept()?;
    let mut to = TcpStream::connect(to)?;
    let (mut back, mut home) = (to.try_clone()?, from.try_clone()?);
    let answers = std::thread::spawn(move || {
        let _ = std::io::copy(&mut back, &mut home);
        let _ = home.shutdown(Shutdown::Both);
    });
    let (mut sent, mut held, mut frames) = (vec![], None, 0);
    while let Some(piece) = read_record(&mut from)? {
        sent.extend_from_slice(&piece);
        let mut out = piece;
        if out[0] == sealed::FIRST_BYTE {
            frames += 1;
            if frames == 2 {
                match tampering {
                    Tampering::Nothing => {}
                    Tampering::Flip => out[PREFIX_LEN + 70] ^= 4,
                    Tampering::Forge => forge(&mut out),
                    Tampering::Drop => continue,
                    Tampering::Repeat => out = out.repeat(2),
                    Tampering::Swap => {
                        held = Some(out);
                        continue;
                    }
                }
            } else if let Some(first) = held.take() {
                out.extend(first);
            }
        }
        if to.write_all(&out).is_err() {
            break;
        }
    }
    let _ = to.shutdown(Shutdown::Both);
    let _ = answers.join();
    Ok(sent)
}
/// Turns request 1 into request 9 by XORing the ciphertext.
fn forge(frame: &mut [u8]) {
    let (is, wanted) = (status_request(1).encode().head, status_request(9).encode().head);
    for (byte, (a, b)) in frame[PREFIX_LEN..].iter_mut().zip(is.iter().zip(&wanted[..])) {
        *byte ^= a ^ b;
    }
}

/// Reads the next TLS handshake record or sealed frame. Returns `None` at the end of the stream.
fn read_record(from: &mut TcpStream) -> Result<Option<Vec<u8>>> {
    let mut head = vec![0; 5];
    if from.read_exact(&mut head).is_err() {
        return Ok(None);
    }
    let whole = if head[0] == sealed::FIRST_BYTE {
        head.resize(PREFIX_LEN, 0);
        from.read_exact(&mut head[5..])?;
        let prefix = head.first_chunk().and_then(Prefix::decode).context("invalid frame prefix")?;
        prefix.front_len() + prefix.payload as usize
    } else {
        5 + usize::from(u16::from_be_bytes([head[3], head[4]]))
    };
    let started = head.len();
    head.resize(whole, 0);
    // Treat a truncated record as the end of the stream.
    Ok(from.read_exact(&mut head[started..]).is_ok().then_some(head))
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::Encoded;

    #[test]
    fn forged_frame_is_valid_without_authentication() {
        let mut frame = [&[0; PREFIX_LEN], &status_request(1).encode().head[..]].concat();
        forge(&mut frame);
        let head = frame.split_off(PREFIX_LEN).into();
        assert_eq!(Msg::decode_frame(&Encoded { head, payload: Default::default() }), Ok(status_request(9)));
    }
}
