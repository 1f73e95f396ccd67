"""Handles the admin operations on share links, public buckets and policy documents, which need the S3 layer."""

import socket
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from functools import partial
from typing import Any, NamedTuple
from urllib.parse import quote, urlsplit

import trio

from cluster.admin.api import sharing as api
from cluster.admin.api.base import AdminError
from cluster.admin.service import AdminContext, AdminOperation
from cluster.base.listening import is_loopback_host
from cluster.objects.model import Bucket
from cluster.state.config import Config
from ext.identity.authenticator import Authenticator
from ext.identity.credentials import NodeCredential
from ext.site import admin_actions
from s3.authorization.admin_actions import ASSUME_ACTIONS
from s3.authorization.validation import validate_policy
from s3.buckets.ownership import ownership_of
from s3.buckets.settings import bucket_statements
from s3.delegation import DelegatedS3, S3Call, S3Caller
from s3.errors import S3Error
from s3.policies.acl import without_public
from s3.policies.conditions import PolicyError
from s3.policies.language import without_effect
from s3.policies.public import is_public
from s3.protocol.names import check_bucket_name, check_key
from s3.request import DEFAULT_S3_REGION, Identity
from s3.signatures.sigv4 import MAX_EXPIRES_SECONDS, presign_query

_DOT_SEGMENTS = frozenset({".", ".."})


class S3Port(NamedTuple):
    """The S3 port of a running node. `url` reaches it from the node's own machine."""

    config: Config
    url: str
    s3: DelegatedS3


def no_s3_port() -> S3Port:
    """Stands in for the S3 port where there is none. Raises AdminError (503)."""
    raise AdminError(503, "this node does not serve S3 clients")


def sharing_operations(
    find_port: Callable[[], S3Port], s3_actions: Sequence[str]
) -> list[AdminOperation[Any]]:
    """Returns the operations. `find_port` is called only while the node serves."""
    limiter = trio.CapacityLimiter(1)

    async def check_policy(context: AdminContext, request: api.ValidatePolicy) -> api.PolicyCheck:
        return await _check_policy(limiter, s3_actions, context, request)

    async def create_link(context: AdminContext, request: api.CreateShareLink) -> api.ShareLink:
        return await _create_link(find_port(), context, request)

    async def list_origins(_context: AdminContext, _: api.ListDefaultOrigins) -> list[str] | None:
        await trio.lowlevel.checkpoint()
        return find_port().s3.default_origins

    return [
        AdminOperation(api.CreateShareLink, create_link),
        AdminOperation(api.ListDefaultOrigins, list_origins),
        AdminOperation(api.ListPublicBuckets, _list_public_buckets),
        AdminOperation(api.ValidatePolicy, check_policy),
    ]


async def _create_link(
    port: S3Port, context: AdminContext, request: api.CreateShareLink
) -> api.ShareLink:
    try:
        check_bucket_name(request.bucket)
        check_key(request.key.encode(errors="surrogatepass"))
    except S3Error as error:
        raise AdminError(400, error.message) from None
    if request.version_id and request.method != "GET":
        raise AdminError(400, "an upload cannot name a version")
    core = context.node.core
    authenticator = Authenticator(core)
    now = core.runtime.wall_ms() // 1000
    parent = context.credential or await authenticator.root()
    assert isinstance(parent, NodeCredential)
    # The secret of this session is dropped here, so it can never sign another request.
    signer = authenticator.derive(parent, seconds=request.seconds)
    assert signer.expires_ms is not None
    # Like its session, the link counts from the latest date that may be right.
    lag_seconds = core.access_clock.lag_ms() // 1000
    longest = min(request.seconds + lag_seconds, MAX_EXPIRES_SECONDS)
    seconds = max(1, min(longest, signer.expires_ms // 1000 - now))
    origin = public_origin(port.config, port.url, request.host)
    path = _path_of(request)
    query = presign_query(
        request.method,
        origin.partition("//")[2],
        path,
        {"X-Amz-Security-Token": signer.token} | _version_of(request),
        access_key=signer.identity.access_key,
        secret=signer.secret,
        region=port.config.region or DEFAULT_S3_REGION,
        amz_date=datetime.fromtimestamp(now, UTC).strftime("%Y%m%dT%H%M%SZ"),
        seconds=seconds,
    )
    warnings = await _try_link(port, context, request, signer.identity, origin)
    if seconds < request.seconds:
        warnings.append("the link expires early, together with the credential that has made it")
    if request.key in _DOT_SEGMENTS:
        warnings.append("browsers remove this key from a URL: use `curl --path-as-is`")
    is_caller_local = is_loopback_host(request.host.strip("[]") or "localhost")
    if is_loopback_host(urlsplit(origin).hostname or "") and not is_caller_local:
        warnings.append("the link works only on the node's own machine: set `s3.public_url`")
    return api.ShareLink(f"{origin}{path}?{query}", (now + seconds) * 1000, seconds, warnings)


def public_origin(config: Config, local_url: str, host: str) -> str:
    """Returns the scheme and the authority of links, written as a browser would send them in its Host header."""
    url = urlsplit(config.public_url or local_url)
    name = url.hostname or ""
    if not config.public_url and config.address[0] in {"", "0.0.0.0", "::"}:  # noqa: S104 - compared
        name = host.strip("[]").lower() or socket.gethostname().lower()
    authority = f"[{name}]" if ":" in name else name
    default_port = 443 if url.scheme == "https" else 80
    if url.port not in {None, default_port}:
        authority += f":{url.port}"
    return f"{url.scheme}://{authority}"


def _path_of(request: api.CreateShareLink) -> str:
    """Returns the path of the link. Escaped slashes keep clients from resolving `..` in a key (RFC 3986, 5.2.4)."""
    has_dots = not _DOT_SEGMENTS.isdisjoint(request.key.split("/"))
    return f"/{request.bucket}/{quote(request.key, safe='' if has_dots else '/')}"


def _version_of(request: api.CreateShareLink) -> dict[str, str]:
    return {"versionId": request.version_id} if request.version_id else {}


async def _try_link(
    port: S3Port,
    context: AdminContext,
    request: api.CreateShareLink,
    identity: Identity,
    origin: str,
) -> list[str]:
    """Returns a warning if a download would fail now. That is no error, since policies and objects can change."""
    if request.method != "GET":
        return []

    async def identify() -> Identity:
        return identity

    remote = context.caller.remote or "127.0.0.1"
    caller = S3Caller(identify=identify, remote=remote, is_secure=origin.startswith("https:"))
    call = S3Call("HEAD", request.bucket, request.key, query=tuple(_version_of(request).items()))
    response = await port.s3.run(call, caller)
    response.end(received=0, sent=0, is_complete=True)
    problems = {
        403: "the link does not work now, because your own policies and the bucket's do not let you read the object",
        404: "the link does not work now, because the object does not exist",
    }
    return [problems[response.status]] if response.status in problems else []


async def _list_public_buckets(context: AdminContext, _: api.ListPublicBuckets) -> list[str]:
    names = []
    async for bucket in context.node.store.iterate_buckets():
        await trio.lowlevel.checkpoint()  # parsing a long policy takes milliseconds
        if _is_public(bucket):
            names.append(bucket.name)
    return names


def _is_public(bucket: Bucket) -> bool:
    acl = ownership_of(bucket).acl or ()
    try:
        statements = bucket_statements(bucket.name, bucket.attributes)
    except S3Error:  # a policy that cannot be read denies everything
        return False
    if without_public(acl) != acl:
        return True
    return is_public(statement for statement in statements if not statement.own_account_only)


async def _check_policy(
    limiter: trio.CapacityLimiter,
    s3_actions: Sequence[str],
    context: AdminContext,
    request: api.ValidatePolicy,
) -> api.PolicyCheck:
    """Any user may ask, and thousands of wildcards take tenths of a second, so one thread at a time matches them."""
    actions = list(s3_actions)
    if not request.bucket:
        actions += [*admin_actions(context.operations), *ASSUME_ACTIONS]
    validate = partial(validate_policy, request.document, actions, of_bucket=request.bucket)
    try:
        statements = await trio.to_thread.run_sync(validate, limiter=limiter)
    except PolicyError as error:
        return api.PolicyCheck(str(error), [], is_public=False)
    unknown = await trio.to_thread.run_sync(without_effect, statements, actions, limiter=limiter)
    return api.PolicyCheck(None, list(unknown), is_public(statements))
