//! What a mount adds to an operation. `docs/design/interfaces/mount.md` has the rules.

use dfs_core::types::{ETag, FileId};
use serde::de::value::{EnumAccessDeserializer, U32Deserializer};
use serde::de::{DeserializeSeed, EnumAccess, Error, VariantAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use std::marker::PhantomData;

/// The conditions and choices of an [`Op::Posix`](crate::Op::Posix). The default has none.
///
/// If the operation expects any id, here or in its precondition, and its path does not lead there,
/// it is rejected with `Reason::StalePath`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PosixOptions {
    /// The directory that must hold the name; of a rename, the source.
    pub dir: Option<FileId>,
    /// The directory that must hold the target of a rename.
    pub to_dir: Option<FileId>,
    /// What the name must refer to; of a rename, the source. `None`: the file that the
    /// precondition names, if it names one.
    pub entry: Option<FileId>,
    /// What the target of a rename must refer to.
    pub to_entry: Option<FileId>,
    /// A write that sends the entire content continues the file's generation, as an edit does.
    pub keeps_generation: bool,
    /// An earlier version that a write drops from the history. Ignored unless the caller wrote it
    /// within the last hour, and it is empty or of the new version's generation.
    pub discards: Option<ETag>,
    /// The times to set are the present, as in `utimensat(2)` without times. Write permission then
    /// suffices, but a user who is not the owner gets the leader's time.
    pub touch: bool,
}

/// The `to_entry` of a command. No file has this id, and only a rename checks that field.
const NOT_A_MOUNT: Option<FileId> = Some(FileId(0));

impl PosixOptions {
    /// Returns the options for a command that borrows this form, for anything but a rename. Unlike a
    /// mount, it may write below a default retention.
    pub fn for_command(dir: Option<FileId>) -> PosixOptions {
        PosixOptions {
            dir,
            to_entry: NOT_A_MOUNT,
            ..PosixOptions::default()
        }
    }

    /// Returns false for the options of [`for_command`](Self::for_command).
    pub fn is_from_mount(&self) -> bool {
        self.to_entry != NOT_A_MOUNT
    }
}

/// Decodes an enum, but rejects the variant at position `excluded` before it decodes its fields.
pub(super) fn decode_except<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    input: D,
    excluded: u32,
) -> Result<T, D::Error> {
    input.deserialize_enum("Op", &[], Except(excluded, PhantomData))
}

/// The visitor of [`decode_except`].
struct Except<T>(u32, PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for Except<T> {
    type Value = T;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("an operation")
    }

    fn visit_enum<A: EnumAccess<'de>>(self, input: A) -> Result<T, A::Error> {
        let (position, fields) = input.variant::<u32>()?;
        if position == self.0 {
            return Err(Error::custom("operations are nested"));
        }
        T::deserialize(EnumAccessDeserializer::new(Peeked { position, fields }))
    }
}

/// An encoded enum whose position has already been read.
struct Peeked<V> {
    position: u32,
    fields: V,
}

impl<'de, V: VariantAccess<'de>> EnumAccess<'de> for Peeked<V> {
    type Error = V::Error;
    type Variant = V;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, V), V::Error> {
        let variant = seed.deserialize(U32Deserializer::<V::Error>::new(self.position))?;
        Ok((variant, self.fields))
    }
}
