//! The traits of typed calls, and the macro that declares the calls from a table.

use crate::client::{ClientRequest, ClientResponse};
use crate::peer::{PeerRequest, PeerResponse};
use dfs_core::codec;
use dfs_core::error::{Error, Result};
use std::fmt::Debug;

/// Declares the trait of the calls of one protocol.
macro_rules! protocol {
    ($(#[$doc:meta])* $call:ident: $request:ty => $response:ident, $encode:expr) => {
        $(#[$doc])*
        pub trait $call: Sized {
            /// What a successful call returns.
            type Response;

            /// Converts the call to its wire form.
            fn into_request(self) -> $request;

            /// Extracts the result of the call from a response.
            ///
            /// # Errors
            /// The node's error; `failed` if the response is of the wrong kind.
            fn response(response: $response) -> Result<Self::Response>;

            /// Returns the node's error if the response carries one.
            fn unless_failed(response: $response) -> Result<$response> {
                match response {
                    $response::Failed(error) => Err(error),
                    response => Ok(response),
                }
            }

            /// Returns the request frame.
            fn encode(self) -> Vec<u8> {
                $encode(&self.into_request())
            }

            /// Extracts the result of the call from a response frame.
            ///
            /// # Errors
            /// As for [`Self::response`], or the frame cannot be decoded.
            fn decode_response(frame: &[u8]) -> Result<Self::Response> {
                Self::response(codec::decode(frame)?)
            }
        }
    };
}

protocol! {
    /// A request from one node to another, with the type of its response.
    PeerCall: PeerRequest => PeerResponse, codec::encode
}

protocol! {
    /// A request from a client to a node, with the type of its response.
    ClientCall: ClientRequest => ClientResponse, client_frame
}

fn client_frame(request: &ClientRequest) -> Vec<u8> {
    request.encode().into()
}

/// Declares a struct for each variant of a request enum, and implements a protocol's trait for it.
///
/// ```text
/// impl ClientCall;
/// AdminRequest in ClientRequest: inner => ClientRequest::Admin(inner);
/// AdminResponse in ClientResponse: ClientResponse::Admin(inner) => inner;
///
/// Drain(node: NodeId) -> String { Done(text) => text }
/// ```
///
/// The header says how the two enums are nested in those of the protocol. An entry has the name and
/// fields of a request variant, the type of the result, and an arm for each response variant that
/// the request may get. `as Variant(fields)` before the arrow names a request variant whose name or
/// shape differs from the struct's.
#[macro_export]
macro_rules! calls {
    (
        impl $call:ident;
        $requests:ident in $outer_request:ident: $request:ident => $wrapped:expr;
        $responses:ident in $outer_response:ident: $wrapper:pat => $response:ident;
        $(
            $(#[$doc:meta])*
            $name:ident $(($item:ident: $item_type:ty))? $({ $($field:ident: $type:ty),* })?
            $(as $variant:ident $arguments:tt)? -> $result:ty {
                $($arm:ident $(($($items:tt)*))? $({ $($fields:tt)* })? => $value:expr),+ $(,)?
            }
        )*
    ) => {$(
        calls! {
            @struct
            $(#[$doc])*
            #[doc = calls!(@link $requests $($variant)? $name)]
            #[derive(Clone, Debug)]
            $name $((pub $item_type))? $({ $(pub $field: $type),* })?
        }

        impl $call for $name {
            type Response = $result;

            fn into_request(self) -> $outer_request {
                $(let Self($item) = self;)?
                $(let Self { $($field),* } = self;)?
                let $request = calls!(
                    @variant $requests
                    $([$variant $arguments])? [$name $(($item))? $({ $($field),* })?]
                );
                $wrapped
            }

            #[allow(unreachable_patterns, reason = "not all responses are nested")]
            fn response(response: $outer_response) -> dfs_core::error::Result<$result> {
                match Self::unless_failed(response)? {
                    $wrapper => match $response {
                        $($responses::$arm $(($($items)*))? $({ $($fields)* })? => Ok($value),)+
                        other => Err($crate::call::table::wrong_kind(stringify!($name), &other)),
                    },
                    other => Err($crate::call::table::wrong_kind(stringify!($name), &other)),
                }
            }
        }
    )*};
    (@struct $(#[$meta:meta])* $name:ident { $($fields:tt)* }) => {
        $(#[$meta])* pub struct $name { $($fields)* }
    };
    (@struct $(#[$meta:meta])* $name:ident $($items:tt)?) => {
        $(#[$meta])* pub struct $name $($items)?;
    };
    (@link $requests:ident $variant:ident $($default:ident)?) => {
        concat!("Sends [`", stringify!($requests), "::", stringify!($variant), "`].")
    };
    (@variant $requests:ident [$($variant:tt)*] $($default:tt)?) => {
        $requests::$($variant)*
    };
}
pub(super) use calls;

/// Returns the error for a response that `call` does not expect.
pub fn wrong_kind(call: &str, response: &dyn Debug) -> Error {
    // Only the variant's name: its contents may be large or secret.
    let text = format!("{response:?}");
    let kind: String = text.chars().take_while(|c| c.is_alphanumeric()).collect();
    Error::failed(format!(
        "unexpected response from the node ({kind} in response to {call})"
    ))
    .hint("the node may be running a different version of dfs")
}
