"""Names what each worker of a node has: its address, and what a new cluster must know of it."""

import hashlib
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path

import attrs

from cluster.base.errors import ConfigError
from cluster.base.ids import DriveId
from cluster.base.runtime import Runtime
from cluster.layout.document import NodeEntry
from cluster.node.join.address import listen_for_proof, peer_address
from cluster.node.join.peer_identity import read_key
from cluster.node.join.server import Founder, node_of
from cluster.node.join.worker_folders import worker_folder
from cluster.state.config import Config
from cluster.transport.identity import make_request, request_fingerprint

_LAST_PORT = 65535


def with_addresses(config: Config, worker: int) -> Config:
    """Gives a worker its addresses for other nodes: the ports of the workers follow each other.

    Raises ConfigError.
    """
    return attrs.evolve(
        config,
        peer_listen=_shift_port(config.peer_listen, worker),
        peer_address=_shift_port(config.peer_address, worker),
    )


def _shift_port(address: str, worker: int) -> str:
    host, _, port = address.rpartition(":")
    if not port or not int(port):
        return address
    if int(port) + worker > _LAST_PORT:
        raise ConfigError(
            f"worker {worker} gets the port {worker} above {address}, and there is none: take a lower one"
        )
    return f"{host}:{int(port) + worker}"


def drive_ids(key: bytes, paths: Sequence[Path]) -> tuple[DriveId, ...]:
    """Makes ids for fresh drives. A node that asks again gives its drives the same ids."""
    return tuple(DriveId(hashlib.sha256(key + str(path).encode()).digest()[:16]) for path in paths)


@asynccontextmanager
async def present_workers(
    config: Config, paths: Sequence[Path], state: Path, runtime: Runtime
) -> AsyncIterator[tuple[Founder, ...]]:
    """Describes the workers of a new node beside its first one, and proves their addresses while the block runs.

    `config`, `paths` and `state` are those of the first worker. Raises ConfigError.
    """
    founders = []
    async with AsyncExitStack() as stack:
        for worker in range(1, config.workers):
            key = await runtime.offload(partial(read_key, worker_folder(state, worker)))
            fingerprint, own = (
                request_fingerprint(make_request(key)),
                with_addresses(config, worker),
            )
            port = await stack.enter_async_context(listen_for_proof(own.peer_listen, fingerprint))
            entry = NodeEntry(
                node=node_of(fingerprint), address=peer_address(own, port), fingerprint=fingerprint,
                machine=config.machine, worker=worker, name=config.node_name,
            )  # fmt: skip
            drives = drive_ids(key, [worker_folder(path, worker) for path in paths])
            founders.append(Founder(entry, drives))
        yield tuple(founders)
