"""The steps that bring a store to its declared state, and how they are shown."""

import difflib
from collections.abc import Callable, Iterable, Mapping
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any, Literal

import attrs
from msgspec import UNSET, UnsetType

from cli.client import send_request
from cli.declared.files import resolve_secret
from cli.declared.model import DeclaredQuota, SecretSource
from cli.declared.yaml_text import format_yaml
from cli.output.text import parse_size
from cluster.admin.api.base import AdminRequest
from cluster.admin.api.iam import CompareSecret
from cluster.base.errors import ConfigError

_DELETED_LAST = ("bucket ", "target ", "tier ", "remote ", "account ")
Verb = Literal["create", "change", "delete"]


@attrs.frozen
class PlanStep:
    """One change, which is a single admin or S3 operation.

    Attributes:
        subject: What is changed, such as "user ann".
        details: The lines of a diff. They never contain a secret.
        run: Makes the change. It raises AdminError, S3Refusal or OSError.
    """

    verb: Verb
    subject: str
    details: tuple[str, ...]
    run: Callable[[], object] = attrs.field(repr=False)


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

    @property
    def steps(self) -> list[PlanStep]:
        """All steps in the order in which they must run.

        Buckets and what they refer to are deleted last, so that one that is not empty keeps no user or key alive.
        """
        deletions = self.deletions[::-1]
        deletions.sort(key=lambda step: step.subject.startswith(_DELETED_LAST))
        return [*self.changes, *deletions]

    def add(self, verb: Verb, subject: str, request: AdminRequest[Any], *details: str) -> None:
        """Adds a step that is an admin operation."""
        step = PlanStep(verb, subject, details, partial(send_request, self.state, request))
        if verb == "delete":
            self.deletions.append(step)
        else:
            self.changes.append(step)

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
            self.add("change", subject, make_request(size, objects), *diff("quota", old, wanted))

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
        for name in sorted(after - before):
            self.add("change", subject, attach(name), f"+ {noun} {name}")
            self.references.setdefault(noun, {})[name] = subject
        for name in sorted(before - after):
            self.add("change", subject, detach(name), f"- {noun} {name}")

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
            self.add("change", subject, disable, "+ disabled")
        else:
            self.add("change", subject, enable, "- disabled")


def given[T](value: T | UnsetType, default: T) -> T:
    """Returns a declared value, or `default` if the file omits it."""
    return default if value is UNSET else value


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
