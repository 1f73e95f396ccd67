"""Updates an object safely with boto3, reads its earlier version, and shares it by a URL.

Usage: python examples/objects.py
"""

import boto3
from botocore.exceptions import ClientError

BUCKET, KEY = "example-objects", "notes.txt"

s3 = boto3.client("s3")  # the endpoint and the keys come from the environment
s3.create_bucket(Bucket=BUCKET)
s3.put_bucket_versioning(Bucket=BUCKET, VersioningConfiguration={"Status": "Enabled"})
first = s3.put_object(Bucket=BUCKET, Key=KEY, Body=b"first draft")

# Two writers have read the first draft. If-Match lets only one of them replace it, on whichever nodes they write.
for writer in "Ann", "Bob":
    try:
        s3.put_object(Bucket=BUCKET, Key=KEY, Body=f"{writer}'s draft", IfMatch=first["ETag"])
    except ClientError as error:
        if error.response["Error"]["Code"] != "PreconditionFailed":
            raise
        print(f"{writer} must read the object again")

earlier = s3.get_object(Bucket=BUCKET, Key=KEY, VersionId=first["VersionId"])
print("the earlier version:", earlier["Body"].read().decode())

url = s3.generate_presigned_url("get_object", {"Bucket": BUCKET, "Key": KEY}, ExpiresIn=3600)
print("for one hour, anyone can read the current version at", url)
