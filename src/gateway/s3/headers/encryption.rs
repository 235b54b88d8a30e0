//! Server-side encryption. dfs encrypts nothing itself: `AES256` stands for the operator's
//! declaration that all disks are encrypted. That covers every object, so none stores a mark.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use dfs_client::Setting;
use dfs_gateway_server::Gateway;
use http::{HeaderMap, HeaderValue, StatusCode};
use s3s::{HttpResponse, S3Result, s3_error};

use crate::error::not_implemented;

/// Names the algorithm. The names of the other headers start with it.
pub(crate) const HEADER: &str = "x-amz-server-side-encryption";
/// Starts the headers with the customer's key for the source of a copy.
const SOURCE_HEADER: &str = "x-amz-copy-source-server-side-encryption";
/// The only algorithm.
pub(crate) const AES256: &str = "AES256";

/// Returns whether the operator has declared the disks encrypted.
pub(crate) fn is_declared(gateway: &Gateway) -> bool {
    gateway.node().is_enabled(Setting::EncryptedDisks)
}

/// Fails with 501 unless the operator has declared the disks encrypted.
pub(crate) fn require_declared(subject: &str, is_declared: bool) -> S3Result<()> {
    if is_declared {
        return Ok(());
    }
    Err(s3_error!(
        NotImplemented,
        "{subject} asks for server-side encryption, which needs encrypted disks; once all nodes \
         have them, an administrator runs `dfs config set encrypted_disks yes`"
    ))
}

/// Fails unless the cluster has the encryption that a request or its bucket asks for, if any.
pub(crate) fn check(
    operation: &str,
    headers: &HeaderMap,
    is_bucket_default: bool,
    is_declared: bool,
) -> S3Result<()> {
    if asks_for_aes256(operation, headers)? {
        require_declared("this request", is_declared)?;
    } else if is_bucket_default && is_upload(operation) {
        require_declared("the bucket's configuration", is_declared)?;
    }
    Ok(())
}

/// Says in the response to a successful read or write that the object is encrypted, if it is.
pub(crate) fn report(gateway: &Gateway, operation: &str, response: &mut HttpResponse) {
    // A form upload may end in a redirect.
    let is_done = response.status().is_success() || response.status() == StatusCode::SEE_OTHER;
    let is_read = matches!(operation, "GetObject" | "HeadObject");
    if is_done && (is_read || is_upload(operation)) && is_declared(gateway) {
        response
            .headers_mut()
            .insert(HEADER, HeaderValue::from_static(AES256));
    }
}

/// Returns whether an operation stores the content of an object, or a part of it.
fn is_upload(operation: &str) -> bool {
    matches!(
        operation,
        "PutObject"
            | "PostObject"
            | "CopyObject"
            | "CreateMultipartUpload"
            | "UploadPart"
            | "UploadPartCopy"
            | "CompleteMultipartUpload"
    )
}

/// Fails with 501 for KMS, and with 400 for anything else but `AES256` alone.
pub(crate) fn require_aes256(algorithm: &str, has_kms_key: bool) -> S3Result<()> {
    match algorithm {
        "aws:kms" | "aws:kms:dsse" => Err(not_implemented("encryption with KMS (use AES256)")),
        _ if has_kms_key => Err(s3_error!(
            InvalidArgument,
            "a KMS key or context needs the algorithm aws:kms; send only AES256"
        )),
        AES256 => Ok(()),
        _ => Err(s3_error!(
            InvalidArgument,
            "unknown algorithm of server-side encryption; use AES256"
        )),
    }
}

/// Fails with 400 for headers that S3 rejects too, and with 501 for KMS and customers' keys.
fn asks_for_aes256(operation: &str, headers: &HeaderMap) -> S3Result<bool> {
    const CUSTOMER_KEYS: &str =
        "encryption with a customer's key (use AES256, or encrypt in the client)";
    let mut has_algorithm = false;
    let mut has_kms_key = false;
    let mut customer_headers = 0;
    for name in headers.keys().map(|name| name.as_str()) {
        match name.strip_prefix(HEADER) {
            Some("") => has_algorithm = true,
            Some("-aws-kms-key-id" | "-context") => has_kms_key = true,
            Some("-customer-algorithm" | "-customer-key" | "-customer-key-md5") => {
                customer_headers += 1
            }
            // It only saves calls to KMS.
            Some("-bucket-key-enabled") => {}
            Some(_) => return Err(not_implemented(format_args!("the header {name}"))),
            None if name.starts_with(SOURCE_HEADER) => return Err(not_implemented(CUSTOMER_KEYS)),
            None => {}
        }
    }
    let why = match (has_algorithm || has_kms_key, customer_headers) {
        (false, 0) => return Ok(false),
        (false, 3) if is_customer_key_intact(headers) => {
            return Err(not_implemented(CUSTOMER_KEYS));
        }
        (false, _) => "a customer's key needs its algorithm, the key and its correct MD5",
        (true, 0) if !is_upload(operation) => "only an upload names an encryption; leave it out",
        (true, 0) if headers.get_all(HEADER).iter().count() == 1 => {
            let algorithm = headers[HEADER].to_str().unwrap_or_default();
            return require_aes256(algorithm, has_kms_key).map(|()| true);
        }
        (true, 0) => "name exactly one algorithm",
        (true, _) => "a customer's key excludes any other encryption; send only one",
    };
    Err(s3_error!(InvalidArgument, "{HEADER}: {why}"))
}

fn is_customer_key_intact(headers: &HeaderMap) -> bool {
    let decoded = |name| {
        BASE64
            .decode(headers.get(format!("{HEADER}-customer-{name}"))?)
            .ok()
    };
    let sent = decoded("key").zip(decoded("key-md5"));
    sent.is_some_and(|(key, md5)| md5 == md5_many::md5(&key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aes256_needs_the_declaration() {
        let plain = HeaderMap::new();
        let mut asking = HeaderMap::new();
        asking.insert(HEADER, HeaderValue::from_static(AES256));
        for is_declared in [false, true] {
            assert_eq!(
                check("PutObject", &asking, false, is_declared).is_ok(),
                is_declared
            );
            assert_eq!(
                check("PutObject", &plain, true, is_declared).is_ok(),
                is_declared
            );
            assert!(check("GetObject", &plain, true, is_declared).is_ok());
        }
    }
}
