"""Creates TLS 1.3 contexts from in-memory credentials."""

import ssl
from typing import Final

from cluster.base.memory_files import memory_file
from cluster.transport.tls.identity import PeerCredentials

# X509_V_FLAG_NO_CHECK_TIME. PeerCredentials.verify_peer checks the validity period instead.
_NO_CHECK_TIME: Final = ssl.VerifyFlags(0x200000)
PEER_ALPN: Final = "storectl/1"
JOIN_ALPN: Final = "storectl-join/1"


def make_client_context(credentials: PeerCredentials) -> ssl.SSLContext:
    """Creates a client context. It does not check host names, so the caller must verify the peer's certificate."""
    context = _make_context(ssl.PROTOCOL_TLS_CLIENT, [PEER_ALPN])
    context.verify_mode = ssl.CERT_REQUIRED
    _load(context, credentials)
    return context


def make_server_context(credentials: PeerCredentials) -> ssl.SSLContext:
    """Creates a server context. The client certificate is optional, because a joining node has none yet."""
    context = _make_context(ssl.PROTOCOL_TLS_SERVER, [PEER_ALPN, JOIN_ALPN])
    context.verify_mode = ssl.CERT_OPTIONAL
    _load(context, credentials)
    return context


def make_joining_context() -> ssl.SSLContext:
    """Creates a client context for a joining node. It verifies nothing, so the caller must use `verify_pinned`."""
    context = _make_context(ssl.PROTOCOL_TLS_CLIENT, [JOIN_ALPN])
    context.verify_mode = ssl.CERT_NONE
    return context


def _make_context(protocol: int, names: list[str]) -> ssl.SSLContext:
    """Returns a TLS 1.3 context that offers these ALPN `names`, and checks neither host names nor dates."""
    context = ssl.SSLContext(protocol)
    context.check_hostname = False
    context.verify_flags |= _NO_CHECK_TIME
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.set_alpn_protocols(names)
    return context


def _load(context: ssl.SSLContext, credentials: PeerCredentials) -> None:
    """Makes a context present the node's certificate, and trust the cluster's certificate authorities."""
    context.load_verify_locations(cadata=b"".join(credentials.authorities).decode())
    with memory_file(credentials.certificate + credentials.key) as path:
        context.load_cert_chain(path)
