"""Removes what MINIO_* variables have declared when they are gone, since MinIO has it only while they are set.

The state directory remembers what that was, so nothing that an administrator has added is removed. Neither is
anything that cannot be brought back by setting the variables again: rules, undelivered events, users and their keys.
"""

import shlex
from collections.abc import Collection
from functools import partial
from pathlib import Path

import msgspec

from cli.client import send_request
from cli.declared.steps import PlanStep
from cluster.admin.api.base import AdminError
from cluster.admin.api.ldap import RemoveLdap
from cluster.admin.api.providers import RemoveProvider
from cluster.base.errors import ConfigError
from cluster.state.mirror import read_mirrored, write_mirrored
from ext.notifications.api import RemoveTarget

_FILE = "minio-variables.json"


def plan_removals(subjects: Collection[str], state: Path) -> list[PlanStep]:
    """Returns the steps that remove what the variables have declared earlier, but no longer do.

    `subjects` names what they declare now, such as "target NAME" or "ldap". It is remembered for later starts.
    """
    before = _read(state)
    if not before.issuperset(subjects):
        _write(state, before.union(subjects))
    gone = sorted(before.difference(subjects), key=_rank)
    return [PlanStep("delete", subject, (), partial(_remove, state, subject)) for subject in gone]


def may_be_declared(state: Path, subject: str) -> bool:
    """Returns False only if the variables have never declared something, or if it has been removed since."""
    try:
        return subject in _read(state)
    except ConfigError, OSError:  # `plan_removals` reports it
        return True


def explain_hold(subjects: Collection[str], state: Path, target: str) -> str:
    """Returns why a target that could not be removed with its variables gets no events, or "" for any other."""
    subject = f"target {target}"
    if subject in subjects or not may_be_declared(state, subject):
        return ""
    return "its MINIO_NOTIFY_* variables are off or gone, so its events wait"


def _rank(subject: str) -> tuple[int, str]:
    """Puts providers first, because any other removal may be refused, which ends the plan."""
    return ("provider", "target", "ldap").index(subject.partition(" ")[0]), subject


def _remove(state: Path, subject: str) -> None:
    try:
        match subject.split(" ", 1):
            case ["target", name]:
                send_request(state, RemoveTarget(name))
            case ["provider", name]:
                send_request(state, RemoveProvider(name))
            case ["ldap"]:
                send_request(state, RemoveLdap())
    except AdminError as error:
        if error.status == 409:
            raise ConfigError(
                f"its variables are gone, but {error}. Set them again, or run `{_advise(subject)}`"
            ) from error
        if error.status != 404:
            raise
    _write(state, _read(state) - {subject})


def _advise(subject: str) -> str:
    """Returns the command that removes a subject together with all that depends on it."""
    kind, *name = subject.split(" ", 1)
    return shlex.join(["storectl", kind, "remove", *name, "--force"])


def _read(state: Path) -> set[str]:
    try:
        return msgspec.json.decode(read_mirrored(state / _FILE), type=set[str])
    except FileNotFoundError:
        return set()
    except msgspec.DecodeError as error:
        raise ConfigError(f"{state / _FILE} is damaged, and can be removed: {error}") from error


def _write(state: Path, subjects: set[str]) -> None:
    write_mirrored(state / _FILE, msgspec.json.encode(sorted(subjects)))
