//! The macro that declares messages.

/// Declares structs whose fields have the form `name: Type = [prost's attributes]`.
macro_rules! messages {
    ($($(#[$doc:meta])* $name:ident { $($field:ident: $type:ty = [$($prost:tt)*]),* $(,)? })*) => {$(
        $(#[$doc])*
        #[derive(Clone, PartialEq, prost::Message)]
        pub(crate) struct $name {
            $(#[prost($($prost)*)] pub $field: $type,)*
        }
    )*};
}

pub(super) use messages;
