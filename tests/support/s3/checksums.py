"""Uploads with checksums, and the check values of the algorithms."""

import base64
import hashlib

from s3.protocol.checksums import ALGORITHMS
from s3.protocol.xml import element
from tests.support.s3.client import Answer

NINE = b"123456789"
# The check values of the CRC catalogue, and those that the reference implementation of xxHash computes.
CHECK_VALUES = {
    name: base64.b64encode(bytes.fromhex(value)).decode()
    for name, value in {
        "CRC32": "cbf43926",
        "CRC32C": "e3069283",
        "CRC64NVME": "ae8b14860a799888",
        "XXHASH64": "8cb841db40e6ae83",
        "XXHASH3": "72dcb18b67a17dff",
        "XXHASH128": "33119477ede5dcd5e9716427681d5860",
        **{
            name: hashlib.new(name, NINE).hexdigest()
            for name in ("MD5", "SHA1", "SHA256", "SHA512")
        },
    }.items()
}


async def upload_parts(client, bodies, create=None, each=None) -> tuple[str, list[dict[str, str]]]:
    """Uploads parts of /bkt/k. Returns the id of the upload, and the elements that list each part."""
    upload = (await client("POST", "/bkt/k", "uploads", headers=create)).text("UploadId")
    parts = []
    for number, body in enumerate(bodies, 1):
        query = f"partNumber={number}&uploadId={upload}"
        reported = (await client("PUT", "/bkt/k", query, body=body, headers=each)).headers
        sums = {f"Checksum{n}": reported.get(f"x-amz-checksum-{n.lower()}") for n in ALGORITHMS}
        parts.append({"PartNumber": number, "ETag": reported["etag"], **sums})
    return upload, parts


async def complete(client, upload, parts, headers=None) -> Answer:
    rows = "".join(
        f"<Part>{''.join(element(*pair) for pair in part.items())}</Part>" for part in parts
    )
    body = f"<CompleteMultipartUpload>{rows}</CompleteMultipartUpload>".encode()
    return await client("POST", "/bkt/k", f"uploadId={upload}", body=body, headers=headers)
