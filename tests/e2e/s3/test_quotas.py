"""The quota of a bucket."""

from e2e.harness import MIB, error_of, keys_of, random_bytes

EXCEEDED = (403, "QuotaExceeded")


def test_a_full_bucket_rejects_growth_until_an_object_is_deleted(cluster, s3, bucket):
    cluster.dfs("quota", "set", f"/s3/{bucket}", "--bytes", "10")
    s3.put_object(Bucket=bucket, Key="a", Body=b"0123456789")
    s3.put_object(Bucket=bucket, Key="a", Body=b"9876543210")
    assert error_of(s3.put_object, Bucket=bucket, Key="d/b", Body=b"x") == EXCEEDED
    assert error_of(s3.copy_object, Bucket=bucket, Key="b", CopySource=f"{bucket}/a") == EXCEEDED
    assert keys_of(s3, bucket) == ["a"]
    s3.delete_object(Bucket=bucket, Key="a")
    s3.put_object(Bucket=bucket, Key="d/b", Body=b"x")


def test_a_multipart_upload_fails_at_the_part_that_crosses_the_limit(cluster, s3, bucket):
    cluster.dfs("quota", "set", f"/s3/{bucket}", "--bytes", "12MiB")
    names = {"Bucket": bucket, "Key": "k"}
    names["UploadId"] = s3.create_multipart_upload(**names)["UploadId"]
    body = random_bytes(5 * MIB)
    # A part that is sent again counts once.
    for _ in range(2):
        etag = s3.upload_part(**names, PartNumber=1, Body=body)["ETag"]
    s3.put_object(Bucket=bucket, Key="other", Body=body)
    assert error_of(s3.upload_part, **names, PartNumber=2, Body=body) == EXCEEDED
    assert error_of(s3.put_object, Bucket=bucket, Key="third", Body=body) == EXCEEDED

    names["MultipartUpload"] = {"Parts": [{"PartNumber": 1, "ETag": etag}]}
    s3.complete_multipart_upload(**names)


def test_the_directories_of_deleted_keys_do_not_count(cluster, s3, bucket):
    cluster.dfs("quota", "set", f"/s3/{bucket}", "--entries", "1")
    for job in range(3):
        s3.put_object(Bucket=bucket, Key=f"job{job}/out", Body=b"x")
        s3.delete_object(Bucket=bucket, Key=f"job{job}/out")
