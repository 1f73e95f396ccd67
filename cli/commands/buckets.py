"""`storectl bucket` and `storectl account`: list buckets, manage accounts, and set their quotas."""

from pathlib import Path

import click

from cli.client import call_node
from cli.commands.options import JSON, STATE, check_quota_options, quota_options
from cli.output import access as output
from cli.output.console import paragraph, show
from cluster.admin.api import buckets as api


@click.group()
def bucket() -> None:
    """List buckets, and set their quotas."""


@bucket.command("list")
@STATE
@JSON
def bucket_list(*, state: Path | None, as_json: bool) -> None:
    """List the buckets of all accounts, with their quotas and their usage."""
    show(call_node(state, api.ListAllBuckets()), output.print_buckets, as_json=as_json)


@bucket.command("quota")
@click.argument("name")
@quota_options
@STATE
def bucket_quota(
    *, name: str, size: int, objects: int | None, unlimited: bool, state: Path | None
) -> None:
    """Limit the size of a bucket. All nodes enforce the quota within 2 seconds."""
    limits = check_quota_options(size, objects, unlimited=unlimited)
    call_node(state, api.SetBucketQuota(name, *limits))
    paragraph(f"bucket {name} has {'no quota' if unlimited else 'a quota'} now")


@click.group()
def account() -> None:
    """Manage accounts, which isolate buckets and users. The account root always exists."""


@account.command("create")
@click.argument("name")
@STATE
def account_create(name: str, state: Path | None) -> None:
    """Create an account. Add its users with `user add --account`."""
    call_node(state, api.CreateAccount(name))
    paragraph(f"account {name} created")


@account.command("list")
@STATE
@JSON
def account_list(*, state: Path | None, as_json: bool) -> None:
    """List all accounts with the numbers of their users and buckets, and their quotas."""
    show(call_node(state, api.ListAccounts()), output.print_accounts, as_json=as_json)


@account.command("remove")
@click.argument("name")
@STATE
def account_remove(name: str, state: Path | None) -> None:
    """Remove an account that has no users and no buckets."""
    call_node(state, api.RemoveAccount(name))
    paragraph(f"account {name} removed")


@account.command("quota")
@click.argument("name")
@quota_options
@STATE
def account_quota(
    *, name: str, size: int, objects: int | None, unlimited: bool, state: Path | None
) -> None:
    """Limit the total size of the buckets of an account."""
    limits = check_quota_options(size, objects, unlimited=unlimited)
    call_node(state, api.SetAccountQuota(name, *limits))
    paragraph(f"account {name} has {'no quota' if unlimited else 'a quota'} now")
