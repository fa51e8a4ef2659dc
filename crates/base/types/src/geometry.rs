//! The sizes on which the on-disk formats and the protocol are based.

/// The unit of writing, checksumming and allocation, in bytes. Records always cover whole blocks.
pub const BLOCK: u32 = 4096;
/// The number of bytes covered by one page map entry.
pub const UNIT: u32 = 65536;
/// Blocks in a map unit.
pub const BLOCKS_PER_UNIT: u32 = UNIT / BLOCK;
/// Log2 of the default chunk size (64 MiB).
pub const CHUNK_LOG2_DEFAULT: u8 = 26;
/// Log2 of the minimum chunk size (1 MiB).
pub const CHUNK_LOG2_MIN: u8 = 20;
/// Log2 of the maximum chunk size (1 GiB).
pub const CHUNK_LOG2_MAX: u8 = 30;
/// Files of up to this many bytes can be stored inline in the inode.
pub const INLINE_MAX: usize = 2048;
/// Longest name of a directory entry, in bytes.
pub const NAME_MAX: usize = 255;

/// Number of whole blocks that cover `bytes`.
pub const fn blocks_in(bytes: u32) -> u32 {
    bytes.div_ceil(BLOCK)
}
