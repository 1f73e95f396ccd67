"""Plans the steps of `apply.file` that are due, and keeps the ledger of the applied values in a registry."""

import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import msgspec
import trio

from cli.declared.files import read_declaration
from cli.declared.ledger import FileValues, LedgerVerdict
from cli.declared.planning import fill_plan
from cli.declared.steps import DeclarationPlan, PlanStep
from cluster.access.ledger import LEDGER_ENTRY, LEDGERS, MAX_LEDGER_BYTES, DeclarationLedger
from cluster.base.errors import ConfigError, ExistsError
from cluster.node.coordinator import Coordinator

_KEY_BYTES = 16
_MAX_NAMED = 10


class DeclarationOverridden(msgspec.Struct, frozen=True):
    """Event: the store differs from `file`, because these entries have been changed since the file was applied."""

    file: str
    entries: str


class DeclaredFile:
    """The file of one node. The methods block, run in a thread of Trio's, and raise ClusterError."""

    def __init__(self, file: Path, core: Coordinator) -> None:
        self._file = file
        self._core = core
        self._registry = core.registries.of(LEDGERS)
        self._values = FileValues((), core.me, b"")
        self._steps: dict[LedgerVerdict, list[PlanStep]] = {}

    def plan(self, state: Path) -> list[PlanStep]:
        """Reads the file, and returns the steps that are due. Also raises the errors of `fill_plan`."""
        plan = DeclarationPlan(state, self._file.parent, prunes=False, environment=os.environ)
        fill_plan(plan, read_declaration(self._file))
        ledger, key = trio.from_thread.run(self._open_ledger)
        self._values = FileValues(plan.values, self._core.me, key)
        if self._values.record(ledger, ()).size > MAX_LEDGER_BYTES:
            raise ConfigError(
                "it has too many entries for apply.file: run `storectl apply` instead"
            )
        self._steps = {verdict: [] for verdict in LedgerVerdict}
        steps = plan.steps
        for step, verdict in zip(steps, self._values.judge(ledger, steps), strict=True):
            self._steps[verdict].append(step)
        return self._steps[LedgerVerdict.DUE]

    def conclude(self, done: int) -> None:
        """Records that the first `done` of the planned steps were taken. Raises ConfigError if others are refused."""
        undone = self._steps[LedgerVerdict.DUE][done:]
        conflicting = self._steps[LedgerVerdict.CONFLICTING]
        destructive = self._steps[LedgerVerdict.DESTRUCTIVE]
        trio.from_thread.run(self._record, [*undone, *conflicting, *destructive])
        if undone:
            return
        if overridden := self._steps[LedgerVerdict.OVERRIDDEN]:
            event = DeclarationOverridden(str(self._file), _name_steps(overridden))
            trio.from_thread.run_sync(self._core.runtime.emit, event)
        if conflicting:
            raise ConfigError(
                f"{_name_steps(conflicting)}: this could bring back what has been removed or replaced. If the file "
                "or its secrets are outdated, update them. Otherwise, run `storectl apply` with the file"
            )
        if destructive:
            raise ConfigError(
                f"{_name_steps(destructive)}: this could remove snapshots for good. If you mean that, run "
                "`storectl apply` with the file"
            )

    async def _open_ledger(self) -> tuple[DeclarationLedger, bytes]:
        """Returns the ledger and the key of its digests. A new key replaces one that was lost with the master key."""
        vault = self._core.vault
        entry = (await self._registry.read()).get(LEDGER_ENTRY)
        if entry is None or (vault.is_open and not vault.can_open(entry.stored_secret)):
            ledger = DeclarationLedger() if entry is None else entry.settings.without_digests()
            key = self._core.runtime.rng.randbytes(_KEY_BYTES).hex()
            with suppress(ExistsError):  # another node was faster
                await self._registry.put(LEDGER_ENTRY, ledger, key, may_replace=entry is not None)
            entry = (await self._registry.read())[LEDGER_ENTRY]
        return entry.settings, self._registry.secret_of(entry).encode()

    async def _record(self, undone: Sequence[PlanStep]) -> None:
        await self._registry.update(
            LEDGER_ENTRY, lambda ledger: self._values.record(ledger or DeclarationLedger(), undone)
        )


def _name_steps(steps: Sequence[PlanStep]) -> str:
    """Returns a text such as "key app (secret), user ann (policies)"."""
    names = []
    for step in steps:
        what = "removed" if step.verb == "create" else ", ".join(step.fields)
        names.append(f"{step.subject} ({what})")
    distinct = list(dict.fromkeys(names))
    text = ", ".join(distinct[:_MAX_NAMED])
    return f"{text}, and others" if len(distinct) > _MAX_NAMED else text
