"""Chooses the QUIC engine: qh3 if it is installed, else aioquic."""

from collections.abc import Callable
from importlib import metadata, util
from typing import Final

from cluster.transport.quic.engine import Engine
from cluster.transport.tls.identity import PeerCredentials

QH3_VERSION: Final = (
    "2.1.2"  # qh3_engine uses private names: another version must pass the tests first
)


def has_qh3() -> bool:
    """Whether the fast engine is installed, in the version that we know."""
    if util.find_spec("qh3") is None:
        return False
    return metadata.version("qh3") == QH3_VERSION


def load_engine(name: str) -> Callable[[PeerCredentials], Engine]:
    """Loads the engine `qh3` or `aioquic`, and imports only that one."""
    if name == "qh3":
        from cluster.transport.quic.qh3_engine import Qh3Engine  # noqa: PLC0415

        return Qh3Engine
    from cluster.transport.quic.aioquic_engine import AioquicEngine  # noqa: PLC0415

    return AioquicEngine
