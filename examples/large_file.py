"""Uploads a file in parallel parts with boto3, downloads it again, and compares the two.

Usage: python examples/large_file.py FILE
"""

import filecmp
import sys
import tempfile
from pathlib import Path

import boto3
from boto3.s3.transfer import TransferConfig

BUCKET = "example-large"
PART_BYTES = 16 * 2**20  # boto3 takes larger parts if the file would have more than 10,000

path = Path(sys.argv[1])
transfer = TransferConfig(multipart_threshold=PART_BYTES, multipart_chunksize=PART_BYTES)
s3 = boto3.client("s3")
s3.create_bucket(Bucket=BUCKET)

# The parts of an upload whose client has died take space until the upload is aborted.
rule = {"Status": "Enabled", "Filter": {}}
rule["AbortIncompleteMultipartUpload"] = {"DaysAfterInitiation": 1}
s3.put_bucket_lifecycle_configuration(Bucket=BUCKET, LifecycleConfiguration={"Rules": [rule]})

# The store verifies the checksum of each part, and the object becomes visible only when it is complete.
s3.upload_file(path, BUCKET, path.name, {"ChecksumAlgorithm": "SHA256"}, Config=transfer)
head = s3.head_object(Bucket=BUCKET, Key=path.name, PartNumber=1)
print("parts:", head.get("PartsCount", 1))

with tempfile.TemporaryDirectory() as directory:
    copy = Path(directory, "copy")
    s3.download_file(BUCKET, path.name, copy, Config=transfer)
    if not filecmp.cmp(path, copy, shallow=False):
        sys.exit("the copy differs")
print("the copy is identical")
