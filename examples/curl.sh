#!/bin/sh
# Writes, reads, lists and deletes an object with curl, which can sign S3 requests by itself.
#
#     sh examples/curl.sh
set -eu

# The keys are passed on standard input, because other users of the machine can see the arguments of a process.
s3() {
    curl --silent --show-error --fail --aws-sigv4 "aws:amz:$AWS_DEFAULT_REGION:s3" \
        --header "x-amz-content-sha256: UNSIGNED-PAYLOAD" --config - "$@" <<END
user = "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY"
END
}
bucket=$AWS_ENDPOINT_URL/example-curl

s3 --request PUT "$bucket"
s3 --request PUT --header "Content-Type: text/plain" --data-binary "Hello, world" "$bucket/greeting"
echo "the object: $(s3 "$bucket/greeting")"
echo "its last five bytes: $(s3 --range -5 "$bucket/greeting")"
echo "the listing: $(s3 "$bucket?list-type=2")"
s3 --request DELETE "$bucket/greeting"
s3 --request DELETE "$bucket"
