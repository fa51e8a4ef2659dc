//! Compressed files. Each decoder reads concatenated streams, verifies their checksums, and fails if the input ends early.

use crate::Error;
use crate::fields::Fields;
use crate::format::extension;
use crate::stream::{Decoded, Stream};
use std::io::BufReader;
use std::path::{Path, PathBuf};

const BUFFER: usize = 128 << 10;
/// The largest window of `zstd --long`.
const ZSTD_WINDOW_LOG2: u32 = 31;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Compression {
    Gzip,
    Xz,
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
            (is_zstd, Compression::Zstd),
            (head.has(0, b"BZh") && head.has(4, b"1AY&SY"), Compression::Bzip2),
        ];
        matches.into_iter().find_map(|(is_match, compression)| is_match.then_some(compression))
    }

    pub fn decode(self, input: Stream<'_>) -> Result<Stream<'_>, Error> {
        let input = BufReader::with_capacity(BUFFER, input);
        match self {
            Compression::Gzip => Stream::new(Decoded("gzip file", flate2::bufread::MultiGzDecoder::new(input))),
            Compression::Xz => Stream::new(Decoded("xz file", liblzma::bufread::XzDecoder::new_multi_decoder(input))),
            Compression::Bzip2 => Stream::new(Decoded("bzip2 file", bzip2::bufread::MultiBzDecoder::new(input))),
            Compression::Zstd => {
                let mut decoder = zstd::Decoder::with_buffer(input)?;
                decoder.window_log_max(ZSTD_WINDOW_LOG2)?;
                Stream::new(Decoded("zstd file", decoder))
            }
        }
    }
}

/// Returns the name that a file has once it is decompressed.
pub(crate) fn plain_name(name: &Path) -> PathBuf {
    let is_compressed = matches!(extension(name).as_str(), "gz" | "xz" | "zst" | "zstd" | "bz2");
    if is_compressed { name.with_extension("") } else { name.into() }
}
