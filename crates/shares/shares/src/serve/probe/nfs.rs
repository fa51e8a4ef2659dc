//! Reads the attributes of a share's root with NFS 4.0 (RFC 7530), which needs no state on the server.

use super::{Health, exchange, field};
use std::io;
use std::net::TcpStream;

const LAST_FRAGMENT: u32 = 1 << 31;
const OP_GETATTR: u32 = 9;
const OP_LOOKUP: u32 = 15;
const OP_PUTROOTFH: u32 = 24;
const ATTRIBUTE_SIZE: u32 = 1 << 4;
const NFS4ERR_DELAY: u32 = 10_008;

fn words(all: &[u32]) -> Vec<u8> {
    all.iter().flat_map(|word| word.to_be_bytes()).collect()
}

pub fn read_root(mut stream: TcpStream, share: &str) -> io::Result<Health> {
    // RFC 5531: a call of procedure 1 (COMPOUND) of program 100003, version 4.
    let mut call = words(&[1, 0, 2, 100_003, 4, 1]);
    // The credentials AUTH_SYS of nobody, and an empty verifier.
    call.extend(words(&[1, 20, 0, 0, 65_534, 65_534, 0, 0, 0]));
    // No tag, the minor version 0, and three operations.
    call.extend(words(&[0, 0, 3, OP_PUTROOTFH, OP_LOOKUP, share.len() as u32]));
    call.extend(share.as_bytes());
    call.resize(call.len().next_multiple_of(4), 0);
    call.extend(words(&[OP_GETATTR, 1, ATTRIBUTE_SIZE]));

    let reply = exchange(&mut stream, LAST_FRAGMENT, &call)?;
    // The header of an accepted call has six words.
    Ok(match u32::from_be_bytes(field(&reply, 24)?) {
        0 => Health::Serving,
        NFS4ERR_DELAY => Health::Unknown("the server is busy".into()),
        error => Health::Refusing(format!("NFS-Ganesha does not export `/{share}` (NFS error {error})")),
    })
}
