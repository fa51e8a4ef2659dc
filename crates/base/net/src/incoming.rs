//! Decodes the plain or sealed byte stream of one connection into messages.

use crate::receive::{HELLO_BODY_MAX, Receiver};
use bytes::Bytes;
use host::buffer::AlignedBuf;
use std::fmt;
use std::ops::Range;
use trust::sealed::{PIECE, PREFIX_LEN, Prefix};
use trust::{Opener, Refusal};
use wire::frame::{BODY_MAX, FRAME_HEADER_LEN, FrameHeader, PAYLOAD_MAX};
use wire::{DecodeError, Msg};

/// The buffer is freed after use if it has grown beyond this many bytes.
const MAX_RETAINED_CAPACITY: usize = 1 << 20;

/// An error after which the stream cannot be read any further.
#[derive(Debug)]
pub(crate) enum ReceiveError {
    Frame(DecodeError),
    Seal(Refusal),
}
impl fmt::Display for ReceiveError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ReceiveError::Frame(e) => write!(f, "invalid frame: {e}"),
            ReceiveError::Seal(e) => e.fmt(f),
        }
    }
}
impl From<DecodeError> for ReceiveError {
    fn from(e: DecodeError) -> Self {
        ReceiveError::Frame(e)
    }
}
impl From<Refusal> for ReceiveError {
    fn from(e: Refusal) -> Self {
        ReceiveError::Seal(e)
    }
}

/// Receives one stream of frames.
pub(crate) enum Incoming {
    Plain(Receiver),
    Sealed(Box<Unsealer>),
}
impl Default for Incoming {
    fn default() -> Self {
        Incoming::Plain(Receiver::default())
    }
}
impl Incoming {
    pub(crate) fn sealed(opener: Opener) -> Incoming {
        Incoming::Sealed(Box::new(Unsealer { opener, front: Vec::new(), prefix: None, frame: None, greeted: false }))
    }
    /// A buffer into which the next bytes of the stream can be read directly. Report the count to [`Self::filled`].
    pub(crate) fn window(&mut self) -> Option<&mut [u8]> {
        match self {
            Incoming::Plain(r) => r.window(),
            Incoming::Sealed(r) => r.frame.as_mut().map(|f| &mut f.payload[f.have..]),
        }
    }
    /// Records that `n` bytes were read into [`Self::window`].
    pub(crate) fn filled(&mut self, n: usize) {
        match self {
            Incoming::Plain(r) => r.filled(n),
            Incoming::Sealed(r) => r.frame.iter_mut().for_each(|f| f.have += n),
        }
    }
    /// Records that the peer's `Hello` was accepted, which lifts the size limit for the first message.
    pub(crate) fn mark_greeted(&mut self) {
        match self {
            Incoming::Plain(r) => r.greeted = true,
            Incoming::Sealed(r) => r.greeted = true,
        }
    }
    /// Whether a frame has been partly received.
    pub(crate) fn is_mid_frame(&self) -> bool {
        match self {
            Incoming::Plain(r) => r.is_mid_frame(),
            Incoming::Sealed(r) => !r.front.is_empty(),
        }
    }
    /// Consumes `bytes` up to the end of the first frame. Returns `None` if all bytes were consumed without completing
    /// a frame.
    pub(crate) fn next(&mut self, bytes: &mut &[u8]) -> Result<Option<Msg>, ReceiveError> {
        match self {
            Incoming::Plain(r) => Ok(r.next(bytes)?),
            Incoming::Sealed(r) => r.next(bytes),
        }
    }
}

/// Receives sealed frames. Payloads are decrypted in place, piece by piece, as they arrive.
pub(crate) struct Unsealer {
    opener: Opener,
    /// The received part of everything that precedes the payload. It is decrypted once it is complete.
    front: Vec<u8>,
    prefix: Option<Prefix>,
    /// The frame whose payload is being received.
    frame: Option<Frame>,
    greeted: bool,
}
struct Frame {
    header: FrameHeader,
    body: Range<usize>,
    payload: AlignedBuf,
    have: usize,
    /// The number of payload pieces decrypted so far.
    opened: usize,
}

impl Unsealer {
    /// Extends `front` to `len` bytes from `bytes`. Returns false if more input is needed.
    fn collect(&mut self, bytes: &mut &[u8], len: usize) -> bool {
        let n = len.saturating_sub(self.front.len()).min(bytes.len());
        self.front.extend_from_slice(&bytes[..n]);
        *bytes = &bytes[n..];
        self.front.len() == len
    }
    fn next(&mut self, bytes: &mut &[u8]) -> Result<Option<Msg>, ReceiveError> {
        if self.frame.is_none() {
            let prefix = match self.prefix {
                Some(p) => p,
                None => {
                    if !self.collect(bytes, PREFIX_LEN) {
                        return Ok(None);
                    }
                    *self.prefix.insert(self.take_prefix()?)
                }
            };
            if !self.collect(bytes, prefix.front_len()) {
                return Ok(None);
            }
            let at = self.opener.open_front(&prefix, &mut self.front)?;
            let header = FrameHeader::decode(&self.front[at.clone()])?;
            let body = at.start + FRAME_HEADER_LEN..at.end;
            if header.payload_len != prefix.payload || header.body_len as usize != body.len() {
                return Err(DecodeError::Field("length").into());
            }
            if prefix.payload == 0 {
                return self.decode(&header, body, Bytes::new()).map(Some);
            }
            // The length is authenticated at this point, so it is safe to allocate.
            let payload = AlignedBuf::unwritten(prefix.payload as usize);
            self.frame = Some(Frame { header, body, payload, have: 0, opened: 0 });
        }
        let Some(mut f) = self.frame.take() else { return Ok(None) };
        let n = (f.payload.len() - f.have).min(bytes.len());
        f.payload[f.have..f.have + n].copy_from_slice(&bytes[..n]);
        f.have += n;
        *bytes = &bytes[n..];
        while f.opened * PIECE < f.have {
            let piece = f.opened * PIECE..f.payload.len().min((f.opened + 1) * PIECE);
            if f.have < piece.end {
                break;
            }
            self.opener.open_piece(&self.front, f.opened, &mut f.payload[piece])?;
            f.opened += 1;
        }
        if f.have < f.payload.len() {
            self.frame = Some(f);
            return Ok(None);
        }
        self.decode(&f.header, f.body, f.payload.freeze()).map(Some)
    }
    /// Decodes the length prefix of a frame and checks it against the allocation limits.
    fn take_prefix(&self) -> Result<Prefix, ReceiveError> {
        let prefix = self.front.first_chunk().and_then(Prefix::decode).ok_or(DecodeError::Magic)?;
        let most = if self.greeted { (BODY_MAX, PAYLOAD_MAX) } else { (HELLO_BODY_MAX, 0) };
        if prefix.head > most.0 + FRAME_HEADER_LEN as u32 || prefix.payload > most.1 {
            return Err(DecodeError::Field("length").into());
        }
        Ok(prefix)
    }
    fn decode(&mut self, header: &FrameHeader, body: Range<usize>, payload: Bytes) -> Result<Msg, ReceiveError> {
        let msg = Msg::decode(header, &self.front[body], payload);
        self.prefix = None;
        self.front.clear();
        if self.front.capacity() > MAX_RETAINED_CAPACITY {
            self.front = Vec::new();
        }
        Ok(msg?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::receive::fill_window;
    use crate::send::seal;
    use trust::Sealer;
    use types::{ClusterId, CsId, Incarnation, InodeId, LeaseEpoch, NodeId, OpId};
    use wire::hello::Hello;
    use wire::share::{ShareCtl, ShareMsg, ShareOp};

    fn messages() -> Vec<Msg> {
        let share = |n: usize| {
            let ask = ShareCtl::Request(ShareOp::Append { after: 5 });
            Msg::Share(
                ShareMsg::new(InodeId(2), LeaseEpoch(4), OpId::default(), 1, ask).with_payload(vec![n as u8; n].into()),
            )
        };
        let hello = Hello::new(ClusterId(1), "c", NodeId::Cs(CsId(1)), Incarnation(1));
        vec![Msg::Hello(Box::new(hello)), share(1), share(PIECE), share(3 * PIECE + 5), share(100)]
    }
    fn stream(msgs: &[Msg]) -> Vec<u8> {
        let mut s = Sealer::new([1; 32]);
        msgs.iter().map(|m| seal(&mut s, &m.encode())).flat_map(|e| [e.head, e.payload].concat()).collect()
    }
    /// Feeds `bytes` as a connection would, using the direct window when there is one.
    fn feed(bytes: &[u8], portion: usize) -> Result<Vec<Msg>, ReceiveError> {
        let (mut r, mut out) = (Incoming::sealed(Opener::new([1; 32])), vec![]);
        for mut part in bytes.chunks(portion) {
            let direct = fill_window(r.window(), &mut part);
            r.filled(direct);
            while let Some(m) = r.next(&mut part)? {
                r.mark_greeted();
                out.push(m);
            }
            assert!(part.is_empty());
        }
        assert!(!r.is_mid_frame());
        Ok(out)
    }

    #[test]
    fn any_split_yields_the_same_messages() {
        let msgs = messages();
        let bytes = stream(&msgs);
        for portion in [1, 7, 16, 17, 100, 1000, 4096, 65_536, 100_000, usize::MAX] {
            assert!(feed(&bytes, portion).unwrap() == msgs, "portions of {portion}");
        }
    }

    #[test]
    fn unauthenticated_lengths_allocate_nothing() {
        let msgs = messages();
        assert!(matches!(feed(&stream(&msgs[3..4]), 1000), Err(ReceiveError::Frame(DecodeError::Field("length")))));
        let mut bytes = stream(&msgs);
        let last = bytes.len() - 1;
        bytes[last] ^= 1;
        assert!(matches!(feed(&bytes, 1000), Err(ReceiveError::Seal(Refusal::FrameAuthentication))));
    }
}
