"""Loads one TLS certificate with its key, and finds those of further domains. All functions block."""

import datetime as dt
import os
import ssl
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import msgspec
from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization

from cluster.base.errors import ConfigError
from cluster.base.memory_files import memory_file
from cluster.base.presence import is_visible
from cluster.state.pem_files import read_pem

# The names in a directory of certificates are those of MinIO.
CERTIFICATE_NAME = "public.crt"
KEY_NAME = "private.key"
AUTHORITIES_NAME = "CAs"
PASSWORD_VARIABLE = "STORECTL_TLS_KEY_PASSWORD"  # noqa: S105 - only its name
_MISMATCHES = frozenset({"KEY_VALUES_MISMATCH", "KEY_TYPE_MISMATCH", "NO_CERTIFICATE_ASSIGNED"})

type PemFiles = tuple[bytes, bytes]  # a certificate with its chain, and its decrypted key


class CertificateFiles(NamedTuple):
    """The paths of a certificate and of its key."""

    certificate: Path
    key: Path

    def stamp(self) -> tuple[tuple[int, int, int], ...]:
        """Returns a value that changes whenever one of the files does."""
        stats = []
        for path in self:
            with suppress(OSError):
                stat = path.stat()
                stats.append((stat.st_mtime_ns, stat.st_size, stat.st_ino))
        return tuple(stats)


class LoadedCertificate(msgspec.Struct, frozen=True):
    """A certificate that can be served. `names` are its host names in lower case, which may begin with `*.`."""

    path: Path
    context: ssl.SSLContext
    expires: dt.datetime
    names: tuple[str, ...]
    pem: PemFiles


def find_domain_files(certificate: Path) -> list[CertificateFiles]:
    """Returns the files in each subdirectory beside the default certificate, if that has MinIO's name."""
    if certificate.name != CERTIFICATE_NAME:
        return []
    # Kubernetes keeps a mounted secret in hidden directories.
    subdirectories = sorted(certificate.parent.glob("[!.]*"))  # noqa: FS001 - clients refuse the default one
    return [
        CertificateFiles(path / CERTIFICATE_NAME, path / KEY_NAME)
        for path in subdirectories
        if path.name != AUTHORITIES_NAME and is_visible(path / CERTIFICATE_NAME)
    ]


def load_files(files: CertificateFiles, password: str) -> LoadedCertificate:
    """Reads and loads a certificate. `password` is for a key that is encrypted. Raises ConfigError."""
    chain = read_pem(files.certificate, "CERTIFICATE").encode()
    key = read_pem(files.key, "PRIVATE KEY").encode()
    if b"ENCRYPTED" in key:
        key = _decrypt(key, files.key, password)
    return load_pem(files, (chain, key))


def load_pem(files: CertificateFiles, pem: PemFiles) -> LoadedCertificate:
    """Loads what has been read from these files. Raises ConfigError."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.options |= ssl.OP_NO_RENEGOTIATION
    context.set_alpn_protocols(["http/1.1"])
    chain, key = pem
    try:
        certificate = x509.load_pem_x509_certificate(chain)
        with memory_file(chain) as chain_path, memory_file(key) as key_path:
            context.load_cert_chain(chain_path, key_path, password=b"")  # it must never prompt
    except OSError as error:  # ssl.SSLError, too
        if getattr(error, "reason", "") in _MISMATCHES:
            raise ConfigError(
                f"{files.key} does not match the first certificate in {files.certificate}: the server's own "
                "certificate must come first, and its authorities after it"
            ) from error
        raise ConfigError(f"{files.certificate} or {files.key} is unusable: {error}") from error
    except ValueError as error:
        raise ConfigError(f"{files.certificate} has a damaged certificate: {error}") from error
    expires = certificate.not_valid_after_utc
    return LoadedCertificate(files.certificate, context, expires, _host_names(certificate), pem)


def _host_names(certificate: x509.Certificate) -> tuple[str, ...]:
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound, x509.DuplicateExtension, ValueError:
        return ()
    return tuple(name.lower() for name in names.get_values_for_type(x509.DNSName))


def _decrypt(key: bytes, path: Path, password: str) -> bytes:
    try:
        decrypted = serialization.load_pem_private_key(key, os.fsencode(password) or None)
    except (TypeError, ValueError, UnsupportedAlgorithm) as error:
        problem = f"cannot be decrypted ({error})" if password else "is encrypted"
        raise ConfigError(
            f"{path} {problem}: put its password into {PASSWORD_VARIABLE}, or with `server` into MINIO_CERT_PASSWD"
        ) from error
    return decrypted.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
