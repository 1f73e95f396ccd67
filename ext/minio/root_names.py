"""MinIO's variables for the root key pair, for the modules that are loaded before the S3 port opens."""

ROOT_NAMES = ("MINIO_ROOT_USER", "MINIO_ROOT_PASSWORD")
