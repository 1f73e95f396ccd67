"""Reads MinIO's directory of certificates: public.crt, private.key, and the authorities in CAs/. It blocks."""

import os
import ssl
from pathlib import Path

import attrs

from cluster.base.errors import ConfigError
from cluster.base.memory_files import create_memory_file
from ext.minio.launch.variables import MinioSettingUnused

_CERTIFICATE = "public.crt"
_KEY = "private.key"
_AUTHORITIES = "CAs"


@attrs.frozen(kw_only=True)
class Certificates:
    """The fields of Config for HTTPS, the further authorities to trust in PEM, and what has no effect."""

    settings: dict[str, str]
    authorities: bytes
    unused: list[MinioSettingUnused]


def read_certs_dir(directory: Path, *, is_named: bool) -> Certificates:
    """Reads the directory, which need not exist. `is_named` is false for the default one. Raises ConfigError."""
    if not is_named and not os.access(directory, os.F_OK):
        return Certificates(settings={}, authorities=b"", unused=[])
    try:
        certificate = directory / _CERTIFICATE
        key = directory / _KEY
        has_certificate = certificate.exists()
        has_key = key.exists()
        files = [path for path in sorted(directory.glob(f"{_AUTHORITIES}/*")) if path.is_file()]
        authorities = b"\n".join(path.read_bytes() for path in files)
        # Kubernetes keeps a mounted secret in hidden directories.
        others = sorted(directory.glob(f"[!.]*/{_CERTIFICATE}"))
    except OSError as error:
        raise ConfigError(
            f"the certificates cannot be read: {error.filename}: {error.strerror}"
        ) from error
    if has_certificate != has_key:
        raise ConfigError(f"{directory} must have both {_CERTIFICATE} and {_KEY}, or neither")
    unused = [
        MinioSettingUnused(str(path.parent), f"only {certificate} is served: give it all names")
        for path in others
        if path.parent.name != _AUTHORITIES
    ]
    if is_named and not has_certificate:
        unused.append(
            MinioSettingUnused(str(directory), f"it has no {_CERTIFICATE}, so HTTPS is off")
        )
    settings = {"tls_certificate": str(certificate), "tls_key": str(key)} if has_certificate else {}
    return Certificates(settings=settings, authorities=authorities, unused=unused)


def trust_also(authorities: bytes, environment: dict[str, str]) -> None:
    """Makes OpenSSL trust these authorities in addition to those of the system, by setting SSL_CERT_FILE.

    The file is in memory, because the file system may be read-only. Forked processes inherit it. Raises OSError.
    """
    system = ssl.get_default_verify_paths().cafile
    descriptor = create_memory_file("authorities")
    with os.fdopen(descriptor, "wb", closefd=False) as file:
        file.write((Path(system).read_bytes() if system else b"") + b"\n" + authorities)
    environment["SSL_CERT_FILE"] = f"/proc/self/fd/{descriptor}"
