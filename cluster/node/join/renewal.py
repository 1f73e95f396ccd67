"""Renews a running node's certificate when it is old, or when the clock was wrong at the time it was signed."""

from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path

import attrs
import msgspec
import trio

from cluster.base.runtime import Runtime
from cluster.node.join.peer_identity import PeerIdentity
from cluster.state.directory import CERTIFICATE_FILE
from cluster.state.mirror import write_mirrored
from cluster.transport.peer_transport import PeerTransport
from cluster.transport.tls.identity import issue_certificate, make_request

# Short, because after a clock correction peers may refuse the node until it has renewed.
CHECK_SECONDS = 3.0


class CertificateRenewed(msgspec.Struct, frozen=True):
    """Event: the node has signed a new certificate for itself."""

    not_stored: str | None  # why it could not be saved; the next start then renews again


async def renew_certificate(
    identity: PeerIdentity,
    state: Path,
    transport: PeerTransport,
    runtime: Runtime,
    rest: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint,
) -> None:
    """Keeps the transport's certificate valid by this node's wall clock, until cancelled. The key does not change.

    `rest` delays the next check while no peer can be refusing this node.
    """
    credentials = identity.credentials
    while True:
        now_ms = runtime.wall_ms()
        if credentials.needs_renewal(now_ms):
            request = make_request(credentials.key)
            certificate = issue_certificate(identity.authority, request, identity.name, now_ms)
            credentials = attrs.evolve(credentials, certificate=certificate)
            transport.replace_credentials(credentials)
            problem = None
            try:
                await runtime.offload(
                    partial(write_mirrored, state / CERTIFICATE_FILE, certificate)
                )
            except OSError as error:
                problem = str(error)
            runtime.emit(CertificateRenewed(problem))
        await trio.sleep(CHECK_SECONDS)
        await rest()
