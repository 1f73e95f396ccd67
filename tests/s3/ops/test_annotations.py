"""No object has annotations. boto3 asks for their list after it has copied an object in parts."""

import pytest

from s3.errors import S3Error
from tests.support.s3.client import Client
from tests.support.s3.fake_objects import FakeObjects


async def test_the_list_is_empty_and_nothing_else_is_supported():
    client = Client(FakeObjects())
    await client("PUT", "/bucket")
    await client.put("/bucket/key", b"data")
    listed = await client("GET", "/bucket/key", "annotation")
    assert (listed.status, listed.texts("AnnotationCount")) == (200, ["0"])
    assert listed.texts("Key") == ["key"]
    with pytest.raises(S3Error, match="NoSuchKey"):
        await client("GET", "/bucket/missing", "annotation")
    for method in "GET", "PUT", "DELETE":
        with pytest.raises(S3Error, match="NotImplemented"):
            await client(method, "/bucket/key", "annotation&annotationName=a")
