"""Decides who may do what: by the policies of the caller, and by the policy and the ACL of the bucket.

Most requests are about buckets of the caller's account and are settled by the caller's own policies. Only an explicit
Deny of the bucket can still refuse them: `refuse_denied` looks for one when the operation finds the bucket. For all
others the bucket is read first, among them everything that nobody has signed.
"""

from collections.abc import Mapping, Sequence

import attrs
from msgspec.structs import replace

from cluster.base.cache import MIB, memoize
from cluster.objects.model import Bucket
from s3.acl import Acl, allows
from s3.buckets.lookup import BucketLookup
from s3.buckets.settings import decode_settings, settings_of
from s3.errors import S3Error
from s3.object_lock import BYPASS
from s3.ops.copying import parse_source
from s3.ops.delete_many import DELETE
from s3.ops.existing_tags import existing_tags
from s3.ops.permissions import COPY_OPERATIONS, SOURCE, is_allowed
from s3.policies.facts import RequestFacts
from s3.policies.language import Grants, Statement, Statements, bucket_arn
from s3.policies.patterns import compile_pattern
from s3.request import Context, Identity, S3Request
from s3.router import Route
from s3.translate import RETRY_AFTER
from s3.versions import asked_version

_READS = ("s3:ListBucket", "s3:ListBucketVersions", "s3:ListBucketMultipartUploads")
_WRITES = ("s3:PutObject", DELETE, "s3:AbortMultipartUpload", "s3:ListMultipartUploadParts")
_MAKES_OBJECTS = frozenset({"PutObject", "CreateMultipartUpload"})
_WITH_A_NEW_OBJECT = ("s3:PutObjectAcl", "s3:PutObjectTagging")
# These may go past a retention, which is a permission that the operation asks for itself.
_PASS_A_RETENTION = frozenset({"DeleteObject", "PutObjectRetention"})
# For these AWS has s3:ExistingObjectTag ("Actions, resources, and condition keys", Service Authorization Reference).
_ABOUT_EXISTING = frozenset({
    "GetObject", "HeadObject", "GetObjectAttributes", "GetObjectAcl", "PutObjectAcl", "GetObjectTagging", "PutObjectTagging",
    "DeleteObjectTagging",
})  # fmt: skip
# The root key pair can take back every policy, even one that denies everything to everybody.
_ALWAYS_ROOTS = frozenset({"GetBucketPolicy", "PutBucketPolicy", "DeleteBucketPolicy"})


async def authorize(request: S3Request, buckets: BucketLookup, context: Context) -> S3Request:
    """Returns the request as its operation gets it, with all permissions of the caller. Raises S3Error AccessDenied."""
    found, headers = request.route, request.headers
    is_many = found.operation == "DeleteObjects"  # which checks each key
    asks_itself = is_many or (BYPASS in headers and found.operation in _PASS_A_RETENTION)
    if request.identity.access_key and not asks_itself:
        if _may_always(request):
            return request
        if await _is_at_home(request, buckets, context):
            if request.identity.grants.statements.needs_facts:
                request = request.by(_with_facts(request, context))
            if is_allowed(request.identity, request.needs):
                return request
    named = [await buckets.find(name) for name in _named_buckets(request)]
    there = tuple(bucket for bucket in named if bucket is not None)
    own = _with_facts(request, context, there)
    asked = _ask(there, own, found)
    if asked.grants.statements.ask_tags:
        tags = await _tags_of(request, there, context)
        own, asked = (
            replace(one, grants=attrs.evolve(one.grants, tags=tags)) for one in (own, asked)
        )
    request = replace(request, identity=asked, allowed_by=there)
    needs = request.needs
    if is_allowed(request.identity, request.needs) and (needs or own.access_key):
        return request  # where there is no such bucket, the operation tells
    grants = request.identity.grants
    may_read = (
        found.operation in {"GetObject", "HeadObject"}
        and bool(there)
        and not any(grants.denies(need.action, need.resource or "") for need in needs)
        and (not grants.foreign or is_allowed(own, request.needs))
    )
    if not may_read:
        raise S3Error("AccessDenied")
    return replace(request, needs_object_acl=True)


def _may_always(request: S3Request) -> bool:
    """Whether this is the root key pair, which reads and replaces the policy of every bucket."""
    return request.identity.grants.everything and request.route.operation in _ALWAYS_ROOTS


def _named_buckets(request: S3Request) -> Sequence[str]:
    """Lists the buckets whose accounts have a say: that of the request, and the source of a copy."""
    found = request.route
    if found.bucket is None or found.operation == "CreateBucket":
        return ()
    if found.operation not in COPY_OPERATIONS:
        return (found.bucket,)
    return found.bucket, parse_source(request.headers.get(SOURCE) or "").bucket


async def _tags_of(
    request: S3Request, buckets: Sequence[Bucket], context: Context
) -> Mapping[str, Mapping[str, str]]:
    """Reads the tags of the object that a request is about, or of the source of a copy."""
    found = request.route
    if found.operation in COPY_OPERATIONS:
        source = parse_source(request.headers.get(SOURCE) or "")
        name, key, version_id = source.bucket, source.key, source.version_id
    elif found.operation in _ABOUT_EXISTING:
        name, key, version_id = request.bucket, request.key, asked_version(found.query)
    else:
        return {}
    for bucket in buckets:
        if bucket.name == name:
            return await existing_tags(context, bucket, key, version_id)
    return {}


async def _is_at_home(request: S3Request, buckets: BucketLookup, context: Context) -> bool:
    """Whether all buckets of a request belong to the caller's account, as far as they exist, and ask for no tags.

    The store remembers the buckets that it has met: only the first request to each looks it up. Where it has come to
    another account since, `refuse_denied` notices.
    """
    for name in _named_buckets(request):
        bucket = context.objects.known_bucket(name) or await buckets.find(name)
        if bucket is None:
            continue
        if bucket.owner != request.identity.owner or _asks_tags(bucket.name, bucket.attributes):
            return False
    grants = request.identity.grants
    return not grants.statements.ask_tags


@memoize(32 * MIB)  # each request to the bucket asks
def _asks_tags(bucket: str, attributes: bytes) -> bool:
    return any(s.asks_tags for s in decode_settings(attributes).statements(bucket))


def _ask(buckets: Sequence[Bucket], identity: Identity, route: Route) -> Identity:
    """Adds what the policies of buckets say about the caller, and the ACL of the first."""
    added: list[Statement] = []
    for bucket in buckets:
        settings = settings_of(bucket)
        added += settings.statements(bucket.name)
        if bucket.name == route.bucket:
            added += _of_acl(settings.acl_in_force, route, identity)
    others = {b.name: b.owner for b in buckets if identity.access_key and b.owner != identity.owner}
    statements = (*identity.grants.statements, *added)
    grants = attrs.evolve(identity.grants, statements=statements, foreign=others)
    return replace(identity, grants=grants)


def refuse_denied(request: S3Request, bucket: Bucket, context: Context) -> None:
    """Refuses what the policy of a bucket denies the caller. Raises S3Error AccessDenied.

    ServiceUnavailable: the bucket has changed since it allowed the request, which is to be sent again.
    """
    if _may_always(request):
        return
    identity = request.identity
    seen = None
    if request.allowed_by:
        seen = next((one for one in request.allowed_by if one.name == bucket.name), None)
    if (
        bucket.owner != identity.owner
        if seen is None
        else (seen.bucket_id, seen.attributes) != (bucket.bucket_id, bucket.attributes)
    ):
        raise _changed("the bucket")
    if not bucket.attributes:
        return
    if not (denying := _denying(bucket.name, bucket.attributes)):
        return
    needs = request.needs
    if not any(denying.about(need.action) for need in needs):
        return
    if identity.grants.tags is None and denying.ask_tags:  # since the request was let in
        raise _changed("the bucket policy")
    own = identity.grants
    facts = own.facts  # most often they have been gathered for the caller's own policies
    if not isinstance(facts, RequestFacts) or facts.resource_owner != bucket.owner:
        facts = _facts(request, context, bucket.owner)
    grants = Grants(denying, facts=facts, foreign=own.foreign, tags=own.tags)
    for need in needs:
        if need.resource is not None and grants.denies(need.action, need.resource):
            raise S3Error("AccessDenied")


@memoize(32 * MIB)
def _denying(bucket: str, attributes: bytes) -> Statements:
    return Statements(s for s in decode_settings(attributes).statements(bucket) if not s.allow)


def _with_facts(request: S3Request, context: Context, buckets: Sequence[Bucket] = ()) -> Identity:
    """Adds the facts of a request to its author. Without `buckets` these belong to the author's account."""
    identity = request.identity
    facts = _facts(request, context, buckets[0].owner if buckets else identity.owner)
    return replace(identity, grants=identity.grants.knowing(facts))


def _facts(request: S3Request, context: Context, resource_owner: str) -> RequestFacts:
    identity = request.identity
    return RequestFacts(
        access_key=identity.access_key, user=identity.user, owner=identity.owner,
        user_id=identity.user_id, owner_id=identity.owner_id,
        resource_owner=resource_owner, verified=request.verified,
        headers=request.headers, query=request.query, remote=request.head.remote,
        operation=request.route.operation, told=request.body_facts, tls=request.head.tls,
        is_form=request.head.method == "POST" and request.route.operation == "PutObject",
        is_encrypted=request.head.scheme == "https", now=context.now(),
    )  # fmt: skip


def _of_acl(acl: Acl, route: Route, identity: Identity) -> Sequence[Statement]:
    """Writes the grants of a bucket's ACL as statements of a policy ("Mapping of ACL permissions", S3 User Guide)."""
    bucket = bucket_arn(route.bucket or "")
    writes = _WRITES + (_WITH_A_NEW_OBJECT if route.operation in _MAKES_OBJECTS else ())
    table = (
        ("READ", _READS, bucket),
        ("WRITE", writes, f"{bucket}/*"),
        ("READ_ACP", ("s3:GetBucketAcl",), bucket),
        ("WRITE_ACP", ("s3:PutBucketAcl",), bucket),
    )
    return [
        Statement(
            True,
            tuple(map(compile_pattern, actions)),
            (compile_pattern(resource),),
            bucket=route.bucket or "",
        )
        for permission, actions, resource in table
        if allows(acl, permission, identity.owner)
    ]


def _changed(what: str) -> S3Error:
    reason = f"{what} was changed after the request was authorized"
    return S3Error("ServiceUnavailable", headers=RETRY_AFTER, reason=reason)
