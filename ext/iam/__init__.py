"""The extension `iam`, which serves the IAM API of AWS on the S3 port (ADR 72)."""
