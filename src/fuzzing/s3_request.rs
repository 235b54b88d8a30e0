//! The fuzz target for the S3 gateway's guard, with forms and CORS rules.

use dfs_gateway_s3::fuzz_request;

const POLICY: &str = concat!(
    r#"{"expiration":"2030-01-01T00:00:00Z","conditions":[{"bucket":"photos"},"#,
    r#"["starts-with","$key","in/"],["eq","$acl","private"],["content-length-range",1,9]]}"#
);
const CORS: &str = concat!(
    r#"{"CORSRules":[{"AllowedOrigins":["https://*.test"],"AllowedMethods":["GET"],"#,
    r#""AllowedHeaders":["x-*"],"ExposeHeaders":["ETag"],"MaxAgeSeconds":5}]}"#
);
const TAG: &str = "<Tag><Key>a</Key><Value>1</Value></Tag>";

pub(crate) fn s3_request(bytes: &[u8]) {
    fuzz_request(bytes);
}

pub(crate) fn s3_requests() -> Vec<Vec<u8>> {
    let tagging = format!("<Tagging><TagSet>{TAG}</TagSet></Tagging>");
    let requests = [
        form(&format!("policy: {POLICY}"), &[("acl", "private")]),
        form(
            "host: s3.test",
            &[
                ("tagging", &tagging),
                ("success_action_status", "201"),
                ("AWSAccessKeyId", "KEY"),
                ("policy", "e30="),
                ("signature", "AAAA"),
            ],
        ),
        form(
            "transfer-encoding: chunked",
            &[
                ("success_action_redirect", "https://a.test/?a#b"),
                ("x-amz-meta-name", "${filename}"),
                ("x-amz-algorithm", "AWS4-HMAC-SHA256"),
                ("x-amz-credential", "KEY/19700101/r/s3/aws4_request"),
                ("x-amz-date", "19700101T000000Z"),
                ("policy", "e30="),
                ("x-amz-signature", "00"),
            ],
        ),
        format!(
            "GET /k?v=1&response-expires=0 GetObject\nhost: photos.s3.test\ncors: {CORS}\n\
             origin: https://a.test\naccess-control-request-headers: x-a, x-b\n\n"
        ),
        format!(
            "PUT /photos/k?tagging PutObjectTagging\nauthorization: AWS KEY:AAAA\n\
             date: Thu, 01 Jan 1970 00:00:00 GMT\n\n{tagging}"
        ),
        format!(
            "PUT /photos?X-Amz-Signature=0&X-Amz-SignedHeaders=host&X-Amz-Expires=9&\
             X-Amz-Acl=private CreateBucket\n\n\
             <CreateBucketConfiguration><Tags>{TAG}</Tags></CreateBucketConfiguration>"
        ),
        "PUT /photos/k PutObject\nx-amz-content-sha256: STREAMING-UNSIGNED-PAYLOAD-TRAILER\n\
         authorization: AWS4-HMAC-SHA256 Credential=KEY/1, SignedHeaders=host, Signature=0\n\n\
         3\r\nabc\r\n0\r\nx-amz-checksum-crc32:NSRBwg==\r\n\r\n"
            .to_owned(),
        "POST /?RoleArn=a AssumeRole\n\nDurationSeconds=900&Policy=%7B%22Statement%22:\
         {\"Effect\":\"Allow\",\"Action\":\"s3:*\",\"Resource\":\"*\"}}"
            .to_owned(),
    ];
    for request in &requests {
        assert!(fuzz_request(request.as_bytes()), "{request}");
    }
    requests.map(String::into_bytes).into()
}

fn form(header: &str, fields: &[(&str, &str)]) -> String {
    let start = "--b\r\nContent-Disposition: form-data; name=";
    let mut text = format!(
        "POST /photos PutObject\ncontent-type: multipart/form-data; boundary=b\n{header}\n\n"
    );
    for (name, value) in [("key", "in/${filename}")].iter().chain(fields) {
        text += &format!("{start}\"{name}\"\r\n\r\n{value}\r\n");
    }
    format!("{text}{start}file; filename=\"a.txt\"\r\n\r\nabc\r\n{start}submit\r\n\r\n\r\n--b--")
}
