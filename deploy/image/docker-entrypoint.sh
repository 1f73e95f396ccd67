#!/bin/sh
# For compose files and charts that name the entry point of MinIO's image, with or without the word `minio` after it.
[ "$1" = minio ] && shift
exec storectl minio "$@"
