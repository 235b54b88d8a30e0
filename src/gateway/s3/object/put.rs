//! PutObject. Nothing that can fail follows the commit: a client that got an error would send the
//! request again, and its condition would then fail on its own write.

use dfs_client::types::S3Checksum;
use dfs_client::{ObjectAttrs, ObjectTarget};
use futures::TryStreamExt;
use s3s::{S3Request, S3Response, S3Result, dto};

use crate::context::Context;
use crate::headers::lock::Lock;
use crate::headers::{conditions, etag, metadata};
use crate::{acl, body, expiration};

pub(crate) async fn put_object(
    cx: Context,
    req: S3Request<dto::PutObjectInput>,
) -> S3Result<S3Response<dto::PutObjectOutput>> {
    let key = cx.key(&req.input.bucket, &req.input.key)?;
    let precondition = conditions::for_write(&req.headers)?;
    let mut xattrs = metadata::from_request(&req.headers)?;
    let lock = Lock::requested(&req.headers, &key, cx.now())?;
    let is_form = req.extensions.get::<body::FormFile>().is_some();
    let (body, verdict) = if is_form {
        body::of_form(req.input.body, &req.headers)?
    } else {
        body::verified(req.input.body, &req.headers, req.trailing_headers, None)?
    };
    let size = (!is_form).then(|| body.size());
    let acl = acl::of_headers(&req.headers);
    if size != Some(0) {
        key.require_file()?;
    }
    let expiration =
        size.and_then(|size| expiration::of_object(&cx, &key, cx.now(), size, &xattrs));
    let to_s3 = |error| verdict.failure().unwrap_or_else(|| key.error(error));
    let mut version_id = None;
    let digests = if key.is_marker {
        let ended = body.try_for_each(|_| async { Ok(()) }).await;
        let digests = ended.and_then(|()| verdict.digests(md5_many::md5(b"")));
        let digests = digests.map_err(to_s3)?;
        let put = cx.put_marker(&key, precondition, xattrs, acl);
        put.await.map_err(to_s3)?;
        digests
    } else {
        let target = ObjectTarget {
            bucket: key.bucket.clone(),
            path: key.path.clone(),
            precondition,
        };
        let mut committed = None;
        let finish = |md5| {
            let digests = committed.insert(verdict.digests(md5)?);
            let content = whole(digests.md5);
            if let Some(checksum) = &digests.checksum {
                metadata::set_checksum(&mut xattrs, checksum, content);
            }
            let checksum = Some(content);
            Ok(ObjectAttrs {
                xattrs,
                checksum,
                lock: lock.starting(cx.now()),
                acl,
            })
        };
        let put = cx.objects().put(&target, body, size, finish);
        version_id = etag::written_id(&put.await.map_err(to_s3)?);
        committed.expect("the object was stored with them")
    };
    let mut response = S3Response::new(dto::PutObjectOutput {
        e_tag: Some(etag::of_checksum(whole(digests.md5))),
        version_id,
        expiration,
        ..Default::default()
    });
    if let Some(checksum) = digests.checksum {
        checksum.add_to(&mut response.headers);
    }
    Ok(response)
}

fn whole(md5: [u8; 16]) -> S3Checksum {
    S3Checksum { md5, parts: 0 }
}
