"""Answers the requests below /minio/ on the S3 port: authenticates, decrypts, runs the handler, and encrypts."""

from collections.abc import Callable
from functools import partial
from hashlib import sha256

import msgspec
import trio
from msgspec.structs import replace

from cluster.admin.api.base import AdminError
from cluster.admin.encoding import MAX_REQUEST_BYTES, encode_admin_response
from cluster.admin.service import admin_status_of
from cluster.base.capacity import require_memory_for_argon2, spare_memory_bytes
from cluster.base.errors import ClusterError, OverloadedError
from ext.identity.callers import describe_caller
from ext.identity.credentials import NodeCredential
from ext.minio.access_keys import MINIO_KEY_OPERATIONS
from ext.minio.calls import MinioCall, MinioError, MinioOperation, minio_time
from ext.minio.capacity import MINIO_CAPACITY_OPERATIONS
from ext.minio.configuration import MINIO_CONFIGURATION_OPERATIONS
from ext.minio.encryption import (
    DERIVATION_BYTES,
    NONCE_BYTES,
    SALT_BYTES,
    decrypt_message,
    encrypt_message,
)
from ext.minio.policies import MINIO_POLICY_OPERATIONS
from ext.minio.trace import MINIO_TRACE
from ext.minio.users import MINIO_USER_OPERATIONS
from ext.site import S3PortSite, WebCaller
from s3.answered import RequestTrace
from s3.errors import S3Error
from s3.http.health import HEALTH_PREFIX, answer_health
from s3.protocol.messages import RequestBody, RequestHead, Response, read_short_body
from s3.protocol.router import HEALTH, NOWHERE
from s3.signatures import sigv4
from s3.signatures.presigned import session_token_of

MINIO_HEALTH_PREFIX = b"/minio/health/"
NOT_AN_OBJECT = "While node.extensions has minio, this path is MinIO's API, and not an object in a bucket named minio."
_ADMIN_PREFIXES = (b"/minio/admin/v3/", b"/minio/admin/v4/")
# S3 clients send these with objects, and MinIO's admin clients never do. "amz-sdk-" marks the SDKs of AWS.
_OBJECT_HEADERS = (b"x-amz-", b"amz-sdk-", b"content-md5")
_SIGNATURE_HEADERS = frozenset({b"x-amz-content-sha256", b"x-amz-date", b"x-amz-security-token"})
_MAX_WAITING = 16  # requests that wait for a key derivation
_MARGIN_BYTES = 8 << 20  # for what other requests allocate during a derivation
MINIO_OPERATIONS = {
    operation.route: operation
    for operation in (
        *MINIO_USER_OPERATIONS,
        *MINIO_POLICY_OPERATIONS,
        *MINIO_KEY_OPERATIONS,
        *MINIO_CAPACITY_OPERATIONS,
        *MINIO_CONFIGURATION_OPERATIONS,
        MINIO_TRACE,
    )
}
_CODES = {
    400: "XMinioAdminInvalidArgument",
    403: "AccessDenied",
    409: "XMinioAdminConflict",
    503: "ServiceUnavailable",
}
# What to use instead of an operation that is not served, by a word in its path.
_REPLACEMENTS = {
    "metrics": "/metrics on the admin listener, or `storectl top`",
    "heal": "`storectl heal status` and `storectl scrub start`",
    "log": "`storectl trace`",
    "top": "`storectl top`",
    "usage": "`storectl bucket usage`",
    "accountinfo": "`storectl bucket list`",
    "storageinfo": "`storectl drive list`",
    "idp": "`storectl oidc` or `storectl ldap`",
    "config": "the configuration file, `storectl config show` and `storectl target`",
    "kms": "`storectl encryption-key`",
    "export": "`storectl export`",
    "import": "`storectl apply` or `storectl migrate --iam-export`",
    "tier": "`storectl tier`",
    "job": "`storectl migrate`, replication or lifecycle rules",
    "pools": "`storectl drive` and `storectl node`",
    "rebalance": "`storectl layout`",
    "remote-target": "`storectl remote`",
    "replication": "`storectl replication`",
}


async def answer_minio_health(
    site: S3PortSite, head: RequestHead, _: RequestBody, trace: RequestTrace
) -> Response:
    """Answers a health check as the one of the same name below /-/. Raises S3Error for what must be meant for S3."""
    is_signed = b"authorization" in head.headers or any(
        "Signature" in name for name, _ in head.parameters
    )
    if is_signed or head.method not in {"GET", "HEAD"}:
        raise S3Error(
            "InvalidRequest", f"A health check is an unsigned GET or HEAD. {NOT_AN_OBJECT}"
        )
    trace.route = HEALTH
    response = await answer_health(
        site.health, replace(head, path=HEALTH_PREFIX + head.path.removeprefix(MINIO_HEALTH_PREFIX))
    )
    assert isinstance(response.body, bytes)
    trace.reason = response.body.decode().strip()
    return response


class MinioAdminServer:
    """Serves MinIO's admin protocol in one process. It derives one key at a time, and only for permitted callers."""

    def __init__(self) -> None:
        self._deriving = trio.Lock()

    async def answer(
        self, site: S3PortSite, head: RequestHead, body: RequestBody, trace: RequestTrace
    ) -> Response:
        """Returns the response, which for an error has MinIO's JSON format. Raises BodyError."""
        try:
            return await self._answer(site, head, body, trace)
        except S3Error as error:
            status = error.status
            code = error.code
            message = error.message
            trace.reason = error.reason
        except (AdminError, ClusterError) as error:
            status = error.status if isinstance(error, AdminError) else admin_status_of(error)
            if isinstance(error, MinioError):
                code = error.code
            else:
                code = _CODES.get(status, "XMinioAdminError")
            message = str(error)
            # The details of an outage name nodes, so only those who are authenticated get them.
            if status == 503 and not trace.identity:
                message = "the store is unavailable: try again"
            trace.reason = str(error)
        trace.code = code
        return _json_response(
            status, {"Code": code, "Message": message, "RequestId": trace.request_id}
        )

    async def _answer(
        self, site: S3PortSite, head: RequestHead, body: RequestBody, trace: RequestTrace
    ) -> Response:
        operation = _find_operation(head)
        received = site.now()
        trace.route = replace(NOWHERE, operation=f"Minio:{operation.route.split()[1]}")
        _refuse_object_request(head)
        await _authorize(site, head, operation, received, trace)
        content = await read_short_body(body, MAX_REQUEST_BYTES)
        if content is None:
            raise AdminError(400, f"the request has more than {MAX_REQUEST_BYTES} bytes")
        # The client may have held its body back until after a revocation.
        caller = await _authorize(site, head, operation, received, trace)
        if caller.signed_payload not in {sigv4.UNSIGNED_PAYLOAD, sha256(content).hexdigest()}:
            raise AdminError(400, "x-amz-content-sha256 is not the SHA-256 of the body")
        if operation.decrypts or operation.encrypts:
            require_memory_for_argon2("this command of mc", "use the command of storectl")
        secret = caller.credential.secret
        rng = site.core.runtime.rng
        if operation.decrypts:
            try:
                content = await self._derive(site, partial(decrypt_message, secret, content))
            except ValueError as error:
                raise AdminError(400, str(error)) from error
        result = await operation.handler(
            MinioCall(site, caller, content, minio_time(int(received * 1000)))
        )
        if result is None:
            return Response(status=operation.status)
        if not operation.encrypts:
            return _json_response(operation.status, result)
        salt = rng.randbytes(SALT_BYTES)
        nonce = rng.randbytes(NONCE_BYTES)
        encrypt = partial(encrypt_message, secret, msgspec.json.encode(result), salt, nonce)
        return Response(
            status=operation.status,
            body=await self._derive(site, encrypt, may_refuse=head.method == "GET"),
        )

    async def _derive(
        self, site: S3PortSite, work: Callable[[], bytes], *, may_refuse: bool = True
    ) -> bytes:
        """Runs work that derives a key. The response to a change is never refused, since it may hold a new secret."""
        if may_refuse and self._deriving.statistics().tasks_waiting >= _MAX_WAITING:
            raise OverloadedError("too many admin requests are waiting: try again")
        async with self._deriving:
            if may_refuse:
                await site.core.runtime.offload(_require_spare_memory)
            return await site.core.runtime.offload(work)


def _require_spare_memory() -> None:
    """Raises OverloadedError if deriving a key now could make the kernel end the node. Blocks."""
    if spare_memory_bytes() < DERIVATION_BYTES + _MARGIN_BYTES:
        raise OverloadedError(
            "the memory limit leaves too little for this command of mc: try again when the node is less busy, "
            "or use the command of storectl"
        )


def _find_operation(head: RequestHead) -> MinioOperation:
    """Raises MinioError (501) for an operation that is not served."""
    path = head.path.decode("latin-1")[:200]
    name = path[len(_ADMIN_PREFIXES[0]) :] if head.path.startswith(_ADMIN_PREFIXES) else path
    operation = MINIO_OPERATIONS.get(f"{head.method} {name}")
    if operation is None:
        instead = next(
            (text for word, text in _REPLACEMENTS.items() if word in name), "`storectl --help`"
        )
        raise MinioError(
            501,
            "NotImplemented",
            f"storectl does not serve {head.method} {path}: use {instead}. {NOT_AN_OBJECT}",
        )
    return operation


def _refuse_object_request(head: RequestHead) -> None:
    """Raises AdminError if an S3 client has sent the request, as it does when it copies a bucket named minio."""
    for name, _ in head.headers.items:
        if name.startswith(_OBJECT_HEADERS) and name not in _SIGNATURE_HEADERS:
            header = name.decode("latin-1")[:100]
            raise AdminError(
                400, f"an admin call does not have the header {header}. {NOT_AN_OBJECT}"
            )


async def _authorize(
    site: S3PortSite,
    head: RequestHead,
    operation: MinioOperation,
    received: float,
    trace: RequestTrace,
) -> WebCaller:
    """Verifies the signature, for any region, because MinIO's clients name none. Raises S3Error or AdminError."""
    signed = sigv4.parse(head)
    if signed is None or signed.presigned:
        raise AdminError(403, "the request must be signed in a header")
    credential = await site.credentials.find(signed.access_key, session_token_of(head))
    sigv4.verify(
        head, signed, secret=credential.secret if credential else None, region="", now=received
    )
    assert isinstance(credential, NodeCredential)  # `verify` has refused an unknown key
    trace.identity = credential.identity
    caller = describe_caller(head, credential, signed.payload, site.context.access_now())
    if refusal := caller.refusal_of(operation.needs):
        if operation in MINIO_KEY_OPERATIONS:
            refusal += ". A user manages its own access keys in the console"
        raise AdminError(403, refusal)
    return caller


def _json_response(status: int, content: object) -> Response:
    headers = [(b"Content-Type", b"application/json")]
    return Response(status=status, headers=headers, body=encode_admin_response(content))
