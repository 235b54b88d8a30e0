"""OpenTofu with Terraform's AWS provider."""

import shutil
from pathlib import Path

import pytest

from e2e.harness import Shell, provide

pytestmark = pytest.mark.slow

CONFIGURATION = """
provider "aws" {
  s3_use_path_style           = true
  skip_credentials_validation = true
  skip_requesting_account_id  = true
}

resource "aws_s3_bucket" "site" {
  bucket        = "site"
  force_destroy = true
  tags          = { team = "web" }
}

resource "aws_s3_bucket_ownership_controls" "site" {
  bucket = aws_s3_bucket.site.id
  rule { object_ownership = "BucketOwnerEnforced" }
}

resource "aws_s3_bucket_public_access_block" "site" {
  bucket            = aws_s3_bucket.site.id
  block_public_acls = true
}

resource "aws_s3_bucket_policy" "site" {
  bucket = aws_s3_bucket.site.id
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect = "Allow", Principal = "*", Action = "s3:GetObject", Resource = "${aws_s3_bucket.site.arn}/*"
    }]
  })
}

resource "aws_s3_bucket_cors_configuration" "site" {
  bucket = aws_s3_bucket.site.id
  cors_rule {
    allowed_methods = ["GET"]
    allowed_origins = ["https://example.com"]
  }
}

resource "aws_s3_bucket_lifecycle_configuration" "site" {
  bucket = aws_s3_bucket.site.id
  rule {
    id     = "tmp"
    status = "Enabled"
    filter { prefix = "tmp/" }
    expiration { days = 30 }
  }
}

resource "aws_s3_object" "index" {
  bucket       = aws_s3_bucket_ownership_controls.site.bucket
  key          = "index.html"
  content      = "hello"
  content_type = "text/html"
  tags         = { kind = "page" }
}

resource "aws_s3_bucket" "records" {
  bucket              = "records"
  object_lock_enabled = true
}

resource "aws_s3_bucket_versioning" "records" {
  bucket = aws_s3_bucket.records.id
  versioning_configuration { status = "Enabled" }
}

resource "aws_s3_bucket_object_lock_configuration" "records" {
  bucket = aws_s3_bucket_versioning.records.bucket
  rule {
    default_retention {
      mode = "GOVERNANCE"
      days = 1
    }
  }
}
"""


def test_opentofu_applies_plans_no_change_and_destroys(new_cluster, tmp_path):
    provide("need_conda", "opentofu=1.11.5", "terraform-provider-aws=6.46.0")
    [provider] = Path(shutil.which("tofu")).parents[1].glob("plugins/**/terraform-provider-aws_*")
    overrides = f'dev_overrides {{\n"hashicorp/aws" = "{provider.parent}"\n}}'
    (tmp_path / ".tofurc").write_text(f"provider_installation {{\n{overrides}\n}}\n")
    (tmp_path / "main.tf").write_text(CONFIGURATION)
    cluster = new_cluster(nodes=1)
    shell = Shell(cluster, tmp_path)

    shell("tofu", "apply", "-no-color", "-auto-approve")
    assert cluster.raw("GET", "/site/index.html", signed=False).body == b"hello"
    documents = ["policy", "public-access-block", "lifecycle", "cors", "tags", "ownership"]
    assert cluster.json("bucket", "get", "site")["documents"] == documents
    assert cluster.json("bucket", "get", "records")["retention_mode"] == "governance"
    # With a change, the exit status would be 2.
    shell("tofu", "plan", "-no-color", "-detailed-exitcode")
    cluster.s3().put_object(Bucket="site", Key="not/managed")
    shell("tofu", "destroy", "-no-color", "-auto-approve")
    assert cluster.s3().list_buckets()["Buckets"] == []
