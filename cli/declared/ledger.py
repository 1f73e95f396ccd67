"""Decides which steps of `apply.file` a node may take, from the values that the nodes have applied so far. Pure.

A node applies a declared value when it changes, and not again. What a command has changed since then stays as it is, so
that no restart undoes a revocation (ADR 123).
"""

import enum
from collections.abc import Iterable, Mapping, Sequence

from msgspec.structs import replace

from cli.declared.steps import DeclaredValue, PlanStep
from cluster.access.ledger import (
    NO_LONGER_DECLARED,
    UNKNOWN,
    AppliedValue,
    DeclarationLedger,
    ValueDigest,
    digest_declared,
    succeed,
)

_SETS = frozenset({"groups", "inline_policies", "policies"})
_CREDENTIALS = frozenset({"password", "secret"})
# Whatever values these fields return to, nobody gains access.
_HARMLESS = frozenset({"dedup", "details", "quota", "hours", "snapshot_schedule", "tags"})


class LedgerVerdict(enum.Enum):
    """What a node does with a step."""

    DUE = enum.auto()  # the file has changed, so the node takes it
    OVERRIDDEN = enum.auto()  # the store has changed, and the file has not
    CONFLICTING = enum.auto()  # the file has changed, but the step may bring back what was revoked
    DESTRUCTIVE = enum.auto()  # the file has changed, but the step may remove data


class FileValues:
    """The values in the file of one node. Their digests are keyed with `key`, because some of them are secrets."""

    def __init__(self, values: Iterable[DeclaredValue], node: int, key: bytes) -> None:
        self._node = node
        self._values: dict[bytes, ValueDigest] = {}
        self._paths: dict[tuple[str, str], bytes] = {}
        self._credentials: set[bytes] = set()
        for declared in values:
            value = digest_value(declared).keyed(key)
            self._paths[declared.subject, declared.field] = value.path
            self._values[value.path] = value
            if declared.field in _CREDENTIALS and declared.value is not None:
                self._credentials.add(value.path)

    def judge(self, ledger: DeclarationLedger, steps: Sequence[PlanStep]) -> list[LedgerVerdict]:
        """Returns the verdict on each step."""
        verdicts = []
        absent: set[str] = set()
        for step in steps:
            verdict = self._judge_step(ledger, step)
            if verdict is LedgerVerdict.DUE and step.subject in absent:
                verdict = LedgerVerdict.CONFLICTING
            if verdict is LedgerVerdict.DUE and step.is_destructive:
                verdict = LedgerVerdict.DESTRUCTIVE
            if verdict is not LedgerVerdict.DUE and step.verb == "create":
                absent.add(step.subject)
            verdicts.append(verdict)
        return verdicts

    def record(self, ledger: DeclarationLedger, undone: Iterable[PlanStep]) -> DeclarationLedger:
        """Returns the ledger with the values of the file, except those of the steps that are still to be taken."""
        waiting = {self._paths[step.subject, field] for step in undone for field in step.fields}
        values = dict(ledger.values)
        for path, value in self._values.items():
            old = values.get(path)
            if old is not None and old.digest in {value.digest, UNKNOWN}:
                nodes = tuple(sorted({*old.nodes, self._node}))
                values[path] = replace(old, digest=value.digest, members=value.members, nodes=nodes)
            elif path not in waiting and self._may_be_edited(value, old):
                values[path] = succeed(old, value.digest, value.members, (self._node,))
        for path, old in ledger.values.items():
            is_withdrawn = path not in self._values and self._node in old.nodes
            if is_withdrawn and old.digest != NO_LONGER_DECLARED:
                values[path] = succeed(old, NO_LONGER_DECLARED, {}, (self._node,))
        return DeclarationLedger(values)

    def _judge_step(self, ledger: DeclarationLedger, step: PlanStep) -> LedgerVerdict:
        paths = (self._paths[step.subject, field] for field in step.fields)
        verdicts = {
            self._judge_value(self._values[path], ledger.values.get(path), step) for path in paths
        }
        return verdicts.pop() if len(verdicts) == 1 else LedgerVerdict.CONFLICTING

    def _judge_value(
        self, value: ValueDigest, old: AppliedValue | None, step: PlanStep
    ) -> LedgerVerdict:
        if old is None:
            return LedgerVerdict.DUE
        if old.digest in {value.digest, UNKNOWN}:
            return LedgerVerdict.OVERRIDDEN
        if step.member and old.digest != NO_LONGER_DECLARED:
            name = digest_declared(step.member)
            if old.members.get(name) == value.members.get(name):
                return LedgerVerdict.OVERRIDDEN
        if value.digest not in old.earlier:
            return LedgerVerdict.DUE
        # An edit that was taken back looks like an old copy that was restored.
        is_harmless = self._node in old.nodes and _HARMLESS.issuperset(step.fields)
        if self._may_be_edited(value, old) and (is_harmless or step.only_revokes()):
            return LedgerVerdict.DUE
        return LedgerVerdict.CONFLICTING

    def _may_be_edited(self, value: ValueDigest, old: AppliedValue | None) -> bool:
        """Returns False for an earlier secret, and for an earlier value if only other nodes have had the latest."""
        if old is None or value.digest not in old.earlier:
            return True
        return value.path not in self._credentials and (self._node in old.nodes or not old.nodes)


def digest_value(declared: DeclaredValue) -> ValueDigest:
    """Returns the digests of a value, which are not keyed yet."""
    value = declared.value
    members = {}
    if declared.field in _SETS:
        if not isinstance(value, Mapping):
            value = dict.fromkeys(value)
        members = {digest_declared(name): digest_declared(member) for name, member in value.items()}
    path = digest_declared((declared.lasting_subject, declared.field))
    return ValueDigest(path, digest_declared(value), members)
