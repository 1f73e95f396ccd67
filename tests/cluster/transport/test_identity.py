"""Only a valid certificate identifies a node."""

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from hypothesis import example, given, strategies as st

from cluster.base.ids import ClusterId, NodeId
from cluster.transport.tls.identity import (
    IdentityError,
    PeerCredentials,
    PeerName,
    fingerprint,
    issue_certificate,
    key_fingerprint,
    make_authority,
    make_key,
    make_request,
    to_der,
    to_pem,
    verify_pinned,
)
from tests.support.transport.networks import CLUSTER, NOW_MS, ONE, TWO, issue

DAY_MS = 86_400_000
AUTHORITY = make_authority(CLUSTER, NOW_MS)
MINE = issue(AUTHORITY, ONE)


def test_a_certificate_names_its_node():
    theirs = issue(AUTHORITY, TWO)
    assert theirs.name == PeerName(CLUSTER, TWO)
    assert theirs.name.uri == f"urn:storectl:{CLUSTER.hex()}:node:2"
    assert MINE.verify_peer(to_der(theirs.certificate), NOW_MS) == theirs.name
    assert to_pem(to_der(theirs.certificate)) == theirs.certificate


def test_certificates_allow_a_day_of_clock_skew_and_expire():
    theirs = to_der(issue(AUTHORITY, TWO).certificate)
    assert MINE.verify_peer(theirs, NOW_MS - DAY_MS + 1000)
    assert MINE.verify_peer(theirs, NOW_MS + 90 * DAY_MS - 1000)
    with pytest.raises(IdentityError, match="compare the clocks"):
        MINE.verify_peer(theirs, NOW_MS - DAY_MS - 1000)
    with pytest.raises(IdentityError, match="expired"):
        MINE.verify_peer(theirs, NOW_MS + 90 * DAY_MS + 1000)


def test_a_certificate_is_renewed_after_two_thirds_of_its_lifetime():
    assert not MINE.needs_renewal(NOW_MS + 60 * DAY_MS - 1)
    assert MINE.needs_renewal(NOW_MS + 60 * DAY_MS)


def test_a_certificate_from_the_future_is_renewed_before_peers_refuse_it():
    assert not MINE.needs_renewal(NOW_MS - DAY_MS // 4)
    assert MINE.needs_renewal(NOW_MS - DAY_MS + 60_000)
    assert MINE.needs_renewal(0)


def test_a_certificate_of_another_authority_is_refused():
    stranger = issue(make_authority(CLUSTER, NOW_MS), TWO)
    with pytest.raises(IdentityError, match="not signed by the authority"):
        MINE.verify_peer(to_der(stranger.certificate), NOW_MS)


def test_a_node_of_another_cluster_is_refused_even_with_our_authority():
    stranger = issue(AUTHORITY, TWO, cluster=ClusterId(b"x" * 16))
    with pytest.raises(IdentityError, match="belongs to cluster 7878"):
        MINE.verify_peer(to_der(stranger.certificate), NOW_MS)


def test_the_certificate_of_the_authority_is_not_a_node_certificate():
    with pytest.raises(IdentityError, match="names no node"):
        MINE.verify_peer(to_der(AUTHORITY.certificate), NOW_MS)


def test_two_authorities_are_trusted_while_one_replaces_the_other():
    new = make_authority(CLUSTER, NOW_MS)
    both = (AUTHORITY.certificate, new.certificate)
    theirs = issue(new, TWO)
    changing = PeerCredentials(theirs.certificate, theirs.key, both)
    assert changing.issuer == new.certificate
    assert changing.verify_peer(to_der(MINE.certificate), NOW_MS) == MINE.name
    with pytest.raises(IdentityError):
        MINE.verify_peer(to_der(theirs.certificate), NOW_MS)


def test_credentials_whose_parts_do_not_belong_together_are_refused():
    with pytest.raises(IdentityError, match="key does not belong"):
        PeerCredentials(MINE.certificate, make_key(), MINE.authorities)
    with pytest.raises(IdentityError, match="not signed"):
        PeerCredentials(MINE.certificate, MINE.key, (make_authority(CLUSTER, NOW_MS).certificate,))
    with pytest.raises(IdentityError, match="not a valid certificate"):
        PeerCredentials(b"junk", MINE.key, MINE.authorities)
    with pytest.raises(IdentityError, match="not a valid private key"):
        PeerCredentials(MINE.certificate, b"junk", MINE.authorities)


def test_a_seed_is_known_by_the_fingerprint_of_its_authority():
    seed, authority = to_der(MINE.certificate), to_der(AUTHORITY.certificate)
    pin = fingerprint(AUTHORITY.certificate)
    assert verify_pinned(seed, authority, pin, NOW_MS) == MINE.name
    other = make_authority(CLUSTER, NOW_MS)
    with pytest.raises(IdentityError, match="another cluster than the token"):
        verify_pinned(seed, to_der(other.certificate), pin, NOW_MS)
    with pytest.raises(IdentityError, match="not signed"):
        verify_pinned(to_der(issue(other, ONE).certificate), authority, pin, NOW_MS)


def test_only_the_key_of_a_signing_request_is_used():
    key = make_key()
    request = make_request(key)
    name = PeerName(CLUSTER, NodeId(7))
    certificate = issue_certificate(AUTHORITY, request, name, NOW_MS)
    assert PeerCredentials(certificate, key, MINE.authorities).name == name
    assert key_fingerprint(certificate) != key_fingerprint(MINE.certificate)
    forged = request[:-1] + bytes([request[-1] ^ 1])
    with pytest.raises(IdentityError, match="signed with its own key"):
        issue_certificate(AUTHORITY, forged, name, NOW_MS)


def test_only_keys_of_our_curve_are_signed():
    key = ec.generate_private_key(ec.SECP384R1())
    request = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([]))
    signed = request.sign(key, x509.base.hashes.SHA256())
    with pytest.raises(IdentityError, match="P-256"):
        issue_certificate(
            AUTHORITY, signed.public_bytes(serialization.Encoding.DER), MINE.name, NOW_MS
        )


def test_secrets_are_not_shown():
    assert b"PRIVATE" in MINE.key
    assert "PRIVATE" not in repr(MINE) + repr(AUTHORITY)


def damage(data, where, value):
    return data[:where] + bytes([value]) + data[where + 1 :]


@given(st.binary(max_size=600))
def test_invalid_certificate_bytes_raise_the_expected_error(data):
    with pytest.raises(IdentityError):
        MINE.verify_peer(data, NOW_MS)
    with pytest.raises(IdentityError):
        issue_certificate(AUTHORITY, data, MINE.name, NOW_MS)


@example(where=12, value=1)  # an unknown version, for which cryptography raises its own error type
@given(st.integers(0, 10_000), st.integers(0, 255))
def test_a_damaged_certificate_or_request_never_passes(where, value):
    der = to_der(MINE.certificate)
    damaged = damage(der, where % len(der), value)
    if damaged != der:
        with pytest.raises(IdentityError):
            MINE.verify_peer(damaged, NOW_MS)
    request = make_request(MINE.key)
    damaged = damage(request, where % len(request), value)
    if damaged != request:
        with pytest.raises(IdentityError):
            issue_certificate(AUTHORITY, damaged, MINE.name, NOW_MS)
