"""A pool of machines, each with its own containerd and kubelet."""

import contextlib
import itertools
from pathlib import Path

import httpx2

from tests.support.kubernetes.images import copy_image_store
from tests.support.kubernetes.programs import run_daemon

_SCRIPT = Path(__file__).with_name("machine.sh")
_UNSHARE = "unshare --mount --propagation=slave --pid --uts --kill-child --mount-proc"


class MachinePool:
    """Creates and destroys machines, as a cloud provider does. `zones` has the zone of each, by its name."""

    def __init__(self, api: httpx2.Client, directory: Path) -> None:
        self._api, self._directory = api, directory
        self._numbers = itertools.count(1)
        self._power: dict[str, contextlib.ExitStack] = {}
        self.zones: dict[str, str] = {}

    def add(self, zone: str) -> str:
        """Starts a machine, which joins the cluster a little later. Returns its name."""
        number = next(self._numbers)
        name = f"machine{number}"
        home = self._directory / name
        for part in "lib", "log":
            (home / part).mkdir(parents=True)
        copy_image_store(home / "lib/containerd")
        self._power[name], self.zones[name] = contextlib.ExitStack(), zone
        command = f"{_UNSHARE} bash {_SCRIPT} {number} {zone}"
        self._power[name].enter_context(run_daemon(command, home))
        return name

    def cut_power(self, name: str) -> None:
        """Kills all processes of a machine, without telling Kubernetes."""
        self._power[name].close()

    def remove(self, name: str) -> None:
        """Destroys a machine with its disks."""
        self.cut_power(name)
        self._api.delete(f"/api/v1/nodes/{name}")
        del self._power[name], self.zones[name]

    def replace(self, name: str) -> None:
        """Destroys a machine, and starts another in its zone."""
        zone = self.zones[name]
        self.remove(name)
        self.add(zone)

    def close(self) -> None:
        for name in self._power:
            self.cut_power(name)
