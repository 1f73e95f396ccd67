"""A peer over QUIC must prove its identity, and a node does not start with an aioquic that would not check that."""

import pytest
from aioquic import tls
from aioquic.buffer import encode_uint_var
from aioquic.quic.crypto import CryptoPair
from cryptography.hazmat.primitives.asymmetric import ec

from cluster.base.errors import ConfigError
from cluster.transport.base import PeerDownError
from cluster.transport.quic.connection import MutualTlsConnection
from tests.cluster.transport.places import place
from tests.support.transport.calls import ask, in_time, serving
from tests.support.transport.intruders import intrude
from tests.support.transport.networks import ONE, TWO, Cluster, issue


class AskingForNoCertificate(tls.Context):
    def __init__(self, **options):
        super().__init__(**options)
        self._request_client_certificate = False


NO_REQUEST = (tls, "Context", AskingForNoCertificate)


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"certificate": None, "private_key": None}, "a certificate is required"),
        ({"private_key": ec.generate_private_key(ec.SECP256R1())}, ""),
    ],
    ids=["no certificate", "a member's certificate without its key"],
)
@in_time
async def test_a_client_that_proves_no_identity_is_refused(changes, reason):
    cluster = Cluster()
    async with cluster.open(TWO):
        found = await intrude(*place(cluster, TWO), issue(cluster.authority, ONE), **changes)
    assert reason in found
    assert "greeting" not in found


@pytest.mark.parametrize(("offset", "is_closed"), [(8_000, False), (100_000, True)])
def test_a_stranger_cannot_make_a_handshake_buffer_a_large_gap(offset, is_closed):
    """The packet is an Initial with one CRYPTO frame of one byte (RFC 9000, sections 17.2.2 and 19.6)."""
    destination, number, tag_bytes = bytes(8), bytes(4), 16
    payload = (b"\x06" + encode_uint_var(offset) + b"\x01x").ljust(1200, b"\0")
    length = encode_uint_var(len(number) + len(payload) + tag_bytes)
    header = b"\xc3\0\0\0\x01\x08" + destination + b"\0\0" + length + number
    keys = CryptoPair()
    keys.setup_initial(destination, is_client=True, version=1)

    server = MutualTlsConnection(issue(Cluster().authority, ONE), 1200, destination)
    server.receive_datagram(keys.encrypt_packet(header, payload, 0), ("192.0.2.1", 1), now=0)
    assert server.is_closing() is is_closed


@pytest.mark.parametrize(
    ("change", "fault"),
    [
        (NO_REQUEST, "certificates of both sides"),
        ((tls.Context, "_check_certificate_verify_signature", lambda *_: None), "not have its key"),
        ((MutualTlsConnection, "buffered", property(lambda self: self._gone)), "has changed"),
        ((MutualTlsConnection, "buffered", 0), "state of a connection"),
    ],
)
async def test_a_transport_does_not_open_if_aioquic_has_changed(monkeypatch, change, fault):
    monkeypatch.setattr(*change)
    with pytest.raises(ConfigError, match=f"aioquic .* cannot be used .*{fault}"):
        async with Cluster().open(ONE):
            pass


@in_time
async def test_a_server_that_requests_no_certificate_accepts_nobody(monkeypatch):
    cluster = Cluster()
    async with cluster.open(ONE, prefer="quic") as one, cluster.open(TWO) as two, serving(two):
        monkeypatch.setattr(*NO_REQUEST)
        with pytest.raises(PeerDownError, match="a certificate is required"):
            await ask(one, TWO)
