"""Gives the user of `make start` or `make cluster` a way into the console, without any default password."""

import secrets
from pathlib import Path

from cli.client import send_request
from cluster.admin.api.base import AdminError
from cluster.admin.api.iam import AddUser, SetPassword
from cluster.base.presence import exists
from cluster.state.durable_files import write_private

_USER = "admin"
_POLICY = "consoleAdmin"
_PASSWORD_FILE = "console-password"  # noqa: S105 - the name of a file


def ensure_administrator(directory: Path, state: Path) -> str:
    """Creates an administrator with a random password at the first start, and returns how to sign in."""
    path = directory / _PASSWORD_FILE
    if exists(path):
        return f"sign in as {_USER}; the first password is in {path}"
    password = secrets.token_urlsafe(15)
    try:
        send_request(state, AddUser(_USER, (_POLICY,)))
        send_request(state, SetPassword(_USER, password))
        write_private(path, f"{password}\n".encode())
    except AdminError, OSError:  # the name is taken, or the store has no quorum
        return "sign in with the keys"
    return f"sign in as {_USER} with the password {password} (kept in {path})"
