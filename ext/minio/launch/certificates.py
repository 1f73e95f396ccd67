"""Reads MinIO's directory of certificates: those that it serves, and the authorities in CAs/. It blocks."""

import os
import ssl
from pathlib import Path

import attrs

from cluster.base.errors import ConfigError
from cluster.base.memory_files import create_memory_file
from cluster.base.presence import exists, is_file, is_symlink, list_matching
from cluster.state.pem_files import read_authorities
from ext.minio.launch.variables import MinioSettingUnused
from s3.http.certificate_files import (
    AUTHORITIES_NAME,
    CERTIFICATE_NAME,
    KEY_NAME,
    find_domain_files,
)


@attrs.frozen(kw_only=True)
class Certificates:
    """The fields of Config for HTTPS, the further authorities to trust in PEM, and what has no effect."""

    settings: dict[str, str]
    authorities: bytes
    unused: list[MinioSettingUnused]
    warnings: tuple[str, ...] = ()  # for the status


def read_certs_dir(directory: Path, *, is_named: bool) -> Certificates:
    """Reads the directory, which need not exist. `is_named` is false for the default one. Raises ConfigError."""
    try:
        certificate = directory / CERTIFICATE_NAME
        key = directory / KEY_NAME
        for path in (certificate, key, *certificate.parents):
            _refuse_dangling(path)
        has_certificate = exists(certificate)
        has_key = exists(key)
        files = [path for path in list_matching(directory / AUTHORITIES_NAME) if is_file(path)]
    except OSError as error:
        raise ConfigError(
            f"the certificates cannot be read: {error.filename}: {error.strerror}. Let this user read them, or "
            "name another directory with --certs-dir"
        ) from error
    if has_certificate != has_key:
        raise ConfigError(
            f"{directory} must have both {CERTIFICATE_NAME} and {KEY_NAME}, or neither"
        )
    authorities = ""
    unused = []
    for path in files:
        try:
            authorities += read_authorities(path)
        except ConfigError as error:  # OpenSSL would trust none of the others either
            unused.append(MinioSettingUnused(str(path), str(error)))
    settings = {}
    if has_certificate:
        settings = {"tls_certificate": str(certificate), "tls_key": str(key)}
    elif is_named or find_domain_files(certificate):
        unused.append(
            MinioSettingUnused(str(directory), f"it has no {CERTIFICATE_NAME}, so HTTPS is off")
        )
    return Certificates(settings=settings, authorities=authorities.encode(), unused=unused)


def _refuse_dangling(path: Path) -> None:
    """Raises ConfigError for a link that leads nowhere, as into a disk that is not mounted. Raises OSError."""
    if is_symlink(path) and not exists(path):
        raise ConfigError(
            f"the certificates cannot be read: {path} is a link to {path.readlink()}, which does not exist. Restore "
            "that, or remove the link to serve plain HTTP"
        )


def trust_also(authorities: bytes, environment: dict[str, str]) -> None:
    """Makes OpenSSL trust these authorities in addition to those of the system, by setting SSL_CERT_FILE.

    The file is in memory, because the file system may be read-only. Forked processes inherit it. Raises OSError.
    """
    system = ssl.get_default_verify_paths().cafile
    descriptor = create_memory_file("authorities")
    with os.fdopen(descriptor, "wb", closefd=False) as file:
        file.write((Path(system).read_bytes() if system else b"") + b"\n" + authorities)
    environment["SSL_CERT_FILE"] = f"/proc/self/fd/{descriptor}"
