"""The steps that bring a store to its declared state, and how they are shown."""

import difflib
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any, Literal

import attrs
from msgspec import UNSET, Struct, UnsetType
from msgspec.structs import asdict

from cli.client import send_request
from cli.declared.files import resolve_secret
from cli.declared.model import DeclaredQuota, SecretSource
from cli.declared.revocations import only_allows
from cli.declared.yaml_text import format_yaml
from cli.output.text import parse_size
from cluster.admin.api.base import AdminRequest
from cluster.admin.api.iam import CompareSecret
from cluster.base.errors import ConfigError

_DELETED_LAST = ("bucket ", "target ", "tier ", "remote ", "account ")
_SECTIONS = frozenset({"keys"})  # fields whose entries are subjects themselves
_FIELDS_OF_SETS = {"policy": "policies", "group": "groups"}
Verb = Literal["create", "change", "delete"]
EXISTENCE = "existence"  # the field that a creation sets


@attrs.frozen
class DeclaredValue:
    """One field of a declaration, with its secret resolved. `lasting_subject` is the same in every plan."""

    subject: str
    lasting_subject: str
    field: str
    value: Any = attrs.field(repr=False)


@attrs.frozen
class PlanStep:
    """One change, which is a single admin or S3 operation.

    Attributes:
        subject: What is changed, such as "user ann".
        details: The lines of a diff. They never contain a secret.
        run: Makes the change. It raises AdminError, S3Refusal or OSError.
        fields: The declared values of the subject that it sets.
        member: The only name that it adds, changes or removes, if the field is a set.
        is_destructive: Whether it may remove data, although it is no deletion.
        only_revokes: Returns whether it is known to take access away, and to grant none. It may ask the store.
    """

    verb: Verb
    subject: str
    details: tuple[str, ...]
    run: Callable[[], object] = attrs.field(repr=False)
    fields: tuple[str, ...] = (EXISTENCE,)
    member: str = ""
    is_destructive: bool = False
    only_revokes: Callable[[], bool] = attrs.field(default=lambda: False, repr=False)

    @property
    def needs_consent(self) -> bool:
        """Whether an operator must confirm the step."""
        return self.verb == "delete" or self.is_destructive


@attrs.define
class DeclarationPlan:
    """The steps that are being collected for the node at `state`, or for the remote endpoint if that is None.

    Attributes:
        directory: That of the file, in which the relative paths of secrets begin.
        prunes: Whether entries that a section does not list are deleted.
        environment: The variables that secrets refer to.
        has_all_secrets: Whether a target or a provider loses a secret that its declaration omits.
        now: The time of the planning.
        changes: The steps that create and change, in an order in which everything exists before it is referred to.
        deletions: The steps that delete, in the same order. They must run last, and in reverse.
        references: For "policy" and "group", the names that the steps attach, each with a subject that gets it.
        values: All declared values, also those that need no step.
        lasting_subjects: Other names for the subjects that are shown differently once they exist.
    """

    state: Path | None
    directory: Path
    prunes: bool
    environment: Mapping[str, str] = attrs.field(repr=False)
    has_all_secrets: bool = False
    now: datetime = attrs.field(factory=lambda: datetime.now(UTC))  # noqa: TID251 - the clock enters here
    changes: list[PlanStep] = attrs.field(factory=list)
    deletions: list[PlanStep] = attrs.field(factory=list)
    references: dict[str, dict[str, str]] = attrs.field(factory=dict)
    values: list[DeclaredValue] = attrs.field(factory=list)
    lasting_subjects: dict[str, str] = attrs.field(factory=dict)

    @property
    def steps(self) -> list[PlanStep]:
        """All steps in the order in which they must run.

        Buckets and what they refer to are deleted last, so that one that is not empty keeps no user or key alive.
        """
        deletions = self.deletions[::-1]
        deletions.sort(key=lambda step: step.subject.startswith(_DELETED_LAST))
        return [*self.changes, *deletions]

    def declare(self, subject: str, entry: Struct | None = None) -> None:
        """Notes that a subject is declared, with the fields that its entry gives. Raises ConfigError."""
        self.declare_value(subject, EXISTENCE, value=True)
        for field, value in asdict(entry).items() if entry else ():
            if field not in _SECTIONS:
                self.declare_value(subject, field, value)

    def declare_value(self, subject: str, field: str, value: object) -> None:
        """Notes one declared value, unless the file omits it. Raises ConfigError."""
        if isinstance(value, SecretSource):
            value = self.secret(value)
        if value is not UNSET:
            lasting_subject = self.lasting_subjects.get(subject, subject)
            self.values.append(DeclaredValue(subject, lasting_subject, field, value))

    def add(
        self,
        verb: Verb,
        subject: str,
        request: AdminRequest[Any],
        *details: str,
        fields: Sequence[str] = (EXISTENCE,),
        member: str = "",
        is_destructive: bool = False,
        only_revokes: Callable[[], bool] = lambda: False,
    ) -> None:
        """Adds a step that is an admin operation. For the arguments, see PlanStep."""
        run = self._prepare(request)
        step = PlanStep(
            verb, subject, details, run, tuple(fields), member, is_destructive, only_revokes
        )
        if verb == "delete":
            self.deletions.append(step)
        else:
            self.changes.append(step)

    def put(
        self,
        subject: str,
        request: AdminRequest[Any],
        details: Sequence[str],
        fields: Sequence[str],
        *,
        exists: bool,
        only_revokes: Callable[[], bool] = lambda: False,
    ) -> None:
        """Adds the step that creates an entry, or replaces it as a whole because these fields differ."""
        if exists:
            self.add("change", subject, request, *details, fields=fields, only_revokes=only_revokes)
        else:
            self.add("create", subject, request, *details, fields=[EXISTENCE, *fields])

    def _prepare(self, request: AdminRequest[Any]) -> Callable[[], object]:
        return partial(send_request, self.state, request)

    def pruned(self, existing: Iterable[str], declared: Iterable[str]) -> list[str]:
        """Returns the existing names that are not declared, in order, or none unless the plan prunes."""
        return sorted({*existing} - {*declared}) if self.prunes else []

    def secret(self, source: SecretSource) -> str:
        """Returns a secret. Raises ConfigError."""
        return resolve_secret(source, self.directory, self.environment)

    def optional_secret(self, source: SecretSource | UnsetType) -> str:
        """Like `secret`, but returns "" if the declaration omits it."""
        return self.secret(source) if source else ""

    def has_secret(
        self, kind: Literal["key", "password", "provider"], name: str, secret: str
    ) -> bool:
        """Returns whether the store has this secret already. Writing it again would end its sessions."""
        return send_request(self.state, CompareSecret(kind, name, secret))

    def set_quota(
        self,
        subject: str,
        old: DeclaredQuota | UnsetType | None,
        new: DeclaredQuota | UnsetType | None,
        make_request: Callable[[int, int], AdminRequest[None]],
    ) -> None:
        """Adds the step that changes a quota, if that is necessary. Raises ConfigError."""
        if new is UNSET:
            return
        try:
            size, objects = (parse_size(str(new.bytes)), new.objects) if new else (0, 0)
        except ValueError as error:
            raise ConfigError(f"{subject}: {error}") from error
        if new and not (size or objects):
            raise ConfigError(f"{subject}: a quota needs a limit above 0, and `null` removes it")
        wanted = DeclaredQuota(bytes=size, objects=objects) if new else None
        if wanted != (old or None):
            request = make_request(size, objects)
            self.add("change", subject, request, *diff("quota", old, wanted), fields=["quota"])

    def set_names(
        self,
        subject: str,
        noun: str,
        old: Iterable[str] | UnsetType,
        new: Iterable[str] | UnsetType,
        attach: Callable[[str], AdminRequest[None]],
        detach: Callable[[str], AdminRequest[None]],
    ) -> None:
        """Adds the steps that change a set of policies or groups. It attaches first, so that no Deny lapses between."""
        if new is UNSET:
            return
        before = {*(old or ())}
        after = {*new}
        change = partial(self.add, "change", subject, fields=[_FIELDS_OF_SETS[noun]])
        for name in sorted(after - before):
            change(attach(name), f"+ {noun} {name}", member=name)
            self.references.setdefault(noun, {})[name] = subject
        for name in sorted(before - after):
            only_revokes = partial(only_allows, self.state, noun, name)
            change(detach(name), f"- {noun} {name}", member=name, only_revokes=only_revokes)

    def set_disabled(
        self,
        subject: str,
        old: bool | UnsetType,
        new: bool | UnsetType,
        disable: AdminRequest[None],
        enable: AdminRequest[None],
    ) -> None:
        """Adds the step that disables or enables something, if that is necessary."""
        if new is UNSET or new == bool(old):
            return
        if new:
            self.add(
                "change",
                subject,
                disable,
                "+ disabled",
                fields=["disabled"],
                only_revokes=lambda: True,
            )
        else:
            self.add("change", subject, enable, "- disabled", fields=["disabled"])


def given[T](value: T | UnsetType, default: T) -> T:
    """Returns a declared value, or `default` if the file omits it."""
    return default if value is UNSET else value


def differing(**is_different: object) -> list[str]:
    """Returns the names of the arguments that are true, for the `fields` of a step."""
    return [field for field, differs in is_different.items() if differs]


def diff(name: str, old: object, new: object) -> list[str]:
    """Returns the lines of two values in YAML, marked with "- ", "+ " or two spaces. None and UNSET have no lines."""
    lines = difflib.unified_diff(_yaml_lines(name, old), _yaml_lines(name, new), lineterm="", n=4)
    without_file_names = list(lines)[2:]
    return [f"{line[0]} {line[1:]}" for line in without_file_names if not line.startswith("@@")]


def diff_if_changed(name: str, old: object, new: object) -> list[str]:
    """Like `diff`, but has no lines for equal values, even if their YAML differs, as with the order of keys."""
    return [] if old == new else diff(name, old, new)


def _yaml_lines(name: str, value: object) -> list[str]:
    if value is None or value is UNSET:
        return []
    return format_yaml({name: value}).splitlines()
