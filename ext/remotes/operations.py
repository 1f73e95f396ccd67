"""The built-in extension `remotes`, which handles the admin operations on remotes."""

import hmac
import re
from contextlib import aclosing

import trio
from msgspec.structs import replace

from cluster.access.records import is_key_id
from cluster.admin.api import remotes as api
from cluster.admin.service import AdminContext, AdminOperation
from cluster.base.errors import ConfigError, NotEmptyError, SealedError
from cluster.base.ids import principal_name
from cluster.base.timeouts import fail_after_waiting
from ext.api import Extension
from ext.remotes.registry import REMOTES, make_client
from s3.buckets.replication import REPLICATION
lazy from s3.remote import RemoteError, RemoteRequest, RemoteS3

_CHECK_SECONDS = 10.0
_URL = re.compile(r"https?://([A-Za-z0-9._-]{1,253}|\[[0-9A-Fa-f:.]{2,45}\])(?::([0-9]{1,5}))?")
_REGION = re.compile(r"[A-Za-z0-9._-]{1,64}")


def setup_remotes() -> Extension:
    """Returns the extension."""
    return Extension(
        admin_operations=[
            AdminOperation(api.ListRemotes, _list),
            AdminOperation(api.AddRemote, _add),
            AdminOperation(api.CompareRemoteSecret, _compare),
            AdminOperation(api.RemoveRemote, _remove),
        ]
    )


async def _list(context: AdminContext, _: api.ListRemotes) -> list[api.RemoteInfo]:
    entries = await context.node.core.registries.of(REMOTES).read()
    buckets = await _replicating_buckets(context) if entries else {}
    return [
        api.RemoteInfo(
            name, _with_account_names(entry.settings), [*entry.holders, *buckets.get(name, ())]
        )
        for name, entry in entries.items()
    ]


def _with_account_names(stored: api.RemoteSettings) -> api.RemoteSettings:
    return replace(stored, accounts=tuple(map(principal_name, stored.accounts)))


async def _replicating_buckets(context: AdminContext) -> dict[str, list[str]]:
    """Describes the buckets whose rules name each remote. They do not hold it, as a bucket can vanish at any time."""
    by_remote: dict[str, list[str]] = {}
    async for bucket in context.node.store.iterate_buckets():
        if (replication := REPLICATION.of(bucket)) is not None:
            by_remote.setdefault(replication.remote, []).append(f"bucket {bucket.name}")
    return by_remote


async def _add(context: AdminContext, request: api.AddRemote) -> api.RemoteCheck:
    core = context.node.core
    settings = request.settings
    _check_settings(settings)
    if not request.secret_key.isprintable():
        raise ConfigError("the secret key must be one line of text")
    if request.replace and not request.force:
        await _refuse_moving_tiers(context, request.remote, settings.url)
    settings = replace(settings, accounts=await core.directory.account_ids(settings.accounts))
    async with aclosing(await make_client(settings, request.secret_key, core.runtime)) as client:
        await core.registries.of(REMOTES).put(
            request.remote, settings, request.secret_key, may_replace=request.replace
        )
        return api.RemoteCheck(await _find_problem(client))


async def _refuse_moving_tiers(context: AdminContext, name: str, url: str) -> None:
    """Raises NotEmptyError if a remote that tiers use has another URL, because their copies would be split up."""
    entry = (await context.node.core.registries.of(REMOTES).read()).get(name)
    if entry is not None and entry.holders and entry.settings.url.lower() != url.lower():
        raise NotEmptyError(
            f"remote {name} at {entry.settings.url} holds the data of {', '.join(entry.holders)}, so its URL was not "
            f"changed. If {url} leads to the very same objects, repeat this with `storectl remote add --replace "
            "--force`. Otherwise add another remote and another tier"
        )


async def _compare(context: AdminContext, request: api.CompareRemoteSecret) -> bool:
    registry = context.node.core.registries.of(REMOTES)
    entry = (await registry.read()).get(request.remote)
    try:
        stored = "" if entry is None else registry.secret_of(entry)
    except SealedError:  # the master key has been replaced
        return False
    return hmac.compare_digest(stored.encode(), request.secret_key.encode())


async def _remove(context: AdminContext, request: api.RemoveRemote) -> None:
    if not request.force:
        by_remote = await _replicating_buckets(context)
        if buckets := by_remote.get(request.remote):
            raise NotEmptyError(f"remote {request.remote} is used by {', '.join(buckets[:10])}")
    await context.node.core.registries.of(REMOTES).remove(request.remote)


def _check_settings(settings: api.RemoteSettings) -> None:
    url = _URL.fullmatch(settings.url)
    if url is None or not 0 < int(url[2] or 1) < 1 << 16:
        raise ConfigError("the URL must look like https://HOST:PORT or http://HOST:PORT")
    if not is_key_id(settings.access_key):
        raise ConfigError("an access key has 3 to 128 ASCII characters, without spaces and commas")
    if not _REGION.fullmatch(settings.region):
        raise ConfigError("a region has 1 to 64 letters, digits and ._-")


async def _find_problem(client: RemoteS3) -> str | None:
    """Returns why a remote cannot be used now, or None. Its key need not be allowed to list the buckets."""
    try:
        async with fail_after_waiting(_CHECK_SECONDS):
            await client.document(RemoteRequest("GET"), "ListAllMyBucketsResult")
    except RemoteError as error:
        return None if error.code == "AccessDenied" else str(error)
    except trio.TooSlowError:
        return f"{client.url} has not answered within {_CHECK_SECONDS:.0f} seconds"
    return None
