//! The frame of a client request: a [`RequestHeader`] and a [`ClientRequest`], encoded as one value.

use super::ClientRequest;
use crate::delegation::HolderId;
use bytes::Bytes;
use dfs_access::Facts;
use dfs_core::codec;
use dfs_core::error::{Error, Result};
use dfs_core::limits::{REQUEST_LIST_BYTES_MAX, SMALL_REQUEST_BYTES_MAX};
use dfs_core::types::{Extensions, Gid, GroupId, ReadLevel, Uid};
use serde::de::{self, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

/// The size of an encoded header. The longest has the facts of an HTTP request.
const HEADER_BYTES_MAX: usize = 8 << 10;

/// The requests that may exceed `SMALL_REQUEST_BYTES_MAX`. All their lists use [`codec::at_most`].
const LARGE_REQUESTS: [&str; 6] = [
    "Mutate", "StatMany", "Resolve", "Confirm", "OpStatus", "Locks",
];

/// What precedes every [`ClientRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestHeader {
    /// The shard that serves `UploadTicket`, `Known`, `Staged` or `Gc`; `None`: that of `/`. A `Hello`
    /// with a shard returns only its route. Other requests ignore it.
    pub shard: Option<GroupId>,
    /// The consistency of a read of the namespace. With a level that has a log index, the response is
    /// [`AsOf`](super::ClientResponse::AsOf).
    pub level: ReadLevel,
    /// The [access key](crate::key_id::reference) for which the request is executed. Only a node may
    /// name one, after it has checked the secret. `None`: the user of the connection.
    pub key: Option<String>,
    /// The holder whose delegations a read does not recall; `None`: it recalls all.
    pub holder: Option<HolderId>,
    /// Further options. A node ignores those that it does not know.
    pub extensions: Extensions,
    pub context: RequestContext,
}

/// For whom, and through which connection, a request is made. The serving node checks that the sender
/// may say so.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RequestContext {
    pub role: RequestedRole,
    /// Only a node may send them. `None`: those of the request's own connection.
    pub facts: Option<Facts>,
}

/// The [role](dfs_access::Role) that a request asks for.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub enum RequestedRole {
    /// That of the certificate or the access key.
    #[default]
    User,
    /// Without a signature. Only a node may ask for it.
    Anonymous,
    /// A run of a bucket's lifecycle rules.
    Lifecycle,
    /// For a local process with these ids. Only an administrator may ask for it.
    SharedMount { uid: Uid, gid: Gid },
}

impl RequestHeader {
    /// Returns the header of a request for one shard.
    pub fn for_shard(shard: GroupId) -> RequestHeader {
        RequestHeader {
            shard: Some(shard),
            ..RequestHeader::default()
        }
    }

    /// Returns the header of a read at this level.
    pub fn at_level(level: ReadLevel) -> RequestHeader {
        RequestHeader {
            level,
            ..RequestHeader::default()
        }
    }
}

impl ClientRequest {
    /// Returns the frame of this request, with the default header.
    pub fn encode(&self) -> Bytes {
        self.encode_with(&RequestHeader::default())
    }

    /// Returns the frame of this request.
    pub fn encode_with(&self, header: &RequestHeader) -> Bytes {
        codec::encode_exact(&(header, self))
    }

    /// Decodes a frame from the network, in bounded memory.
    ///
    /// # Errors
    /// `usage` if it is malformed, unknown or over a limit.
    pub fn decode(frame: &[u8]) -> Result<(RequestHeader, ClientRequest)> {
        ensure_size(frame)?;
        codec::decode_within(frame, REQUEST_LIST_BYTES_MAX).map_err(Error::undecodable_request)
    }
}

/// Checks the sizes of the header and of the frame, without decoding the request's fields.
fn ensure_size(frame: &[u8]) -> Result<()> {
    let Some(start) = frame.get(..HEADER_BYTES_MAX) else {
        return Ok(());
    };
    let Ok(((_, variant), _)) = codec::decode_start::<(RequestHeader, u32)>(start) else {
        return Err(Error::usage(format!(
            "the header of the request is malformed, or has more than {HEADER_BYTES_MAX} bytes"
        )));
    };
    let bytes = frame.len();
    if bytes > SMALL_REQUEST_BYTES_MAX && !may_be_large(variant) {
        return Err(Error::usage(format!(
            "a request of this kind may have at most {SMALL_REQUEST_BYTES_MAX} bytes, not {bytes}"
        )));
    }
    Ok(())
}

fn may_be_large(variant: u32) -> bool {
    let mut names = VariantNames(&[]);
    let _ = ClientRequest::deserialize(&mut names);
    let name = names.0.get(variant as usize);
    name.is_some_and(|name| LARGE_REQUESTS.contains(name))
}

/// A deserializer that notes the names of an enum's variants, in wire order, and then fails.
struct VariantNames(&'static [&'static str]);

impl<'de> Deserializer<'de> for &mut VariantNames {
    type Error = de::value::Error;

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        self.0 = variants;
        self.deserialize_any(visitor)
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Self::Error> {
        Err(de::Error::custom("no data"))
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map struct identifier ignored_any
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_has_the_documented_layout() {
        let request = ClientRequest::Accounts;
        assert_eq!(request.encode()[1..], [0, 0, 0, 0, 0, 0, 0, 11]);
        let header = RequestHeader {
            shard: Some(GroupId(7)),
            level: ReadLevel::Stale,
            key: Some("KEY".into()),
            holder: Some(HolderId([9; 16])),
            extensions: Extensions::default(),
            context: RequestContext::default(),
        };
        let frame = request.encode_with(&header);
        let fields: [&[u8]; 7] = [
            &[1, 7],
            &[3],
            &[1, 3],
            b"KEY",
            &[1],
            &[9; 16],
            &[0, 0, 0, 11],
        ];
        assert_eq!(frame[1..], fields.concat());
        assert_eq!(ClientRequest::decode(&frame), Ok((header, request)));
    }

    #[test]
    fn an_unknown_extension_is_accepted() {
        let frame = [codec::FORMAT, 0, 0, 0, 0, 1, 99, 2, 5, 5, 0, 0, 11];
        let (_, request) = ClientRequest::decode(&frame).unwrap();
        assert_eq!(request, ClientRequest::Accounts);
    }

    #[test]
    fn a_long_header_is_rejected_with_its_bound() {
        let header = RequestHeader {
            key: Some("k".repeat(HEADER_BYTES_MAX)),
            ..RequestHeader::default()
        };
        let frame = ClientRequest::Accounts.encode_with(&header);
        let error = ClientRequest::decode(&frame).unwrap_err();
        assert!(error.message.contains("8192 bytes"), "{error}");
    }

    #[test]
    fn each_large_request_is_a_variant() {
        let large = (0..256).filter(|variant| may_be_large(*variant));
        assert_eq!(large.count(), LARGE_REQUESTS.len());
    }
}
