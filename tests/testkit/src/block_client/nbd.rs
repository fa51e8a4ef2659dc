//! An NBD client with simple replies.

use super::{BlockClient, Channel, Request, TIMEOUT, number};
use anyhow::{Context, Result, ensure};
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;

const FIXED_NEWSTYLE_WITHOUT_ZEROES: u32 = 3;
const OPT_EXPORT_NAME: u32 = 1;
const REQUEST_MAGIC: u32 = 0x2560_9513;
const SIMPLE_REPLY_MAGIC: u32 = 0x6744_6698;
const CMD_READ: u16 = 0;
const CMD_WRITE: u16 = 1;
const CMD_DISC: u16 = 2;
const CMD_FLUSH: u16 = 3;
const CMD_TRIM: u16 = 4;
const CMD_WRITE_ZEROES: u16 = 6;
const CMD_FLAG_FUA: u16 = 1;

/// A connection to one export.
pub struct NbdClient<S = UnixStream> {
    channel: Channel<S>,
    /// The length of the data in each outstanding reply.
    in_flight: BTreeMap<u16, u32>,
}

/// The half of a split connection that submits requests. It never receives.
pub type NbdSender = NbdClient;

/// The half of a split connection that receives replies.
pub struct NbdReceiver(Channel<UnixStream>);

impl NbdReceiver {
    /// Like [`BlockClient::receive`]. `length_of` returns the length of the data in the reply to a request in flight.
    pub fn receive(&mut self, length_of: impl FnOnce(u16) -> Option<usize>) -> Result<(u16, Vec<u8>)> {
        receive_reply(&mut self.0, length_of)
    }
}

fn receive_reply(
    channel: &mut Channel<impl Read + Write>,
    length_of: impl FnOnce(u16) -> Option<usize>,
) -> Result<(u16, Vec<u8>)> {
    let reply = channel.receive(16)?;
    let (magic, error, tag) = (number(&reply[..4]), number(&reply[4..8]), number(&reply[14..]) as u16);
    let length = length_of(tag).filter(|_| magic == SIMPLE_REPLY_MAGIC);
    let length = length.with_context(|| format!("unexpected NBD reply {reply:02x?}"))?;
    ensure!(error == 0, "an NBD request failed with error {error}");
    Ok((tag, channel.receive(length)?))
}

impl NbdClient {
    /// Splits an idle connection for two threads. One thread would block if the server waited for it to take large replies.
    pub fn split(self) -> Result<(NbdSender, NbdReceiver)> {
        let receiver = NbdReceiver(Channel::new(self.channel.socket.get_ref().try_clone()?));
        Ok((self, receiver))
    }

    /// Connects and opens `export`.
    pub fn connect(socket: &Path, export: &str) -> Result<NbdClient> {
        let socket =
            UnixStream::connect(socket).with_context(|| format!("failed to connect to `{}`", socket.display()))?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        NbdClient::open(socket, export)
    }
}

impl<S: Read + Write> NbdClient<S> {
    /// Opens `export` on a connected socket.
    pub fn open(socket: S, export: &str) -> Result<NbdClient<S>> {
        let mut channel = Channel::new(socket);
        ensure!(channel.receive(18)?.starts_with(b"NBDMAGICIHAVEOPT"), "the server does not speak newstyle NBD");
        channel.queue(&[&FIXED_NEWSTYLE_WITHOUT_ZEROES.to_be_bytes(), b"IHAVEOPT", &OPT_EXPORT_NAME.to_be_bytes()]);
        channel.queue(&[&(export.len() as u32).to_be_bytes(), export.as_bytes()]);
        // The size and the transmission flags.
        channel.receive(10).with_context(|| format!("failed to open the export `{export}`"))?;
        Ok(NbdClient { channel, in_flight: BTreeMap::new() })
    }

    /// Like [`BlockClient::submit`], for a discard.
    pub fn submit_discard(&mut self, tag: u16, offset: u64, length: u32) {
        self.queue(tag, (CMD_TRIM, 0), offset, length, &[]);
    }

    /// Like [`BlockClient::submit`], for writing zeros.
    pub fn submit_write_zeroes(&mut self, tag: u16, offset: u64, length: u32) {
        self.queue(tag, (CMD_WRITE_ZEROES, 0), offset, length, &[]);
    }

    /// Sends the queued requests now.
    pub fn send(&mut self) -> Result<()> {
        self.channel.send()
    }

    /// Logs out, so that the server releases the export at once.
    pub fn disconnect(mut self) -> Result<()> {
        self.queue(0, (CMD_DISC, 0), 0, 0, &[]);
        self.channel.send()
    }

    fn queue(&mut self, tag: u16, (command, flags): (u16, u16), offset: u64, length: u32, data: &[u8]) {
        self.channel.queue(&[&REQUEST_MAGIC.to_be_bytes(), &flags.to_be_bytes(), &command.to_be_bytes()]);
        self.channel.queue(&[&u64::from(tag).to_be_bytes(), &offset.to_be_bytes(), &length.to_be_bytes(), data]);
        self.in_flight.insert(tag, if command == CMD_READ { length } else { 0 });
    }
}

impl<S: Read + Write> BlockClient for NbdClient<S> {
    fn submit(&mut self, tag: u16, request: Request<'_>) {
        let (command, flags, offset, length, data) = match request {
            Request::Read { offset, length } => (CMD_READ, 0, offset, length, &[][..]),
            Request::Write { offset, data, fua } => {
                (CMD_WRITE, if fua { CMD_FLAG_FUA } else { 0 }, offset, data.len() as u32, data)
            }
            Request::Flush => (CMD_FLUSH, 0, 0, 0, &[][..]),
        };
        self.queue(tag, (command, flags), offset, length, data);
    }

    fn receive(&mut self) -> Result<(u16, Vec<u8>)> {
        receive_reply(&mut self.channel, |tag| self.in_flight.remove(&tag).map(|length| length as usize))
    }
}
