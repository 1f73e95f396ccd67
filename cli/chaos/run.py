"""A chaos run: starts a cluster, injects faults while clients use it, and waits for recovery after each fault."""

import random
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path

import attrs

from cli.chaos.clients import CHAOS_BUCKET, ChaosClient, ClientConnection, ClientStats
from cli.chaos.cluster import ChaosCluster, ChaosDrive
from cli.chaos.records import Wrong
from cli.chaos.scenarios import SCENARIOS, Scenario
from cli.chaos.sharing import SharingClient
from cli.chaos.versions.driver import VersionClients
from cli.chaos.versions.model import Outcome
from cli.client import send_request
from cli.demo.local_cluster import start_cluster, stop_cluster
from cluster.admin.api.buckets import SetBucketDedup

_CLIENTS = (ChaosClient,) * 4 + (SharingClient,) * 2
_QUIET_SECONDS = 3.0  # before the first fault, and after each


@attrs.frozen
class Fault:
    """One injected fault and its effects."""

    what: str
    target: str
    seconds: float  # the duration of the fault
    whole_seconds: float | None  # from its end to recovery; None if the store did not recover
    stats: ClientStats
    is_planned: bool = False  # see Scenario

    @property
    def is_good(self) -> bool:
        """Whether the store recovered and, for a planned fault, no client noticed it."""
        return self.whole_seconds is not None and not (self.is_planned and self.stats.first_errors)


@attrs.define
class Verdict:
    """The result of a run."""

    seed: int
    seconds: float = 0.0
    stats: ClientStats = attrs.field(factory=ClientStats)
    faults: list[Fault] = attrs.field(factory=list)
    wrong: list[Wrong] = attrs.field(factory=list)
    objects: int = 0  # keys that were checked in the end
    version_outcomes: Counter[Outcome] = attrs.field(factory=Counter)  # of the versioning workload

    @property
    def is_good(self) -> bool:
        """Whether nothing was lost and the store passed every fault."""
        return not self.wrong and all(fault.is_good for fault in self.faults)


class ChaosRun:
    """One run on a cluster under the new directory `root`. Call `run` once."""

    def __init__(self, root: Path, seed: int, say: Callable[[str], None]) -> None:
        self._root = root
        self._say = say
        self._rng = random.Random(seed)  # noqa: S311 - no secret
        self._cluster = ChaosCluster(root, self._rng)
        self._fault_stats = ClientStats()  # during the current fault
        self.verdict = Verdict(seed, wrong=self._cluster.wrong)

    def run(self, seconds: float, only: Sequence[str] = ()) -> Verdict:
        """Injects faults for `seconds`, restricted to the kinds in `only` if there are any. Raises StartError."""
        kinds = [kind for kind in SCENARIOS if not only or kind in only]
        verdict = self.verdict
        try:
            start_cluster(self._cluster.nodes)
            with self._clients() as clients, self._version_clients() as version_clients:
                time.sleep(_QUIET_SECONDS)
                self._cluster.record_baseline()
                begun = time.monotonic()
                order: list[str] = []
                while time.monotonic() < begun + seconds and verdict.is_good:
                    order = order or self._rng.sample(kinds, len(kinds))
                    kind = order.pop()
                    fault = run_fault(
                        self._cluster,
                        kind,
                        SCENARIOS[kind],
                        self._cluster.choose_drive(),
                        stats=self._fault_stats,
                        say=self._say,
                    )
                    verdict.faults.append(fault)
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
        """Runs the clients for the duration of the block."""
        keys = self._cluster.keys()
        endpoints = [node.endpoint for node in self._cluster.nodes]
        with closing(ClientConnection(endpoints[0], keys)) as first:
            for bucket in (CHAOS_BUCKET, SharingClient.bucket):
                first.ask("PUT", f"/{bucket}")
        send_request(
            self._cluster.nodes[0].state, SetBucketDedup(SharingClient.bucket, enabled=True)
        )
        stats = [self.verdict.stats, self._fault_stats]
        clients = [
            client(number, endpoints, keys, self.verdict.seed, stats, self._cluster.drained)
            for number, client in enumerate(_CLIENTS)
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
        """Runs the clients of the versioning workload for the duration of the block."""
        endpoints = [node.endpoint for node in self._cluster.nodes]
        clients = VersionClients(endpoints, self._cluster.keys(), self.verdict.seed)
        clients.start()
        try:
            yield clients
        finally:
            clients.end()


def run_fault(
    cluster: ChaosCluster,
    kind: str,
    scenario: Scenario,
    drive: ChaosDrive,
    *,
    stats: ClientStats,
    say: Callable[[str], None],
) -> Fault:
    """Injects one fault, clears it, and waits until the store has recovered. Resets `stats` first."""
    stats.reset()
    target = scenario.target(drive)
    say(f"{kind}: {target}")
    begun = time.monotonic()
    scenario.inject(cluster, drive)
    ended = time.monotonic()
    whole = cluster.wait_recovered()
    say(f"  recovered after {whole - ended:.0f} s" if whole else "  did not recover")
    recovery = None if whole is None else whole - ended
    return Fault(kind, target, ended - begun, recovery, stats.copy(), scenario.is_planned)
