//! Leads from each operation of s3s to its function. `guard/operations.rs` must list it too.

use std::sync::Arc;

use async_trait::async_trait;
use s3s::{S3, S3Request, S3Response, S3Result, dto, s3_error};

use crate::context::Context;
use crate::guard::{self, Exchange, Verified};
use crate::{bucket, list, multipart, object};

/// All operations.
pub(crate) struct Handlers;

/// Runs an operation with the context that the guard has attached to its request.
async fn run<I, T, F: Future<Output = S3Result<T>>>(
    mut request: S3Request<I>,
    operation: impl FnOnce(Context, S3Request<I>) -> F,
) -> S3Result<T> {
    let extensions = &mut request.extensions;
    let (Some(cx), Some(exchange)) = (
        extensions.remove::<Context>(),
        extensions.remove::<Arc<Exchange>>(),
    ) else {
        return Err(s3_error!(
            InternalError,
            "the request has not passed the guard"
        ));
    };
    exchange.dispatched();
    if let Some(name) = exchange.operation.get() {
        guard::require_known_elements(name, &exchange.take_copy())?;
    }
    Verified::restore(&mut request);
    let is_anonymous = cx.access_key.is_none();
    operation(cx, request).await.map_err(|mut error| {
        if is_anonymous {
            error = guard::conceal(error);
        }
        error.set_request_id(exchange.id.as_str());
        error
    })
}

/// Implements `S3` with the listed functions, and with those that need more than their input and output.
macro_rules! operations {
    ($($module:ident::$name:ident($input:ident) -> $output:ident;)*) => {
        #[async_trait]
        impl S3 for Handlers {
            $(async fn $name(
                &self,
                request: S3Request<dto::$input>,
            ) -> S3Result<S3Response<dto::$output>> {
                run(request, $module::$name).await.map(S3Response::new)
            })*

            async fn create_bucket(
                &self,
                request: S3Request<dto::CreateBucketInput>,
            ) -> S3Result<S3Response<dto::CreateBucketOutput>> {
                let exchange = request.extensions.get::<Arc<Exchange>>();
                let xml = exchange.map(|exchange| exchange.take_copy()).unwrap_or_default();
                let create = |cx, request| async move {
                    let tags = guard::bucket_tags(&xml)?;
                    bucket::create_bucket(cx, request, tags).await
                };
                run(request, create).await.map(S3Response::new)
            }

            async fn list_object_versions(
                &self,
                request: S3Request<dto::ListObjectVersionsInput>,
            ) -> S3Result<S3Response<dto::ListObjectVersionsOutput>> {
                run(request, list::list_object_versions).await
            }

            async fn get_object(
                &self,
                request: S3Request<dto::GetObjectInput>,
            ) -> S3Result<S3Response<dto::GetObjectOutput>> {
                run(request, object::get_object).await
            }

            async fn head_object(
                &self,
                request: S3Request<dto::HeadObjectInput>,
            ) -> S3Result<S3Response<dto::HeadObjectOutput>> {
                run(request, object::head_object).await
            }

            async fn put_object(
                &self,
                request: S3Request<dto::PutObjectInput>,
            ) -> S3Result<S3Response<dto::PutObjectOutput>> {
                run(request, object::put_object).await
            }
        }
    };
}

operations! {
    bucket::list_buckets(ListBucketsInput) -> ListBucketsOutput;
    bucket::head_bucket(HeadBucketInput) -> HeadBucketOutput;
    bucket::delete_bucket(DeleteBucketInput) -> DeleteBucketOutput;
    bucket::get_bucket_location(GetBucketLocationInput) -> GetBucketLocationOutput;
    bucket::get_bucket_versioning(GetBucketVersioningInput) -> GetBucketVersioningOutput;
    bucket::put_bucket_versioning(PutBucketVersioningInput) -> PutBucketVersioningOutput;
    bucket::get_bucket_acl(GetBucketAclInput) -> GetBucketAclOutput;
    bucket::put_bucket_acl(PutBucketAclInput) -> PutBucketAclOutput;
    bucket::get_bucket_tagging(GetBucketTaggingInput) -> GetBucketTaggingOutput;
    bucket::put_bucket_tagging(PutBucketTaggingInput) -> PutBucketTaggingOutput;
    bucket::delete_bucket_tagging(DeleteBucketTaggingInput) -> DeleteBucketTaggingOutput;
    bucket::get_bucket_encryption(GetBucketEncryptionInput) -> GetBucketEncryptionOutput;
    bucket::put_bucket_encryption(PutBucketEncryptionInput) -> PutBucketEncryptionOutput;
    bucket::delete_bucket_encryption(DeleteBucketEncryptionInput) -> DeleteBucketEncryptionOutput;
    bucket::get_bucket_policy(GetBucketPolicyInput) -> GetBucketPolicyOutput;
    bucket::put_bucket_policy(PutBucketPolicyInput) -> PutBucketPolicyOutput;
    bucket::delete_bucket_policy(DeleteBucketPolicyInput) -> DeleteBucketPolicyOutput;
    bucket::get_public_access_block(GetPublicAccessBlockInput) -> GetPublicAccessBlockOutput;
    bucket::put_public_access_block(PutPublicAccessBlockInput) -> PutPublicAccessBlockOutput;
    bucket::delete_public_access_block(DeletePublicAccessBlockInput) -> DeletePublicAccessBlockOutput;
    bucket::get_bucket_policy_status(GetBucketPolicyStatusInput) -> GetBucketPolicyStatusOutput;
    bucket::get_bucket_lifecycle_configuration(GetBucketLifecycleConfigurationInput) -> GetBucketLifecycleConfigurationOutput;
    bucket::put_bucket_lifecycle_configuration(PutBucketLifecycleConfigurationInput) -> PutBucketLifecycleConfigurationOutput;
    bucket::delete_bucket_lifecycle(DeleteBucketLifecycleInput) -> DeleteBucketLifecycleOutput;
    bucket::get_object_lock_configuration(GetObjectLockConfigurationInput) -> GetObjectLockConfigurationOutput;
    bucket::put_object_lock_configuration(PutObjectLockConfigurationInput) -> PutObjectLockConfigurationOutput;
    bucket::get_bucket_replication(GetBucketReplicationInput) -> GetBucketReplicationOutput;
    bucket::get_bucket_website(GetBucketWebsiteInput) -> GetBucketWebsiteOutput;
    bucket::get_bucket_ownership_controls(GetBucketOwnershipControlsInput) -> GetBucketOwnershipControlsOutput;
    bucket::get_bucket_notification_configuration(GetBucketNotificationConfigurationInput)
        -> GetBucketNotificationConfigurationOutput;
    bucket::put_bucket_notification_configuration(PutBucketNotificationConfigurationInput)
        -> PutBucketNotificationConfigurationOutput;
    bucket::put_bucket_ownership_controls(PutBucketOwnershipControlsInput) -> PutBucketOwnershipControlsOutput;
    bucket::delete_bucket_ownership_controls(DeleteBucketOwnershipControlsInput) -> DeleteBucketOwnershipControlsOutput;
    bucket::get_bucket_cors(GetBucketCorsInput) -> GetBucketCorsOutput;
    bucket::put_bucket_cors(PutBucketCorsInput) -> PutBucketCorsOutput;
    bucket::delete_bucket_cors(DeleteBucketCorsInput) -> DeleteBucketCorsOutput;
    list::list_objects(ListObjectsInput) -> ListObjectsOutput;
    list::list_objects_v2(ListObjectsV2Input) -> ListObjectsV2Output;
    object::copy_object(CopyObjectInput) -> CopyObjectOutput;
    object::rename_object(RenameObjectInput) -> RenameObjectOutput;
    object::delete_object(DeleteObjectInput) -> DeleteObjectOutput;
    object::delete_objects(DeleteObjectsInput) -> DeleteObjectsOutput;
    object::get_object_attributes(GetObjectAttributesInput) -> GetObjectAttributesOutput;
    object::get_object_acl(GetObjectAclInput) -> GetObjectAclOutput;
    object::put_object_acl(PutObjectAclInput) -> PutObjectAclOutput;
    object::get_object_tagging(GetObjectTaggingInput) -> GetObjectTaggingOutput;
    object::put_object_tagging(PutObjectTaggingInput) -> PutObjectTaggingOutput;
    object::delete_object_tagging(DeleteObjectTaggingInput) -> DeleteObjectTaggingOutput;
    object::get_object_retention(GetObjectRetentionInput) -> GetObjectRetentionOutput;
    object::put_object_retention(PutObjectRetentionInput) -> PutObjectRetentionOutput;
    object::get_object_legal_hold(GetObjectLegalHoldInput) -> GetObjectLegalHoldOutput;
    object::put_object_legal_hold(PutObjectLegalHoldInput) -> PutObjectLegalHoldOutput;
    multipart::create_multipart_upload(CreateMultipartUploadInput) -> CreateMultipartUploadOutput;
    multipart::upload_part(UploadPartInput) -> UploadPartOutput;
    multipart::upload_part_copy(UploadPartCopyInput) -> UploadPartCopyOutput;
    multipart::complete_multipart_upload(CompleteMultipartUploadInput) -> CompleteMultipartUploadOutput;
    multipart::abort_multipart_upload(AbortMultipartUploadInput) -> AbortMultipartUploadOutput;
    multipart::list_parts(ListPartsInput) -> ListPartsOutput;
    multipart::list_multipart_uploads(ListMultipartUploadsInput) -> ListMultipartUploadsOutput;
}
