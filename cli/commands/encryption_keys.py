"""`storectl encryption-key`: the cluster's named keys, with which clients and buckets have objects encrypted."""

from pathlib import Path

import click

from cli.asking import ask, show, tell
from cli.options import JSON, STATE
from cli.output import render


@click.group("encryption-key")
def encryption_key() -> None:
    """Manage the named keys that encrypt objects (SSE-KMS)."""


@encryption_key.command("create")
@click.argument("name")
@STATE
def create(name: str, state: Path | None) -> None:
    """Create an encryption key. Clients name it as the KMS key id."""
    tell(state, "/encryption-key/create", name=name)
    print(f"encryption key {name} created")


@encryption_key.command("list")
@STATE
@JSON
def list_keys(*, state: Path | None, as_json: bool) -> None:
    """List all encryption keys."""
    show(ask(state, "/encryption-keys"), render.encryption_keys, as_json=as_json)


@encryption_key.command("rotate")
@click.argument("name")
@STATE
def rotate(name: str, state: Path | None) -> None:
    """Give a key a new secret for new objects. Older objects stay readable."""
    tell(state, "/encryption-key/rotate", name=name)
    print(f"encryption key {name} rotated")


@encryption_key.command("disable")
@click.argument("name")
@STATE
def disable(name: str, state: Path | None) -> None:
    """Disable a key: within 2 s its objects can be neither read nor written."""
    tell(state, "/encryption-key/disable", name=name)
    print(f"encryption key {name} disabled")


@encryption_key.command("enable")
@click.argument("name")
@STATE
def enable(name: str, state: Path | None) -> None:
    """Let a key be used again."""
    tell(state, "/encryption-key/enable", name=name)
    print(f"encryption key {name} enabled")
