"""Measures the service that a bystander gets beside one hostile caller, first from storectl and then from MinIO."""

import contextlib
import http.client
import itertools
import multiprocessing
import statistics
import time
from collections import Counter
from collections.abc import Iterator, Mapping
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

import attrs

from cluster.base.capacity import fitting_workers, memory_bytes, usable_cores
from tests.support.e2e.cluster import free_port
from tests.support.load.clients import (
    KIB,
    LOAD_BUCKET,
    MIB,
    OK,
    PATIENCE_SECONDS,
    Clients,
    Reply,
    Request,
    create_bucket,
)
from tests.support.load.hostile import HOSTILE_CALLERS, Target, prepare
from tests.support.load.machines import DRIVES, destroy, running_machines
from tests.support.load.switch import Switch, open_switch
from tests.support.minio.cluster import running_minio_cluster

MAX_RATIO = 2  # of the bystander's time to its time on MinIO
HARMLESS_GET_SECONDS = 0.5  # below this, the ratio of two single delays is only noise
_HEAD_START_SECONDS = 3  # of the hostile caller
_WARMING_CLIENTS = 4  # so that each worker has loaded its modules, and has connected to its peers
_KEYS = "application", "application-secret"
_GET = Request("GET", "photo", MIB)
_GET_PAUSE_SECONDS = 0.2
_UPLOAD = Request("PUT", "upload", MIB)
_UPLOAD_BYTES_PER_SECOND = 500_000
_UPLOAD_PIECE_BYTES = 8 * KIB


@attrs.frozen
class BystanderCell:
    """One machine with one drive, or several with two drives each, and one of HOSTILE_CALLERS."""

    machines: int
    kind: str

    def __str__(self) -> str:
        return f"{self.machines}-beside-{self.kind}"


BYSTANDER_CELLS = [BystanderCell(machines, kind) for machines in (1, 3) for kind in HOSTILE_CALLERS]


@attrs.frozen(kw_only=True)
class Service:
    """What the hostile caller and the bystander have got from one store."""

    hostile_requests: int
    median_get_seconds: float
    longest_get_seconds: float
    longest_upload_seconds: float
    failures: Mapping[str, int]  # of the bystander, by their kind


@attrs.frozen
class Comparison:
    """The result of a cell."""

    ours: Service
    minio: Service

    @property
    def get_ratio(self) -> float:
        """The bystander's longest GET, divided by that on MinIO."""
        return self.ours.longest_get_seconds / self.minio.longest_get_seconds

    @property
    def upload_ratio(self) -> float:
        """The bystander's longest upload, divided by that on MinIO."""
        return self.ours.longest_upload_seconds / self.minio.longest_upload_seconds

    def find_problems(self) -> list[str]:
        """Returns the promises that storectl has broken."""
        problems = [f"{count} {kind}" for kind, count in sorted(self.ours.failures.items())]
        if self.get_ratio > MAX_RATIO and self.ours.longest_get_seconds > HARMLESS_GET_SECONDS:
            problems.append("slow GET")
        if self.upload_ratio > MAX_RATIO:
            problems.append("slow upload")
        return problems


def compare_stores(
    cell: BystanderCell, root: Path, seconds: float, source: Path | None
) -> Comparison:
    """Returns the result after the bystander has used each store for `seconds`. It leaves the logs below `root`."""
    (root / "minio").mkdir(parents=True)
    with open_switch(cell.machines) as switch:
        with _running_storectl(root, switch, cell.machines, source) as node:
            ours = _measure(cell.kind, node, seconds, root / "replies.txt")
        with _running_minio(root / "minio", switch, cell.machines) as node:
            minio = _measure(cell.kind, node, seconds, root / "minio/replies.txt")
    return Comparison(ours, minio)


@contextlib.contextmanager
def _running_storectl(root: Path, switch: Switch, machines: int, source: Path | None) -> Iterator:
    """Yields the first node of a new store."""
    if machines > 1:
        with running_machines(root, switch, machines, source) as nodes:
            yield nodes[0]
        return
    workers = fitting_workers(usable_cores(), memory_bytes())  # the default
    node = switch.place(0, source).node(
        root / "node0", 1, _KEYS, free_port(), "--bootstrap=1", f"--workers={workers}"
    )
    node.stays_quiet = True
    try:
        node.start()
        yield node
    finally:
        destroy(node)
        node.wait_stopped()


@contextlib.contextmanager
def _running_minio(root: Path, switch: Switch, machines: int) -> Iterator:
    """Yields the first node of a new store."""
    addresses = [f"{switch.place(machine).host}:9000" for machine in range(machines)]
    drives = machines * DRIVES if machines > 1 else 1
    with running_minio_cluster(
        root, addresses, _KEYS, drive_count=drives, wrapper_of=lambda n: switch.place(n).wrapper
    ) as nodes:
        for node in nodes:
            node.wait_ready(root, drives)
        yield nodes[0]


def _measure(kind: str, node, seconds: float, record: Path) -> Service:
    """Runs both callers against one node, and writes the bystander's replies to `record`."""
    target = Target(node.endpoint, node.access_key, node.secret_key)
    create_bucket(node)
    first_requests = [attrs.evolve(_GET, method="PUT"), _GET]
    first_replies = Clients([node], [first_requests] * _WARMING_CLIENTS).run_all()
    assert all(reply.outcome == OK for reply in first_replies), first_replies
    reader = Clients([node], [itertools.repeat(_GET)], pause_seconds=_GET_PAUSE_SECONDS)
    uploads = []
    # In this process, the hostile caller's threads would delay the bystander's.
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        pool.submit(prepare, kind, target).result()
        deadline = time.monotonic() + _HEAD_START_SECONDS + seconds
        hostile_requests = pool.submit(HOSTILE_CALLERS[kind], target, deadline)
        time.sleep(_HEAD_START_SECONDS)
        with reader.running():
            while time.monotonic() < deadline:
                uploads.append(_upload_slowly(target))
    replies = reader.replies + uploads
    record.write_text("".join(f"{reply}\n" for reply in replies))
    return Service(
        hostile_requests=hostile_requests.result(),
        median_get_seconds=statistics.median(reply.seconds for reply in reader.replies),
        longest_get_seconds=max(reply.seconds for reply in reader.replies),
        longest_upload_seconds=max(reply.seconds for reply in uploads),
        failures=Counter(reply.outcome for reply in replies if reply.outcome != OK),
    )


def _upload_slowly(target: Target) -> Reply:
    head = target.presigned_head("PUT", f"/{LOAD_BUCKET}/{_UPLOAD.key}", _UPLOAD.size)
    began = time.monotonic()
    try:
        with target.begin(head, PATIENCE_SECONDS) as connection:
            for sent in range(0, _UPLOAD.size, _UPLOAD_PIECE_BYTES):
                time.sleep(max(0, began + sent / _UPLOAD_BYTES_PER_SECOND - time.monotonic()))
                connection.sendall(bytes(_UPLOAD_PIECE_BYTES))
            with http.client.HTTPResponse(connection) as response:
                response.begin()
                outcome = OK if response.status == 200 else f"status {response.status}"
    except (OSError, http.client.HTTPException) as error:
        outcome = type(error).__name__
    return Reply(_UPLOAD, 0, outcome, time.monotonic() - began)
