"""The CORS rules of a bucket."""

from e2e.harness import CORS_ORIGIN, S3_DOMAIN, error_of

PAGE = "https://a.pages.test"
RULES = [
    {
        "ID": "pages",
        "AllowedOrigins": ["https://*.pages.test"],
        "AllowedMethods": ["GET", "PUT"],
        "AllowedHeaders": ["x-amz-*"],
        "ExposeHeaders": ["ETag"],
        "MaxAgeSeconds": 60,
    },
    {"AllowedOrigins": ["*"], "AllowedMethods": ["HEAD"]},
]


def granted(response):
    prefix = "access-control-"
    assert "origin" in response.headers["vary"]
    return {name.removeprefix(prefix): it for name, it in response.headers.items() if name.startswith(prefix)}


def test_the_rules_of_a_bucket_replace_the_setting_on_every_node(cluster, s3, bucket):
    def ask(origin, method="PUT", names="x-amz-date", target=f"/{bucket}/k?uploads", **headers):
        headers |= {"access-control-request-method": method, "access-control-request-headers": names}
        return cluster.raw("OPTIONS", target, headers=headers | {"origin": origin}, node=1, signed=False)

    assert (ask(PAGE).status, ask(CORS_ORIGIN).status) == (403, 200)
    s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": RULES})
    assert cluster.s3(2).get_bucket_cors(Bucket=bucket)["CORSRules"] == RULES
    assert granted(ask(PAGE)) == {
        "allow-origin": PAGE,
        "allow-credentials": "true",
        "allow-methods": "PUT",
        "allow-headers": "x-amz-date",
        "expose-headers": "ETag",
        "max-age": "60",
    }
    assert granted(ask(PAGE, "HEAD", None)) == {"allow-origin": "*", "allow-methods": "HEAD"}
    assert ask(PAGE, target="/k", host=f"{bucket}.{S3_DOMAIN}").status == 200
    for response in [
        ask(CORS_ORIGIN),
        ask(PAGE, "DELETE"),
        ask(PAGE, names="range"),
        ask(PAGE, target="/none"),
    ]:
        assert (response.error, granted(response)) == ((403, "AccessForbidden"), {})

    for target, signed, status in [
        ("", True, 200),
        ("/k", True, 404),
        ("", False, 403),
        ("?acl&acl", True, 400),
    ]:
        response = cluster.raw("GET", f"/{bucket}{target}", headers={"origin": PAGE}, signed=signed)
        assert (response.status, granted(response)["allow-origin"]) == (status, PAGE)
    assert granted(cluster.raw("GET", f"/{bucket}")) == {}

    s3.delete_bucket_cors(Bucket=bucket)
    assert (ask(PAGE).status, ask(CORS_ORIGIN).status) == (403, 200)


def test_bad_rules_and_those_of_another_user_are_not_stored(cluster, s3, bucket):
    def put(inside="", outside="", **options):
        rule = f"<AllowedOrigin>*</AllowedOrigin><AllowedMethod>GET</AllowedMethod>{inside}"
        xml = f"<CORSConfiguration><CORSRule>{rule}</CORSRule>{outside}</CORSConfiguration>"
        return cluster.raw("PUT", f"/{bucket}?cors", xml.encode(), **options).error

    assert put("<AllowedMethod>PATCH</AllowedMethod>") == (400, "InvalidRequest")
    assert put("<Other>1</Other>") == put(outside="<Other>1</Other>") == (400, "MalformedXML")
    assert put("<AllowedOrigin>*<![CDATA[.test]]></AllowedOrigin>")[0] == 501
    assert put(headers={"x-amz-checksum-crc32": "AAAAAA=="}) == (400, "BadDigest")
    cluster.dfs("chmod", "777", f"/s3/{bucket}")
    assert put(key=cluster.key(user="cors-ben")) == (403, "AccessDenied")
    assert error_of(s3.get_bucket_cors, Bucket=bucket) == (404, "NoSuchCORSConfiguration")
