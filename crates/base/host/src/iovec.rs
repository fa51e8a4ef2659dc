//! Helpers for the buffers of a vectored write: aligning them for direct I/O, and resuming after a short write.

use crate::buffer::{ALIGN, AlignedBuf};
use bytes::Bytes;

/// The kernel's limit on the number of buffers in one system call.
const IOV_MAX: usize = 1024;

/// Returns the same data with every buffer at an aligned address. Aligned buffers are not copied, and adjacent
/// unaligned buffers are copied into one.
pub(crate) fn align(pieces: Vec<Bytes>) -> Vec<Bytes> {
    if pieces.iter().all(is_aligned) {
        return pieces;
    }
    let mut out = Vec::with_capacity(pieces.len());
    let mut i = 0;
    while i < pieces.len() {
        if is_aligned(&pieces[i]) {
            out.push(pieces[i].clone());
            i += 1;
            continue;
        }
        let run = pieces[i..].iter().take_while(|p| !is_aligned(p)).count();
        let mut copy = AlignedBuf::zeroed(pieces[i..i + run].iter().map(Bytes::len).sum());
        let mut at = 0;
        for p in &pieces[i..i + run] {
            copy[at..at + p.len()].copy_from_slice(p);
            at += p.len();
        }
        out.push(copy.freeze());
        i += run;
    }
    out
}

fn is_aligned(p: &Bytes) -> bool {
    p.as_ptr().addr().is_multiple_of(ALIGN)
}

/// Returns the data of `pieces` after the first `done` bytes, limited to what one system call accepts.
pub(crate) fn remaining(pieces: &[Bytes], mut done: usize) -> impl Iterator<Item = &[u8]> {
    pieces
        .iter()
        .filter_map(move |p| {
            let skip = done.min(p.len());
            done -= skip;
            (skip < p.len()).then(|| &p[skip..])
        })
        .take(IOV_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes_at(shift: usize, len: usize, fill: u8) -> Bytes {
        let mut b = AlignedBuf::zeroed(len + shift);
        b[shift..].fill(fill);
        b.freeze().slice(shift..)
    }

    #[test]
    fn only_unaligned_buffers_are_copied() {
        let good = bytes_at(0, 8192, 1);
        let out = align(vec![good.clone(), bytes_at(1, 4096, 2), bytes_at(8, 4096, 3), good.clone()]);
        assert_eq!(out.len(), 3);
        assert_eq!(out[0].as_ptr(), good.as_ptr());
        assert_eq!(out[2].as_ptr(), good.as_ptr());
        assert!(out.iter().all(is_aligned));
        assert!(out[1][..4096].iter().all(|b| *b == 2) && out[1][4096..].iter().all(|b| *b == 3));
        assert_eq!(out[1].len(), 8192);
    }

    #[test]
    fn remaining_resumes_at_any_offset() {
        let pieces = vec![Bytes::from_static(b"abc"), Bytes::new(), Bytes::from_static(b"defg")];
        for done in 0..=7 {
            let got: Vec<u8> = remaining(&pieces, done).flatten().copied().collect();
            assert_eq!(got, b"abcdefg"[done..]);
        }
        let many = vec![Bytes::from_static(b"x"); 3000];
        assert_eq!(remaining(&many, 500).count(), 1024);
        assert_eq!(remaining(&many, 2900).count(), 100);
    }
}
