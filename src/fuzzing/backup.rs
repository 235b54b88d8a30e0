//! The target for the files of a backup repository.

use bytes::Bytes;
use dfs_backup::format::frame::{self, FileCipher};
use dfs_backup::format::pack::{self, CorruptionRecord, PackBuilder};
use dfs_backup::format::{BlobRef, Hex, ListingEncoder, Manifest, RepositoryKey, config};
use dfs_backup::format::{decode_entries, decode_extents, decode_versions};
use dfs_backup::repository::RepositoryLock;
use dfs_core::types::FileVersion;

const PLAIN_BYTES_MAX: usize = 1 << 16;

/// Gives the bytes to every decoder, also to those behind a frame's tag. What decodes must encode to
/// something that decodes to the same.
pub fn backup(bytes: &[u8]) {
    let shared = Bytes::copy_from_slice(bytes);
    let text = String::from_utf8_lossy(bytes);
    let _ = config::check(bytes, RepositoryKey::parse(&text).as_ref());
    let _ = RepositoryLock::parse(&text);
    let _ = CorruptionRecord::decode(bytes);
    let _ = decode_extents(bytes);
    let _ = decode_versions(bytes, &mut FileVersion(u64::MAX));
    let _ = FileCipher::new(None, "").decode(0, bytes.to_vec(), PLAIN_BYTES_MAX);
    if let Ok(plain) = frame::content(&shared, PLAIN_BYTES_MAX) {
        assert!(plain.len() <= PLAIN_BYTES_MAX);
    }
    if let Ok(range) = pack::table_range(bytes, bytes.len() as u64) {
        assert!(!range.is_empty() && range.end < bytes.len() as u64);
    }
    if let Ok(tables) = pack::decode_index(shared) {
        let mut index = Vec::new();
        for (id, table) in tables {
            assert!((0..table.blobs()).all(|row| table.range(row).end < table.pack_bytes()));
            table.append_to_index(id, &mut index);
        }
        assert_eq!(index, bytes);
    }
    if let Ok(manifest) = Manifest::decode(bytes) {
        assert_eq!(Manifest::decode(&manifest.encode()), Ok(manifest));
    }
    if let Ok(entries) = decode_entries(bytes, &mut String::new()) {
        let mut encoder = ListingEncoder::default();
        let mut parts = Vec::new();
        for entry in &entries {
            parts.extend(encoder.push(entry).expect("the decoder has validated it"));
        }
        parts.extend(encoder.finish());
        assert_eq!(
            decode_entries(&parts.concat(), &mut String::new()),
            Ok(entries)
        );
    }
}

/// Returns one input for each decoder.
pub fn backup_files() -> Vec<Vec<u8>> {
    let key = RepositoryKey::new([1; 32]);
    let id = Hex([2; 16]);
    let hash = BlobRef::of(b"abc").hash;
    let blob = format!(r#"{{"hash":"{hash}","len":3}}"#);
    let attrs = r#""mode":420,"uid":1,"gid":2,"mtime":[-1,5],"size":7"#;
    let dir = format!(r#"{{"name":"a","kind":"dir",{attrs},"parts":[{blob}],"policy":{{}}}}"#);
    let extents = format!(r#""extents":[{{"hole":4}},{{"blob":{blob}}}]"#);
    let file = format!(r#"{{"name":"b","kind":"file",{attrs},{extents},"xattrs":{{"x":"AA=="}}}}"#);
    let link = format!(r#"{{"name":"c","kind":"symlink",{attrs},"target":"Yg=="}}"#);
    let version = format!(r#""version":{{"id":"3-7","file":7,"author":1,"history":[{blob}]}}"#);
    let empty = r#""mode":420,"uid":1,"gid":2,"mtime":[0,0],"size":0"#;
    let marker = format!(r#"{{"name":"a","kind":"delete_marker",{empty},{version}}}"#);
    let listing = format!("{marker}\n{dir}\n{file}\n{link}\n").into_bytes();
    let manifest = format!(
        r#"{{"cluster":"{id}","path":"/","created":1,"user":"u","excludes":[],"root":{dir},
        "files":1,"dirs":1,"bytes":7,"failed":0,"failures":[],"index":["{id}"]}}"#
    );
    assert!(Manifest::decode(manifest.as_bytes()).is_ok());
    assert!(decode_entries(&listing, &mut String::new()).is_ok());
    let mut builder = PackBuilder::default();
    builder.push(hash, frame::plain(b"abc"));
    builder.push(BlobRef::of(b"d").hash, frame::plain(b"d"));
    let (pieces, table) = builder.finish(&FileCipher::new(None, ""));
    let mut index = Vec::new();
    table.append_to_index(id, &mut index);
    vec![
        frame::compressed(&listing),
        listing,
        manifest.into_bytes(),
        include_bytes!("../../testdata/backup-2/version.json").to_vec(),
        pieces.concat(),
        index,
        format!(r#"{{"blob":{blob}}}"#).into_bytes(),
        format!(r#"{{"pack":"{id}","rows":[0]}}"#).into_bytes(),
        b"shared_host_1_2_3_4_5_6_7_8".to_vec(),
        config::encode(Some(&key)),
        key.to_text().as_bytes().to_vec(),
    ]
}
