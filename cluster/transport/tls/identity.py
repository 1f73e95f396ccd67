"""Issues and verifies node certificates under the cluster's certificate authority (CA). Pure: `now_ms` is passed in.

A certificate names its node by the URI `urn:storectl:CLUSTER:node:ID` (CLUSTER in hexadecimal, ID in decimal), and
contains no host names. The CA signs node certificates directly, without intermediates.
"""

import datetime as dt
import hashlib
import re
from collections.abc import Sequence
from typing import Final, TypeGuard

import attrs
import msgspec
from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from cluster.base.ids import ClusterId, NodeId

NODE_DAYS: Final = 90
AUTHORITY_DAYS: Final = 20 * 365
SLACK: Final = dt.timedelta(days=1)  # certificates are backdated by this much, for clock skew
MAX_REQUEST_BYTES: Final = 16 << 10
_URI = re.compile(r"urn:storectl:([0-9a-f]{32}):node:([1-9][0-9]{0,9})")
_EPOCH = dt.datetime(1970, 1, 1, tzinfo=dt.UTC)


class IdentityError(Exception):
    """A certificate, key or signing request is invalid. The message gives the reason."""


class ValidityError(IdentityError):
    """A genuine certificate has expired or is not valid yet. Since nodes renew theirs, this suggests a wrong clock."""

    def __init__(self, reason: str, name: PeerName) -> None:
        super().__init__(f"{reason}: compare the clocks")
        self.name = name  # the name in the certificate


class PeerName(msgspec.Struct, frozen=True):
    """The identity of a node: its cluster id and node id."""

    cluster: ClusterId
    node: NodeId

    @property
    def uri(self) -> str:
        """The name as it appears in a certificate."""
        return f"urn:storectl:{self.cluster.hex()}:node:{self.node}"


@attrs.frozen
class Authority:
    """The cluster's certificate authority: its certificate and private key, as PEM."""

    certificate: bytes
    key: bytes = attrs.field(repr=False)

    def is_of(self, cluster: ClusterId) -> bool:
        """Returns whether this CA was created for the cluster. Raises IdentityError for a malformed certificate."""
        return cluster.hex() in _load_certificate(self.certificate).subject.rfc4514_string()

    @property
    def created_ms(self) -> int:
        """When the CA was made, by the clock of its maker and in whole seconds. Raises IdentityError."""
        expires = _load_certificate(self.certificate).not_valid_after_utc
        return int((expires - dt.timedelta(days=AUTHORITY_DAYS)).timestamp()) * 1000

    @property
    def is_intact(self) -> bool:
        """Whether the certificate and the key can be read, and belong together."""
        try:
            public_key = _load_certificate(self.certificate).public_key()
            return public_key == _load_key(self.key).public_key()
        except IdentityError:
            return False


@attrs.frozen
class PeerCredentials:
    """A node's certificate and key, and the CAs that it trusts, all as PEM.

    A node trusts the CA of its cluster, and two during a rotation, of which the newer is last. The constructor raises
    IdentityError if the parts do not belong together.
    """

    certificate: bytes
    key: bytes = attrs.field(repr=False)
    authorities: tuple[bytes, ...]
    name: PeerName = attrs.field(init=False)
    issuer: bytes = attrs.field(init=False, repr=False)  # the CA that signed the certificate
    _anchors: tuple[x509.Certificate, ...] = attrs.field(init=False, repr=False, eq=False)

    def __attrs_post_init__(self) -> None:
        """Checks that the parts belong together. The certificate's dates are checked when it is used."""
        leaf = _load_certificate(self.certificate)
        anchors = tuple(_load_certificate(pem) for pem in self.authorities)
        if _load_key(self.key).public_key() != leaf.public_key():
            raise IdentityError("the key does not belong to the certificate")
        issuer = _find_issuer(leaf, anchors)
        object.__setattr__(self, "name", _read_name(leaf))
        object.__setattr__(self, "issuer", _pem(issuer))
        object.__setattr__(self, "_anchors", anchors)

    def verify_peer(self, certificate_untrusted: bytes, now_ms: int) -> PeerName:
        """Returns the node that a certificate (DER) names, if it is valid and of this cluster. Raises IdentityError."""
        name = verify_certificate(certificate_untrusted, self._anchors, now_ms)
        if name.cluster != self.name.cluster:
            raise IdentityError(f"node {name.node} belongs to cluster {name.cluster.hex()}")
        return name

    def find_issuer(self, certificate_untrusted: bytes) -> bytes:
        """Returns the one of `authorities` that has signed a certificate (DER). Raises IdentityError."""
        anchor = _find_issuer(_parse_certificate(certificate_untrusted), self._anchors)
        return self.authorities[self._anchors.index(anchor)]

    def needs_renewal(self, now_ms: int) -> bool:
        """Returns whether two thirds of the certificate's lifetime have passed, or the signer's clock was ahead."""
        leaf = _load_certificate(self.certificate)
        now = _EPOCH + dt.timedelta(milliseconds=now_ms)
        signed = leaf.not_valid_after_utc - dt.timedelta(days=NODE_DAYS)
        is_from_future = now < signed - SLACK / 2
        is_old = now >= signed + dt.timedelta(days=NODE_DAYS) * 2 / 3
        return is_from_future or is_old


def make_authority(cluster: ClusterId, now_ms: int) -> Authority:
    """Creates the CA of a new cluster."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, f"storectl {cluster.hex()}")])
    usage = _key_usage(key_cert_sign=True, crl_sign=True)
    builder = (
        _builder(name, name, key.public_key(), now_ms, AUTHORITY_DAYS)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )
    return Authority(_pem(builder.sign(key, hashes.SHA256())), _pack_key(key))


def make_key() -> bytes:
    """Generates a P-256 private key for a node, as PEM."""
    return _pack_key(ec.generate_private_key(ec.SECP256R1()))


def make_request(key: bytes) -> bytes:
    """Creates a certificate signing request (DER). It only proves possession of the key; the CA assigns the name."""
    builder = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([]))
    return builder.sign(_load_key(key), hashes.SHA256()).public_bytes(serialization.Encoding.DER)


def request_fingerprint(request_untrusted: bytes) -> bytes:
    """Hashes the public key of a signing request (DER) as `key_fingerprint` does. Raises IdentityError."""
    return _spki_hash(_read_request(request_untrusted))


def issue_certificate(
    authority: Authority, request_untrusted: bytes, name: PeerName, now_ms: int
) -> bytes:
    """Signs a certificate (PEM) for the key in a request (DER), ignoring its other fields. Raises IdentityError."""
    key = _read_request(request_untrusted)
    issuer = _load_certificate(authority.certificate)
    issuer_key = _load_key(authority.key)
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, f"node {name.node}")])
    purposes = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
    alternative = x509.SubjectAlternativeName([x509.UniformResourceIdentifier(name.uri)])
    identifier = x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer_key.public_key())
    builder = (
        _builder(subject, issuer.subject, key, now_ms, NODE_DAYS)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_key_usage(digital_signature=True), critical=True)
        .add_extension(x509.ExtendedKeyUsage(purposes), critical=False)
        .add_extension(alternative, critical=False)
        .add_extension(identifier, critical=False)
    )
    return _pem(builder.sign(issuer_key, hashes.SHA256()))


def verify_certificate(
    certificate_untrusted: bytes, anchors: Sequence[x509.Certificate], now_ms: int
) -> PeerName:
    """Verifies a certificate (DER) against the CAs, and returns the node that it names. Raises IdentityError."""
    leaf = _parse_certificate(certificate_untrusted)
    begin = leaf.not_valid_before_utc
    end = leaf.not_valid_after_utc
    _find_issuer(leaf, anchors)
    now = _EPOCH + dt.timedelta(milliseconds=now_ms)
    name = _read_name(leaf)
    if now < begin:
        raise ValidityError(f"the certificate is not valid until {begin:%Y-%m-%d %H:%M} UTC", name)
    if now > end:
        raise ValidityError(f"the certificate expired at {end:%Y-%m-%d %H:%M} UTC", name)
    return name


def verify_pinned(
    certificate_untrusted: bytes, authority_untrusted: bytes, pin: bytes, now_ms: int
) -> PeerName:
    """Verifies a certificate against a CA certificate (both DER) whose SHA-256 must be `pin`.

    Returns the node that the certificate names. Raises IdentityError.
    """
    if hashlib.sha256(authority_untrusted).digest() != pin:
        raise IdentityError("the seed belongs to another cluster than the token")
    anchor = _parse_certificate(authority_untrusted)
    return verify_certificate(certificate_untrusted, [anchor], now_ms)


def to_der(certificate: bytes) -> bytes:
    """Converts a certificate from PEM to DER. Raises IdentityError."""
    return _load_certificate(certificate).public_bytes(serialization.Encoding.DER)


def to_pem(certificate: bytes) -> bytes:
    """Converts a certificate from DER to PEM. Raises IdentityError."""
    return _pem(_parse_certificate(certificate))


def fingerprint(authority: bytes) -> bytes:
    """Returns the SHA-256 of a CA certificate (given as PEM), as carried in join tokens. Raises IdentityError."""
    return hashlib.sha256(to_der(authority)).digest()


def key_fingerprint(certificate: bytes) -> bytes:
    """Returns the SHA-256 of the public key of a certificate (PEM), as pinned in the layout. Raises IdentityError."""
    try:
        key = _load_certificate(certificate).public_key()
    except (ValueError, UnsupportedAlgorithm) as error:
        raise IdentityError("the certificate has no valid key") from error
    if not _is_p256(key):
        raise IdentityError("the key is not a P-256 key")
    return _spki_hash(key)


# -- helpers


def _parse_certificate(der_untrusted: bytes) -> x509.Certificate:
    """Parses a certificate completely, including the fields that the library parses lazily. Raises IdentityError."""
    try:
        certificate = x509.load_der_x509_certificate(der_untrusted)
        _ = certificate.not_valid_before_utc, certificate.not_valid_after_utc
        _ = certificate.issuer, certificate.extensions, certificate.signature_hash_algorithm
    except Exception as error:
        # ValueError, InvalidVersion, UnsupportedAlgorithm, DuplicateExtension and others, without a common base.
        raise IdentityError("this is not a valid certificate") from error
    return certificate


def _read_request(request_untrusted: bytes) -> ec.EllipticCurvePublicKey:
    """Returns the key of a signing request, after checking its signature. Raises IdentityError."""
    if len(request_untrusted) > MAX_REQUEST_BYTES:
        raise IdentityError("the signing request is too long")
    try:
        request = x509.load_der_x509_csr(request_untrusted)
        key = request.public_key()
        is_signed = request.is_signature_valid
    except Exception as error:
        # cryptography raises ValueError, UnsupportedAlgorithm and others for malformed input.
        raise IdentityError("this is not a valid signing request") from error
    if not is_signed:
        raise IdentityError("the signing request is not signed with its own key")
    if not _is_p256(key):
        raise IdentityError("the key is not a P-256 key")
    return key


def _spki_hash(key: ec.EllipticCurvePublicKey) -> bytes:
    """Returns the SHA-256 of a public key in the form of an X.509 SubjectPublicKeyInfo."""
    spki = key.public_bytes(
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    return hashlib.sha256(spki).digest()


def _find_issuer(leaf: x509.Certificate, anchors: Sequence[x509.Certificate]) -> x509.Certificate:
    """Finds the authority that signed the certificate. Raises IdentityError."""
    for anchor in anchors:
        try:
            leaf.verify_directly_issued_by(anchor)
        except ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm:
            continue
        return anchor
    raise IdentityError("the certificate was not signed by the authority of this cluster")


def _read_name(leaf: x509.Certificate) -> PeerName:
    """Returns the node that the only URI of a certificate names. Raises IdentityError."""
    try:
        names = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        uris = names.get_values_for_type(x509.UniformResourceIdentifier)
    except (x509.ExtensionNotFound, x509.DuplicateExtension, ValueError) as error:
        raise IdentityError("the certificate names no node") from error
    match = _URI.fullmatch(uris[0]) if len(uris) == 1 else None
    if match is None or int(match[2]) >= 1 << 32:
        raise IdentityError("the certificate names no node")
    return PeerName(ClusterId(bytes.fromhex(match[1])), NodeId(int(match[2])))


def _builder(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePublicKey, now_ms: int, days: int
) -> x509.CertificateBuilder:
    """Begins a certificate for `key` that is valid from SLACK before `now_ms` until `days` after it."""
    now = _EPOCH + dt.timedelta(milliseconds=now_ms)
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        # The clock of a machine without a battery starts in 1970.
        .not_valid_before(max(now - SLACK, _EPOCH))
        .not_valid_after(now + dt.timedelta(days=days))
    )


def _key_usage(**allowed: bool) -> x509.KeyUsage:
    """Returns the KeyUsage extension that allows only the given uses."""
    names = (
        "digital_signature",
        "content_commitment",
        "key_encipherment",
        "data_encipherment",
        "key_agreement",
        "key_cert_sign",
        "crl_sign",
        "encipher_only",
        "decipher_only",
    )
    return x509.KeyUsage(**{name: allowed.get(name, False) for name in names})


def _is_p256(key: object) -> TypeGuard[ec.EllipticCurvePublicKey]:
    return isinstance(key, ec.EllipticCurvePublicKey) and isinstance(key.curve, ec.SECP256R1)


def _load_certificate(pem: bytes) -> x509.Certificate:
    """Parses a certificate from PEM. Raises IdentityError."""
    try:
        return x509.load_pem_x509_certificate(pem)
    except ValueError as error:
        raise IdentityError("this is not a valid certificate") from error


def _load_key(pem: bytes) -> ec.EllipticCurvePrivateKey:
    """Parses an unencrypted private key from PEM. Raises IdentityError unless it is an elliptic-curve key."""
    try:
        key = serialization.load_pem_private_key(pem, None)
    except (ValueError, TypeError) as error:
        raise IdentityError("this is not a valid private key") from error
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise IdentityError("the key is not a P-256 key")
    return key


def _pem(certificate: x509.Certificate) -> bytes:
    return certificate.public_bytes(serialization.Encoding.PEM)


def _pack_key(key: ec.EllipticCurvePrivateKey) -> bytes:
    """Encodes a private key as unencrypted PEM."""
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
