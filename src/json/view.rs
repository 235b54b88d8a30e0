//! Pure: defines the JSON form of a wire type, so that a change of that type cannot rename, add or
//! reorder the keys that scripts see.

/// Defines a tuple of references, which serializes as an object with the listed keys in
/// that order.
macro_rules! json_view {
    (
        $(#[$doc:meta])*
        $visibility:vis struct $name:ident($($it:ident: $source:ty),+) {
            $($key:literal: $value:expr,)*
        }
    ) => {
        $(#[$doc])*
        $visibility struct $name<'a>($(pub &'a $source),+);

        impl serde::Serialize for $name<'_> {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                use serde::ser::SerializeMap;
                let Self($($it),+) = *self;
                let mut object = serializer.serialize_map(None)?;
                $(object.serialize_entry($key, &$value)?;)*
                object.end()
            }
        }
    };
}

pub(crate) use json_view;
