"""Volumes that a real MinIO has written (see sample_store.py), and the means to migrate and compare them."""

import hashlib
import json
import os
import tarfile
from pathlib import Path
from types import SimpleNamespace

import xxhash

from tests.support.migrate.stores import snapshot

SAMPLES = Path(__file__).parent / "samples"
ROOT_USER = "minioadmin"
_CHECKSUMS = (
    "ChecksumCRC32",
    "ChecksumCRC32C",
    "ChecksumSHA1",
    "ChecksumSHA256",
    "ChecksumCRC64NVME",
)


def unpack_sample(name, directory):
    """Unpacks "single", "erasure" or "gaps", and returns its drives."""
    with tarfile.open(SAMPLES / f"{name}.tar.xz") as archive:
        archive.extraction_filter = lambda member, _: member
        archive.extractall(directory)
    return drives_in(directory)


def drives_in(directory):
    return sorted(Path(directory).glob("data*"), key=lambda path: (len(path.name), path))


def as_source(drives, root_user=ROOT_USER):
    """Returns what `migration` and `migrate` take in place of a server."""
    return SimpleNamespace(endpoint=",".join(map(str, drives)), access_key=root_user, secret_key="")


def contents(s3):
    """Returns the snapshots of all buckets as JSON values, with the checksums that clients have sent."""
    found = {one["Name"]: snapshot(s3, one["Name"]) for one in s3.list_buckets()["Buckets"]}
    for key, versions in found.get("plain", {"keys": {}})["keys"].items():
        head = s3.head_object(Bucket="plain", Key=key, ChecksumMode="ENABLED")
        checksums = _CHECKSUMS if key.startswith(("CRC", "SHA", "summed")) else ()
        versions.append({name: head.get(name) for name in (*checksums, "ExpiresString")})
    return json.loads(json.dumps(found, default=str))


def expected_contents(directory):
    return json.loads((directory / "expected.json").read_text())


def file_states(drives):
    """Returns a value that changes with any file or directory of the drives."""
    return {
        path: (path.stat().st_ctime_ns, path.is_file() and hashlib.sha1(path.read_bytes()).digest())
        for drive in drives
        for path in (drive, *drive.rglob("*"))
    }


def flip_byte(path, offset):
    data = bytearray(path.read_bytes())
    data[offset] ^= 1
    path.write_bytes(data)


def write_file_mode(drive):
    """Imitates the file-system mode, which no available release writes. Returns the ETags of the bucket files."""
    files = {
        ".minio.sys/format.json": b'{"version":"1","format":"fs","id":"a","fs":{"version":"2"}}',
        "files/a-by-hand.html": b"<p>",
    }
    etags = {}
    for key, parts in {"b/uploaded": [b"data"], "parts": [bytes(5 << 20), b""]}.items():
        md5s = b"".join(hashlib.md5(part).digest() for part in parts)
        etags[key] = f"{hashlib.md5(md5s).hexdigest()}-2" if parts[1:] else md5s.hex()
        sidecar = {"version": "1.0.2", "meta": {"etag": etags[key], "X-Amz-Meta-Colour": "red"}}
        if parts[1:]:
            sidecar["parts"] = [{"number": n, "size": len(one)} for n, one in enumerate(parts, 1)]
        files[f"files/{key}"] = b"".join(parts)
        files[f".minio.sys/buckets/files/{key}/fs.json"] = json.dumps(sidecar).encode()
    for name, data in files.items():
        (drive / name).parent.mkdir(parents=True, exist_ok=True)
        (drive / name).write_bytes(data)
        os.utime(drive / name, (1_600_000_000, 1_600_000_000))
    (drive / "files" / "a").mkdir()
    return etags


def with_checksum(xl_meta):
    """Returns an xl.meta with the checksum that its changed content needs."""
    end = 13 + int.from_bytes(xl_meta[9:13])
    return xl_meta[:end] + b"\xce" + xxhash.xxh64_digest(xl_meta[13:end])[4:] + xl_meta[end + 5 :]
