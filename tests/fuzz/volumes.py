"""Fuzz targets for the files on a volume of MinIO's. Each returns whether the input was accepted."""

import tempfile
from pathlib import Path

import h11

from cli.migrate.attributes import import_headers
from cli.migrate.minio.identities import convert_export
from cli.migrate.report import MigrationReport
from cli.minio.volume_reader.base import ErasureSet
from cli.minio.volume_reader.erasure_mode import ErasureVolume
from cli.minio.volume_reader.fingerprint import fingerprint_volume
from cli.minio.volume_reader.gaps import GapError
from cli.minio.volume_reader.identities import read_identities
from cli.minio.volume_reader.opening import open_volume
from cluster.base.errors import ConfigError
from tests.support.minio.volumes import unpack_sample, with_checksum

_OWN_OBJECTS = (
    "buckets/plain/.metadata.bin", "config/iam/users/ann/identity.json", "config/iam/groups/team/members.json",
    "config/iam/service-accounts/of-ann/identity.json", "config/iam/policies/read-plain/policy.json",
    "config/iam/policydb/users/ann.json",
)  # fmt: skip
_OWN_FILES = (*_OWN_OBJECTS, "format.json", "buckets/plain/key/fs.json")


def xl_meta_seeds():
    with tempfile.TemporaryDirectory() as directory:
        [drive] = unpack_sample("single", directory)
        keys = "plain/SHA1", "plain/copied", "plain/empty-part", "versioned/deleted", "locked/held"
        return [(drive / key / "xl.meta").read_bytes() for key in keys]


def read_key(data):
    """Takes an xl.meta, and repairs its checksum. Whatever is accepted must yield a valid request."""
    with tempfile.TemporaryDirectory() as directory:
        _write(Path(directory, "plain/key/xl.meta"), with_checksum(data))
        found = ErasureVolume([ErasureSet(1, {Path(directory): 0})]).find("plain", "key")
        for one in (one for one in found.versions if not one.is_marker):
            headers = import_headers(one, one.content.attributes) | {"host": "a"}
            encoded = [(name, value.encode("latin-1")) for name, value in headers.items()]
            h11.Request(method="PUT", target="/", headers=encoded)
            try:
                pieces = one.content.data.verified(one.etag).read(range(one.size))
            except GapError:
                return False
            assert sum(map(len, pieces)) == one.size
    return not found.findings


def own_file_seeds():
    with tempfile.TemporaryDirectory() as directory:
        [drive] = unpack_sample("single", directory)
        files = [
            *map(open_volume([drive]).read_own, _OWN_OBJECTS),
            (drive / ".minio.sys/format.json").read_bytes(),
            b'{"meta":{"etag":"a-1","X-Amz-Tagging":"a=b"},"parts":[{"number":1,"size":4}]}',
        ]
    return [bytes([number]) + content for number, content in enumerate(files)]


def read_own_file(data):
    """The first byte selects a file. The volume is in file-system mode, where no checksum protects it."""
    with tempfile.TemporaryDirectory() as directory:
        drive, report = Path(directory), MigrationReport()
        _write(drive / "plain/key", b"data")
        _write(drive / ".minio.sys/format.json", b'{"version":"1","format":"fs"}')
        _write(drive / ".minio.sys" / _OWN_FILES[sum(data[:1]) % len(_OWN_FILES)], data[1:])
        try:
            volume = open_volume([drive])
        except ConfigError:
            return False
        fingerprint_volume(volume, report)
        convert_export(read_identities(volume, report), source_key="ann", now_ms=0)
    return report.is_complete


def _write(path, data):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(data)
