//! Random numbers from the kernel, for incarnations, cluster ids and jitter.

use rustix::io::Errno;
use rustix::rand::{GetRandomFlags, getrandom};
use std::io;

/// Fills `out` with random bytes. Early during boot, this blocks until the kernel has gathered enough entropy.
pub fn fill(out: &mut [u8]) -> io::Result<()> {
    let mut done = 0;
    while done < out.len() {
        match getrandom(&mut out[done..], GetRandomFlags::empty()) {
            Ok(n) => done += n,
            Err(Errno::INTR) => {}
            Err(e) => {
                return Err(io::Error::other(format!("failed to get random bytes from the kernel (getrandom): {e}")));
            }
        }
    }
    Ok(())
}

/// Returns a random value other than 0, which is the null value of every id type.
pub fn nonzero_u64() -> io::Result<u64> {
    loop {
        let mut b = [0; 8];
        fill(&mut b)?;
        let x = u64::from_le_bytes(b);
        if x != 0 {
            return Ok(x);
        }
    }
}

/// Returns a random value other than 0.
pub fn nonzero_u128() -> io::Result<u128> {
    Ok(u128::from(nonzero_u64()?) << 64 | u128::from(nonzero_u64()?))
}

#[cfg(test)]
mod tests {
    #[test]
    fn values_differ_and_fill_the_whole_buffer() {
        assert_ne!(super::nonzero_u64().unwrap(), super::nonzero_u64().unwrap());
        let mut big = vec![0u8; 5000];
        super::fill(&mut big).unwrap();
        for part in big.chunks(500) {
            assert!(part.iter().any(|b| *b != 0));
        }
    }
}
