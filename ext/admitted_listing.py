"""Lets an admin operation work on a bucket with the S3 permissions of its caller."""

from cluster.admin.api.base import AdminError
from cluster.admin.service import AdminContext
from s3.authorization.admin_actions import may_administer
from s3.delegation import ACT_AS_ACCOUNT, BUCKET_OWNER, DelegatedS3, S3Call, S3Caller, local_caller
from s3.errors import S3Error
from s3.protocol.messages import UNKNOWN_CLIENT
from s3.request import Credential, Identity, S3Request

_QUERIES = {
    "objects": (("max-keys", "1"),),
    "versions": (("versions", ""), ("max-keys", "1")),
    "uploads": (("uploads", ""), ("max-uploads", "1")),
}


async def admit_listing(
    s3: DelegatedS3, context: AdminContext, bucket: str, prefix: str, listing: str
) -> S3Request:
    """Returns a request of the caller, if it may list the "objects", "versions" or "uploads" under a prefix.

    Raises AdminError otherwise, or ClusterError.
    """
    query = (*_QUERIES[listing], ("prefix", prefix))
    call = S3Call("GET", bucket, query=query, account=BUCKET_OWNER)
    try:
        return await s3.admit(call, _s3_caller(context))
    except S3Error as error:
        message = f"the {listing} of bucket {bucket} cannot be listed: {error.message}"
        raise AdminError(error.status, message) from None


def _s3_caller(context: AdminContext) -> S3Caller:
    caller = context.caller
    credential = context.credential
    if caller.kind == "local":
        return local_caller(caller.name)
    assert isinstance(credential, Credential)

    async def identify() -> Identity:
        return credential.identity

    may_act_as_account = may_administer(
        credential.identity,
        ACT_AS_ACCOUNT,
        remote=UNKNOWN_CLIENT if caller.is_relayed else caller.remote,
        is_secure=caller.is_secure,
        now=context.node.core.access_clock.possible_time(),
    )
    return S3Caller(
        identify=identify,
        may_act_as_account=may_act_as_account,
        remote=caller.remote,
        is_secure=caller.is_secure,
        is_relayed=caller.is_relayed,
    )
