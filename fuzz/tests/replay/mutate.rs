//! Deterministic input mutations for the smoke test, which runs without libFuzzer.

use types::rng::Rng;

/// Boundary values for lengths and counters.
const BOUNDARY_VALUES: [u64; 14] =
    [0, 1, 7, 8, 63, 64, 255, 4095, 4096, 65_535, 65_536, u32::MAX as u64, i64::MAX as u64, u64::MAX];
/// Mutations stop growing an input at this length. Seeds may be longer.
const MAX_LEN: usize = 1 << 16;

/// Applies one to four mutations to `input`, some of which splice in bytes from `other`.
pub fn mutate(rng: &mut Rng, input: &mut Vec<u8>, other: &[u8]) {
    for _ in 0..1 + rng.index(4) {
        mutate_once(rng, input, other);
    }
}

fn mutate_once(rng: &mut Rng, input: &mut Vec<u8>, other: &[u8]) {
    let n = input.len();
    if n == 0 {
        return input.extend(std::iter::repeat_with(|| rng.next() as u8).take(1 + (n ^ 15)).collect::<Vec<_>>());
    }
    let at = rng.index(n);
    let len = 1 + rng.index((n - at).min(64));
    match rng.index(10) {
        0 | 1 => input[at] ^= 1 << rng.index(8),
        2 => input[at] = rng.next() as u8,
        3 | 4 => {
            let size = [1, 2, 4, 8][rng.index(4)].min(n - at);
            let number = match rng.index(3) {
                0 => rng.next(),
                1 => BOUNDARY_VALUES[rng.index(BOUNDARY_VALUES.len())].wrapping_add(rng.next() % 3).wrapping_sub(1),
                _ => rng.next() % 20,
            };
            input[at..at + size].copy_from_slice(&number.to_le_bytes()[..size]);
        }
        5 => drop(input.drain(at..at + len)),
        6 => input.truncate(at),
        7 if n + len <= MAX_LEN => {
            let piece = input[at..at + len].to_vec();
            let to = rng.index(n);
            input.splice(to..to, piece);
        }
        8 if !other.is_empty() => {
            let from = rng.index(other.len());
            let piece = &other[from..from + 1 + rng.index((other.len() - from).min(256))];
            let end = if rng.index(2) == 0 && n < MAX_LEN { at } else { (at + piece.len()).min(n) };
            input.splice(at..end, piece.iter().copied());
        }
        _ => {
            let to = rng.index(n);
            let len = len.min(n - to);
            input.copy_within(at..at + len.min(n - at), to.min(n - len.min(n - at)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mutations_are_deterministic_and_bounded() {
        let run = |seed| {
            let (mut rng, mut input) = (Rng::new(seed), b"some input that is changed".to_vec());
            for _ in 0..20_000 {
                mutate(&mut rng, &mut input, b"another one");
                assert!(input.len() <= MAX_LEN + 256);
            }
            input
        };
        assert_eq!(run(1), run(1));
        assert_ne!(run(1), run(2));
    }
}
