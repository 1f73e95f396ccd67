"""Serves the admin operations of a backup on the S3 port, to the root key alone.

A backup therefore needs one URL for each store, and no admin listener.
"""

from msgspec.structs import replace

from cluster.admin.api.backup import StoreDescription
from cluster.admin.api.base import AdminError
from cluster.admin.api.buckets import SetAccountQuota, SetBucketDedup, SetBucketQuota, SetUserQuota
from cluster.admin.api.healing import GetRepairStatus
from cluster.admin.api.iam import (
    CreateEncryptionKey,
    DisableEncryptionKey,
    EnableEncryptionKey,
    ListEncryptionKeys,
)
from cluster.admin.api.snapshots import ListSnapshots, RemoveSnapshot
from cluster.admin.encoding import MAX_REQUEST_BYTES, decode_admin_request, encode_admin_response
from cluster.admin.service import AdminCall
from ext.backup.operations import BACKUP_OPERATIONS
from ext.backup.protocol import (
    BACKUP_PATH,
    KEEPS_RUNS_QUERY,
    NONCE_QUERY,
    PROOF_HEADER,
    prove_response,
)
from ext.identity.callers import describe_caller
from ext.identity.credentials import NodeCredential
from ext.site import S3PortSite
from s3.answered import RequestTrace
from s3.protocol.messages import RequestBody, RequestHead, Response, read_short_body
from s3.protocol.router import NOWHERE
from s3.query_protocol import QueryError, QueryService

_KINDS = {
    kind.__name__.encode(): kind
    for kind in (
        *(operation.request for operation in BACKUP_OPERATIONS),
        SetAccountQuota,
        SetBucketDedup,
        SetBucketQuota,
        SetUserQuota,
        CreateEncryptionKey,
        DisableEncryptionKey,
        EnableEncryptionKey,
        ListEncryptionKeys,
        GetRepairStatus,
        ListSnapshots,
        RemoveSnapshot,
    )
}
_SIGNED_FOR = QueryService("s3", namespace="")
_OUTDATED = "this backup keeps its runs, which this command would not respect: upgrade storectl where the command runs"
_JSON_TYPE = (b"Content-Type", b"application/json")


async def answer_backup(
    site: S3PortSite, head: RequestHead, body: RequestBody, trace: RequestTrace
) -> Response:
    """Answers a request below BACKUP_PATH. Raises S3Error or ClusterError."""
    site.check_serving()
    try:
        return await _execute(site, head, body, trace)
    except QueryError as error:
        trace.code = error.code
        trace.reason = str(error)
        content = encode_admin_response({"Code": error.code, "Message": str(error)})
        return Response(status=error.status, headers=[_JSON_TYPE], body=content)


async def _execute(
    site: S3PortSite, head: RequestHead, body: RequestBody, trace: RequestTrace
) -> Response:
    content = await read_short_body(body, MAX_REQUEST_BYTES)
    if content is None:
        raise QueryError("EntityTooLarge", f"the request has more than {MAX_REQUEST_BYTES} bytes")
    credential = await _SIGNED_FOR.authenticate(site.credentials, head, content, site.now())
    assert isinstance(credential, NodeCredential)
    trace.identity = credential.identity
    kind = _KINDS.get(head.path.removeprefix(BACKUP_PATH))
    nonce = dict(head.parameters).get(NONCE_QUERY, "")
    if kind is None or head.method != "POST" or not (nonce.isascii() and nonce.isalnum()):
        raise QueryError("InvalidAction", "this is not a request of a backup")
    trace.route = replace(NOWHERE, operation=f"Backup:{kind.__name__}")
    caller = describe_caller(head, credential, None, site.context.access_now()).admin
    if caller.user or caller.kind != "key":
        site.emit(
            AdminCall(action=kind.action(), is_change=kind.is_change(), caller=caller, status=403)
        )
        raise QueryError("AccessDenied", "only the root key can copy a whole store", 403)
    try:
        result = await site.execute(decode_admin_request(kind, content), caller)
    except AdminError as error:
        raise QueryError("OperationFailed", str(error), error.status) from error
    has_runs = isinstance(result, StoreDescription) and result.progress and result.progress.begun
    if has_runs and KEEPS_RUNS_QUERY not in dict(head.parameters):
        raise QueryError("OutdatedClient", _OUTDATED)
    encoded = encode_admin_response(result)
    proof = prove_response(credential.secret, nonce, encoded)
    headers = [_JSON_TYPE, (PROOF_HEADER.encode(), proof.encode())]
    return Response(status=200, headers=headers, body=encoded)
