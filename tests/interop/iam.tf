# Every resource of the AWS provider for the part of IAM that this server has. The endpoint and the keys are in the environment.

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

locals {
  is_blue = var.team == "blue"
  tags    = { team = var.team, (var.team) = "" }
}

data "aws_caller_identity" "current" {}

data "aws_iam_policy" "readonly" {
  name = "readonly"
}

resource "aws_s3_bucket" "reports" {
  bucket        = "reports"
  force_destroy = true
}

data "aws_iam_policy_document" "write" {
  statement {
    actions   = ["s3:PutObject"]
    resources = ["${aws_s3_bucket.reports.arn}/${var.team}/*"]
  }
}

resource "aws_iam_policy" "write" {
  name        = "write"
  path        = "/teams/"
  description = "Writes reports & <more>"
  policy      = data.aws_iam_policy_document.write.json
  tags        = local.tags
}

resource "aws_iam_user" "ann" {
  name          = "ann"
  path          = "/${var.team}/"
  force_destroy = true
  tags          = local.tags
}

resource "aws_iam_user" "bob" {
  name = "bob"
}

resource "aws_iam_user_login_profile" "ann" {
  user = aws_iam_user.ann.name
}

resource "aws_iam_access_key" "ann" {
  user = aws_iam_user.ann.name
}

resource "aws_iam_access_key" "bob" {
  user   = aws_iam_user.bob.name
  status = local.is_blue ? "Active" : "Inactive"
}

resource "aws_iam_user_policy_attachment" "ann" {
  user       = aws_iam_user.ann.name
  policy_arn = aws_iam_policy.write.arn
}

resource "aws_iam_user_policy" "ann" {
  name = "assume"
  user = aws_iam_user.ann.name
  policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Sid = var.team, Effect = "Allow", Action = "sts:AssumeRole", Resource = aws_iam_role.auditor.arn }]
  })
}

resource "aws_iam_group" "staff" {
  name = "staff"
  path = "/${var.team}/"
}

resource "aws_iam_group" "guests" {
  name = "guests"
}

resource "aws_iam_user_group_membership" "ann" {
  user   = aws_iam_user.ann.name
  groups = [aws_iam_group.staff.name]
}

resource "aws_iam_group_membership" "guests" {
  name  = "guests"
  group = aws_iam_group.guests.name
  users = [local.is_blue ? aws_iam_user.ann.name : aws_iam_user.bob.name]
}

resource "aws_iam_group_policy" "staff" {
  name   = "own"
  group  = aws_iam_group.staff.name
  policy = data.aws_iam_policy_document.write.json
}

resource "aws_iam_group_policy_attachment" "staff" {
  group      = aws_iam_group.staff.name
  policy_arn = aws_iam_policy.write.arn
}

resource "aws_iam_role" "auditor" {
  name                 = "auditor"
  path                 = "/audit/"
  description          = "Reads the reports of ${var.team}"
  max_session_duration = local.is_blue ? 3600 : 7200
  tags                 = local.tags
  assume_role_policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect    = "Allow"
      Action    = "sts:AssumeRole"
      Principal = { AWS = ["arn:aws:iam::${data.aws_caller_identity.current.account_id}:root", aws_iam_user.bob.arn] }
      Condition = { StringEquals = { "sts:ExternalId" = var.team } }
    }]
  })
}

resource "aws_iam_role_policy_attachment" "auditor" {
  role       = aws_iam_role.auditor.name
  policy_arn = data.aws_iam_policy.readonly.arn
}

resource "aws_s3_bucket_policy" "reports" {
  bucket = aws_s3_bucket.reports.id
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect    = "Allow"
      Action    = "s3:ListBucket"
      Resource  = aws_s3_bucket.reports.arn
      Principal = { AWS = aws_iam_role.auditor.arn }
    }]
  })
}

resource "aws_iam_openid_connect_provider" "ci" {
  url            = "https://ci.invalid/jobs"
  client_id_list = concat(["storectl"], local.is_blue ? ["blue"] : [])
  tags           = local.tags
}

data "aws_iam_policy_document" "ci" {
  statement {
    actions = ["sts:AssumeRoleWithWebIdentity"]
    principals {
      type        = "Federated"
      identifiers = [aws_iam_openid_connect_provider.ci.arn]
    }
    condition {
      test     = "StringLike"
      variable = "ci.invalid/jobs:sub"
      values   = ["repo:${var.team}/*"]
    }
  }
}

resource "aws_iam_role" "ci" {
  name_prefix           = "ci-"
  assume_role_policy    = data.aws_iam_policy_document.ci.json
  force_detach_policies = true
}

resource "aws_iam_role_policy" "ci" {
  role   = aws_iam_role.ci.id
  policy = data.aws_iam_policy_document.write.json
}

resource "aws_iam_role_policies_exclusive" "ci" {
  role_name    = aws_iam_role.ci.name
  policy_names = [aws_iam_role_policy.ci.name]
}

resource "aws_iam_policy_attachment" "uploads" {
  name       = "uploads"
  policy_arn = "arn:aws:iam::aws:policy/writeonly"
  users      = [aws_iam_user.bob.name]
  roles      = [aws_iam_role.ci.name]
}

output "ann" {
  sensitive = true
  value     = [aws_iam_access_key.ann.id, aws_iam_access_key.ann.secret, aws_iam_role.auditor.arn]
}
