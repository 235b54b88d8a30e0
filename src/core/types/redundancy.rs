//! Pure: the checked constructors and the parser of [`Redundancy`].

use crate::error::{Error, Result};
use crate::limits::{DATA_FRAGMENTS_MAX, PARITY_FRAGMENTS_MAX, REPLICAS_MAX};
use crate::values::Redundancy;
use std::str::FromStr;

impl Redundancy {
    /// Returns the redundancy of `count` replicas.
    ///
    /// # Errors
    /// `usage` if `count` is out of range.
    pub fn replicas(count: u8) -> Result<Redundancy> {
        if !(1..=REPLICAS_MAX).contains(&count) {
            return Err(Error::usage(format!(
                "the number of replicas must be 1 to {REPLICAS_MAX}, not {count}"
            )));
        }
        let parity = count - 1;
        Ok(Redundancy { data: 1, parity }.replicated())
    }

    /// Returns the erasure code with these numbers of fragments.
    ///
    /// # Errors
    /// `usage` if a number is out of range.
    pub fn erasure(data: u8, parity: u8) -> Result<Redundancy> {
        let code = Redundancy { data, parity };
        if !code.is_erasure_coded() || !code.is_valid() {
            return Err(Error::usage(format!(
                "an erasure code has 2 to {DATA_FRAGMENTS_MAX} data fragments and 1 to \
                 {PARITY_FRAGMENTS_MAX} parity fragments, not {data}+{parity}"
            )));
        }
        Ok(code)
    }
}

impl FromStr for Redundancy {
    type Err = Error;

    /// Parses `3x` or `4+2`.
    fn from_str(text: &str) -> Result<Redundancy> {
        let malformed = || Error::usage(format!("{text:?} is not a redundancy like 3x or 4+2"));
        let number = |digits: &str| match digits.parse::<u8>() {
            Ok(number) if !digits.starts_with('+') => Ok(number),
            _ => Err(malformed()),
        };
        if let Some(count) = text.strip_suffix('x') {
            return Redundancy::replicas(number(count)?);
        }
        let (data, parity) = text.split_once('+').ok_or_else(malformed)?;
        Redundancy::erasure(number(data)?, number(parity)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_the_valid_redundancies_survive_printing_and_parsing() {
        let mut valid = 0;
        for data in (0..20).chain([u8::MAX]) {
            for parity in (0..8).chain([u8::MAX]) {
                let redundancy = Redundancy { data, parity };
                let parsed = redundancy.to_string().parse::<Redundancy>().ok();
                assert_eq!(parsed == Some(redundancy), redundancy.is_valid());
                valid += usize::from(redundancy.is_valid());
            }
        }
        assert_eq!(valid, 5 + 13 * 4);
        for text in ["", "x", "0x", "+3x", "3", "1+1", "4++2", "4+", "300+1"] {
            assert!(text.parse::<Redundancy>().is_err(), "{text}");
        }
    }

    #[test]
    fn small_chunks_get_replicas_with_the_same_tolerance() {
        for (code, smallest, replicas) in [("2+1", 128 << 10, "2x"), ("4+2", 256 << 10, "3x")] {
            let code: Redundancy = code.parse().unwrap();
            assert_eq!(code.for_chunk(smallest), code);
            assert_eq!(code.for_chunk(smallest - 1), replicas.parse().unwrap());
        }
    }
}
