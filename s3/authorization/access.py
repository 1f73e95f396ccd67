"""Makes all authorization decisions for one request.

Operations get their buckets from here, and every decision includes the policy of its bucket. An operation therefore
works on the same bucket record that authorized it, and a secondary check cannot miss the bucket's Deny.
"""

import math
from collections.abc import Iterator, Sequence
from contextlib import suppress

import msgspec
import trio
from msgspec.structs import replace

from cluster.base.errors import ClusterError, NotFoundError, PreconditionError
from cluster.objects.model import Bucket, Object
from s3.authorization.facts import PermissionFacts, RequestFacts
from s3.authorization.snapshots import READ_ONLY, is_shown_by_snapshots
from s3.buckets.held import HeldBuckets
from s3.buckets.lookup import BucketLookup
from s3.buckets.ownership import Ownership, bucket_owner_id, ownership_of
from s3.buckets.provenance import admits_only_root
from s3.buckets.settings import bucket_statements, settings_of
from s3.errors import S3Error
from s3.objects.metadata import ObjectMeta, decode
from s3.policies.acl import allows
from s3.policies.decision import Decision, Question, evaluate
from s3.policies.explanation import DeniedQuestion
from s3.policies.language import ARN, READ_SNAPSHOT, Statements, bucket_arn, object_arn
from s3.protocol.messages import OWN_USER_AGENT
from s3.protocol.names import is_bucket_name
from s3.request import DELEGATED_SCOPE, Context, Identity, Need
from s3.shares import wait_for_turn

# A body that has arrived within this time is committed without reading the buckets again.
_FRESH_SECONDS = 0.25
# These actions concern the caller's account, so no bucket policy applies to them.
_OF_ACCOUNT = frozenset({"s3:ListAllMyBuckets", "s3:CreateBucket"})
_CLOSED = "This bucket is part of a backup, or is being restored, so only the root key may use it."
# The root credentials can always replace a bucket policy, even one that denies everything to everyone.
_ALWAYS_FOR_ROOT = frozenset({"s3:GetBucketPolicy", "s3:PutBucketPolicy", "s3:DeleteBucketPolicy"})
# "Mapping of ACL permissions and access policy permissions", S3 User Guide.
_BY_BUCKET_ACL = {
    "s3:ListBucket": "READ",
    "s3:ListBucketVersions": "READ",
    "s3:ListBucketMultipartUploads": "READ",
    "s3:PutObject": "WRITE",
    "s3:DeleteObject": "WRITE",
    "s3:AbortMultipartUpload": "WRITE",
    "s3:ListMultipartUploadParts": "WRITE",
    "s3:GetBucketAcl": "READ_ACP",
    "s3:PutBucketAcl": "WRITE_ACP",
    "s3:PutObjectAcl": "WRITE",
    "s3:PutObjectTagging": "WRITE",  # of a new object only
}
_BY_OBJECT_ACL = {
    "s3:GetObject": "READ",
    "s3:GetObjectVersion": "READ",
    "s3:GetObjectAcl": "READ_ACP",
    "s3:GetObjectVersionAcl": "READ_ACP",
    "s3:PutObjectAcl": "WRITE_ACP",
    "s3:PutObjectVersionAcl": "WRITE_ACP",
    "s3:GetObjectAttributes": "READ",
    "s3:GetObjectVersionAttributes": "READ",
}
_LISTED_PARENTS = 4  # directories above a missing key, for each of which the policies are evaluated
_CHEAP_POLICY_COST = 512  # about a millisecond, even for the longest headers
_NO_STATEMENTS = Statements()
_UNREAD = ObjectMeta()  # until `check_version` has seen a version, it counts as the bucket owner's
_MISSING = b""  # the attributes of a version that does not exist, which has neither tags nor an ACL


class _Protection(msgspec.Struct, frozen=True):
    """What the bucket and the object contribute to one decision, as opposed to the caller's own policies."""

    bucket_owner: str  # the name of the account
    ownership: (
        Ownership  # of the object if its ACL can grant the action, and otherwise of the bucket
    )
    acl_permission: str | None  # the permission by which an ACL grants the action, if it can
    policy: Statements  # the statements of the bucket policy that apply
    snapshot_of: str = ""  # the bucket whose permissions apply, if the resource is in a snapshot


class RequestAccess:
    """The implementation of s3.request.Access. `target` is the main permission of the request's operation.

    `cached` is a result of Objects.cached_bucket that is used instead of a lookup; see s3.authorization.cached_buckets.
    The records that it looks up are added to `held`, which can raise OverloadedError.
    """

    def __init__(
        self,
        context: Context,
        lookup: BucketLookup,
        facts: RequestFacts,
        target: Need,
        cached: Bucket | None = None,
        held: HeldBuckets | None = None,
    ) -> None:
        self._context = context
        self._lookup = lookup
        self._held = held
        self._facts = facts
        self._action = target.action
        self._of_account = target.action in _OF_ACCOUNT
        self._buckets: dict[str, Bucket | NotFoundError] = {}
        self._fresh_until = -math.inf
        self._versions: dict[tuple[str, bytes | None, bytes | None], Object | NotFoundError] = {}
        # The permissions that `require_possible` and `require` have checked, which `renew` checks again.
        self._possible: tuple[Sequence[Need], bool] | None = None
        self._required: list[Need] = []
        self._last_refusal: DeniedQuestion | None = None
        self.has_read_key = False  # a quorum has answered for a key, which validates `cached`
        if cached is not None:
            self._buckets[cached.name] = cached
            self._fresh_until = trio.current_time() + _FRESH_SECONDS

    @property
    def has_granted(self) -> bool:
        """Whether `require` has granted any permission."""
        return bool(self._required)

    async def bucket(self, name: str) -> Bucket:
        """See Access."""
        bucket = await self.look_up(name)
        if isinstance(bucket, NotFoundError):
            raise bucket
        return bucket

    async def require_possible(self, needs: Sequence[Need], *, anywhere: bool = False) -> None:
        """Refuses a caller who can have none of these permissions, whatever the rest of the request says.

        With `anywhere` it is enough that they may be granted on some object of the bucket, or on some bucket.

        Raises:
            S3Error: AccessDenied or NoSuchBucket.
            UnavailableError: The bucket cannot be read.
        """
        self._possible = needs, anywhere
        for need in needs:
            if await self._may(replace(need, arguments=None), optimistic=True, anywhere=anywhere):
                return
        raise self._refusal(needs[0])

    async def require(self, needs: Sequence[Need]) -> None:
        """See Access."""
        for need in needs:
            if not await self.may(need):
                raise self._refusal(need)
        self._required += needs

    async def may(self, need: Need) -> bool:
        """See Access."""
        return await self._may(need)

    def allows(self, need: Need, attributes: bytes | None = None) -> bool:
        """See Access."""
        return self._decide(need, attributes) is Decision.ALLOW

    async def find_version(self, need: Need) -> Object:
        """See Access."""
        stored = await self._read_version(need)
        del self._versions[need.bucket, need.key, need.version_id]  # a second attempt reads again
        if isinstance(stored, NotFoundError):
            if self.must_conceal(stored, need):
                raise self.denial(is_concealing=True)
            raise stored
        self.check_version(need, stored.version.attributes)
        return stored

    def check_version(self, need: Need, attributes: bytes) -> None:
        """See Access."""
        if not self.allows(need, attributes):
            raise self.denial()

    def denial(self, *, is_concealing: bool = False) -> S3Error:
        """See Access."""
        reason = "" if self._last_refusal is None else self._last_refusal.explain()
        if is_concealing:
            reason = f"the key does not exist, which only a caller who may list it learns: {reason}"
        return S3Error("AccessDenied", reason=reason)

    def must_conceal(self, error: ClusterError, need: Need) -> bool:
        """See Access."""
        match error:
            case NotFoundError(kind="key" | "version") | PreconditionError(absent=True):
                dialect = self._context.dialect
                if dialect and dialect.reveals_missing_keys and self.allows(need.reading()):
                    return False
                return not self._may_list(need)
        return False

    async def renew(self, identity: Identity) -> None:
        """Re-evaluates all permissions required so far, because they may have changed while the body was being sent.

        Raises:
            S3Error: AccessDenied.
            UnavailableError: A bucket cannot be read.
        """
        if trio.current_time() < self._fresh_until and identity == self._facts.identity:
            return
        self._facts = replace(self._facts, identity=identity, now=self._context.access_now())
        self._fresh_until = -math.inf  # if this call is cancelled, the next one must start again
        self._buckets = {name: await self._fetch(name) for name in self._buckets}
        self._versions.clear()
        if self._possible is not None:
            needs, anywhere = self._possible
            await self.require_possible(needs, anywhere=anywhere)
        for need in self._required:
            if not await self.may(need):
                raise self.denial()

    async def _may(self, need: Need, *, optimistic: bool = False, anywhere: bool = False) -> bool:
        """Decides on a permission. The version is read only if its tags or its ACL can make a difference."""
        bucket = None if self._of_account else await self.look_up(need.bucket)
        if self._count_cost(bucket) > _CHEAP_POLICY_COST:
            await wait_for_turn()
        attributes = None
        if need.existing:
            # Another account may own the version. The handler checks that for the operation's own action. Other
            # actions must read it now, unless a listing would show its ETag, size and date anyway.
            if self.allows(need) and (need.action == self._action or self._may_list(need)):
                return True
            if self._decide(need, None, optimistic=True) is not Decision.ALLOW:
                return False
            stored = await self._read_version(need)
            attributes = (
                _MISSING if isinstance(stored, NotFoundError) else stored.version.attributes
            )
        decision = self._decide(need, attributes, optimistic=optimistic, anywhere=anywhere)
        return decision is Decision.ALLOW

    def _count_cost(self, bucket: Bucket | NotFoundError | None) -> int:
        """Returns the cost of the policies that tenants can write: those of the bucket, the key and the session."""
        cost = 0
        for limit in self._facts.identity.grants.limits:
            cost += limit.cost
        if isinstance(bucket, Bucket) and bucket.attributes:
            with suppress(S3Error):  # `_decide` handles a policy that cannot be read
                cost += bucket_statements(bucket.own_name, bucket.attributes).cost
        return cost

    async def look_up(self, name: str) -> Bucket | NotFoundError:
        """Returns the bucket on which decisions are based, or the error if there is none. Raises UnavailableError."""
        if name not in self._buckets:
            self._buckets[name] = await self._fetch(name)
            if len(self._buckets) == 1:
                self._fresh_until = trio.current_time() + _FRESH_SECONDS
        return self._buckets[name]

    async def _fetch(self, name: str) -> Bucket | NotFoundError:
        try:
            bucket = await self._lookup.get(name, is_signed=bool(self._facts.identity.access_key))
        except NotFoundError as error:
            return error
        return bucket if self._held is None else self._held.hold(bucket)

    async def _read_version(self, need: Need) -> Object | NotFoundError:
        """Reads a version, and keeps it for `find_version`, so that a public object is read only once."""
        assert need.key is not None
        name = need.bucket, need.key, need.version_id
        if name not in self._versions:
            try:
                bucket = await self.bucket(need.bucket)
                is_download = self._action == "s3:GetObject" and self._facts.head.method == "GET"
                self._versions[name] = await self._context.objects.get(
                    bucket, need.key, need.version_id, for_reading=is_download
                )
            except NotFoundError as error:
                self._versions[name] = error
            self.has_read_key = True
        return self._versions[name]

    def _refusal(self, need: Need) -> Exception:
        """Chooses the error. As in AWS, a caller who may list the bucket is told that a key is missing.

        An anonymous caller is told that a bucket is missing, except in MinIO's dialect, because MinIO conceals that.
        """
        denial = self.denial()  # before the following decisions replace the last refusal
        bucket = self._buckets.get(need.bucket)
        if isinstance(bucket, Bucket) and (reason := self._explain_exclusion(bucket, need)):
            return S3Error("AccessDenied", reason)
        is_concealed = self._facts.identity.access_key or self._context.dialect
        if isinstance(bucket, NotFoundError) and is_bucket_name(need.bucket) and not is_concealed:
            return S3Error("NoSuchBucket", BucketName=need.bucket)
        stored = self._versions.get((need.bucket, need.key, None))
        is_missing = isinstance(stored, NotFoundError) and stored.kind == "key"
        is_plain_read = (
            need.action == "s3:GetObject" and self._decide(need, _MISSING) is Decision.IMPLICIT_DENY
        )
        if is_missing and is_plain_read and self._may_list(need):
            return NotFoundError("key")
        return denial

    def _may_list(self, need: Need) -> bool:
        """Returns whether the caller may ask for a listing that shows the key, unless a Deny covers it as a prefix."""
        for arguments in _listings_of((need.key or b"").decode()):
            decision = self._decide(Need("s3:ListBucket", need.bucket, arguments=arguments), None)
            if decision is not Decision.IMPLICIT_DENY:
                return decision is Decision.ALLOW
        return False

    def _decide(
        self,
        need: Need,
        attributes: bytes | None,
        *,
        optimistic: bool = False,
        anywhere: bool = False,
    ) -> Decision:
        """Decides on a permission whose bucket has been looked up. `attributes` is None if the version is unread."""
        identity = self._facts.identity
        own = identity.grants
        is_root = own.everything and not own.limits
        bucket = self._buckets.get(need.bucket)
        if isinstance(bucket, Bucket) and (bucket.view or admits_only_root(bucket)):
            decided = self._decide_early(bucket, need, optimistic=optimistic, anywhere=anywhere)
            if decided is not None:
                return decided
        if is_root and need.action in _ALWAYS_FOR_ROOT and identity.actor is None:
            return Decision.ALLOW
        meta = None if attributes is None else decode(attributes)
        protection = self._protection_of(need, meta)
        is_owner = protection.ownership.owner_id == identity.owner_id or identity.is_every_owner
        is_foreign = identity.access_key != "" and not is_owner
        # Most requests of a root user concern its own resources, and no statement exists that could deny them.
        if is_root and not (is_foreign or own.statements or protection.policy):
            return Decision.ALLOW
        if self._context.dialect and need.key and need.key.startswith(b"/"):
            # A policy for MinIO names keys without the slash, also if this bucket keeps it (ADR 97).
            stripped = replace(need, key=need.key.lstrip(b"/"))
            decision = self._decide(stripped, attributes, optimistic=optimistic, anywhere=anywhere)
            if decision is Decision.EXPLICIT_DENY:
                return decision
        decision = self._evaluate(
            need, meta, protection, is_foreign=is_foreign, optimistic=optimistic, anywhere=anywhere
        )
        is_unmentioned = decision is Decision.IMPLICIT_DENY
        if is_unmentioned and not is_foreign and self._waives(need):
            return Decision.ALLOW
        return decision

    def _explain_exclusion(self, bucket: Bucket, need: Need) -> str:
        """Returns why no policy could allow a signed request, or ""."""
        identity = self._facts.identity
        if not identity.access_key:
            return ""
        if admits_only_root(bucket) and not identity.is_root_key:
            return _CLOSED
        return READ_ONLY if bucket.view and not is_shown_by_snapshots(need.action) else ""

    def _decide_early(
        self, bucket: Bucket, need: Need, *, optimistic: bool, anywhere: bool
    ) -> Decision | None:
        """Decides for a closed bucket or a snapshot, or returns None if the usual permissions do."""
        identity = self._facts.identity
        if bucket.view is not None and not is_shown_by_snapshots(need.action):
            return Decision.EXPLICIT_DENY
        if admits_only_root(bucket):
            # Its policy may be a thief's, and must not keep the root key from restoring.
            return Decision.ALLOW if identity.is_root_key else Decision.EXPLICIT_DENY
        if identity.is_every_owner:
            return None
        if not (identity.access_key and identity.owner_id == bucket_owner_id(bucket)):
            return Decision.EXPLICIT_DENY
        # The policy of the bucket has no say, because a stolen key could have written it.
        facts = PermissionFacts(self._facts, need, bucket.owner, None)
        resource = _resource(bucket.own_name, need.key, anywhere=anywhere)
        question = Question(READ_SNAPSHOT, resource, facts, optimistic, anywhere)
        if evaluate(question, identity.grants, _NO_STATEMENTS, is_foreign=False) is Decision.ALLOW:
            return None
        self._last_refusal = DeniedQuestion(
            question, identity.grants, _NO_STATEMENTS, is_foreign=False
        )
        return Decision.EXPLICIT_DENY

    def _waives(self, need: Need) -> bool:
        """Returns whether the dialect lets a signed caller send an ACL that is discarded."""
        dialect = self._context.dialect
        if not (need.is_for_discarded_acl and dialect and dialect.discards_unpermitted_acls):
            return False
        facts = self._facts
        # Our own clients, such as the console and `migrate`, must learn that an ACL cannot be stored.
        is_delegated = facts.verified.scope == DELEGATED_SCOPE
        is_own_client = facts.head.headers.raw(b"user-agent") == OWN_USER_AGENT
        return bool(facts.identity.access_key) and not (is_delegated or is_own_client)

    def _protection_of(self, need: Need, meta: ObjectMeta | None) -> _Protection:
        """Finds the owner, the ACL and the policy of a resource. Without a bucket, it counts as the caller's own."""
        permission = (_BY_OBJECT_ACL if need.existing else _BY_BUCKET_ACL).get(need.action)
        bucket = None if self._of_account else self._buckets[need.bucket]
        if not isinstance(bucket, Bucket):
            identity = self._facts.identity
            ownership = Ownership(identity.owner_id, None)
            return _Protection(identity.owner, ownership, permission, _NO_STATEMENTS)
        # The object's owner controls the actions that its ACL can grant, and the bucket's account all others.
        if need.existing and permission is not None:
            ownership = ownership_of(bucket, meta or _UNREAD)
        else:
            ownership = ownership_of(bucket)
        policy = _NO_STATEMENTS
        if settings_of(bucket).policy:
            policy = bucket_statements(bucket.own_name, bucket.attributes)
            if ownership.owner_id != bucket_owner_id(bucket):
                # A bucket policy cannot grant access to the object of another account.
                policy = policy.denials()
        snapshot_of = "" if bucket.view is None else bucket.view.bucket
        return _Protection(bucket.owner, ownership, permission, policy, snapshot_of)

    def _evaluate(
        self,
        need: Need,
        meta: ObjectMeta | None,
        protection: _Protection,
        *,
        is_foreign: bool,
        optimistic: bool,
        anywhere: bool,
    ) -> Decision:
        """Combines the caller's policies with the bucket policy and the ACL. See Question for the flags."""
        identity = self._facts.identity
        own = identity.grants
        # The tags in a snapshot may have been changed since, to take a user's access away.
        has_old_tags = protection.snapshot_of and identity.user
        tags = None if meta is None or has_old_tags else meta.tags
        facts = PermissionFacts(self._facts, need, protection.bucket_owner, tags)
        resource = _resource(protection.snapshot_of or need.bucket, need.key, anywhere=anywhere)
        question = Question(need.action, resource, facts, optimistic, anywhere)
        if identity.actor is not None:
            # Acting as an account replaces every Allow, but each Deny and each limit also sees the real caller.
            actor_facts = replace(facts, request=replace(self._facts, identity=identity.actor))
            about_actor = replace(question, facts=actor_facts)
            decision = evaluate(about_actor, own, protection.policy, is_foreign=False)
            if decision is not Decision.ALLOW:
                self._last_refusal = DeniedQuestion(
                    about_actor, own, protection.policy, is_foreign=False
                )
                return decision
        # What the ACL of an object in a snapshot gives to everybody may have been revoked since.
        is_outdated = bool(protection.snapshot_of) and need.existing and not is_foreign
        if protection.acl_permission is None or is_outdated:
            by_acl = False
        elif need.existing and meta is None:
            # The ACL of a version that has not been read yet could grant anything.
            by_acl = optimistic and isinstance(self._buckets[need.bucket], Bucket)
        else:
            # A grant to the owner's own account gives its users nothing, because their policies decide.
            by_acl = allows(
                protection.ownership.acl or (),
                protection.acl_permission,
                is_signed=bool(identity.access_key),
                account_id=identity.owner_id if is_foreign else "",
            )
        decision = evaluate(question, own, protection.policy, is_foreign=is_foreign, by_acl=by_acl)
        if decision is not Decision.ALLOW:
            self._last_refusal = DeniedQuestion(question, own, protection.policy, is_foreign)
        return decision


def _listings_of(key: str) -> Iterator[dict[str, str]]:
    """Yields the arguments of the usual listings that show a key, beginning with the narrowest."""
    yield {"s3:prefix": key}
    end = key.rfind("/")
    for prefix in (key, key[: end + 1]):
        yield {"s3:prefix": prefix, "s3:delimiter": "/"}
    for _ in range(min(key.count("/"), _LISTED_PARENTS)):
        yield {"s3:prefix": key[: end + 1]}
        end = key.rfind("/", 0, end)


def _resource(bucket: str, key: bytes | None, *, anywhere: bool) -> str:
    if anywhere:
        return object_arn(bucket, b"") if bucket else ARN
    return bucket_arn(bucket) if key is None else object_arn(bucket, key)
