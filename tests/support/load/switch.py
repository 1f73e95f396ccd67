"""Machines in network namespaces, on a switch whose ports can have a limited rate.

Unlike in tests/support/e2e/lan.py, the kernel forwards the packets, so a full link costs the test no CPU time.
The clients are on the switch itself, and have no limit of their own.
"""

import contextlib
import subprocess
from collections.abc import Iterator
from pathlib import Path

from tests.support.e2e.cluster import Place
from tests.support.e2e.network_namespaces import MTU, NetworkNamespace
from tests.support.programs import require

LINK_MBIT = 50  # low enough that the links are the bottleneck of a cluster that shares two cores
_SUBNET = "198.19.0"
_CLIENTS = f"{_SUBNET}.254"


class Switch:
    """The links of the machines 0, 1, …, which have no limit at first."""

    def __init__(self, namespaces: list[NetworkNamespace]) -> None:
        self._namespaces = namespaces

    def place(self, machine: int, source: Path | None = None) -> Place:
        """Returns the place of a node that has the default settings, and leads a process group."""
        wrapper = "setsid", *self._namespaces[machine].wrapper
        return Place(_address_of(machine), wrapper, source, settings={})

    @contextlib.contextmanager
    def limited(self, rates_mbit: list[float]) -> Iterator[None]:
        """Gives each machine's link a rate in both directions, and a queue of 20 ms and 32 KiB."""
        with contextlib.ExitStack() as stack:
            for machine, (inside, mbit) in enumerate(
                zip(self._namespaces, rates_mbit, strict=True)
            ):
                shape = f"tbf rate {mbit}mbit burst 32k latency 20ms"
                for device, namespace in (f"port{machine}", None), ("eth0", inside):
                    _run("tc", namespace, f"qdisc add dev {device} root {shape}")
                    stack.callback(_run, "tc", namespace, f"qdisc delete dev {device} root")
            yield

    def sent_bytes(self) -> int:
        """Returns how much all machines have sent to each other and to clients, with the headers of packets."""
        rows = (line.split() for line in Path("/proc/net/dev").read_text().splitlines())
        return sum(int(row[1]) for row in rows if row[0].startswith("port"))


@contextlib.contextmanager
def open_switch(machines: int) -> Iterator[Switch]:
    """Yields a new switch. The program must have called `enter_network_namespace`."""
    with contextlib.ExitStack() as stack:
        _run("ip", None, "link add switch type bridge", *_configure("switch", _CLIENTS))
        stack.callback(_run, "ip", None, "link delete switch")
        namespaces = [
            stack.enter_context(contextlib.closing(NetworkNamespace())) for _ in range(machines)
        ]
        for machine, namespace in enumerate(namespaces):
            port, peer = f"port{machine}", f"eth0 netns {namespace.pid}"
            _run("ip", None, f"link add {port} up master switch type veth peer {peer}")
            stack.callback(_run, "ip", None, f"link delete {port}")
            _run("ip", namespace, "link set lo up", *_configure("eth0", _address_of(machine)))
        yield Switch(namespaces)


def _address_of(machine: int) -> str:
    return f"{_SUBNET}.{machine + 1}"


def _configure(device: str, address: str) -> list[str]:
    return [
        f"address add {address}/24 dev {device}",
        f"link set {device} mtu {MTU} up",
        # CUBIC is the default of most distributions, but perhaps not of this machine.
        f"route replace {_SUBNET}.0/24 dev {device} congctl cubic",
    ]


def _run(program: str, namespace: NetworkNamespace | None, *lines: str) -> None:
    command = [*(namespace.wrapper if namespace else ()), require(program), "-batch", "-"]
    subprocess.run(command, input="\n".join([*lines, ""]), text=True, check=True)
