"""Objects have checksums of all algorithms that the SDKs know, and CRC64NVME if the client chooses none."""

import base64

import botocore.session
import pytest

from s3.errors import S3Error
from s3.ops import complete_upload
from s3.protocol.checksums import ALGORITHMS
from tests.support.s3.checksums import CHECK_VALUES, NINE, complete, upload_parts
from tests.support.s3.client import Client

ENABLED = {"x-amz-checksum-mode": "ENABLED"}


@pytest.fixture
async def client(monkeypatch) -> Client:
    monkeypatch.setattr(complete_upload, "MIN_PART_BYTES", 0)
    client = Client()
    await client("PUT", "/bkt")
    return client


def test_the_algorithms_are_those_of_the_sdks():
    model = botocore.session.get_session().get_service_model("s3")
    assert set(model.shape_for("ChecksumAlgorithm").enum) == set(ALGORITHMS) == set(CHECK_VALUES)


@pytest.mark.parametrize(("name", "value"), CHECK_VALUES.items())
async def test_a_checksum_is_verified_stored_and_combined(client, name, value):
    header = f"x-amz-checksum-{name.lower()}"
    assert (
        await client.refused("PUT", "/bkt/k", body=b"x", headers={header: value})
    ).code == "BadDigest"
    for sent in ({header: value}, {"x-amz-sdk-checksum-algorithm": name}):
        await client("PUT", "/bkt/k", body=NINE, headers=sent)
        assert (await client("HEAD", "/bkt/k", headers=ENABLED)).headers[header] == value
    copy = await client("PUT", "/bkt/copy", headers={"x-amz-copy-source": "bkt/k"})
    assert (copy.text(f"Checksum{name}"), copy.text("ChecksumType")) == (value, "FULL_OBJECT")
    for kind in ALGORITHMS[name].types:
        create = {"x-amz-checksum-algorithm": name, "x-amz-checksum-type": kind}
        upload, parts = await upload_parts(client, [NINE[:4], b"", NINE[4:]], create)
        hasher = ALGORITHMS[name].new()
        hasher.update(b"".join(base64.b64decode(part[f"Checksum{name}"]) for part in parts))
        expected = (
            value if kind == "FULL_OBJECT" else f"{base64.b64encode(hasher.digest()).decode()}-3"
        )
        assert (await complete(client, upload, parts)).text(f"Checksum{name}") == expected


async def test_a_checksum_must_be_of_the_named_algorithm(client):
    sent = {"x-amz-checksum-crc32": CHECK_VALUES["CRC32"], "x-amz-sdk-checksum-algorithm": "SHA1"}
    assert (await client.refused("PUT", "/bkt/k", body=NINE, headers=sent)).code == "BadDigest"


@pytest.mark.parametrize("each", [{}, {"x-amz-checksum-crc32": "AAAAAA=="}])
async def test_crc64_is_the_default(client, each):
    value = CHECK_VALUES["CRC64NVME"]
    assert (await client("PUT", "/bkt/source", body=NINE)).headers[
        "x-amz-checksum-crc64nvme"
    ] == value
    upload, parts = await upload_parts(client, [b""], each=each)
    source = {"x-amz-copy-source": "bkt/source"}
    copied = await client("PUT", "/bkt/k", f"partNumber=2&uploadId={upload}", headers=source)
    parts.append({"PartNumber": 2, "ETag": copied.text("ETag"), "ChecksumCRC64NVME": value})
    with pytest.raises(S3Error) as refusal:
        await complete(client, upload, parts, {"x-amz-checksum-crc64nvme": "AAAAAAAAAAA="})
    assert refusal.value.code == "BadDigest"
    await complete(client, upload, parts, {"x-amz-checksum-crc64nvme": value})
    reported = (await client("HEAD", "/bkt/k", headers=ENABLED)).headers
    assert (reported["x-amz-checksum-crc64nvme"], reported["x-amz-checksum-type"]) == (
        value,
        "FULL_OBJECT",
    )
