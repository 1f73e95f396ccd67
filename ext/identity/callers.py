"""Turns a verified credential into the caller of admin operations, for every interface that receives them over HTTP."""

from functools import partial

from cluster.admin.api.base import AdminCaller
from cluster.base.access_clock import PossibleTime
from ext.identity.credentials import NodeCredential
from ext.site import WebCaller
from s3.authorization.admin_actions import is_denied, may_administer
from s3.protocol.messages import RequestHead


def describe_caller(
    head: RequestHead,
    credential: NodeCredential,
    payload: str | None,
    now: PossibleTime,
    *,
    has_quorum: bool = True,
) -> WebCaller:
    """Returns the caller of a request. For the arguments, see WebCaller."""
    identity = credential.identity
    is_secure = head.scheme == "https"
    admin = AdminCaller(
        credential.kind,
        f"user/{identity.user}" if identity.user else "root",
        user=identity.user,
        access_key=identity.access_key,
        remote=head.remote,
        is_restricted=credential.is_restricted,
        is_secure=is_secure,
        is_relayed=head.is_relayed,
    )
    address = head.source_address
    return WebCaller(
        credential=credential,
        admin=admin,
        head=head,
        signed_payload=payload,
        has_quorum=has_quorum,
        may=partial(may_administer, identity, remote=address, is_secure=is_secure, now=now),
        is_denied=partial(is_denied, identity, remote=address, is_secure=is_secure, now=now),
    )
