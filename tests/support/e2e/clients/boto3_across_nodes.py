"""Reads and lists each object through nodes other than the one that it was written to.

The clients use boto3's default retries. Arguments: ACCESS SECRET PREFIX ENDPOINT...
"""

import sys
from concurrent.futures import ThreadPoolExecutor

import boto3
import botocore.exceptions

ROUNDS = 6
access, secret, prefix, *endpoints = sys.argv[1:]
nodes = [
    boto3.client(
        "s3", endpoint_url=endpoint, aws_access_key_id=access, aws_secret_access_key=secret,
        region_name="us-east-1",
    )
    for endpoint in endpoints
]  # fmt: skip
BUCKET = "by-boto3"


def list_keys(node):
    page = node.list_objects_v2(Bucket=BUCKET, Prefix=prefix)
    return {entry["Key"] for entry in page.get("Contents", ())}


def create(node, number):
    """Returns whether this node's client won the race to create the object."""
    try:
        node.put_object(Bucket=BUCKET, Key=f"{prefix}/{number}/raced", Body=b"x", IfNoneMatch="*")
    except botocore.exceptions.ClientError as error:
        if error.response["Error"]["Code"] != "PreconditionFailed":
            raise
        return False
    return True


if BUCKET not in {bucket["Name"] for bucket in nodes[0].list_buckets()["Buckets"]}:
    nodes[0].create_bucket(Bucket=BUCKET)
with ThreadPoolExecutor(len(nodes)) as pool:
    for number in range(ROUNDS):
        writer, *others = nodes[number % len(nodes) :] + nodes[: number % len(nodes)]
        key, body = f"{prefix}/{number}/key", str(number).encode() * (10 ** (number % 6))
        writer.put_object(Bucket=BUCKET, Key=key, Body=body)
        for node in others:
            assert node.get_object(Bucket=BUCKET, Key=key)["Body"].read() == body, key
            assert key in list_keys(node), key
        # A retry of a request whose answer was lost finds its own object there, so none may seem to have won.
        assert sum(pool.map(create, nodes, [number] * len(nodes))) <= 1
        others[0].delete_object(Bucket=BUCKET, Key=key)
        for node in nodes:
            assert key not in list_keys(node), key
            assert f"{prefix}/{number}/raced" in list_keys(node)
