"""What clients have stored in a store, and how they change it."""

import contextlib
import json
import os
from collections.abc import Sequence

import attrs

from tests.e2e.restores.machines import ROOT_KEYS, Machine
from tests.support.e2e.client import Client

BUCKET = "/data"
# With every code of the sweep, these are stored in the metadata, as shards in the index, and as shard files.
SIZES = (900, 12_000, 300_000)
_CHANGES = 4  # the most that a history has


@attrs.frozen
class Contents:
    """The state of a store at one moment."""

    objects: dict[str, bytes]
    users: dict[str, tuple[str, str]]  # with their key pairs
    changes: int = 0


def fill(machine: Machine) -> Contents:
    """Stores objects and users for each later change, and some that never change."""
    users = {}
    for name in ("kept", *(f"removed-{number}" for number in range(_CHANGES))):
        machine.run("user", "add", name, "--policy=readwrite").check_returncode()
        pair = json.loads(machine.run("key", "create", name, "--json").stdout)
        users[name] = (pair["access_key"], pair["secret_key"])
    prefixes = [
        f"{fate}-{number}" for fate in ("replaced", "deleted") for number in range(_CHANGES)
    ]
    _send(machine, "PUT", BUCKET)
    return Contents(write(machine, "kept", *prefixes), users)


def change(machine: Machine, before: Contents, sizes: Sequence[int] = SIZES) -> Contents:
    """Writes, replaces and deletes an object of each size, and removes a user."""
    number = before.changes
    objects = before.objects | write(machine, f"added-{number}", f"replaced-{number}", sizes=sizes)
    for size in sizes:
        key = f"deleted-{number}-{size}"
        _send(machine, "DELETE", f"{BUCKET}/{key}")
        del objects[key]
    users = dict(before.users)
    machine.run("user", "remove", f"removed-{number}").check_returncode()
    del users[f"removed-{number}"]
    return Contents(objects, users, number + 1)


def write(machine: Machine, *prefixes: str, sizes: Sequence[int] = SIZES) -> dict[str, bytes]:
    objects = {f"{prefix}-{size}": os.urandom(size) for prefix in prefixes for size in sizes}
    for key, body in objects.items():
        _send(machine, "PUT", f"{BUCKET}/{key}", body)
    return objects


def _send(machine: Machine, method: str, path: str, body: bytes = b"") -> None:
    with contextlib.closing(Client(machine.endpoint, *ROOT_KEYS)) as client:
        status, _, answer = client.ask(method, path, body)
    assert status in {200, 204}, answer
