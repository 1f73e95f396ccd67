"""The writes with which a migration imports objects."""

import pytest

TIME, ETAG = "x-amz-storectl-last-modified", "x-amz-storectl-etag"
THEN = {TIME: "2015-03-04T05:06:07.890Z"}


async def open_upload(client, headers):
    """Returns the query and the body that complete an upload of one part."""
    created = await client("POST", "/bkt/k", "uploads", headers=headers)
    query = f"uploadId={created.text('UploadId')}"
    part = await client("PUT", "/bkt/k", f"partNumber=1&{query}", body=b"data")
    listed = f"<Part><PartNumber>1</PartNumber><ETag>{part.headers['etag']}</ETag></Part>"
    return query, f"<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>".encode()


async def put(client, headers):
    await client("PUT", "/bkt/k", body=b"data", headers=headers)


async def upload(client, headers):
    query, body = await open_upload(client, headers)
    await client("POST", "/bkt/k", query, body=body)


WRITES = pytest.mark.parametrize("write", [put, upload])


async def set_default_retention(client):
    default = (
        "<Rule><DefaultRetention><Mode>COMPLIANCE</Mode><Days>9</Days></DefaultRetention></Rule>"
    )
    body = f"<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>{default}</ObjectLockConfiguration>"
    await client("PUT", "/bkt", "object-lock", body=body.encode())
