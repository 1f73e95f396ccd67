"""Fuzz targets for the formats of MinIO. Each returns whether the input was accepted."""

import io
import json
import tempfile
import zipfile
from pathlib import Path

from cli.migrate.minio.export import read_iam_export
from cli.migrate.minio.identities import convert_export
from cluster.base.errors import ConfigError
from ext.minio import encryption
from ext.minio.translation import translate_policy
from s3.authorization.validation import validate_policy
from s3.policies.conditions import PolicyError
from s3.policies.language import ARN

_POLICY = {
    "Version": "2012-10-17",
    "Statement": [
        {"Effect": "Allow", "Action": ["s3:Get*", "admin:ListUsers"], "Resource": [f"{ARN}*-a/*"]},
        {
            "Effect": "Deny",
            "NotAction": "s3:ListBucket",
            "NotResource": f"{ARN}home/${{aws:userid}}/*",
            "Condition": {"StringEquals": {"ldap:username": ["ann"]}},
        },
    ],
}
_USER = {"secretKey": "a-long-secret", "status": "enabled"}
_KEY = {"parent": "ann", "expiration": "2099-01-01T00:00:00Z", "claims": {}, "name": "nightly"}
_FILES = {
    "policies": {"readonly": _POLICY},
    "users": {"ann": _USER},
    "groups": {"team": {"status": "enabled", "members": ["ann"]}},
    "svcaccts": {"of-ann": _USER | _KEY | {"sessionPolicy": _POLICY}},
    "user_mappings": {"ann": {"policy": "readonly,removed"}},
    "group_mappings": {"team": {"policy": "readonly"}},
    "stsuser_mappings": {"uid=x": {"policy": "readonly"}},
}


def policy_seeds():
    return [json.dumps(_POLICY).encode()]


def translate(data):
    try:
        original = json.loads(data)
    except ValueError, RecursionError:
        return False
    try:
        document = translate_policy(original, is_shared=True).document
    except PolicyError:
        return False
    for statement in document["Statement"]:
        validate_policy(json.dumps(document | {"Statement": [statement]}), ())
    return True


def export_seeds():
    lines = "\n".join(f"{name} {json.dumps(content)}" for name, content in _FILES.items()).encode()
    return [lines, _archive(lines, zipfile.ZIP_DEFLATED)]


def import_export(data):
    """Takes a ZIP file, or the name and the content of a member on each line, since a mutation breaks its checksum."""
    with tempfile.NamedTemporaryFile() as file:
        file.write(data if data.startswith(b"PK") else _archive(data, zipfile.ZIP_STORED))
        file.flush()
        try:
            export = read_iam_export(Path(file.name))
        except ConfigError:
            return False
    return bool(convert_export(export, source_key="root-key", now_ms=0).declaration.users)


def _archive(lines, compression):
    members = dict(line.partition(b" ")[::2] for line in lines.split(b"\n", len(_FILES)))
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as archive:
        for name in _FILES:
            if name.encode() in members:
                member = zipfile.ZipInfo(f"iam-assets/{name}.json")
                archive.writestr(member, members[name.encode()], compression)
    return buffer.getvalue()


def message_seeds():
    salt, nonce = bytes(encryption.SALT_BYTES), bytes(encryption.NONCE_BYTES)
    cipher = encryption._derive_cipher(encryption._PBKDF2_AES, "secret", salt)
    [fragment] = encryption._fragments(cipher, nonce, b"{}", 2)
    return [salt + bytes([encryption._PBKDF2_AES]) + nonce + cipher.encrypt(*fragment)]


def decrypt(data):
    """Skips the messages for Argon2, which take 64 MiB by design and differ in nothing else."""
    if data[encryption.SALT_BYTES :][:1] in {b"\0", b"\1"}:
        return False
    try:
        encryption.decrypt_message("secret", data)
    except ValueError:
        return False
    return True
