#!/bin/sh
# Uploads the directory of the examples with the AWS CLI, and compares one file with its copy in the store.
#
#     sh examples/aws_cli.sh
#
# The AWS CLI finds the store by AWS_ENDPOINT_URL. Versions before 2.13 and 1.29 need the option --endpoint-url.
set -eu

aws s3 mb s3://example-cli
aws s3 sync "$(dirname "$0")" s3://example-cli/examples/
aws s3 cp s3://example-cli/examples/aws_cli.sh - | cmp - "$0"
echo "the copy is identical"
