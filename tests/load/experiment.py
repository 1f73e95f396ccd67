"""Runs one cell: loads a new cluster, destroys a machine that it can spare, and reads everything back."""

import contextlib
import itertools
import re
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import attrs
import msgspec

from cli.client import send_request
from cluster.admin.api.base import AdminError
from cluster.admin.api.nodes import CheckNodeStop, ListNodes
from cluster.admin.api.status import ClusterStatus, GetClusterStatus
from tests.load.cells import AT_SLOW_MACHINE, CPU, DISK, LINK, Cell, Result
from tests.load.throttle import throttled
from tests.support.disks.disk import GIB, Disk, mounted_disk
from tests.support.e2e.node import NodeProcess
from tests.support.load.clients import (
    MIB,
    OK,
    PATIENCE_SECONDS,
    SLOW_DOWN,
    WRONG_BYTES,
    Clients,
    Reply,
    Request,
    count_bytes,
    create_bucket,
)
from tests.support.load.machines import DRIVES, destroy, running_machines
from tests.support.load.switch import LINK_MBIT, Switch, open_switch
from tests.support.waiting import block_until

_READERS = 8
_ASKED, _HEALTHY = 0, 1  # the machine that reports the status, and the preferred one to destroy


def run_cell(cell: Cell, root: Path, seconds: float, source: Path | None) -> Result:
    """Returns the result after at least `seconds` of load. It leaves logs and answers in text files below `root`."""
    with contextlib.ExitStack() as stack:
        disks = [
            stack.enter_context(mounted_disk(root / f"node{n}/drive{drive + 1}", "ext4", 16 * GIB))
            for n, drive in itertools.product(range(cell.machines), range(DRIVES))
        ]
        switch = stack.enter_context(open_switch(cell.machines))
        nodes = stack.enter_context(running_machines(root, switch, cell.machines, source))
        _warm_up(nodes)
        names = [_find_name(node) for node in nodes]
        count = cell.clients
        clients = Clients(nodes, [_uploads(cell, number) for number in range(count)])

        # The last uploads finish at full speed.
        with contextlib.ExitStack() as uploading, _slowed(cell, switch, disks, nodes):
            uploading.enter_context(clients.running())
            began = time.monotonic()
            time.sleep(seconds)
            block_until(
                lambda: len(clients.replies) >= count * 2 // 3,
                2 * PATIENCE_SECONDS,
                describe=lambda: "the uploads do not end",
            )
            status = _ask(nodes[_ASKED], GetClusterStatus())
            victim = _choose_victim(cell, nodes[_ASKED], names, status) if status else None
            replies, elapsed = list(clients.replies), time.monotonic() - began
            clients.stop()
            if victim is not None:
                destroy(nodes[victim])

        (root / "replies.txt").write_text("".join(f"{reply}\n" for reply in replies))
        stored = [reply.request for reply in clients.replies if reply.outcome == OK]
        lost = _find_lost([node for n, node in enumerate(nodes) if n != victim], stored)
        (root / "lost.txt").write_text("".join(f"{reply}\n" for reply in lost))
    return Result(
        mib_per_second=count_bytes(replies) / MIB / elapsed,
        failures=Counter(
            reply.outcome + AT_SLOW_MACHINE * (reply.node == cell.slow_machine)
            for reply in replies
            if reply.outcome not in {OK, SLOW_DOWN}
        ),
        slow_downs=sum(reply.outcome == SLOW_DOWN for reply in replies),
        named=_find_named(status, nodes, names) if status else {},
        has_status=status is not None,
        destroyed=victim,
        acknowledged=len(stored),
        lost=len(lost),
    )


def _warm_up(nodes: list[NodeProcess]) -> None:
    """Lets the nodes open their connections and load their modules at full speed."""
    create_bucket(nodes[0])
    Clients(nodes, [[Request("PUT", f"first/{n}", MIB)] for n in range(4 * len(nodes))]).run_all()
    send_request(nodes[_ASKED].state, GetClusterStatus())


def _uploads(cell: Cell, client: int) -> Iterator[Request]:
    for number in itertools.count(client):
        yield Request("PUT", f"{client}/{number}", cell.sizes[number % len(cell.sizes)])


@contextlib.contextmanager
def _slowed(
    cell: Cell, switch: Switch, disks: list[Disk], nodes: list[NodeProcess]
) -> Iterator[None]:
    with contextlib.ExitStack() as stack:
        rates = [LINK_MBIT / factor for factor in cell.slowness(LINK, len(nodes))]
        stack.enter_context(switch.limited(rates))
        for disk, factor in zip(disks, cell.slowness(DISK, len(disks)), strict=True):
            disk.control.slowness = factor
            stack.callback(setattr, disk.control, "slowness", 0)
        for node, factor in zip(nodes, cell.slowness(CPU, len(nodes)), strict=True):
            if factor > 1:
                stack.enter_context(throttled(node.process.pid, factor))
        yield


def _find_name(node: NodeProcess) -> str:
    return next(row.name for row in send_request(node.state, ListNodes()) if row.is_asked)


def _ask(node: NodeProcess, request):
    """Executes an admin request, and records the answer beside the node's log. Returns None if it fails."""
    began = time.monotonic()
    try:
        answer = send_request(node.state, request)
        text = msgspec.json.format(msgspec.json.encode(answer)).decode()
    except (AdminError, OSError) as error:
        answer, text = None, repr(error)
    with (node.root / "answers.txt").open("a") as file:
        print(f"{request} took {time.monotonic() - began:.1f} s\n{text}", file=file)
    return answer


def _choose_victim(
    cell: Cell, asked: NodeProcess, names: list[str], status: ClusterStatus
) -> int | None:
    """Returns a machine that can be spared. A healthy one comes first, since it has shards that a slow one lacks."""
    if (status.tolerates.read_nodes or 0) > 0:
        return _HEALTHY
    for machine in _HEALTHY, cell.slow_machine:
        verdict = None if machine is None else _ask(asked, CheckNodeStop(names[machine]))
        if verdict and verdict.ok:
            return machine
    return None


def _find_named(
    status: ClusterStatus, nodes: list[NodeProcess], names: list[str]
) -> dict[int, str]:
    warnings = "\n".join(one for one in status.warnings if re.search("far slower|too slow", one))
    slow = {
        machine: "slow"
        for machine, (node, name) in enumerate(zip(nodes, names, strict=True))
        if f"{node.root}/" in warnings or re.search(rf"\b{re.escape(name)}(?![\w-])", warnings)
    }
    return slow | {names.index(row.name): "down" for row in status.nodes if not row.is_up}


def _find_lost(survivors: list[NodeProcess], stored: list[Request]) -> list[Reply]:
    """Returns a failed GET for each object that no survivor can read, or that one has returned with wrong bytes."""
    unread = [attrs.evolve(request, method="GET") for request in stored]
    wrong, failed = [], []
    for node in survivors:
        block_until(
            lambda node=node: (
                sum(row.is_up for row in send_request(node.state, ListNodes())) >= len(survivors)
            ),
            describe=lambda: "the remaining nodes do not find each other",
        )
        replies = Clients([node], [unread[n::_READERS] for n in range(_READERS)]).run_all()
        wrong += [reply for reply in replies if reply.outcome == WRONG_BYTES]
        failed = [reply for reply in replies if reply.outcome not in {OK, WRONG_BYTES}]
        unread = [reply.request for reply in failed]
    return wrong + failed
