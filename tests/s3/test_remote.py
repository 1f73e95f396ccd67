"""The name of a bucket or a key never turns a request to another server into something else."""

import pytest

from s3.remote import RemoteError, RemoteRequest, RemoteS3


@pytest.mark.parametrize(
    ("bucket", "key"),
    [
        ("minio", "admin/v3/update-group-members"),
        ("minio", "kms/v1/key/create"),
        ("minio", "health/live"),
        ("minio/admin/v3/update-group-members", ""),
        ("photos/../minio", "admin/v3/update-group-members"),
        ("photos?policy", ""),
        ("%6dinio", "admin/v3/update-group-members"),
        ("..", "photos"),
        ("-", "live"),
        ("", "photos"),
    ],
)
async def test_a_path_that_is_not_that_of_the_object_is_never_sent(bucket, key):
    server = RemoteS3("http://127.0.0.1:1", "key", "secret", now=float)
    with pytest.raises(RemoteError) as raised:
        await server.call(RemoteRequest("PUT", bucket, key, body=b"{}"))
    assert (raised.value.code, raised.value.is_transient) == ("UnsafePath", False)
