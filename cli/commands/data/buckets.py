"""`storectl bucket` and `storectl account`: manage buckets and accounts, and their quotas."""

from pathlib import Path

import click

from cli import exits
from cli.client import call_node
from cli.commands.data.emptying import empty_bucket
from cli.commands.data.rewind import bucket_rewind
from cli.commands.data.usage import bucket_usage
from cli.commands.options import JSON, STATE, YES, check_quota_options, confirm, quota_options
from cli.exits import fail
from cli.output import access as output
from cli.output.console import paragraph, show
from cli.output.text import format_size, plural
from cli.s3_client import call_s3
from cluster.admin.api import buckets as api

_ENABLE_VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"


@click.group()
def bucket() -> None:
    """Create, list, rewind and remove buckets, and show their usage and quotas."""


bucket.add_command(bucket_rewind)
bucket.add_command(bucket_usage)


@bucket.command("list")
@STATE
@JSON
def bucket_list(*, state: Path | None, as_json: bool) -> None:
    """List the buckets of all accounts, with their quotas and their usage."""
    show(call_node(state, api.ListAllBuckets()), output.print_buckets, as_json=as_json)


@bucket.command("create")
@click.argument("name")
@click.option("--account", default="", help="The account that owns it, if that is not your own.")
@click.option("--versioning", is_flag=True, help="Keep the earlier versions of its objects.")
@click.option(
    "--object-lock", is_flag=True, help="Allow retention and legal holds, with versioning."
)
@STATE
def bucket_create(
    *, name: str, account: str, versioning: bool, object_lock: bool, state: Path | None
) -> None:
    """Create a bucket."""
    # S3 answers 200 if the owner creates its bucket again, which would hide a mistake here.
    if call_s3(state, "GET", name, query={"location": ""}, accept="NoSuchBucket").status == 200:
        fail(f"bucket {name} exists already", exits.FAILED)
    headers = {"x-amz-bucket-object-lock-enabled": "true"} if object_lock else {}
    call_s3(state, "PUT", name, headers=headers, account=account)
    if versioning and not object_lock:
        call_s3(state, "PUT", name, query={"versioning": ""}, body=_ENABLE_VERSIONING)
    paragraph(f"bucket {name} created")


@bucket.command("remove")
@click.argument("name")
@click.option(
    "--force", is_flag=True, help="First delete all its objects, with all their versions."
)
@YES
@STATE
def bucket_remove(*, name: str, force: bool, yes: bool, state: Path | None) -> None:
    """Remove an empty bucket, and its incomplete uploads."""
    is_deleted = _delete_if_empty(state, name)
    if force and not is_deleted:
        (usage,) = call_node(state, api.ListBucketUsage(name))
        if usage.versions and not yes:
            contents = f"{plural(usage.versions, 'object version')} ({format_size(usage.bytes)})"
            paragraph(f"This permanently deletes bucket {name} and its {contents}.")
            confirm(yes=False)
        empty_bucket(state, name, usage.versions + usage.delete_markers)
        is_deleted = _delete_if_empty(state, name)
    if not is_deleted:
        fail(
            f"bucket {name} is not empty: delete its objects and versions, or use --force",
            exits.FAILED,
        )
    paragraph(f"bucket {name} removed")


@bucket.command("quota")
@click.argument("name")
@quota_options
@STATE
def bucket_quota(
    *, name: str, size: int, objects: int | None, unlimited: bool, state: Path | None
) -> None:
    """Limit the size of a bucket. All nodes enforce the quota within a second."""
    limits = check_quota_options(size, objects, unlimited=unlimited)
    call_node(state, api.SetBucketQuota(name, *limits))
    paragraph(f"bucket {name} has {'no quota' if unlimited else 'a quota'} now")


@bucket.command("dedup")
@click.argument("name")
@click.argument("switch", type=click.Choice(["on", "off"]))
@STATE
def bucket_dedup(*, name: str, switch: str, state: Path | None) -> None:
    """Store equal data only once, and copy objects without moving their data.

    This applies to new, unencrypted data, among the buckets of one account that have it turned on. `bucket usage` shows
    what is saved.
    """
    call_node(state, api.SetBucketDedup(name, enabled=switch == "on"))
    paragraph(f"deduplication is {switch} for new data in bucket {name}")


@bucket.command("slashes")
@click.argument("name")
@click.argument("choice", type=click.Choice(["keep", "drop"]))
@STATE
def bucket_slashes(*, name: str, choice: str, state: Path | None) -> None:
    """Choose whether the key /a keeps its slash, as in AWS, or means a, as on MinIO.

    This needs the extension minio, with which new buckets drop leading slashes. Stored keys are not renamed.
    """
    call_node(state, api.SetBucketSlashes(name, keep=choice == "keep"))
    paragraph(f"bucket {name} {choice}s leading slashes")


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


def _delete_if_empty(state: Path | None, name: str) -> bool:
    """Returns False if the bucket has objects. Ends the command if anything else keeps it, such as its snapshots."""
    answer = call_s3(state, "DELETE", name, accept="BucketNotEmpty")
    if " has snapshots " in answer.refusal:
        fail(answer.refusal, exits.FAILED)
    return answer.status < 300
