//! The operations of a mount get the same treatment from a leader as the plain ones.

use crate::tests::run;
use crate::tests::support::ops::{embedded, rename};
use crate::tests::support::user::User;
use bytes::Bytes;
use dfs_core::error::Reason;
use dfs_core::types::FileId;
use dfs_proto::{ClientRequest, ClientResponse, Located, PosixOptions, Removal};
use dfs_shard::testing::{mkdir, path, remove};

#[test]
fn a_file_is_stored_renamed_across_shards_and_found_again() {
    run(async {
        let mut user = User::start(1).await;
        let dir = Some(user.change(mkdir("/a")).await.etag.id);
        let to_dir = Some(user.change(mkdir("/b")).await.etag.id);
        user.split("/b").await;
        let right = PosixOptions {
            dir,
            to_dir,
            ..PosixOptions::default()
        };
        let content = Bytes::from(vec![7; 100_000]);
        let id = user.change(embedded("/a/f", &content).posix(right)).await;
        let id = id.etag.id;
        assert!(user.open("/a/f").await.file.chunks() > 0);

        let other = Some(FileId(u64::MAX));
        for (options, at) in [
            (
                PosixOptions {
                    entry: other,
                    ..right
                },
                "/a/f",
            ),
            (
                PosixOptions {
                    to_dir: other,
                    ..right
                },
                "/b/g",
            ),
        ] {
            let error = user.try_change(rename("/a/f", "/b/g").posix(options));
            assert_eq!(error.await, Err(Reason::StalePath.at(at)));
        }
        user.change(rename("/a/f", "/b/g").posix(right)).await;

        // The shard is reattached, and must be found not empty.
        let plain = PosixOptions::default();
        user.change(rename("/b", "/c").posix(plain)).await;
        let rmdir = user.try_change(remove("/c", Removal::EmptyDir).posix(plain));
        assert!(rmdir.await.unwrap_err().is(Reason::NotEmpty { entries: 1 }));

        let request = ClientRequest::Locate {
            id,
            path: path("/a/f"),
        };
        let found = ClientResponse::Located(Located::At(path("/c/g")));
        assert_eq!(user.call(request).await, Ok(found));
        user.stop();
    });
}
