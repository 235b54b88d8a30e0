//! What a hostile storage can read, and what a hostile repository can make a reader do.

use super::host::{Host, affected, content, dir, encode, file, manifest};
use crate::format::frame::{self, FileCipher};
use crate::format::{BackupExtent, BlobRef, RepositoryKey, decode_entries, decode_extents};
use crate::repository::BlobKind;
use dfs_core::error::Code;
use dfs_core::types::Name;
use futures::StreamExt;

#[tokio::test(start_paused = true)]
async fn encryption_hides_contents_hashes_and_paths() {
    let data = content(0);
    let hash = BlobRef::of(&data).hash;
    for key in [None, Some(1)] {
        let host = Host::new(key, Some(0..2)).await;
        let stored: Vec<u8> = host
            .files("")
            .iter()
            .flat_map(|it| host.disk.contents(it).unwrap())
            .collect();
        for secret in [&data[..16], &hash.0[..], &b"/data"[..]] {
            assert_eq!(
                stored.windows(secret.len()).any(|it| it == secret),
                key.is_none()
            );
        }
    }
}

#[test]
fn an_encrypted_frame_is_valid_in_only_one_place() {
    let key = RepositoryKey::new([1; 32]);
    let places = [
        (Some(&key), "a", 0),
        (Some(&key), "a", 1),
        (Some(&key), "b", 0),
        (None, "a", 0),
    ];
    for (written, (key, name, offset)) in places.into_iter().enumerate() {
        let mut frame = frame::plain(b"secret");
        FileCipher::new(key, name).protect(offset, &mut frame);
        for (read, (key, name, offset)) in places.into_iter().enumerate() {
            let plain = FileCipher::new(key, name).decode(offset, frame.clone(), 6);
            assert_eq!(plain.is_ok(), read == written);
        }
    }
}

#[test]
fn a_frame_never_expands_beyond_its_reference() {
    let frame = frame::compressed(&vec![0; 1 << 20]).into();
    assert!(frame::content(&frame, 1 << 20).is_ok());
    assert!(frame::content(&frame, (1 << 20) - 1).is_err());
}

#[tokio::test(start_paused = true)]
async fn a_blob_with_a_valid_tag_must_still_match_its_hash() {
    let host = Host::new(None, None).await;
    let session = host.repository().begin_backup().await.unwrap();
    let blobs = [0, 1].map(|number| BlobRef::of(&content(number)));
    let frames = blobs.map(|blob| (blob.hash, frame::plain(&content(1))));
    session
        .writer
        .add_frames(BlobKind::Data, frames.into())
        .await
        .unwrap();
    session.close().await;
    let reads = session
        .reader
        .read_many(blobs.into())
        .map(|it| it.map_err(|error| error.code));
    assert_eq!(
        reads.collect::<Vec<_>>().await,
        [Err(Code::Corrupt), Ok(content(1))]
    );
    assert!(!host.verify().await.is_ok);
}

#[test]
fn hostile_names_and_sizes_are_rejected() {
    let line = encode(&[file("NAME", BlobRef::of(&content(0)))]).remove(0);
    let line = std::str::from_utf8(&line).unwrap();
    let is_accepted = |text: &str| decode_entries(text.as_bytes(), &mut String::new()).is_ok();
    assert!(is_accepted(&line.replacen('{', "{\"future\":[1],", 1)));
    for name in ["", ".", "..", "../x", "/etc", "a\\u0000", &"x".repeat(256)] {
        assert!(!is_accepted(&line.replace("NAME", name)), "{name}");
    }
    for (from, to) in [
        ("size\":300", "size\":299"),
        (":300", ":4000000000"),
        (":300", ":0"),
        ("file", "symlink"),
        ("mode\":0", "mode\":4096"),
    ] {
        assert!(!is_accepted(&line.replace(from, to)), "{to}");
    }
    assert!(!is_accepted(&line.repeat(2)));
    assert!(decode_entries(line.as_bytes(), &mut "NAME".to_owned()).is_err());
}

#[tokio::test(start_paused = true)]
async fn a_tree_of_any_depth_and_number_of_paths_is_walked_once() {
    for has_lost_file in [false, true] {
        let host = Host::new(None, None).await;
        let session = host.repository().begin_backup().await.unwrap();
        let mut entries = Vec::from_iter(has_lost_file.then(|| file("lost", BlobRef::of(b"lost"))));
        for _ in 0..300 {
            entries = vec![dir(&session.writer, &entries).await.unwrap(); 2];
            entries[0].name = Name::parse(&"a".repeat(255)).unwrap();
            entries[1].name = Name::parse(&"b".repeat(255)).unwrap();
        }
        session
            .commit(manifest(entries.remove(0), 0..0))
            .await
            .unwrap();
        session.close().await;
        assert_eq!(host.prune(1).await.unwrap().has_lost_data, has_lost_file);
        assert_eq!(
            affected(&host.verify().await).first(),
            has_lost_file.then_some(&"/")
        );
    }
}

#[test]
fn lists_of_extents_are_no_longer_than_a_backup_writes_them() {
    let blob = BlobRef::of(&content(0));
    for excess in [0, 1] {
        let mut entry = file("a", blob);
        entry.extents = vec![BackupExtent::Hole(1); 256 + excess];
        entry.size = entry.extents.len() as u64;
        assert_eq!(entry.validate().is_ok(), excess == 0);
        entry.extents.clear();
        entry.parts = vec![blob; 4_096 + excess];
        assert_eq!(entry.validate().is_ok(), excess == 0);
        let line = "{\"hole\":1}\n";
        let many = line.repeat(4_096 + excess);
        let long = " ".repeat(1 << 20) + &line.repeat(1 + excess);
        for part in [many, long] {
            assert_eq!(decode_extents(part.as_bytes()).is_ok(), excess == 0);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_loss_is_found_below_more_links_than_a_scan_remembers() {
    let host = Host::new(None, None).await;
    let session = host.repository().begin_backup().await.unwrap();
    let mut roots = [
        file("lost", BlobRef::of(b"lost")),
        dir(&session.writer, &[]).await.unwrap(),
    ];
    for _ in 0..5 {
        for root in &mut roots {
            *root = dir(&session.writer, std::slice::from_ref(root))
                .await
                .unwrap();
        }
    }
    session.close().await;
    let reader = host.repository().reader().await.unwrap();
    for links_max in [0, 3, 99] {
        let references = reader
            .scan(roots.iter().collect(), Default::default(), links_max)
            .await
            .unwrap();
        let is_complete = |root| references.is_complete(&reader.index.read(), root);
        assert_eq!(roots.each_ref().map(is_complete), [false, true]);
    }
}
