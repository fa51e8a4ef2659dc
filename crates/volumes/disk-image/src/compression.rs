//! Compressed files. Each decoder reads concatenated streams, verifies their checksums, and fails if the input ends early.

use crate::Error;
use crate::fields::Fields;
use crate::format::extension;
use crate::stream::{Decoded, Stream, read_up_to};
use flate2::bufread::GzDecoder;
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

const BUFFER: usize = 128 << 10;
/// The largest window of `zstd --long`.
const ZSTD_WINDOW_LOG2: u32 = 31;
/// Enough for all presets of xz and zstd.
const UNTRUSTED_WINDOW_LOG2: u32 = 27;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Compression {
    Gzip,
    Xz,
    Lzma,
    Zstd,
    Bzip2,
}

impl Compression {
    pub fn of(head: &[u8]) -> Option<Compression> {
        // The output of `pzstd` starts with a skippable frame.
        let is_zstd = head.has(0, b"\x28\xb5\x2f\xfd") || head.has(0, b"\x50\x2a\x4d\x18");
        let matches = [
            (head.has(0, b"\x1f\x8b\x08"), Compression::Gzip),
            (head.has(0, b"\xfd7zXZ\0"), Compression::Xz),
            (is_lzma(head), Compression::Lzma),
            (is_zstd, Compression::Zstd),
            (head.has(0, b"BZh") && head.has(4, b"1AY&SY"), Compression::Bzip2),
        ];
        matches.into_iter().find_map(|(is_match, compression)| is_match.then_some(compression))
    }

    pub fn decode(self, input: Stream<'_>, is_untrusted: bool) -> Result<Stream<'_>, Error> {
        let memory = if is_untrusted { 1 << UNTRUSTED_WINDOW_LOG2 } else { u64::MAX };
        let input = BufReader::with_capacity(BUFFER, input);
        match self {
            Compression::Gzip => Stream::new(Decoded("gzip file", GzipMembers(Some(GzDecoder::new(input))))),
            Compression::Xz => {
                let state = liblzma::stream::Stream::new_auto_decoder(memory, liblzma::stream::CONCATENATED)
                    .map_err(io::Error::from)?;
                Stream::new(Decoded("xz file", liblzma::bufread::XzDecoder::new_stream(input, state)))
            }
            Compression::Lzma => {
                let state = liblzma::stream::Stream::new_lzma_decoder(memory).map_err(io::Error::from)?;
                Stream::new(Decoded("LZMA file", liblzma::bufread::XzDecoder::new_stream(input, state)))
            }
            Compression::Bzip2 => Stream::new(Decoded("bzip2 file", bzip2::bufread::MultiBzDecoder::new(input))),
            Compression::Zstd => {
                let mut decoder = zstd::Decoder::with_buffer(input)?;
                decoder.window_log_max(if is_untrusted { UNTRUSTED_WINDOW_LOG2 } else { ZSTD_WINDOW_LOG2 })?;
                Stream::new(Decoded("zstd file", decoder))
            }
        }
    }
}

/// The format has no signature, so this checks for the header values that encoders write: a dictionary of 2^n or
/// 2^n + 2^(n-1) bytes, an unknown or plausible size, and the zero with which the range coder starts.
fn is_lzma(head: &[u8]) -> bool {
    const PROPERTIES_END: u64 = 9 * 5 * 5;
    let (properties, dictionary, size) = (head.uint_le(0, 1), head.uint_le(1, 4), head.uint_le(5, 8));
    let is_usual = dictionary >= 4096 && matches!(dictionary >> dictionary.trailing_zeros(), 1 | 3);
    // A size of zero would match any sector that is zero except for one bit.
    let has_size = size == u64::MAX || properties == 0x5d && (1..1 << 48).contains(&size);
    properties < PROPERTIES_END && is_usual && has_size && head.has(13, b"\0")
}

/// Reads the members of a gzip file in turn, and accepts the padding or signature that may follow the last.
struct GzipMembers<R>(Option<GzDecoder<R>>);

impl<R: BufRead> Read for GzipMembers<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(mut member) = self.0.take() {
            let count = member.read(buffer)?;
            if count > 0 || buffer.is_empty() {
                self.0 = Some(member);
                return Ok(count);
            }
            let mut rest = member.into_inner();
            match rest.fill_buf()?.first() {
                Some(0x1f) => self.0 = Some(GzDecoder::new(rest)),
                _ => check_gzip_trailer(rest)?,
            }
        }
        Ok(0)
    }
}

/// Anything but zeros or the metadata of an OpenWrt image may be a member whose header is corrupt.
fn check_gzip_trailer(mut rest: impl Read) -> Result<(), Error> {
    let mut trailer = read_up_to(&mut rest, BUFFER)?;
    if trailer.len() < BUFFER && trailer.len().checked_sub(16).is_some_and(|at| trailer.has(at, b"FWx0")) {
        return Ok(());
    }
    while !trailer.is_empty() {
        if trailer.iter().any(|byte| *byte != 0) {
            return Err(Error::Unusable(
                "the gzip file has other data after its end, so it may be damaged; if it was published like this, \
                 unpack it with `gzip -d` first",
            ));
        }
        trailer = read_up_to(&mut rest, BUFFER)?;
    }
    Ok(())
}

/// Returns the name that a file has once it is decompressed.
pub(crate) fn plain_name(name: &Path) -> PathBuf {
    let is_compressed = matches!(extension(name).as_str(), "gz" | "xz" | "lzma" | "zst" | "zstd" | "bz2");
    if is_compressed { name.with_extension("") } else { name.into() }
}

pub(crate) fn is_named_as_compressed(name: &Path) -> bool {
    plain_name(name) != name || matches!(extension(name).as_str(), "br" | "zz" | "lz" | "lz4" | "lzo" | "7z" | "rar")
}
