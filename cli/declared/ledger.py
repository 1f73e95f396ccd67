"""Decides which steps of `apply.file` a node may take, from the values that the nodes have applied so far. Pure.

A node applies a declared value when it changes, and not again. What a command has changed since then stays as it is, so
that no restart undoes a revocation (ADR 123).
"""

import enum
import hashlib
from collections.abc import Iterable, Mapping, Sequence

import attrs
import msgspec
from msgspec.structs import replace

from cli.declared.steps import DeclaredValue, PlanStep

_DIGEST_BYTES = 8
_WITHDRAWN = b"-"  # in the place of a digest, if the file no longer has the value
_UNKNOWN = b"?"  # likewise, if the key of the digest is lost
_SETS = frozenset({"groups", "inline_policies", "policies"})
_CREDENTIALS = frozenset({"password", "secret"})


class AppliedValue(msgspec.Struct, frozen=True, array_like=True):
    """The digests of what has been declared for one field."""

    digest: bytes
    members: dict[bytes, bytes]  # by the digests of their names, if the value is a set
    earlier: tuple[bytes, ...]
    nodes: tuple[int, ...]  # those whose file has had the value `digest`


class Ledger(msgspec.Struct, frozen=True):
    """The applied values of a store, by the digests of their subjects and fields."""

    values: dict[bytes, AppliedValue] = {}

    def without_digests(self) -> Ledger:
        """Returns a ledger for a new key, in which each field counts as applied with whatever value it has next."""
        unknown = AppliedValue(_UNKNOWN, {}, (), ())
        return Ledger(dict.fromkeys(self.values, unknown))


class Verdict(enum.Enum):
    """What a node does with a step."""

    DUE = enum.auto()  # the file has changed, so the node takes it
    OVERRIDDEN = enum.auto()  # the store has changed, and the file has not
    CONFLICTING = enum.auto()  # the file has changed, but the step may bring back what was revoked
    DESTRUCTIVE = enum.auto()  # the file has changed, but the step may remove data


@attrs.frozen
class _Digested:
    digest: bytes
    members: dict[bytes, bytes]
    is_credential: bool


class FileValues:
    """The values in the file of one node. Their digests are keyed with `key`, because some of them are secrets."""

    def __init__(self, values: Iterable[DeclaredValue], node: int, key: bytes) -> None:
        self._node = node
        self._key = key
        self._values: dict[bytes, _Digested] = {}
        self._paths: dict[tuple[str, str], bytes] = {}
        for value in values:
            path = _digest((value.lasting_subject, value.field))
            self._paths[value.subject, value.field] = path
            self._values[path] = self._digest_value(value)

    def judge(self, ledger: Ledger, steps: Sequence[PlanStep]) -> list[Verdict]:
        """Returns the verdict on each step."""
        verdicts = []
        absent: set[str] = set()
        for step in steps:
            verdict = self._judge_step(ledger, step)
            if verdict is Verdict.DUE and step.subject in absent:
                verdict = Verdict.CONFLICTING
            if verdict is Verdict.DUE and step.is_destructive:
                verdict = Verdict.DESTRUCTIVE
            if verdict is not Verdict.DUE and step.verb == "create":
                absent.add(step.subject)
            verdicts.append(verdict)
        return verdicts

    def record(self, ledger: Ledger, undone: Iterable[PlanStep]) -> Ledger:
        """Returns the ledger with the values of the file, except those of the steps that are still to be taken."""
        waiting = {self._paths[step.subject, field] for step in undone for field in step.fields}
        values = dict(ledger.values)
        for path, value in self._values.items():
            old = values.get(path)
            if old is not None and old.digest in {value.digest, _UNKNOWN}:
                nodes = tuple(sorted({*old.nodes, self._node}))
                values[path] = replace(old, digest=value.digest, members=value.members, nodes=nodes)
            elif path not in waiting and self._is_edited(value, old):
                values[path] = self._succeed(old, value.digest, value.members)
        for path, old in ledger.values.items():
            is_withdrawn = path not in self._values and self._node in old.nodes
            if is_withdrawn and old.digest != _WITHDRAWN:
                values[path] = self._succeed(old, _WITHDRAWN, {})
        return Ledger(values)

    def _judge_step(self, ledger: Ledger, step: PlanStep) -> Verdict:
        paths = (self._paths[step.subject, field] for field in step.fields)
        verdicts = {
            self._judge_value(self._values[path], ledger.values.get(path), step.member)
            for path in paths
        }
        return verdicts.pop() if len(verdicts) == 1 else Verdict.CONFLICTING

    def _judge_value(self, value: _Digested, old: AppliedValue | None, member: str) -> Verdict:
        if old is None:
            return Verdict.DUE
        if old.digest in {value.digest, _UNKNOWN}:
            return Verdict.OVERRIDDEN
        if member and old.digest != _WITHDRAWN:
            name = _digest(member)
            if old.members.get(name) == value.members.get(name):
                return Verdict.OVERRIDDEN
        return Verdict.DUE if self._is_edited(value, old) else Verdict.CONFLICTING

    def _is_edited(self, value: _Digested, old: AppliedValue | None) -> bool:
        """Tells an edit from an old copy. A node that has had the latest value may return to an earlier one."""
        if old is None:
            return True
        if value.is_credential:
            return value.digest not in old.earlier
        return value.digest not in old.earlier or self._node in old.nodes

    def _succeed(
        self, old: AppliedValue | None, digest: bytes, members: dict[bytes, bytes]
    ) -> AppliedValue:
        earlier = set() if old is None else {*old.earlier, old.digest}
        return AppliedValue(digest, members, tuple(sorted(earlier - {digest})), (self._node,))

    def _digest_value(self, declared: DeclaredValue) -> _Digested:
        value = declared.value
        members = {}
        if declared.field in _SETS:
            if not isinstance(value, Mapping):
                value = dict.fromkeys(value)
            members = {_digest(name): _digest(one, self._key) for name, one in value.items()}
        is_credential = declared.field in _CREDENTIALS and value is not None
        return _Digested(_digest(value, self._key), members, is_credential)


def _digest(value: object, key: bytes = b"") -> bytes:
    encoded = msgspec.json.encode(value, order="sorted")
    return hashlib.blake2b(encoded, digest_size=_DIGEST_BYTES, key=key).digest()
