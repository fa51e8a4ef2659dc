//! The stream of `volume send` and `volume receive`. See `docs/internals/formats/snapshot-stream.md`.
#![forbid(unsafe_code)]

use serde::{Deserialize, Serialize};
use std::io::{self, Read, Write};
use std::ops::Range;

/// Only the stream of a damaged snapshot has this version, so that a receiver which would drop the mark refuses it.
pub const STREAM_VERSION: u8 = 3;
const ENCRYPTED_VERSION: u8 = 2;
/// The stream of a plain volume keeps this version, which older releases can receive.
const PLAIN_VERSION: u8 = 1;
/// The most data in one record, in bytes.
pub const RECORD_MAX: usize = 1 << 20;
const MAGIC: &[u8; 7] = b"PSTSEND";
/// Follows the name of a damaged base. Release 0.3 only prints that name, so it can still receive the stream.
const DAMAGED_BASE_SUFFIX: &str = " (damaged)";
const FRAME_LEN: usize = 21;
const SIZE_MAX: u64 = 1 << 50;

mod kind {
    pub const HEADER: u8 = 1;
    pub const DATA: u8 = 2;
    pub const COMPRESSED: u8 = 3;
    pub const ZEROS: u8 = 4;
    pub const END: u8 = 5;
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Header {
    /// The snapshot that the stream produces.
    pub uuid: u128,
    pub name: String,
    pub size: u64,
    /// Seconds since 1970.
    pub created: u64,
    /// The uuid and the name of the snapshot that an incremental stream applies to.
    pub base: Option<(u128, String)>,
    /// A resumed stream leaves out everything before this offset.
    pub start: u64,
    /// The encryption header of the volume, if the data is cipher text. It follows the other fields in version 2.
    #[serde(skip)]
    pub encryption: Option<String>,
    /// The snapshot has lost data, or was made from data that has.
    #[serde(skip)]
    pub is_damaged: bool,
    /// The sender's base is damaged, so the records cover all of it, and the receiver's content does not matter.
    #[serde(skip)]
    pub has_damaged_base: bool,
}

/// Records ascend and do not overlap.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Record {
    Data { offset: u64, data: Vec<u8> },
    Zeros(Range<u64>),
}

impl Record {
    pub fn range(&self) -> Range<u64> {
        match self {
            Record::Data { offset, data } => *offset..offset + data.len() as u64,
            Record::Zeros(range) => range.clone(),
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the input is not a stream from `pstorage volume send`")]
    NotAStream,
    #[error("the stream has version {0}, but this program supports {STREAM_VERSION}; upgrade it")]
    Version(u8),
    #[error("the stream ends early")]
    Truncated,
    #[error("the stream is corrupt: {0}")]
    Corrupt(&'static str),
    #[error("cannot read the stream: {0}")]
    Io(io::Error),
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Error {
        if error.kind() == io::ErrorKind::UnexpectedEof { Error::Truncated } else { Error::Io(error) }
    }
}

/// Each record ends with the checksum of all frames and bodies so far, so none can be dropped, repeated or moved.
pub struct Encoder<W> {
    out: W,
    crc: u32,
    written: u64,
}

impl<W: Write> Encoder<W> {
    pub fn new(mut out: W, header: &Header) -> io::Result<Encoder<W>> {
        let suffix = if header.has_damaged_base { DAMAGED_BASE_SUFFIX } else { "" };
        let base = header.base.as_ref().map(|(uuid, name)| (*uuid, format!("{name}{suffix}")));
        let header = &Header { base, ..header.clone() };
        let (version, body) = match &header.encryption {
            encryption if header.is_damaged => (STREAM_VERSION, postcard::to_vec(&(header, encryption, true))),
            Some(encryption) => (ENCRYPTED_VERSION, postcard::to_vec(&(header, encryption))),
            None => (PLAIN_VERSION, postcard::to_vec(header)),
        };
        out.write_all(&[&MAGIC[..], &[version]].concat())?;
        let mut encoder = Encoder { out, crc: 0, written: 8 };
        encoder.record(kind::HEADER, 0..0, &body.map_err(|e| io::Error::other(e.to_string()))?)?;
        Ok(encoder)
    }

    fn record(&mut self, kind: u8, range: Range<u64>, body: &[u8]) -> io::Result<()> {
        let numbers = [range.start, range.end - range.start].map(u64::to_le_bytes);
        let frame = [&[kind][..], numbers.as_flattened(), &(body.len() as u32).to_le_bytes()].concat();
        self.crc = checksum::crc32c_append(checksum::crc32c_append(self.crc, &frame), body);
        self.written += (frame.len() + body.len() + 4) as u64;
        [&frame, body, &self.crc.to_le_bytes()].into_iter().try_for_each(|part| self.out.write_all(part))
    }

    pub fn data(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        for (start, part) in (offset..).step_by(RECORD_MAX).zip(data.chunks(RECORD_MAX)) {
            let (range, compressed) = (start..start + part.len() as u64, lz4_flex::block::compress(part));
            match compressed.len() < part.len() {
                true => self.record(kind::COMPRESSED, range, &compressed)?,
                false => self.record(kind::DATA, range, part)?,
            }
        }
        Ok(())
    }

    pub fn zeros(&mut self, range: Range<u64>) -> io::Result<()> {
        if range.is_empty() { Ok(()) } else { self.record(kind::ZEROS, range, &[]) }
    }

    /// Ends the stream, and returns its length.
    pub fn finish(mut self) -> io::Result<u64> {
        self.record(kind::END, 0..0, &[])?;
        self.out.flush().map(|()| self.written)
    }
}

/// Returns only records whose checksum is correct, and which lie within the snapshot.
pub struct Decoder<R> {
    input: R,
    crc: u32,
    /// Where the next record may be.
    rest: Range<u64>,
}

impl<R: Read> Decoder<R> {
    pub fn new(mut input: R) -> Result<(Decoder<R>, Header), Error> {
        let mut start = [0; 8];
        input.read_exact(&mut start)?;
        let version = match start.strip_prefix(MAGIC) {
            Some([version @ PLAIN_VERSION..=STREAM_VERSION]) => *version,
            Some([version]) => return Err(Error::Version(*version)),
            _ => return Err(Error::NotAStream),
        };
        let mut decoder = Decoder { input, crc: 0, rest: 0..0 };
        let (kind::HEADER, 0, 0, body) = decoder.record()? else { return Err(Error::Corrupt("it has no header")) };
        let decoded = match version {
            PLAIN_VERSION => postcard::take_from_bytes(&body),
            ENCRYPTED_VERSION => postcard::take_from_bytes::<(Header, String)>(&body)
                .map(|((header, encryption), rest)| (Header { encryption: Some(encryption), ..header }, rest)),
            _ => postcard::take_from_bytes::<(Header, Option<String>, bool)>(&body)
                .map(|((header, encryption, is_damaged), rest)| (Header { encryption, is_damaged, ..header }, rest)),
        };
        let mut header = match decoded {
            Ok((header, [])) if (1..=SIZE_MAX).contains(&header.size) && header.start <= header.size => header,
            _ => return Err(Error::Corrupt("its header is invalid")),
        };
        if let Some((_, name)) = header.base.as_mut().filter(|(_, name)| name.ends_with(DAMAGED_BASE_SUFFIX)) {
            name.truncate(name.len() - DAMAGED_BASE_SUFFIX.len());
            header.has_damaged_base = true;
        }
        decoder.rest = header.start..header.size;
        Ok((decoder, header))
    }

    /// Returns the kind, the offset, the length and the body.
    fn record(&mut self) -> Result<(u8, u64, u64, Vec<u8>), Error> {
        let (mut frame, mut crc) = ([0; FRAME_LEN], [0; 4]);
        self.input.read_exact(&mut frame)?;
        let number = |at: Range<usize>| frame[at].iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte));
        if number(17..21) > RECORD_MAX as u64 {
            return Err(Error::Corrupt("a record is too long"));
        }
        let mut body = vec![0; number(17..21) as usize];
        self.input.read_exact(&mut body)?;
        self.input.read_exact(&mut crc)?;
        self.crc = checksum::crc32c_append(checksum::crc32c_append(self.crc, &frame), &body);
        if self.crc != u32::from_le_bytes(crc) {
            return Err(Error::Corrupt("a record fails its checksum"));
        }
        Ok((frame[0], number(1..9), number(9..17), body))
    }

    /// Returns `None` at the end of a complete stream.
    pub fn next_record(&mut self) -> Result<Option<Record>, Error> {
        let (kind, offset, length, body) = self.record()?;
        if (kind, offset, length, body.len()) == (kind::END, 0, 0, 0) {
            return Ok(None);
        }
        if !self.rest.contains(&offset) || !(1..=self.rest.end - offset).contains(&length) {
            return Err(Error::Corrupt("a record is out of place"));
        }
        self.rest.start = offset + length;
        let data = match kind {
            kind::ZEROS if body.is_empty() => return Ok(Some(Record::Zeros(offset..offset + length))),
            kind::DATA => Some(body),
            kind::COMPRESSED if length <= RECORD_MAX as u64 => lz4_flex::block::decompress(&body, length as usize).ok(),
            _ => None,
        };
        let data = data.filter(|data| data.len() as u64 == length).ok_or(Error::Corrupt("a record is invalid"))?;
        Ok(Some(Record::Data { offset, data }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> (Header, Vec<Record>, Vec<u8>) {
        let header = Header {
            uuid: 2,
            name: "b".into(),
            size: 9000,
            created: 5,
            base: Some((1, "a".into())),
            start: 10,
            encryption: None,
            is_damaged: false,
            has_damaged_base: false,
        };
        let mut stream = Vec::new();
        let mut encoder = Encoder::new(&mut stream, &header).unwrap();
        encoder.data(10, b"xyz").unwrap();
        encoder.zeros(100..4000).unwrap();
        encoder.data(8000, &[7; 1000]).unwrap();
        assert_eq!(encoder.finish().unwrap(), stream.len() as u64);
        let data = |offset, data: &[u8]| Record::Data { offset, data: data.into() };
        (header, vec![data(10, b"xyz"), Record::Zeros(100..4000), data(8000, &[7; 1000])], stream)
    }

    fn decode(stream: &[u8]) -> Result<(Header, Vec<Record>), Error> {
        let (mut decoder, header) = Decoder::new(stream)?;
        Ok((header, std::iter::from_fn(|| decoder.next_record().transpose()).collect::<Result<_, _>>()?))
    }

    #[test]
    fn a_stream_round_trips_and_the_golden_one_is_readable() {
        let (header, records, stream) = sample();
        assert!(stream.len() < 200);
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/stream-1.bin");
        if std::env::var_os("PIN_STREAM").is_some() {
            std::fs::write(path, &stream).unwrap();
        }
        for stream in [stream, std::fs::read(path).unwrap()] {
            assert_eq!(decode(&stream).unwrap(), (header.clone(), records.clone()));
        }
    }

    #[test]
    fn an_encrypted_stream_has_its_own_version_and_golden_file() {
        let (header, mut stream) = (Header { encryption: Some("version=1 key=a".into()), ..sample().0 }, Vec::new());
        let mut encoder = Encoder::new(&mut stream, &header).unwrap();
        encoder.zeros(512..1024).unwrap();
        encoder.finish().unwrap();
        assert_eq!((sample().2[7], stream[7]), (1, 2));
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/stream-2.bin");
        if std::env::var_os("PSTORAGE_WRITE_GOLDEN").is_some() {
            std::fs::write(path, &stream).unwrap();
        }
        for stream in [stream, std::fs::read(path).unwrap()] {
            assert_eq!(decode(&stream).unwrap(), (header.clone(), vec![Record::Zeros(512..1024)]));
        }
    }

    #[test]
    fn only_a_damaged_snapshot_needs_the_newest_version() {
        let encode = |header: &Header| {
            let mut stream = Vec::new();
            Encoder::new(&mut stream, header).unwrap().finish().unwrap();
            assert_eq!(decode(&stream).unwrap().0, *header);
            stream
        };
        let header = Header { has_damaged_base: true, ..sample().0 };
        assert_eq!(encode(&header)[7], 1);
        assert_eq!(encode(&Header { is_damaged: true, ..sample().0 })[7], 3);
        let header = Header { is_damaged: true, encryption: Some("version=1 key=a".into()), ..header };
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/stream-3.bin");
        if std::env::var_os("PSTORAGE_WRITE_GOLDEN").is_some() {
            std::fs::write(path, encode(&header)).unwrap();
        }
        assert_eq!(std::fs::read(path).unwrap(), encode(&header));
    }

    #[test]
    fn swapped_bytes_and_every_truncation_are_detected() {
        let (_, _, stream) = sample();
        for at in 0..stream.len() {
            assert!(matches!(decode(&stream[..at]), Err(Error::Truncated)), "{at}");
            for other in (0..at).filter(|other| stream[*other] != stream[at]) {
                let mut changed = stream.clone();
                changed.swap(at, other);
                assert!(decode(&changed).is_err(), "{at} and {other}");
            }
        }
    }

    #[test]
    fn records_must_ascend_within_the_snapshot() {
        for ranges in [[20..30, 25..40], [0..5, 50..60], [20..30, 8000..9001], [20..30, u64::MAX - 1..u64::MAX]] {
            let mut stream = Vec::new();
            let mut encoder = Encoder::new(&mut stream, &sample().0).unwrap();
            ranges.into_iter().for_each(|range| encoder.zeros(range).unwrap());
            encoder.finish().unwrap();
            assert!(matches!(decode(&stream), Err(Error::Corrupt(_))));
        }
    }
}
