"""An operator who reads refusals, logs and the status, and does only what they say."""

import re
import time
from collections.abc import Collection, Iterator

import attrs

from cluster.admin.api.status import ClusterStatus
from tests.e2e.restores.advice import ADVICE, Advice, Occasion, RefusedError
from tests.e2e.restores.machines import Machine
from tests.e2e.restores.stores import Store
from tests.e2e.restores.witness import Witness
from tests.support.restores.outcomes import Step

# Nodes that are starting or healing give advice that soon lapses. The operator therefore acts only when nothing has
# changed for a while, and waits much longer before a step that the page does not list.
_SETTLED_SECONDS = 3
_PATIENCE_SECONDS = 30
_STUCK_SECONDS = 60
_LIMIT_SECONDS = 300
_POLL_SECONDS = 0.25
_LAST_LINES = 5  # of the log of a node that gives no status


class StuckError(Exception):
    """The store is not healthy, and no message names a way out that works."""


@attrs.frozen
class Report:
    """What one machine tells its operator."""

    machine: Machine
    status: ClusterStatus | None
    messages: list[str]

    @property
    def summary(self) -> object:
        """A value that changes when the node makes progress."""
        if self.status is None:
            return self.machine.has_exited, bool(self.messages)
        drives = [(drive.state, drive.is_complete) for drive in self.status.drives]
        nodes = [node.is_up for node in self.status.nodes]
        return self.status.epoch, self.status.ready, drives, nodes


class Operator:
    """Brings a store back to health.

    Attributes:
        steps: The steps that have succeeded.
        diary: What the operator has done, and why.
    """

    def __init__(self, store: Store, witness: Witness, listed_steps: Collection[Step]) -> None:
        self.steps: set[Step] = set()
        self.diary: list[str] = []
        self._store = store
        self._witness = witness
        self._listed_steps = listed_steps
        self._tried: set[tuple[Machine, str]] = set()  # since the situation last changed
        self._situation: object = None
        self._changed_at = time.monotonic()

    def attend(self) -> None:
        """Returns when the store is healthy, or a client has got a wrong answer. Raises StuckError."""
        deadline = time.monotonic() + _LIMIT_SECONDS
        while not self._witness.wrong:
            reports = [_read_report(machine) for machine in self._store.machines]
            offers = list(self._find_advice(reports))
            calm_seconds = self._measure_calm(reports)
            is_healthy = all(self._store.is_healthy(report.status) for report in reports)
            if is_healthy and not offers and calm_seconds > _SETTLED_SECONDS:
                return
            if calm_seconds > _STUCK_SECONDS or time.monotonic() > deadline:
                raise StuckError("\n".join(map(_describe, reports)))
            for advice, occasion in offers:
                is_listed = advice.step in self._listed_steps
                is_due = calm_seconds > (_SETTLED_SECONDS if is_listed else _PATIENCE_SECONDS)
                if is_due and (occasion.machine, occasion.words[0]) not in self._tried:
                    self._follow(advice, occasion)
                    break
            time.sleep(_POLL_SECONDS)

    def _find_advice(self, reports: list[Report]) -> Iterator[tuple[Advice, Occasion]]:
        """Yields advice in the order in which to try it."""
        for advice in ADVICE:
            for report in reports:
                for message in report.messages:
                    if words := re.search(advice.pattern, message):
                        yield advice, Occasion(self._store, report.machine, words, self._witness)

    def _measure_calm(self, reports: list[Report]) -> float:
        """Returns for how long nothing has changed. A node that has said nothing yet is still starting."""
        situation = [report.summary for report in reports]
        is_starting = any(report.status is None and not report.messages for report in reports)
        if situation != self._situation or is_starting:
            self._situation = situation
            self._changed_at = time.monotonic()
            self._tried.clear()
        return time.monotonic() - self._changed_at

    def _follow(self, advice: Advice, occasion: Occasion) -> None:
        self.diary.append(f"{advice.step.name} on {occasion.machine.name}: {occasion.words.string}")
        self._tried.add((occasion.machine, occasion.words[0]))
        try:
            advice.follow(occasion)
        except RefusedError as refusal:
            self.diary.append(f"  refused: {refusal}")
            return
        self.steps.add(advice.step)
        if advice.step is Step.GIVE_UP:  # more objects may be found later
            self._tried.discard((occasion.machine, occasion.words[0]))
        self._changed_at = time.monotonic()


def _read_report(machine: Machine) -> Report:
    status = machine.ask_status()
    if status is not None:
        reasons = [drive.reason for drive in status.drives]
        messages = [status.reason, *status.warnings, *reasons]
    else:
        lines = [
            line for line in machine.log.read_text().splitlines() if "RequestFailed" not in line
        ]
        if machine.has_exited:
            refusal = [line for line in lines if not re.match(r"\d{4}-\d\d-\d\dT", line)]
            messages = [" ".join(" ".join(refusal or lines[-_LAST_LINES:]).split())]
        else:
            messages = [line for line in lines[-_LAST_LINES:] if re.search("level=|Waits", line)]
    return Report(machine, status, [message for message in dict.fromkeys(messages) if message])


def _describe(report: Report) -> str:
    state = "has exited" if report.machine.has_exited else f"runs {report.summary}"
    return "\n  ".join([f"{report.machine.name} {state}:", *report.messages])
