"""`storectl bucket` and `storectl account`: who has which buckets, and how much they may hold."""

from pathlib import Path

import click

from cli.asking import ask, show, tell
from cli.commands.quota_options import quota_options, set_quota
from cli.options import JSON, STATE
from cli.output import render


@click.group()
def bucket() -> None:
    """List buckets, and limit their size."""


@bucket.command("list")
@STATE
@JSON
def bucket_list(*, state: Path | None, as_json: bool) -> None:
    """List the buckets of all accounts, with their quotas and their usage."""
    show(ask(state, "/buckets"), render.buckets, as_json=as_json)


@bucket.command("quota")
@click.argument("name")
@quota_options
@STATE
def bucket_quota(
    *, name: str, size: int, objects: int | None, is_free: bool, state: Path | None
) -> None:
    """Limit the bytes of a bucket, its objects, or both. All nodes obey within 2 s."""
    set_quota("bucket", name, size, objects, is_free=is_free, state=state)


@click.group()
def account() -> None:
    """Manage accounts, which keep buckets and users apart. There is one from the start: root."""


@account.command("create")
@click.argument("name")
@STATE
def account_create(name: str, state: Path | None) -> None:
    """Create an account. Its users come by `user add --account`."""
    tell(state, "/account/create", account=name)
    print(f"account {name} created")


@account.command("list")
@STATE
@JSON
def account_list(*, state: Path | None, as_json: bool) -> None:
    """List all accounts with the numbers of their users and buckets, and their quotas."""
    show(ask(state, "/accounts"), render.accounts, as_json=as_json)


@account.command("remove")
@click.argument("name")
@STATE
def account_remove(name: str, state: Path | None) -> None:
    """Remove an account that has no users and no buckets."""
    tell(state, "/account/remove", account=name)
    print(f"account {name} removed")


@account.command("quota")
@click.argument("name")
@quota_options
@STATE
def account_quota(
    *, name: str, size: int, objects: int | None, is_free: bool, state: Path | None
) -> None:
    """Limit what all buckets of an account may hold together."""
    set_quota("account", name, size, objects, is_free=is_free, state=state)
