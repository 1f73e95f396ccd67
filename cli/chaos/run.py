"""Makes a cluster of its own, breaks it while clients work, and waits after each fault until it is whole again."""

import random
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path

import attrs

from cli.chaos.clients import BUCKET, ChaosClient, ClientConnection, Felt
from cli.chaos.cluster import ChaosCluster
from cli.chaos.records import Wrong
from cli.chaos.scenarios import SCENARIOS
from cli.chaos.versions.driver import VersionClients
from cli.chaos.versions.model import Outcome
from cli.demo.local_cluster import start_cluster, stop_cluster

CLIENTS = 4
_LOADED_SECONDS = 10.0
_QUIET_SECONDS = 3.0  # before the first fault, and after each


@attrs.frozen
class Fault:
    """One fault, and what came of it."""

    what: str
    target: str
    seconds: float  # that it lasted
    whole_seconds: float | None  # from its end until the store was whole again; None: it never was
    felt: Felt
    is_planned: bool = False  # see Scenario

    @property
    def is_good(self) -> bool:
        """Whether the store became whole again, and no client has noticed a planned fault."""
        return self.whole_seconds is not None and not (self.is_planned and self.felt.failed_first)


@attrs.define
class Verdict:
    """What a run has shown."""

    seed: int
    seconds: float = 0.0
    felt: Felt = attrs.field(factory=Felt)
    faults: list[Fault] = attrs.field(factory=list)
    wrong: list[Wrong] = attrs.field(factory=list)
    objects: int = 0  # keys that were checked in the end
    version_outcomes: Counter[Outcome] = attrs.field(factory=Counter)  # on keys of many versions

    @property
    def is_good(self) -> bool:
        """Whether nothing was lost, and the store has passed each fault."""
        return not self.wrong and all(fault.is_good for fault in self.faults)


class ChaosRun:
    """One run on a cluster below `root`, a new directory. Call `run` once."""

    def __init__(self, root: Path, seed: int, say: Callable[[str], None]) -> None:
        self._root, self._say = root, say
        self._rng = random.Random(seed)  # noqa: S311 - no secret
        self._cluster = ChaosCluster(root, self._rng)
        self._felt = Felt()  # during the present fault
        self.verdict = Verdict(seed, wrong=self._cluster.wrong)

    def run(self, seconds: float, only: Sequence[str] = ()) -> Verdict:
        """Break the store for so long, with these kinds of faults alone if there are any. Raises StartError."""
        kinds = [kind for kind in SCENARIOS if not only or kind in only]
        verdict = self.verdict
        try:
            start_cluster(self._cluster.nodes)
            with self._clients() as clients, self._version_clients() as version_clients:
                time.sleep(_QUIET_SECONDS)
                self._cluster.learn_usual()
                begun = time.monotonic()
                order: list[str] = []
                while time.monotonic() < begun + seconds and verdict.is_good:
                    order = order or self._rng.sample(kinds, len(kinds))
                    verdict.faults.append(self._break(order.pop(), version_clients))
                    time.sleep(_QUIET_SECONDS)
                verdict.seconds = time.monotonic() - begun
            self._say("reading everything once more")
            for client in clients:
                client.check_everything()
                verdict.objects += len(client.records.keys)
                verdict.wrong += client.records.wrong.values()
            verdict.wrong += version_clients.verify(self._root)
            verdict.objects += len(version_clients.workload.keys)
            verdict.version_outcomes = version_clients.workload.count_outcomes()
        finally:
            stop_cluster(self._cluster.nodes)
        return verdict

    @contextmanager
    def _clients(self) -> Iterator[Sequence[ChaosClient]]:
        """Let clients work while the block runs."""
        keys = self._cluster.keys()
        endpoints = [f"http://{node.s3}" for node in self._cluster.nodes]
        with closing(ClientConnection(endpoints[0], keys)) as first:
            first.ask("PUT", f"/{BUCKET}")
        felt = [self.verdict.felt, self._felt]
        clients = [
            ChaosClient(number, endpoints, keys, self.verdict.seed, felt, self._cluster.drained)
            for number in range(CLIENTS)
        ]
        for client in clients:
            client.start()
        try:
            yield clients
        finally:
            for client in clients:
                client.end()

    @contextmanager
    def _version_clients(self) -> Iterator[VersionClients]:
        """Let clients change the versions of shared keys while the block runs."""
        endpoints = [f"http://{node.s3}" for node in self._cluster.nodes]
        clients = VersionClients(endpoints, self._cluster.keys(), self.verdict.seed)
        clients.start()
        try:
            yield clients
        finally:
            clients.end()

    def _break(self, kind: str, version_clients: VersionClients) -> Fault:
        """Do one fault, end it, and wait until the store is whole."""
        self._felt.reset()
        scenario, drive = SCENARIOS[kind], self._cluster.choose_drive()
        target = scenario.target(drive)
        self._say(f"{kind}: {target}")
        begun = time.monotonic()
        scenario.inject(self._cluster, drive)
        ended = time.monotonic()
        # Scrubbing and repair yield to clients. On a small machine, both kinds of clients together starve them.
        with version_clients.pausing_after(_LOADED_SECONDS):
            whole = self._cluster.wait_whole()
        self._say(
            "  whole again after " + (f"{whole - ended:.0f} s" if whole else "no time: it is not")
        )
        return Fault(
            kind, target, ended - begun, None if whole is None else whole - ended, self._felt.copy(),
            scenario.is_planned,
        )  # fmt: skip
