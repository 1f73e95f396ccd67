"""Makes TLS 1.3 contexts from credentials that are in memory."""

import os
import ssl
from typing import Final

from cluster.transport.tls.identity import PeerCredentials

_NO_CHECK_TIME: Final = ssl.VerifyFlags(
    0x200000
)  # X509_V_FLAG_NO_CHECK_TIME: Credentials.verify_peer judges that
PEER_ALPN: Final = "storectl/1"
JOIN_ALPN: Final = "storectl-join/1"


def make_client_context(credentials: PeerCredentials) -> ssl.SSLContext:
    """Makes the context of a dialling node. It ignores host names: the caller checks the peer's certificate."""
    context = _make_context(ssl.PROTOCOL_TLS_CLIENT, [PEER_ALPN])
    context.verify_mode = ssl.CERT_REQUIRED
    _load(context, credentials)
    return context


def make_server_context(credentials: PeerCredentials) -> ssl.SSLContext:
    """Makes the context of an accepting node. A client without a certificate gets in, because it may want to join."""
    context = _make_context(ssl.PROTOCOL_TLS_SERVER, [PEER_ALPN, JOIN_ALPN])
    context.verify_mode = ssl.CERT_OPTIONAL
    _load(context, credentials)
    return context


def make_joining_context() -> ssl.SSLContext:
    """Makes the context of a node that has no certificate yet. It checks the authority by its fingerprint."""
    context = _make_context(ssl.PROTOCOL_TLS_CLIENT, [JOIN_ALPN])
    context.verify_mode = ssl.CERT_NONE
    return context


def _make_context(protocol: int, names: list[str]) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    context.check_hostname = False
    context.verify_flags |= _NO_CHECK_TIME
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.set_alpn_protocols(names)
    return context


def _load(context: ssl.SSLContext, credentials: PeerCredentials) -> None:
    """Loads the credentials through a file without a name, because Python's ssl reads keys only from files."""
    context.load_verify_locations(cadata=b"".join(credentials.authorities).decode())
    handle = os.memfd_create("credentials")
    try:
        os.write(handle, credentials.certificate + credentials.key)
        context.load_cert_chain(f"/proc/self/fd/{handle}")
    finally:
        os.close(handle)
