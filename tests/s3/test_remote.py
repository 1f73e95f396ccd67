"""The client of other servers sends only the intended request, and gives up in time."""

from functools import partial

import pytest
import trio

from s3.remote import RemoteError, RemoteRequest, RemoteS3, with_retries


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


@pytest.mark.parametrize(
    ("status", "retries", "seconds"), [(0, None, 60.75), (503, 3, 1.75), (403, None, 0)]
)
async def test_nested_retries_wait_only_once(autojump_clock, status, retries, seconds):
    async def ask():
        raise RemoteError("http://server", status, "Code", "")

    began = trio.current_time()
    with pytest.raises(RemoteError):
        await with_retries(partial(with_retries, ask, retries))
    assert trio.current_time() - began == pytest.approx(seconds)
