"""Remembers the peers of a node that is its own only seed, as the first node of a grown store may be (ADR 112).

Without its disks, such a node would know of no member that could admit it. The file is beside the spare record.
"""

from contextlib import suppress
from functools import partial
from pathlib import Path

from cluster.node.core import Core
from cluster.node.join.admission import StartOptions
from cluster.state.durable_files import create_directory, write_private

_PEERS_FILE = "peers"


async def remember_peers(core: Core, spare: Path) -> None:
    """Keeps the addresses of the other members in the directory `spare`, as far as it can. Runs until cancelled."""
    stored: list[str] = []
    while True:
        layout = core.layout
        others = set(layout.members) - {core.me}
        peers = [entry.address for entry in layout.nodes if entry.node in others]
        if peers != stored:
            with suppress(OSError):
                await core.runtime.offload(partial(_write_peers, spare, peers))
                stored = peers
        if core.layout is layout:
            await core.agreement.wait_changed()


def recall_seeds(options: StartOptions, spare: Path) -> tuple[str, ...]:
    """Returns the seeds, to which it adds the remembered peers if there is only one. Blocking."""
    if options.has_lone_seed:
        with suppress(OSError, UnicodeDecodeError):
            peers = (spare / _PEERS_FILE).read_text().split()
            return tuple(dict.fromkeys((*options.seeds, *peers)))
    return options.seeds


def _write_peers(spare: Path, peers: list[str]) -> None:
    create_directory(spare, 0o700)
    write_private(spare / _PEERS_FILE, "\n".join(peers).encode())
