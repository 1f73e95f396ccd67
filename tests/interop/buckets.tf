# Every resource of the AWS provider for a feature that this server has. The endpoint and the keys are in the environment.

terraform {
  required_providers {
    aws = { source = "registry.terraform.io/hashicorp/aws" }
  }
}

provider "aws" {
  region                      = "eu-central-1"
  s3_use_path_style           = true
  skip_credentials_validation = true
  skip_metadata_api_check     = true
  skip_requesting_account_id  = true
  default_tags {
    tags = { managed = "terraform" }
  }
}

variable "team" {
  type = string
}

resource "aws_s3_bucket" "site" {
  bucket        = "site"
  force_destroy = true
  tags          = { team = var.team }
}

resource "aws_s3_bucket_versioning" "site" {
  bucket = aws_s3_bucket.site.id
  versioning_configuration {
    status     = "Enabled"
    mfa_delete = "Disabled"
  }
}

resource "aws_s3_bucket_lifecycle_configuration" "site" {
  bucket = aws_s3_bucket_versioning.site.id
  rule {
    id     = "everything"
    status = "Enabled"
    filter {}
    abort_incomplete_multipart_upload {
      days_after_initiation = 7
    }
    expiration {
      expired_object_delete_marker = true
    }
    noncurrent_version_expiration {
      noncurrent_days           = 30
      newer_noncurrent_versions = 2
    }
  }
  rule {
    id     = "prefix"
    status = "Enabled"
    filter {
      prefix = "tmp/"
    }
    expiration {
      days = 3
    }
  }
  rule {
    id     = "empty-prefix"
    status = "Disabled"
    filter {
      prefix = ""
    }
    expiration {
      date = "2100-01-01T00:00:00Z"
    }
  }
  rule {
    id     = "no-filter"
    status = "Disabled"
    expiration {
      days = 400
    }
  }
  rule {
    id     = "tags"
    status = "Enabled"
    filter {
      and {
        tags = { kind = "log", team = var.team }
      }
    }
    expiration {
      days = 10
    }
  }
  rule {
    id     = "sizes"
    status = "Enabled"
    filter {
      and {
        prefix                   = "logs/"
        object_size_greater_than = 10
        object_size_less_than    = 1000
      }
    }
    expiration {
      days = 90
    }
  }
}

resource "aws_s3_bucket_server_side_encryption_configuration" "site" {
  bucket = aws_s3_bucket.site.id
  rule {
    bucket_key_enabled       = true
    blocked_encryption_types = ["SSE-C"]
    apply_server_side_encryption_by_default {
      sse_algorithm = "AES256"
    }
  }
}

resource "aws_s3_bucket_cors_configuration" "site" {
  bucket = aws_s3_bucket.site.id
  cors_rule {
    id              = "uploads"
    allowed_headers = ["*"]
    allowed_methods = ["PUT", "POST"]
    allowed_origins = ["https://example.org"]
    expose_headers  = ["ETag"]
    max_age_seconds = 3000
  }
}

resource "aws_s3_bucket_public_access_block" "site" {
  bucket = aws_s3_bucket.site.id
}

resource "aws_s3_bucket_policy" "site" {
  bucket = aws_s3_bucket_public_access_block.site.id
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect    = "Allow"
      Principal = "*"
      Action    = "s3:GetObject"
      Resource  = "${aws_s3_bucket.site.arn}/public/*"
    }]
  })
}

resource "aws_s3_bucket_ownership_controls" "site" {
  bucket = aws_s3_bucket.site.id
  rule {
    object_ownership = "BucketOwnerPreferred"
  }
}

resource "aws_s3_bucket_acl" "site" {
  bucket = aws_s3_bucket_ownership_controls.site.id
  acl    = "public-read"
}

resource "aws_s3_object" "page" {
  bucket             = aws_s3_bucket_server_side_encryption_configuration.site.id
  key                = "public/index.html"
  content            = "team ${var.team}"
  etag               = md5("team ${var.team}")
  content_type       = "text/html"
  cache_control      = "max-age=60"
  checksum_algorithm = "CRC64NVME"
  metadata           = { author = "ada" }
  tags               = { team = var.team }
}

resource "aws_s3_object_copy" "page" {
  bucket            = aws_s3_bucket.site.id
  key               = "copy.html"
  tagging_directive = "REPLACE"
  source            = "${aws_s3_object.page.bucket}/${aws_s3_object.page.key}"
}

resource "aws_s3_bucket" "vault" {
  bucket              = "vault"
  force_destroy       = true
  object_lock_enabled = true
}

resource "aws_s3_bucket_object_lock_configuration" "vault" {
  bucket = aws_s3_bucket.vault.id
  rule {
    default_retention {
      mode = "GOVERNANCE"
      days = 1
    }
  }
}

resource "aws_s3_bucket_server_side_encryption_configuration" "vault" {
  bucket = aws_s3_bucket.vault.id
  rule {
    apply_server_side_encryption_by_default {
      sse_algorithm     = "aws:kms"
      kms_master_key_id = "arn:aws:kms:eu-central-1:123456789012:alias/aws/s3"
    }
  }
}

resource "aws_s3_bucket_public_access_block" "vault" {
  bucket                  = aws_s3_bucket.vault.id
  block_public_acls       = true
  block_public_policy     = true
  ignore_public_acls      = true
  restrict_public_buckets = true
}

resource "aws_s3_object" "record" {
  bucket                        = aws_s3_bucket_object_lock_configuration.vault.id
  key                           = "record"
  content                       = "kept"
  force_destroy                 = true
  server_side_encryption        = "AES256"
  object_lock_legal_hold_status = "ON"
  object_lock_mode              = "GOVERNANCE"
  object_lock_retain_until_date = "2100-01-01T00:00:00Z"
}
