//! Unary gRPC calls over one HTTP/2 connection (RFC 9113), with as much of Protocol Buffers as etcd's messages need.
//!
//! It costs almost no CPU time, which leaves the machine to the servers. Response headers are not decoded: a call has
//! failed if it ends without a message.

use anyhow::{Context, Result, bail, ensure};
use std::collections::BTreeMap;
use std::io::{BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(30);
const FRAME_HEADER_LEN: usize = 9;
/// A flag byte and the length precede each gRPC message.
const MESSAGE_PREFIX_LEN: usize = 5;
/// The receive window, which is never replenished. It lasts for about ten million replies.
const WINDOW: u32 = 1 << 30;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;

/// A connection whose calls are tagged with values of type `T`. The requests in flight must total far less than the
/// server's window of 64 KiB.
pub struct Channel<T> {
    input: BufReader<TcpStream>,
    output: Vec<u8>,
    next_stream: u32,
    calls: BTreeMap<u32, (T, Vec<u8>)>,
}

impl<T> Channel<T> {
    pub fn connect(address: SocketAddr) -> Result<Channel<T>> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        let output = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        let mut channel = Channel { input: BufReader::new(stream), output, next_stream: 1, calls: BTreeMap::new() };
        channel.push_frame(SETTINGS, 0, 0, &[]);
        channel.push_frame(WINDOW_UPDATE, 0, 0, &WINDOW.to_be_bytes());
        Ok(channel)
    }

    fn push_frame(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        self.output.extend(&(payload.len() as u32).to_be_bytes()[1..]);
        self.output.extend([kind, flags]);
        self.output.extend(stream.to_be_bytes());
        self.output.extend(payload);
    }

    /// Queues a call. It is sent when [`Self::finish`] has to wait.
    pub fn start(&mut self, method: &str, request: &Message, tag: T) {
        // `:method: POST` and `:scheme: http`, then literal values for entries of the static table (RFC 7541).
        let mut headers = vec![0x83, 0x86];
        for (name, value) in [(&[0x04][..], method), (&[0x01], "etcd"), (&[0x0f, 0x10], "application/grpc")] {
            headers.extend([name, &[value.len() as u8], value.as_bytes()].concat());
        }
        let stream = self.next_stream;
        self.next_stream += 2;
        self.push_frame(HEADERS, END_HEADERS, stream, &headers);
        let length = (request.0.len() as u32).to_be_bytes();
        self.push_frame(DATA, END_STREAM, stream, &[&[0][..], &length, &request.0].concat());
        self.calls.insert(stream, (tag, Vec::new()));
    }

    /// Waits for the next call to end, and returns its tag and its reply.
    pub fn finish(&mut self) -> Result<(T, Message)> {
        loop {
            if self.input.buffer().is_empty() {
                self.input.get_mut().write_all(&std::mem::take(&mut self.output))?;
            }
            let mut header = [0; FRAME_HEADER_LEN];
            self.input.read_exact(&mut header).context("failed to read a gRPC reply")?;
            let [l0, l1, l2, kind, flags, stream @ ..] = header;
            let mut payload = vec![0; u32::from_be_bytes([0, l0, l1, l2]) as usize];
            self.input.read_exact(&mut payload)?;
            let stream = u32::from_be_bytes(stream);
            match kind {
                SETTINGS if flags & ACK == 0 => self.push_frame(SETTINGS, ACK, 0, &[]),
                PING if flags & ACK == 0 => self.push_frame(PING, ACK, 0, &payload),
                DATA => self.calls.get_mut(&stream).context("data for an unknown call")?.1.extend(payload),
                HEADERS if flags & END_STREAM != 0 => {
                    let (tag, reply) = self.calls.remove(&stream).context("the end of an unknown call")?;
                    ensure!(reply.len() >= MESSAGE_PREFIX_LEN, "a gRPC call failed");
                    return Ok((tag, Message(reply[MESSAGE_PREFIX_LEN..].into())));
                }
                GOAWAY => bail!("the gRPC server closed the connection"),
                RST_STREAM if self.calls.contains_key(&stream) => bail!("the gRPC server aborted a call"),
                _ => {}
            }
        }
    }
}

/// An encoded protobuf message whose fields are integers, bytes or messages.
#[derive(Default)]
pub struct Message(Vec<u8>);

const LENGTH_DELIMITED: u64 = 2;

impl Message {
    fn push_varint(mut self, mut value: u64) -> Message {
        while value >= 0x80 {
            self.0.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.0.push(value as u8);
        self
    }
    pub fn with_integer(self, field: u64, value: u64) -> Message {
        self.push_varint(field << 3).push_varint(value)
    }
    pub fn with_bytes(self, field: u64, value: &[u8]) -> Message {
        let mut message = self.push_varint(field << 3 | LENGTH_DELIMITED).push_varint(value.len() as u64);
        message.0.extend(value);
        message
    }
    pub fn with_message(self, field: u64, value: &Message) -> Message {
        self.with_bytes(field, &value.0)
    }
    /// The value of an integer field, which is 0 if it is absent.
    pub fn integer(&self, field: u64) -> u64 {
        self.find(field).map_or(0, |(value, _)| value)
    }
    pub fn message(&self, field: u64) -> Message {
        Message(self.find(field).map_or_else(Vec::new, |(_, bytes)| bytes.into()))
    }
    fn find(&self, field: u64) -> Option<(u64, &[u8])> {
        let mut rest = &self.0[..];
        loop {
            let (key, value) = (take_varint(&mut rest)?, take_varint(&mut rest)?);
            let bytes = rest.split_off(..if key & 7 == LENGTH_DELIMITED { value as usize } else { 0 })?;
            if key >> 3 == field {
                return Some((value, bytes));
            }
        }
    }
}

fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let last = bytes.iter().position(|byte| *byte < 0x80)?;
    Some(bytes.split_off(..=last)?.iter().rev().fold(0, |value, byte| value << 7 | u64::from(byte & 0x7f)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_encoded_and_found() {
        let inner = Message::default().with_integer(1, 150);
        assert_eq!(inner.0, [0x08, 0x96, 0x01]);
        let outer = Message::default().with_message(3, &inner).with_integer(4, u64::MAX);
        assert_eq!([outer.message(3).integer(1), outer.integer(4), outer.integer(1)], [150, u64::MAX, 0]);
    }
}
