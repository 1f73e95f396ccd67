"""The "fill drive" scenario: objects written while a drive is full must survive the loss of another node."""

import http.client
import time
from contextlib import closing, suppress

from cli.chaos import faults
from cli.chaos.clients import CHAOS_BUCKET, SIZES, ClientConnection
from cli.chaos.cluster import ChaosCluster, ChaosDrive
from cli.chaos.records import Wrong, body_of

_SIZES = (*SIZES, 9_000_000)  # the last one is streamed
_LATE_SECONDS = 3.0  # for the shards that a PUT does not wait for
_READ_SECONDS = 30.0  # an object counts as unreadable after that
_CLIENT_ERRORS = (OSError, http.client.HTTPException)


def fill_drive(cluster: ChaosCluster, drive: ChaosDrive) -> None:
    """Fills the drive, writes objects, kills another node, and reads them back. Failures go to `cluster.wrong`."""
    victim = cluster.rng.choice([node for node in cluster.nodes if node is not drive.node])
    survivor = next(node for node in cluster.nodes if node not in (drive.node, victim))
    bodies = {
        f"full/{size}": body_of("full", (cluster.rng.getrandbits(32), size)) for size in _SIZES
    }
    faults.pretend(drive.node.state, drive.name, "full")
    cluster.wait(lambda status: any(row.state == "out_of_space" for row in status.drives))
    with closing(ClientConnection(survivor.endpoint, cluster.keys())) as client:
        stored = {key: body for key, body in bodies.items() if _put(client, key, body)}
        if not stored:
            cluster.wrong.append(Wrong("full/", "no PUT succeeded while one drive was full"))
        time.sleep(_LATE_SECONDS)
        assert victim.process is not None
        victim.process.kill()
        victim.process.wait()
        deadline = time.monotonic() + _READ_SECONDS
        cluster.wrong += [
            Wrong(
                key, f"written while a drive was full, and unreadable without node {victim.number}"
            )
            for key, body in stored.items()
            if _get(client, key, deadline) != body
        ]
    victim.start()
    faults.pretend(drive.node.state, drive.name, "none")


def _put(client: ClientConnection, key: str, body: bytes) -> bool:
    with suppress(*_CLIENT_ERRORS):
        return client.ask("PUT", f"/{CHAOS_BUCKET}/{key}", body)[0] == 200
    return False


def _get(client: ClientConnection, key: str, deadline: float) -> bytes | None:
    """Reads an object, retrying until the deadline. Returns None if it could not be read."""
    while True:
        with suppress(*_CLIENT_ERRORS):
            status, body = client.ask("GET", f"/{CHAOS_BUCKET}/{key}")
            if status == 200:
                return body
        if time.monotonic() > deadline:
            return None
        time.sleep(0.5)
