//! Pure: encodes a message for a vectored write, so that its large byte strings are not copied.

use crate::codec::FORMAT;
use bytes::Bytes;
use postcard::ser_flavors::Flavor;
use serde::Serialize;
use std::convert::Infallible;

/// A shorter byte string is copied, which costs less than a segment of its own.
const SHARED_BYTES_MIN: usize = 16 << 10;

/// An encoding in several buffers. Joined, they are what [`encode`](super::encode) returns.
#[derive(Debug)]
pub struct Segments {
    closed: Vec<Bytes>,
    /// The last segment, which still grows.
    open: Vec<u8>,
}

impl Segments {
    /// Encodes a value. `shared` are clones of byte strings in the value, in the order of their
    /// encoding; the result refers to the large ones.
    pub fn encode<T: Serialize>(value: &T, shared: &[Bytes]) -> Segments {
        let mut segments = Segments {
            closed: Vec::new(),
            open: vec![FORMAT],
        };
        segments.serialize(value, shared);
        segments
    }

    /// Appends the next field.
    pub fn push<T: Serialize>(&mut self, field: &T) {
        self.serialize(field, &[]);
    }

    /// Appends a field of type `Bytes` that contains another encoding.
    pub fn push_nested(&mut self, nested: &Segments) {
        self.push(&nested.bytes());
        for segment in &nested.closed {
            self.share(segment);
        }
        self.open.extend_from_slice(&nested.open);
    }

    /// Returns the total length.
    pub fn bytes(&self) -> usize {
        self.closed.iter().map(Bytes::len).sum::<usize>() + self.open.len()
    }

    /// Returns the buffers in order.
    pub fn finish(mut self) -> Vec<Bytes> {
        self.close();
        self.closed
    }

    fn serialize<T: Serialize>(&mut self, value: &T, shared: &[Bytes]) {
        postcard::serialize_with_flavor(value, Writer { to: self, shared })
            .expect("encoding our own types to memory cannot fail");
    }

    fn share(&mut self, bytes: &Bytes) {
        if bytes.len() < SHARED_BYTES_MIN {
            self.open.extend_from_slice(bytes);
        } else {
            self.close();
            self.closed.push(bytes.clone());
        }
    }

    fn close(&mut self) {
        if !self.open.is_empty() {
            self.closed.push(std::mem::take(&mut self.open).into());
        }
    }
}

/// serde passes only slices, so a shared byte string is recognised by its address.
struct Writer<'a> {
    to: &'a mut Segments,
    /// The shared byte strings that have not been written yet.
    shared: &'a [Bytes],
}

impl Flavor for Writer<'_> {
    type Output = ();
    type PushError = Infallible;
    type FinalizeError = Infallible;

    fn try_extend(&mut self, data: &[u8]) -> Result<(), Infallible> {
        match self.shared {
            [next, rest @ ..] if std::ptr::eq(&next[..], data) => {
                self.to.share(next);
                self.shared = rest;
            }
            _ => self.to.open.extend_from_slice(data),
        }
        Ok(())
    }

    fn try_push(&mut self, byte: u8) -> Result<(), Infallible> {
        self.to.open.push(byte);
        Ok(())
    }

    fn finalize(self) -> Result<(), Infallible> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::encode;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn segments_join_to_the_plain_encoding_and_share_large_strings(
            lengths in prop::collection::vec(prop_oneof![0..3usize, 0..2 * SHARED_BYTES_MIN], 0..5),
        ) {
            let strings: Vec<Bytes> = lengths.iter().map(|len| vec![*len as u8; *len].into()).collect();
            let inner = (7u8, &strings, 300u16);
            let mut outer = Segments::encode(&1u8, &[]);
            outer.push_nested(&Segments::encode(&inner, &strings));
            outer.push(&2u8);
            let segments = outer.finish();
            prop_assert_eq!(segments.concat(), encode(&(1u8, Bytes::from(encode(&inner)), 2u8)));
            for large in strings.iter().filter(|it| it.len() >= SHARED_BYTES_MIN) {
                prop_assert!(segments.iter().any(|it| it.as_ptr() == large.as_ptr()));
            }
        }
    }
}
