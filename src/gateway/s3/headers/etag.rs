//! Pure: ETags, version ids and times as S3 shows them.
//!
//! | object | ETag |
//! |---|---|
//! | written by one PUT | the MD5 of its content |
//! | written in N parts | the MD5 of the parts' MD5s, then `-N` |
//! | written or changed through another interface | its native ETag, then `-1` |
//!
//! The suffix keeps clients from taking an ETag for an MD5.

use dfs_client::access::lifecycle::last_modified;
use dfs_client::types::{self, FileInfo, Precondition, S3Checksum, VersionHistory, VersionId};
use dfs_client::{Effect, OpOutput};
use hex_simd::AsciiCase;
use s3s::{S3Result, dto, s3_error};
use time::OffsetDateTime;

/// The MD5 of no bytes.
const EMPTY_MD5: &str = "d41d8cd98f00b204e9800998ecf8427e";

/// Ends the ETag of a file that has no MD5.
const NATIVE_SUFFIX: &str = "-1";

/// The id of a version that was written while versioning was not enabled.
pub(crate) const NULL: &str = "null";

/// Returns the ETag of a file version.
pub(crate) fn of(file: &FileInfo) -> dto::ETag {
    of_parts(file.attrs.extensions.get(), file.etag())
}

/// Returns the ETag of the file version that has these two fields.
pub(crate) fn of_parts(checksum: Option<S3Checksum>, native: types::ETag) -> dto::ETag {
    match checksum {
        Some(checksum) => of_checksum(checksum),
        None => dto::ETag::Strong(format!("{native}{NATIVE_SUFFIX}")),
    }
}

/// Returns the ETag of an object or part that was written through S3.
pub(crate) fn of_checksum(checksum: S3Checksum) -> dto::ETag {
    let md5 = hex_simd::encode_to_string(checksum.md5, AsciiCase::Lower);
    dto::ETag::Strong(match checksum.parts {
        0 => md5,
        parts => format!("{md5}-{parts}"),
    })
}

/// Returns the ETag of a key that ends in `/`.
pub(crate) fn of_marker() -> dto::ETag {
    dto::ETag::Strong(EMPTY_MD5.to_owned())
}

/// Returns the condition that an object has this ETag, which is given without quotes. `None`: no
/// object can have it.
pub(crate) fn parse(text: &str) -> Option<Precondition> {
    let native = || types::ETag::parse(text.strip_suffix(NATIVE_SUFFIX)?);
    let checksum = parse_checksum(text).map(Precondition::MatchesS3);
    checksum.or_else(|| native().map(Precondition::Matches))
}

/// Parses exactly the text that [`of_checksum`] writes.
pub(crate) fn parse_checksum(text: &str) -> Option<S3Checksum> {
    let (md5, parts) = text.split_once('-').unwrap_or((text, "0"));
    let checksum = S3Checksum {
        md5: hex_simd::decode_to_vec(md5).ok()?.try_into().ok()?,
        parts: parts.parse().ok()?,
    };
    (of_checksum(checksum).value() == text).then_some(checksum)
}

/// Returns the text of a version id.
pub(crate) fn version_id(native: types::ETag, is_null: bool) -> String {
    if is_null {
        NULL.to_owned()
    } else {
        native.to_string()
    }
}

/// Returns the id of a version for a response: the one that the request has named, or else its own
/// if its key was changed in a versioned bucket.
pub(crate) fn shown_id(file: &FileInfo, named: Option<VersionId>) -> Option<String> {
    let is_versioned = file.attrs.extensions.contains::<VersionHistory>();
    Some(
        match named.or_else(|| is_versioned.then(|| file.version_id()))? {
            VersionId::ETag(native) => version_id(native, false),
            id => version_id(file.stable_id(), id == VersionId::Null),
        },
    )
}

/// Returns the id of a new version. As in AWS, a write never responds with `null`.
pub(crate) fn written_id(output: &OpOutput) -> Option<String> {
    let has_id = matches!(output.effect, Effect::WrittenVersion { is_null: false, .. });
    has_id.then(|| version_id(output.etag, false))
}

/// Returns whether an id selects a key that ends in `/`, which is never versioned.
pub(crate) fn is_null_or_absent(id: Option<VersionId>) -> bool {
    matches!(id, None | Some(VersionId::Null))
}

/// Parses a version id, if there is one.
pub(crate) fn parse_version_id(text: Option<&str>) -> S3Result<Option<VersionId>> {
    match text {
        None => Ok(None),
        Some(NULL) => Ok(Some(VersionId::Null)),
        Some(text) => types::ETag::parse(text)
            .map(|it| Some(VersionId::ETag(it)))
            .ok_or_else(|| {
                s3_error!(
                    InvalidArgument,
                    "{text:?} is not a version id; ListObjectVersions shows them"
                )
            }),
    }
}

/// Returns `Last-Modified`: the time of the commit, or for an imported object that of its source.
pub(crate) fn modified(file: &FileInfo) -> dto::Timestamp {
    time(last_modified(file))
}

/// Returns a time in whole seconds, so that a listing and `Last-Modified` agree. A time that HTTP
/// cannot express becomes 1970.
pub(crate) fn time(time: types::Timestamp) -> dto::Timestamp {
    let time = OffsetDateTime::from_unix_timestamp(time.seconds().max(0));
    time.unwrap_or(OffsetDateTime::UNIX_EPOCH).into()
}

/// Like [`time()`], with the fraction of the second.
pub(crate) fn exact_time(exact: types::Timestamp) -> dto::Timestamp {
    let whole = OffsetDateTime::from(time(exact));
    whole
        .replace_nanosecond(exact.nanos())
        .unwrap_or(whole)
        .into()
}

#[cfg(test)]
mod tests {
    use dfs_client::types::{ClusterIncarnation, FileId, FileVersion};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn an_etag_is_parsed_into_the_condition_that_it_meets(
            md5: [u8; 16],
            parts: u16,
            id: u64,
            version: u64,
            incarnation in 0..3u8,
        ) {
            let checksum = S3Checksum { md5, parts };
            let parsed = parse(of_checksum(checksum).value());
            prop_assert_eq!(parsed, Some(Precondition::MatchesS3(checksum)));

            let native = types::ETag {
                id: FileId(id),
                version: FileVersion(version),
                incarnation: ClusterIncarnation(incarnation.into()),
            };
            let text = of_parts(None, native).into_value();
            prop_assert_eq!(parse(&text), Some(Precondition::Matches(native)));
            prop_assert!(text.chars().all(|c| c.is_ascii_alphanumeric() || c == '-'));
        }

        #[test]
        fn no_text_makes_the_parser_panic(text in "[0-9a-fr\\-é]{0,40}") {
            parse(&text);
        }
    }

    #[test]
    fn only_one_spelling_matches() {
        assert!(parse(EMPTY_MD5).is_some());
        assert_eq!(parse(&EMPTY_MD5.to_uppercase()), None);
        assert_eq!(parse(&format!("{EMPTY_MD5}-0")), None);
    }

    #[test]
    fn times_are_whole_seconds() {
        let at = |nanos| time(types::Timestamp::new(7, nanos).unwrap());
        assert_eq!(at(999_000_000), at(0));
    }
}
