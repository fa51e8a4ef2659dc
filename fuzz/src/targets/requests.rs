//! FUSE requests from the kernel.

use super::{Target, write_u32};
use fuse::request::{ParseOptions, Request};

pub fn all() -> Vec<Target> {
    vec![Target { name: "request", seeds: requests, fix_up: Some(fix_length), run: request }]
}

/// Returns one request per opcode, with a body that can be parsed as names or as numbers.
fn requests() -> Vec<Vec<u8>> {
    (0..60u32)
        .map(|code| {
            let mut b = vec![0; 40];
            write_u32(&mut b, 4, code);
            write_u32(&mut b, 8, 7);
            write_u32(&mut b, 16, 1);
            b.extend((0..64).map(|i| if i % 9 == 0 { 0 } else { b'a' + i % 20 }));
            b.extend([0; 32]);
            fix_length(&mut b);
            b
        })
        .collect()
}

/// Sets the header's length field to the actual length.
#[expect(clippy::ptr_arg, reason = "the signature is shared with fix-ups that resize the input")]
fn fix_length(b: &mut Vec<u8>) {
    let len = b.len() as u32;
    write_u32(b, 0, len);
}

fn request(b: &[u8]) -> Result<(), String> {
    for setxattr_ext in [false, true] {
        match Request::parse(b, ParseOptions { setxattr_ext }) {
            // Formatting the result must not panic either.
            Ok(r) => drop(format!("{r:?} {}", r.is_resent())),
            Err(e) => drop(format!("{e} {:?}", e.errno())),
        }
    }
    Ok(())
}
