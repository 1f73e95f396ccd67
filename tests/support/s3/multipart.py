"""The steps of a multipart upload."""

import base64
import zlib

from s3.ops.complete_upload import MIN_PART_BYTES
from tests.support.s3.client import Answer, Client

BIG = bytes(MIN_PART_BYTES)


def crc32(body: bytes) -> str:
    return base64.b64encode(zlib.crc32(body).to_bytes(4, "big")).decode()


async def begin(client: Client, key: str = "k", **headers: str) -> str:
    sent = {name.replace("_", "-"): value for name, value in headers.items()}
    upload = (await client("POST", f"/bkt/{key}", "uploads", headers=sent)).text("UploadId")
    assert upload is not None
    return upload


async def part(client: Client, upload: str, number: int, body: bytes, key: str = "k") -> Answer:
    return await client(
        "PUT", f"/bkt/{key}", f"partNumber={number}&uploadId={upload}&x-id=UploadPart", body=body
    )


def listing(*parts: tuple[int, str], extra: str = "") -> bytes:
    rows = "".join(
        f"<Part><PartNumber>{number}</PartNumber><ETag>{tag}</ETag>{extra}</Part>" for number, tag in parts
    )  # fmt: skip
    return f"<CompleteMultipartUpload>{rows}</CompleteMultipartUpload>".encode()
