//! The `config` object, which identifies a repository.

use super::crypto::random;
use crate::Id;
use serde::{Deserialize, Serialize};

pub const REPOSITORY_VERSION: u32 = 2;
const DEGREE: u32 = 53;

#[derive(Serialize, Deserialize)]
pub struct Config {
    pub version: u32,
    pub id: Id,
    /// Images are cut without it, but restic needs an irreducible polynomial for its own backups.
    chunker_polynomial: String,
}

impl Config {
    pub fn generate() -> Self {
        loop {
            let polynomial = (u64::from_le_bytes(random()) % (1 << DEGREE)) | (1 << DEGREE) | 1;
            if is_irreducible(polynomial) {
                let chunker_polynomial = format!("{polynomial:x}");
                return Self { version: REPOSITORY_VERSION, id: Id(random()), chunker_polynomial };
            }
        }
    }
}

/// Because 53 is prime, x^(2^53) - x is the product of x, x + 1 and all irreducible polynomials of degree 53 over GF(2).
/// A divisor of degree 53 is therefore irreducible.
fn is_irreducible(polynomial: u64) -> bool {
    const X: u64 = 0b10;
    (0..DEGREE).fold(X, |power, _| square(power, polynomial)) == X
}

fn square(value: u64, modulus: u64) -> u64 {
    (0..DEGREE).rev().fold(0, |product, bit| {
        let product = (product << 1) ^ (value * ((value >> bit) & 1));
        if product >> DEGREE == 1 { product ^ modulus } else { product }
    })
}
