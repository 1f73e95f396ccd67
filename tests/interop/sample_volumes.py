"""Has a real MinIO write the sample volumes. Run `python -m tests.interop.sample_volumes` after `make interop`.

Beside its drives, each sample has what MinIO answered about its buckets (`expected.json`) and its identities
(`iam.zip`). The data is periodic, so that the archives are small.
"""

import base64
import hashlib
import io
import json
import random
import tarfile
import tempfile
import zipfile
from contextlib import closing
from pathlib import Path

from tests.support.e2e.client import Client
from tests.support.migrate.stores import LATER, ODD_KEYS, configure, connect
from tests.support.minio.server import running_minio
from tests.support.minio.volumes import ROOT_USER, SAMPLES, contents

WITHOUT_KMS = {
    "MINIO_ROOT_USER": ROOT_USER,
    "MINIO_ROOT_PASSWORD": ROOT_USER,
    "MINIO_KMS_SECRET_KEY": None,
    "MINIO_CI_CD": "on",  # allows several drives on the root file system
}
# Two pools. The first has two sets.
ERASURE = {"drives": ("data{1...8}", "data{9...12}"), "MINIO_ERASURE_SET_DRIVE_COUNT": "4"}
# A traversal of the directories in the order of their names would not list these in the order of their keys.
NEIGHBOURS = ["tree/a-b", "tree/a/", "tree/a/b", "tree/a0", "tree/a.b/c", "tree/a_"]


def periodic(size, seed=0):
    return (random.Random(size + seed).randbytes(251) * (size // 251 + 1))[:size]


def call_admin(minio, method, call, query="", body=b""):
    with closing(Client(minio.endpoint, minio.access_key, minio.secret_key)) as client:
        status, _, answer = client.ask(method, f"/minio/admin/v3/{call}", body, query)
    assert status == 200, answer
    return answer


def upload(s3, key, sizes, **arguments):
    """Uploads to the bucket plain. `sizes` has the size of each part by its number."""
    where, parts = {"Bucket": "plain", "Key": key}, []
    where["UploadId"] = s3.create_multipart_upload(**where, **arguments)["UploadId"]
    checksum = {name: value for name, value in arguments.items() if name == "ChecksumAlgorithm"}
    for number, size in sizes.items():
        sent = s3.upload_part(**where, **checksum, PartNumber=number, Body=periodic(size))
        kept = {name: sent[name] for name in sent if name.startswith(("ETag", "Checksum"))}
        parts.append({"PartNumber": number, **kept})
    s3.complete_multipart_upload(**where, MultipartUpload={"Parts": parts})


def fill_store(minio, s3):
    """Creates the buckets plain, versioned, suspended, locked and empty, and the identities."""
    s3.meta.events.register("before-sign.s3", _add_md5)
    for bucket in ("plain", "versioned", "suspended", "empty"):
        s3.create_bucket(Bucket=bucket)
    s3.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
    _fill_plain(s3)
    for bucket in ("versioned", "suspended"):
        s3.put_object(Bucket=bucket, Key="history", Body=b"from before versioning")
        s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
        for body in (b"one", periodic(280_000), None, b"two"):
            if body is None:
                s3.delete_object(Bucket=bucket, Key="history")
            else:
                s3.put_object(Bucket=bucket, Key="history", Body=body, Tagging=f"n={len(body)}")
        s3.put_object(Bucket=bucket, Key="deleted", Body=b"hidden")
        s3.delete_object(Bucket=bucket, Key="deleted")
    s3.put_bucket_versioning(Bucket="suspended", VersioningConfiguration={"Status": "Suspended"})
    s3.put_object(Bucket="suspended", Key="history", Body=b"the null version")
    lock = {"ObjectLockRetainUntilDate": LATER, "ChecksumAlgorithm": "CRC32"}
    s3.put_object(Bucket="locked", Key="kept", Body=b"1", ObjectLockMode="COMPLIANCE", **lock)
    s3.put_object(Bucket="locked", Key="held", Body=b"2")
    s3.put_object_legal_hold(Bucket="locked", Key="held", LegalHold={"Status": "ON"})
    retention = {"Mode": "GOVERNANCE", "RetainUntilDate": LATER}
    s3.put_object_retention(Bucket="locked", Key="held", Retention=retention)
    configure(s3)
    quota = json.dumps({"quota": 1 << 30, "quotatype": "hard"}).encode()
    call_admin(minio, "PUT", "set-bucket-quota", "bucket=plain", quota)
    _add_identities(minio)


def _add_md5(request, **_):
    """Older releases require the header for locks and settings."""
    if body := request.body:
        data = body if isinstance(body, bytes) else body.getvalue()
        del request.headers["Content-MD5"]
        request.headers["Content-MD5"] = base64.b64encode(hashlib.md5(data).digest()).decode()


def _fill_plain(s3):
    for key in (*ODD_KEYS, *NEIGHBOURS):
        s3.put_object(Bucket="plain", Key=key, Body=b"" if key.endswith("/") else key.encode())
    s3.put_object(
        Bucket="plain",
        Key="described",
        Body=periodic(300_001),
        ContentType="text/x-odd; a=b",
        ContentEncoding="gzip",
        CacheControl="max-age=9",
        ContentDisposition='attachment; filename="ä b"',
        Expires=LATER,
        Metadata={"colour": "dark  red"},
        Tagging="team=a%20b&empty=",
    )
    s3.put_object(Bucket="plain", Key="empty")
    reduced = {"StorageClass": "REDUCED_REDUNDANCY"}  # it has fewer parity shards
    s3.put_object(Bucket="plain", Key="reduced", Body=periodic((1 << 20) + 17), **reduced)
    for algorithm in ("CRC32", "CRC32C", "SHA1", "SHA256"):
        s3.put_object(Bucket="plain", Key=algorithm, Body=b"summed", ChecksumAlgorithm=algorithm)
    upload(s3, "parts", {3: (5 << 20) + 3, 7: 1000}, Metadata={"a": "b"}, Tagging="c=d")
    upload(s3, "summed-part", {1: 999}, ChecksumAlgorithm="SHA256")
    upload(s3, "empty-part", {1: 0})
    s3.copy_object(Bucket="plain", Key="copied", CopySource="plain/summed-part")


def _add_identities(minio):
    """The secret of each access key is its name followed by "-secret"."""

    def reading(resource):
        allowed = {"Action": ["s3:GetObject"], "Resource": [f"arn:aws:s3:::{resource}"]}
        return {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", **allowed}]}

    def key(name, parent, **more):
        return {name: {"parent": parent, "accessKey": name, "secretKey": f"{name}-secret", **more}}

    users = {"ann": "enabled", "bob": "enabled", "eve": "disabled"}
    files = {
        "policies": {"read-plain": reading("plain/*")},
        "users": {name: {"secretKey": f"{name}-secret", "status": users[name]} for name in users},
        "groups": {"team": {"members": ["bob"], "status": "enabled"}},
        "user_mappings": {"ann": {"policy": "readwrite"}, "eve": {"policy": "readwrite"}},
        "group_mappings": {"team": {"policy": "read-plain"}},
        "svcaccts": key("of-ann", "ann", sessionPolicy=reading("versioned/*"))
        | key("of-root", minio.access_key),
    }
    archive = io.BytesIO()
    with zipfile.ZipFile(archive, "w") as writer:
        for name, content in files.items():
            writer.writestr(f"iam-assets/{name}.json", json.dumps(content))
    call_admin(minio, "PUT", "import-iam", body=archive.getvalue())


def fill_gaps(minio, s3):
    """Creates the bucket gaps, of whose keys only `readable` can be read, and identities that MinIO encrypts."""
    s3.create_bucket(Bucket="gaps")
    s3.put_object(Bucket="gaps", Key="readable", Body=b"readable")
    s3.put_object(Bucket="gaps", Key="encrypted", Body=b"secret", ServerSideEncryption="AES256")
    s3.put_object(Bucket="gaps", Key="compressed.txt", Body=periodic(9000))
    _add_identities(minio)


def write_volume(root, fill=fill_store, **options):
    """Runs MinIO on drives in `root`, fills it, and records what it then answers."""
    with running_minio(root, **options) as minio, closing(connect(minio)) as s3:
        fill(minio, s3)
        (root / "expected.json").write_text(json.dumps(contents(s3)))
        (root / "iam.zip").write_bytes(call_admin(minio, "GET", "export-iam"))


def main():
    samples = {
        "single": WITHOUT_KMS,
        "erasure": WITHOUT_KMS | ERASURE,
        "gaps": {"fill": fill_gaps, "MINIO_ROOT_USER": ROOT_USER, "MINIO_COMPRESSION_ENABLE": "on"},
    }
    for name, options in samples.items():
        with tempfile.TemporaryDirectory() as directory:
            root = Path(directory)
            write_volume(root, **options)
            with tarfile.open(SAMPLES / f"{name}.tar.xz", "w:xz", format=tarfile.GNU_FORMAT) as tar:
                for path in (*sorted(root.glob("data*")), root / "expected.json", root / "iam.zip"):
                    tar.add(path, path.name, filter=lambda m: None if "sys/tmp/" in m.name else m)


if __name__ == "__main__":
    main()
