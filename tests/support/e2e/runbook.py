"""Runs the commands of docs/how-to/disaster-recovery.md (the runbook), exactly as written, against real nodes.

An entry of the runbook is a `##` section. Each of its commands is an indented line with
the name of a machine as its prompt, and may be continued with a backslash:

    node1$ storectl cluster status --state /var/lib/storectl

Other indented lines show output, and are not compared. To add an entry, write the section, and a test in
test_runbook.py that is marked with `@entry(HEADING)`, brings the disaster about, and calls `Runbook.run`.

Only what is bound to a machine is translated:

| in the document | in the test |
|---|---|
| `nodeN$` | the N-th NodeProcess that the Runbook was given |
| /var/lib/storectl, /mnt/… | `state`, and … below the root of that node |
| /media/usb/… | a directory that all nodes share |
| 10.0.0.N:4000 | the peer port that node N was formed with |
| 10.x.y.z:4000 | a free port, the same one at each mention |
| 0.0.0.0:9000 | a free port |
| anything else, such as a node id | as `Runbook.names` says |
"""

import os
import re
import shlex
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import attrs

from tests.support.checkout import ROOT
from tests.support.e2e.cluster import ClusterOfProcesses, free_port
from tests.support.e2e.forking import ForkedProcess
from tests.support.e2e.node import NodeProcess

PASSPHRASE = "correct horse battery"
TESTED: set[str] = set()  # headings


class Command(NamedTuple):
    """A line that the operator types on the machine with this number, from 1 on."""

    machine: int
    line: str


def read_entries(page: str = "disaster-recovery.md") -> dict[str, list[Command]]:
    """The commands of each entry, by its heading."""
    runbook = (ROOT / "docs/how-to" / page).read_text()
    entries = {}
    for section in runbook.split("\n## ")[1:]:
        heading, _, text = section.partition("\n")
        assert not re.search(r"^ +(\$ )?storectl ", text, re.MULTILINE), f"{heading}: no prompt"
        lines = re.findall(r"^    node(\d+)\$ (.*)$", re.sub(r"\\\n +", "", text), re.MULTILINE)
        entries[heading] = [Command(int(machine), line) for machine, line in lines]
    return entries


def entry[Test: Callable](*headings: str) -> Callable[[Test], Test]:
    """Marks the test that runs these entries."""
    TESTED.update(headings)
    return lambda test: test


@attrs.define
class Runbook:
    """An operator who follows the runbook. `cluster.nodes` are the machines; they need not be running."""

    cluster: ClusterOfProcesses
    shared: Path
    names: dict[str, str] = attrs.field(factory=dict)  # words of the document, and their values
    _ports: dict[str, int] = attrs.field(factory=dict)

    def run(self, heading: str, *, statuses: tuple[int, ...] = (0,)) -> list[str]:
        """Runs all commands of an entry in order, and returns what each has printed.

        `node start` is left running; any other command must end with one of `statuses`.
        """
        commands = read_entries()[heading]
        assert commands, heading
        return [self.run_command(command, statuses=statuses) for command in commands]

    def run_command(self, command: Command, *, statuses: tuple[int, ...] = (0,)) -> str:
        """Runs one command; see `run`. A command that needs a node first waits until that node listens."""
        node = self.cluster.nodes[command.machine - 1]
        line = self._translate(command.line, node)
        words = shlex.split(line)
        environment = os.environ | node.settings | {"STORECTL_PASSPHRASE": PASSPHRASE}
        # Each machine sees only its own node, and has no profiles.
        environment |= {"STORECTL_SEARCH_ROOT": str(node.state), "XDG_CONFIG_HOME": os.devnull}
        self.shared.mkdir(exist_ok=True)
        node.root.mkdir(exist_ok=True)
        if words[:3] == ["storectl", "node", "start"]:
            assert node.process is None, f"node{command.machine} is running already"
            node.starts += 1
            (node.state / "endpoint.json").unlink(missing_ok=True)
            node.process = ForkedProcess(words[1:], environment, node.log, node.log)
            return ""
        if words[0] != "storectl":
            return subprocess.check_output(["bash", "-ec", line], text=True, timeout=120)
        if node.process is not None:
            node.wait_ready()
        output, errors = node.root / "output", node.root / "errors"
        if words[-2] == ">":
            words, output = words[:-2], Path(words[-1])
        for path in (output, errors):
            path.write_text("")
        status = ForkedProcess(words[1:], environment, output, errors).wait(120)
        printed = output.read_text() + errors.read_text()
        assert status in statuses, f"{command.line}\nexit status {status}\n{printed}"
        return printed

    def _translate(self, line: str, node: NodeProcess) -> str:
        def address(match: re.Match[str]) -> str:
            if match[1].startswith("10.0.0.") and int(match[2]) <= len(self.cluster.peer_ports):
                return f"127.0.0.1:{self.cluster.peer_ports[int(match[2]) - 1]}"
            if match[1] not in self._ports:
                self._ports[match[1]] = free_port()
            return f"127.0.0.1:{self._ports[match[1]]}"

        words = {
            "/var/lib/storectl": str(node.state),
            "/mnt/copy-state": str(node.state),
            "/mnt/": f"{node.root}/",
            "/media/usb/": f"{self.shared}/",
            "0.0.0.0:9000": "127.0.0.1:0",
            **self.names,
        }
        line = re.sub(r"(10\.\d+\.\d+\.(\d+)):4000", address, line)
        return re.sub("|".join(map(re.escape, words)), lambda match: words[match[0]], line)
