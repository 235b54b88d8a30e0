//! The wire and disk encoding, used by all layers: a version byte followed by postcard.
//!
//! Postcard is positional, so an edit of a stored type changes the format of the data directory. The
//! golden files in `testdata/golden/` reveal that; docs/reference/formats.md says what to do.
//!
//! Decoding is safe on untrusted input: it returns an error instead of panicking. A list may take
//! far more memory than its encoding; [`at_most`] and [`decode_within`] bound that.

#[cfg(any(test, feature = "testing"))]
pub mod golden;
pub mod segments;

use crate::allowance::{ALLOWANCE, Allowance, charge, exceeded};
use crate::error::{Code, Error, Result};
use bytes::Bytes;
use postcard::{DecodeError, DeserializerError};
use serde::{Serialize, de::DeserializeOwned};
use std::cell::RefCell;
use std::convert::Infallible;

/// Format version of everything that this build writes.
pub const FORMAT: u8 = 2;

/// The scratch buffer is freed instead of reused if it grows beyond this size.
const SCRATCH_BYTES_MAX: usize = 64 << 10;

thread_local! {
    /// The buffer that [`with_encoded`] reuses between calls.
    static SCRATCH: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// Encodes a value, prefixed with the version byte.
pub fn encode<T: Serialize + ?Sized>(value: &T) -> Vec<u8> {
    // Saves most values three reallocations.
    encode_to(value, Vec::with_capacity(64))
}

/// Like [`encode`], for a value that may take megabytes. Measures it first, because a buffer that
/// grows leaves up to its own size in freed pages behind.
pub fn encode_exact<T: Serialize + ?Sized>(value: &T) -> Bytes {
    encode_to(value, Vec::with_capacity(encoded_len(value))).into()
}

/// Encodes the fields `head`, followed by a byte string that contains the encoding of `inner`, in
/// one buffer.
pub fn encode_nested<H: Serialize, T: Serialize>(head: &H, inner: &T) -> Bytes {
    let len = encoded_len(inner);
    let mut out = encode(&(head, len));
    out.reserve_exact(len);
    encode_to(inner, out).into()
}

/// Passes the bytes that [`encode`] would return to `sink`, piece by piece and without a buffer.
pub fn stream<T: Serialize + ?Sized>(value: &T, sink: &mut dyn FnMut(&[u8])) {
    struct Sink<'a>(&'a mut dyn FnMut(&[u8]));

    impl postcard::ser_flavors::Flavor for Sink<'_> {
        type Output = ();
        type PushError = Infallible;
        type FinalizeError = Infallible;

        fn try_extend(&mut self, data: &[u8]) -> std::result::Result<(), Infallible> {
            (self.0)(data);
            Ok(())
        }

        fn try_push(&mut self, byte: u8) -> std::result::Result<(), Infallible> {
            self.try_extend(&[byte])
        }

        fn finalize(self) -> std::result::Result<(), Infallible> {
            Ok(())
        }
    }

    sink(&[FORMAT]);
    postcard::serialize_with_flavor(value, Sink(sink)).expect("encoding our own types cannot fail");
}

/// Passes the bytes that [`encode`] would return to a callback, in a reused buffer. This avoids an
/// allocation per value when encoding many small values.
pub fn with_encoded<T: Serialize + ?Sized, R>(value: &T, callback: impl FnOnce(&[u8]) -> R) -> R {
    let mut out = SCRATCH.take();
    out.clear();
    let out = encode_to(value, out);
    let result = callback(&out);
    if out.capacity() <= SCRATCH_BYTES_MAX {
        SCRATCH.set(out);
    }
    result
}

/// Returns the number of bytes that [`encode`] would return, without writing them.
pub fn encoded_len<T: Serialize + ?Sized>(value: &T) -> usize {
    let size = postcard::serialized_size(value);
    size_of_val(&FORMAT) + size.expect("encoding our own types cannot fail")
}

fn encode_to<T: Serialize + ?Sized>(value: &T, mut out: Vec<u8>) -> Vec<u8> {
    out.push(FORMAT);
    postcard::to_extend(value, &mut out).expect("encoding our own types to memory cannot fail");
    out
}

/// Decodes the output of [`encode`]. Trailing bytes are an error.
pub fn decode<'a, T: serde::Deserialize<'a>>(bytes: &'a [u8]) -> Result<T> {
    let (value, rest) = decode_start(bytes)?;
    if !rest.is_empty() {
        return Err(malformed(&format!("{} trailing bytes", rest.len())));
    }
    Ok(value)
}

/// Like [`decode`], but stops once the items of all [`at_most`] lists and extended attributes take
/// more than `bytes_max` of memory. The limits of nested lists would otherwise multiply. The error
/// names the limit that was exceeded.
pub fn decode_within<T: DeserializeOwned>(bytes: &[u8], bytes_max: usize) -> Result<T> {
    let outer = ALLOWANCE.replace(Allowance::Bytes(bytes_max));
    let decoded = decode(bytes);
    let why = match ALLOWANCE.replace(outer) {
        Allowance::Unlimited | Allowance::Bytes(_) => return decoded,
        Allowance::Spent => format!("its lists take more than {bytes_max} bytes of memory"),
        Allowance::ListTooLong(max) => format!("a list has more than {max} items"),
    };
    Err(Error::usage(why).hint("send it in smaller parts"))
}

/// Decodes only the first fields of an encoded struct, and also returns the remaining bytes.
pub fn decode_start<'a, T: serde::Deserialize<'a>>(bytes: &'a [u8]) -> Result<(T, &'a [u8])> {
    let (&format, body) = bytes.split_first().ok_or_else(|| malformed("empty"))?;
    if format != FORMAT {
        return Err(
            malformed(&format!("format {format}, this build reads {FORMAT}"))
                .hint("use a build that knows this format"),
        );
    }
    postcard::take_from_bytes(body).map_err(|error| match error {
        DeserializerError::Decode(DecodeError::Pop(_)) => malformed("it ends early"),
        _ => malformed("a field has an invalid value"),
    })
}

/// Deserializes a list of at most `MAX` items: `#[serde(deserialize_with = "codec::at_most::<_, _,
/// N>")]`.
///
/// Use it where items take much more memory than their encoding: a frame of a few megabytes of
/// two-byte items would expand to hundreds of megabytes before its length could be checked. The
/// encoding is that of a plain list.
pub fn at_most<'de, D, T, const MAX: usize>(from: D) -> std::result::Result<Vec<T>, D::Error>
where
    D: serde::Deserializer<'de>,
    T: serde::Deserialize<'de>,
{
    struct List<T, const MAX: usize>(std::marker::PhantomData<T>);

    impl<'de, T: serde::Deserialize<'de>, const MAX: usize> serde::de::Visitor<'de> for List<T, MAX> {
        type Value = Vec<T>;

        fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            write!(f, "a list of at most {MAX} items")
        }

        fn visit_seq<A: serde::de::SeqAccess<'de>>(
            self,
            mut items: A,
        ) -> std::result::Result<Vec<T>, A::Error> {
            let mut list = Vec::with_capacity(items.size_hint().unwrap_or(0).min(MAX));
            while let Some(item) = items.next_element()? {
                if list.len() == MAX {
                    return Err(exceeded(Allowance::ListTooLong(MAX)));
                }
                charge::<A::Error>(size_of::<T>())?;
                list.push(item);
            }
            Ok(list)
        }
    }

    from.deserialize_seq(List::<T, MAX>(std::marker::PhantomData))
}

fn malformed(why: &str) -> Error {
    Error::new(Code::Corrupt, format!("malformed bytes ({why})"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn values_round_trip(value: (u64, String, Vec<Option<u32>>)) {
            let bytes = encode(&value);
            let result = with_encoded(&value, |outer| with_encoded(&value, |inner| inner == outer).then(|| outer.to_vec()));
            prop_assert_eq!(result.as_ref(), Some(&bytes));
            prop_assert_eq!(encoded_len(&value), bytes.len());
            prop_assert_eq!(decode::<(u64, String, Vec<Option<u32>>)>(&bytes).unwrap(), value);
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(bytes: Vec<u8>) {
            let _ = decode::<(u64, String, Vec<Option<u32>>)>(&bytes);
        }
    }

    #[test]
    fn bounded_list_encodes_like_a_plain_list_and_enforces_its_limit() {
        #[derive(Debug, PartialEq, Serialize, serde::Deserialize)]
        struct Bounded(#[serde(deserialize_with = "at_most::<_, _, 3>")] Vec<u32>);
        for len in 0..6u32 {
            let plain: Vec<u32> = (0..len).collect();
            let bytes = encode(&Bounded(plain.clone()));
            assert_eq!(bytes, encode(&plain));
            assert_eq!(decode::<Bounded>(&bytes).is_ok(), len <= 3, "{len}");
        }
    }

    #[test]
    fn unknown_format_and_trailing_bytes_are_rejected() {
        let mut bytes = encode(&7u32);
        bytes.push(0);
        assert!(decode::<u32>(&bytes).is_err());
        bytes.pop();
        bytes[0] = 9;
        assert!(
            decode::<u32>(&bytes)
                .unwrap_err()
                .message
                .contains("format 9")
        );
    }
}
