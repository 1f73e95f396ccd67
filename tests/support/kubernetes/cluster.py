"""A real Kubernetes cluster on one host. Only DNS and the provisioner are stand-ins, and pods have no cgroups."""

import contextlib
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import attrs
import httpx2

from tests.support.kubernetes.control_plane import open_control_plane
from tests.support.kubernetes.disks import LocalDisks
from tests.support.kubernetes.dns import open_dns
from tests.support.kubernetes.machines import MachinePool
from tests.support.kubernetes.namespaces import confine


@attrs.frozen
class Kubernetes:
    api: httpx2.Client
    machines: MachinePool


@contextlib.contextmanager
def open_kubernetes(directory: Path) -> Iterator[Kubernetes]:
    """Yields a cluster with three machines in three zones. `directory` gets their files and all logs."""
    confine()
    with (
        open_control_plane(directory) as api,
        open_dns(api, directory) as update_dns,
        _repeating(update_dns),
        _repeating(LocalDisks(api, directory / "disks").reconcile),
        contextlib.closing(MachinePool(api, directory)) as machines,
    ):
        for zone in "east", "north", "west":
            machines.add(zone)
        yield Kubernetes(api, machines)


@contextlib.contextmanager
def _repeating(reconcile: Callable[[], None]) -> Iterator[None]:
    is_over = threading.Event()

    def repeat() -> None:
        while not is_over.wait(1):
            with contextlib.suppress(httpx2.HTTPError):
                reconcile()

    with ThreadPoolExecutor(1) as pool:
        thread = pool.submit(repeat)
        try:
            yield
        finally:
            is_over.set()
        thread.result()
