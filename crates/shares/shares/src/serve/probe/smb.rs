//! Logs in with SMB 2.1 (MS-SMB2) and NTLMv2 (MS-NLMP), and connects to each share. For that, Samba loads the share's modules and
//! reads the attributes of its root.

use super::{Health, exchange, field, receive};
use md5::{Digest, Md5};
use std::io;
use std::net::TcpStream;

/// The probe's account can only read. Neither its name nor its id is valid for a user of a share.
pub const PROBE_USER: &str = "_monitor";
pub const PROBE_UID: u32 = 2_000_000_001;

const NEGOTIATE: u16 = 0;
const SESSION_SETUP: u16 = 1;
const TREE_CONNECT: u16 = 3;
const HEADER_SIZE: u16 = 64;
const STATUS_PENDING: u32 = 0x103;
const STATUS_MORE_PROCESSING_REQUIRED: u32 = 0xc000_0016;
/// UNSUCCESSFUL, OBJECT_NAME_NOT_FOUND and BAD_NETWORK_NAME. An administrator's options can cause other errors for the probe alone.
const STATUS_NOT_SERVED: [u32; 3] = [0xc000_0001, 0xc000_0034, 0xc000_00cc];
const NTLM_SIGNATURE: &[u8] = b"NTLMSSP\0";
/// Unicode, NTLM and extended session security.
const NTLM_FLAGS: u32 = 0x0008_0201;

struct Session {
    stream: TcpStream,
    next_message: u64,
    id: [u8; 8],
}

impl Session {
    /// Returns the status and the body of the reply.
    fn call(&mut self, command: u16, body: &[u8]) -> io::Result<(u32, Vec<u8>)> {
        let mut header = [0; HEADER_SIZE as usize];
        header[..4].copy_from_slice(b"\xfeSMB");
        header[4..6].copy_from_slice(&HEADER_SIZE.to_le_bytes());
        header[12..14].copy_from_slice(&command.to_le_bytes());
        // It asks for one credit, which the next request needs.
        header[14] = 1;
        header[24..32].copy_from_slice(&self.next_message.to_le_bytes());
        header[40..48].copy_from_slice(&self.id);
        self.next_message += 1;
        let mut reply = exchange(&mut self.stream, 0, &[&header, body].concat())?;
        while u32::from_le_bytes(field(&reply, 8)?) == STATUS_PENDING {
            reply = receive(&mut self.stream, 0)?;
        }
        self.id = field(&reply, 40)?;
        let status = u32::from_le_bytes(field(&reply, 8)?);
        Ok((status, reply.get(header.len()..).unwrap_or_default().to_vec()))
    }

    fn expect(&mut self, command: u16, body: &[u8], expected: u32) -> io::Result<Vec<u8>> {
        match self.call(command, body)? {
            (status, reply) if status == expected => Ok(reply),
            (status, _) => Err(io::Error::other(format!("the login has failed with the status {status:#x}"))),
        }
    }

    fn set_up(&mut self, token: &[u8], expected: u32) -> io::Result<Vec<u8>> {
        let location = [HEADER_SIZE + 24, token.len() as u16].map(u16::to_le_bytes);
        let body = [&[25, 0, 0, 1][..], &[0; 8], location.as_flattened(), &[0; 8], token].concat();
        self.expect(SESSION_SETUP, &body, expected)
    }

    fn log_in(&mut self, nt_hash: &[u8; 16]) -> io::Result<()> {
        // It offers one dialect, 2.1.
        self.expect(NEGOTIATE, &[&[36, 0, 1, 0, 1, 0][..], &[0; 30], &[0x10, 2]].concat(), 0)?;
        let negotiation = [NTLM_SIGNATURE, &1u32.to_le_bytes(), &NTLM_FLAGS.to_le_bytes(), &[0; 16]].concat();
        let reply = self.set_up(&negotiation, STATUS_MORE_PROCESSING_REQUIRED)?;
        // The token follows a body of 8 bytes.
        let challenge = field(&reply, 8 + 24)?;
        self.set_up(&authentication(nt_hash, challenge), 0).map(drop)
    }
}

fn utf16(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

/// RFC 2104.
fn hmac_md5(key: &[u8; 16], message: &[u8]) -> [u8; 16] {
    let padded = |pad: u8| std::array::from_fn::<u8, 64, _>(|index| key.get(index).unwrap_or(&0) ^ pad);
    let inner = Md5::new().chain_update(padded(0x36)).chain_update(message).finalize();
    Md5::new().chain_update(padded(0x5c)).chain_update(inner).finalize().into()
}

/// Returns an AUTHENTICATE_MESSAGE without a domain.
fn authentication(nt_hash: &[u8; 16], challenge: [u8; 8]) -> Vec<u8> {
    let key = hmac_md5(nt_hash, &utf16(&PROBE_USER.to_uppercase()));
    // The versions, and zeros for the time, the client's challenge and the attributes.
    let blob = [&[1, 1][..], &[0; 34]].concat();
    let response = [&hmac_md5(&key, &[&challenge, &blob[..]].concat()), &blob[..]].concat();
    // The LM response, the NT response, the domain, the user, the workstation and the session key.
    let fields: [&[u8]; 6] = [&[], &response, &[], &utf16(PROBE_USER), &[], &[]];
    let mut message = [NTLM_SIGNATURE, &3u32.to_le_bytes()].concat();
    let mut offset = 64u32;
    for content in fields {
        message.extend([(content.len() as u16).to_le_bytes(); 2].as_flattened());
        message.extend(offset.to_le_bytes());
        offset += content.len() as u32;
    }
    message.extend(NTLM_FLAGS.to_le_bytes());
    message.extend(fields.concat());
    message
}

pub fn connect_to_all(stream: TcpStream, shares: &[String], nt_hash: &[u8; 16]) -> io::Result<Health> {
    let mut session = Session { stream, next_message: 0, id: [0; 8] };
    session.log_in(nt_hash)?;
    for share in shares {
        let path = utf16(&format!(r"\\localhost\{share}"));
        let body = [9, 0, HEADER_SIZE + 8, path.len() as u16].map(u16::to_le_bytes);
        let (status, _) = session.call(TREE_CONNECT, &[body.as_flattened(), &path].concat())?;
        if status != 0 {
            let reason = format!("Samba does not serve `{share}` (status {status:#x})");
            let is_certain = STATUS_NOT_SERVED.contains(&status);
            return Ok(if is_certain { Health::Refusing(reason) } else { Health::Unknown(reason) });
        }
    }
    Ok(Health::Serving)
}
