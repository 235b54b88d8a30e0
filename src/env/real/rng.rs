//! The production `Rng`, backed by the operating system.

use crate::rng::Rng;
use rand::TryRng;

/// Uses `getrandom(2)`, so it is suitable for keys and identities.
#[derive(Clone, Copy, Debug, Default)]
pub struct OsRng;

impl Rng for OsRng {
    fn fill(&self, out: &mut [u8]) {
        rand::rngs::SysRng
            .try_fill_bytes(out)
            .expect("getrandom(2) works on every kernel this runs on, once the system has booted");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_draws_differ() {
        assert_ne!(OsRng.bytes16(), OsRng.bytes16());
    }
}
