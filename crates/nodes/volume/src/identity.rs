//! The identity of a volume, from which serial numbers and world wide names derive. It outlasts the replacement of the file.

/// The extended attribute of a file that has replaced a volume's earlier file. It is set before the file gets its name.
pub const IDENTITY_XATTR: &str = "trusted.pstorage.identity";

pub fn encode_identity(identity: [u8; 16]) -> Vec<u8> {
    format!("{:032x}", u128::from_be_bytes(identity)).into_bytes()
}

pub fn decode_identity(value: &[u8]) -> Option<[u8; 16]> {
    u128::from_str_radix(str::from_utf8(value).ok()?, 16).ok().map(u128::to_be_bytes)
}
