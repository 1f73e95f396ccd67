"""The soak: `storectl chaos` for an hour, with all features in use. docs/soak.md describes the method."""

import argparse
import contextlib
import os
import random
import re
import shutil
import signal
import sys
import tempfile
import time
import traceback
from pathlib import Path

os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "0"  # the children of this process do not use its channels
os.environ["GRPC_VERBOSITY"] = "ERROR"

from cli.chaos.clients import ClientStats
from cli.chaos.records import Wrong
from cli.chaos.report import show_verdict
from cli.chaos.run import Verdict, run_fault
from cli.chaos.versions.driver import VersionClients
from cli.output.console import table
from tests.soak.checks import FinalChecks
from tests.soak.clients import CLIENTS
from tests.soak.gateways import GatewayKeeper
from tests.soak.probes import Probes
from tests.soak.resources import Sampler
from tests.soak.stores import Stores

# The faults that may restart any node, and those that restart processes of the node that they hit.
_ON_ANY_NODE = "grow and shrink", "rolling restart", "kill all nodes"
_ON_ONE_NODE = (
    "kill node",
    "kill gateway",
    "copy node",
    "overload",
    "boot without a disk",
    "misspell a path",
)
_LOADS = "overload", "hostile callers"  # they come at regular intervals
# Every run begins with these, however short it is, and before a node is spared.
_OPENING = (
    "rolling restart",
    *_LOADS,
    "kill all nodes",
    "rotate secrets",
    "copy node",
    "grow and shrink",
    "change the code",
)
_SPARED_FROM = 0.25  # the part of the run after which one node is no longer restarted
_FULL_MINUTES = 45  # a shorter run need not be flat, or inject every kind of fault
_OVERLOAD_INTERVAL = (1 - _SPARED_FROM) / 4  # each of the quarters that are compared has one phase
_QUIET_SECONDS = 10  # after each fault
_VERSIONS_DUTY_CYCLE = 0.08
_BUG = re.compile(r"^.* (?:bug|stop_hangs) .*$|^Traceback.*$", re.MULTILINE)


def say(line):
    print(time.strftime("%H:%M:%S"), line, flush=True)


class Soak:
    """One run on stores that are running."""

    def __init__(self, stores, seed, minutes):
        self._stores, self._cluster, self._minutes = stores, stores.cluster, minutes
        self._verdict, self._fault_stats = Verdict(seed, wrong=stores.cluster.wrong), ClientStats()
        self._spared, self._spared_since = stores.cluster.nodes[0], None
        endpoints, keys = [node.endpoint for node in self._cluster.nodes], self._cluster.keys()
        stats = [self._verdict.stats, self._fault_stats]
        self._clients = [
            client(number, endpoints, keys, seed, stats, self._cluster.drained)
            for number, client in enumerate(CLIENTS)
        ]
        self._versions = VersionClients(endpoints, keys, seed, _VERSIONS_DUTY_CYCLE)
        self._probes, self._sampler = Probes(stores, seed), Sampler(stores)

    def run(self) -> bool:
        """Prints the results, and returns whether the store has passed."""
        with contextlib.ExitStack() as stack:
            keeper = GatewayKeeper(self._spared)
            for thread in *self._clients, self._versions, self._probes, self._sampler, keeper:
                thread.start()
                stack.callback(thread.end)
            self._inject_faults()
        self._check_resources()
        self._check_data()
        for log in sorted(self._stores.root.glob("*/log*")):
            self._verdict.wrong += [Wrong(str(log), line) for line in _BUG.findall(log.read_text())]
        show_verdict(self._verdict)
        return self._verdict.is_good

    def _inject_faults(self):
        """Injects all kinds of faults in rounds. It goes on after a violation, but not if the store stays unhealthy."""
        begun, scenarios = time.monotonic(), self._stores.scenarios
        for kind in self._schedule(begun):
            with self._surviving(kind):
                self._inject(kind)
            if self._cluster.wait_recovered() is None:
                self._verdict.wrong.append(Wrong(kind, "the store stays unhealthy"))
                break
            self._report_progress()
        self._verdict.seconds = time.monotonic() - begun
        required = scenarios if self._minutes >= _FULL_MINUTES else _OPENING
        omitted = set(required) - {fault.what for fault in self._verdict.faults}
        self._verdict.wrong += [Wrong(kind, "was never completed") for kind in omitted]

    def _schedule(self, begun):
        """Yields the kinds of faults until the time is up, and begins to spare a node when that is due."""
        yield from _OPENING
        kinds = [kind for kind in self._stores.scenarios if kind not in _LOADS]
        rng, next_overload = self._cluster.rng, _SPARED_FROM
        order = [kind for kind in rng.sample(kinds, len(kinds)) if kind not in _OPENING]
        while (part := (time.monotonic() - begun) / (60 * self._minutes)) < 1:
            if part > _SPARED_FROM and self._spared_since is None:
                say(f"node {self._spared.number} is no longer restarted")
                self._spared_since = time.time()
            if part > next_overload:
                next_overload = part + _OVERLOAD_INTERVAL
                yield from _LOADS
            order = order or rng.sample(kinds, len(kinds))
            yield order.pop()

    def _inject(self, kind):
        if drives := [one for one in self._cluster.drives() if self._may_hit(kind, one)]:
            fault = run_fault(
                self._cluster,
                kind,
                self._stores.scenarios[kind],
                self._cluster.rng.choice(drives),
                stats=self._fault_stats,
                say=say,
            )
            self._verdict.faults.append(fault)
            time.sleep(_QUIET_SECONDS)

    @contextlib.contextmanager
    def _surviving(self, step):
        """Lets an error fail the run without ending it, since the other checks may explain it."""
        try:
            yield
        except Exception as error:
            traceback.print_exc()
            self._verdict.wrong.append(Wrong(step, repr(error)))

    def _may_hit(self, kind, drive):
        """Returns whether a fault at this drive would leave the processes of the spared node running."""
        if self._spared_since is None:
            return True
        if kind == "fill drive":  # it kills another node
            return drive.node is self._spared
        if kind in _ON_ONE_NODE:
            return drive.node is not self._spared
        return kind not in _ON_ANY_NODE

    def _report_progress(self):
        stats = self._verdict.stats
        wrong = self._verdict.wrong + [
            one for client in self._clients for one in client.records.wrong.copy().values()
        ]
        say(
            f"  {stats.operations.total()} operations, {stats.errors.total()} errors, "
            f"{len(wrong)} wrong; {self._sampler.describe(self._spared)}"
        )
        for one in wrong[-3:]:
            say(f"  WRONG {one.key}: {one.found}")

    def _check_resources(self):
        since = self._spared_since or time.time()
        trends = self._sampler.trends(self._spared, since)
        say(f"medians in the quarters of the last {(time.time() - since) / 60:.0f} minutes:")
        rows = [
            (
                trend.owner,
                trend.quantity,
                *(f"{value:.1f}" for value in (*trend.quarters, trend.peak)),
                "flat" if trend.is_flat else "GROWS",
            )
            for trend in trends
        ]
        table(("of", "quantity", "first", "second", "third", "last", "peak", "verdict"), rows)
        wrong = self._verdict.wrong
        wrong += [Wrong(one, "has exited") for one in self._sampler.restarted(self._spared, since)]
        if self._minutes >= _FULL_MINUTES:
            wrong += [Wrong(f"{t.owner}, {t.quantity}", "grows") for t in trends if not t.is_flat]

    def _check_data(self):
        checks = FinalChecks(self._stores, self._clients, self._probes, self._versions.workload)
        earlier = len(self._verdict.wrong)
        for check in (
            checks.check_logs,
            checks.check_tier,
            self._read_everything,
            self._check_linearizability,
            checks.check_replica,
            checks.check_expiry,
            checks.check_events,
            checks.check_usage,
            checks.check_garbage,
        ):
            name = check.__name__.replace("_", " ").strip()
            say(f"{name} ({len(self._verdict.wrong)} wrong so far)")
            if check == checks.check_garbage and len(self._verdict.wrong) > earlier:
                say("  skipped, because it would delete the evidence")
                continue
            with self._surviving(name):
                if remark := check():
                    say(f"  {remark}")
        table(("covered", "count"), checks.counts.items())
        unused = [name for name, count in checks.counts.items() if not count]
        self._verdict.wrong += [Wrong(name, "there were none") for name in unused]

    def _read_everything(self):
        for client in self._clients:
            client.check_everything()
            self._verdict.objects += len(client.records.keys)
            self._verdict.wrong += client.records.wrong.values()

    def _check_linearizability(self):
        self._verdict.wrong += self._versions.verify(self._stores.root)
        self._verdict.objects += len(self._versions.workload.keys)
        self._verdict.version_outcomes = self._versions.workload.count_outcomes()


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.soak", description=__doc__)
    parser.add_argument("--minutes", type=float, default=60)
    parser.add_argument("--seed", type=int, default=random.randrange(1_000_000))
    parser.add_argument("--keep", action="store_true", help="keep the files of a run that passes")
    options = parser.parse_args()
    for number in signal.SIGTERM, signal.SIGHUP:
        signal.signal(number, signal.default_int_handler)
    root = Path(tempfile.mkdtemp(prefix="storectl-soak-"))
    say(f"seed {options.seed}; the stores, their logs and samples.jsonl are in {root}")
    stores = Stores(root, options.seed)
    with stores.running():
        has_passed = Soak(stores, options.seed, options.minutes).run()
    if has_passed and not options.keep:
        shutil.rmtree(root)
    sys.exit(0 if has_passed else 1)


if __name__ == "__main__":
    main()
