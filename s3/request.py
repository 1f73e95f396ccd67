"""The two arguments of every S3 operation: the authenticated request, and the server's shared context."""

from collections.abc import Awaitable, Callable, Collection, Hashable, Mapping, Sequence
from functools import partial
from typing import Protocol

import attrs
import msgspec

from cluster.base.access_clock import PossibleTime
from cluster.base.cache import MIB, SizedCache
from cluster.base.clock_trust import ClockVerdict
from cluster.base.errors import ClusterError
from cluster.base.fair_budget import MAX_WAIT_SECONDS, holding
from cluster.base.ids import DEFAULT_ACCOUNT, BucketId
from cluster.objects.deleted_copies import DeletedCopies
from cluster.objects.model import Bucket, Object, Objects
from s3.bodies.decoding import SignedBody
from s3.dialect import S3Dialect
from s3.errors import S3Error, invalid_argument
from s3.policies.language import NO_GRANTS, Grants
from s3.policies.principals import role_arn
from s3.protocol.messages import OWN_USER_AGENT, Headers, RequestBody, RequestHead
from s3.protocol.router import QueryString, Route
from s3.shares import DocumentMemory, Shares
from s3.signatures.sigv4 import Verified

_SILENCE_SECONDS = 2.0
_SILENCE_FOR_VERSION_ID = 20.0  # seconds; the shortest default read timeout of AWS's SDKs is 30
_LONG_BYTES = 4 * 1024  # a thousand elements, which take a few milliseconds to parse


class Identity(msgspec.Struct, frozen=True, kw_only=True):
    """The caller of a request, as proved by a verified signature, or ANONYMOUS."""

    access_key: str  # empty if the request is not signed
    owner: str  # the account that owns what this identity creates
    grants: Grants
    user: str = ""  # empty for the account's root user
    # Permissions are granted to ids, because a name can be reused. An id defaults to the name.
    owner_id: str = ""
    user_id: str = ""
    claims: tuple[tuple[str, tuple[str, ...]], ...] = ()  # of a web identity, by lowercase name
    ldap: tuple[tuple[str, tuple[str, ...]], ...] = ()  # the values of the condition keys LDAP_KEYS
    parent_key: str = ""  # for a session, the access key or the user whose rate limit it shares
    has_signed_in: bool = False  # with the user's password
    role: str = ""  # of a session that has assumed one; `user` is then "role:NAME:SESSION"
    actor: Identity | None = None  # the caller of another account who acts as this root user
    is_every_owner: bool = False  # the root key, which counts as the owner of all objects, too
    stands_for_root_key: bool = (
        False  # the root key acts as this account through the admin interface
    )

    def __post_init__(self) -> None:
        msgspec.structs.force_setattr(self, "owner_id", self.owner_id or self.owner)
        msgspec.structs.force_setattr(self, "user_id", self.user_id or self.user)

    @property
    def is_root_key(self) -> bool:
        """Whether it is the root key pair of the store or an unrestricted session of that, as whichever account."""
        if self.is_every_owner or self.stands_for_root_key:
            return True
        is_root = self.owner_id == DEFAULT_ACCOUNT and not (self.user or self.grants.limits)
        return is_root and self.actor is None

    @property
    def arn(self) -> str:
        """The ARN of the user, of the role, or of the account's root user."""
        if self.role:
            return role_arn(self.owner, self.role)
        name = f"user/{self.user}" if self.user else "root"
        return f"arn:aws:iam::{self.owner}:{name}"


ANONYMOUS = Identity(access_key="", owner="", grants=NO_GRANTS)


@attrs.frozen(kw_only=True)
class Credential:
    """The secret of an access key, and the identity that a valid signature gives."""

    identity: Identity
    secret: str = attrs.field(repr=False)
    token: str = attrs.field(default="", repr=False)  # the session token of a temporary credential


class Credentials(Protocol):
    """Looks up access keys."""

    async def find(
        self, access_key: str, token: str = "", *, has_begun: bool = False
    ) -> Credential | None:
        """Returns the credential of an access key, or None if it is unknown, expired or revoked.

        `token` is the session token of a temporary credential. `has_begun` means that the request was authenticated
        before, in which case the expiry of its session does not end it.

        Raises:
            S3Error: InvalidToken or ExpiredToken.
            UnavailableError: There is no quorum.
        """
        ...


class Offload(Protocol):
    """A function that runs CPU-bound work in a thread. It raises the work's exception, or OverloadedError."""

    def __call__[T](self, work: Callable[[], T], /) -> Awaitable[T]:
        """Returns what `work` returns."""
        ...


class KeySource(Protocol):
    """The cluster's key-encryption keys, which wrap the keys of individual objects."""

    async def current(self, name: str = "") -> tuple[bytes, bytes]:
        """Returns the id and the secret with which to wrap new object keys. An empty name selects the default key.

        Raises NotFoundError, DisabledError or UnavailableError.
        """
        ...

    async def find(self, secret_id: bytes, name: str = "") -> bytes:
        """Returns the secret with this id. Raises the same errors as `current`."""
        ...

    async def default_secrets(self) -> Sequence[bytes]:
        """Returns all secrets of the default key, newest first. Raises the same errors as `current`."""
        ...

    def draw(self, count: int) -> bytes:
        """Returns `count` random bytes that are suitable for keys."""
        ...


class FindRegistered(Protocol):
    """A function that looks up what administrators have registered, such as remotes. It raises UnavailableError."""

    def __call__[T](self, kind: str, settings: type[T], /) -> Awaitable[Mapping[str, T]]:
        """Returns the settings of all entries of a kind by their names, without their secrets."""
        ...


class DefaultCors(Protocol):
    """A function that decides on the requests of browsers that concern no bucket with CORS rules.

    If it has the attribute `origins`, the console shows these patterns as the origins that it allows.
    """

    def __call__(self, head: RequestHead, /) -> list[tuple[bytes, bytes]]:
        """Returns the Access-Control-* headers for a request that has an Origin, or none if it is not allowed."""
        ...


DEFAULT_S3_REGION = "us-east-1"  # S3's default region
DELEGATED_SCOPE = "delegated"  # stands for the scope of a signature; see s3.delegation
EXPECTED_OWNER = b"x-amz-expected-bucket-owner"
EXPECTED_SOURCE_OWNER = b"x-amz-source-expected-bucket-owner"


async def _name_as_id(account: str, user: str) -> str | None:
    return (user or account) if account == DEFAULT_ACCOUNT else None


async def _nothing_registered[T](_kind: str, _type: type[T]) -> Mapping[str, T]:
    return {}


async def _nothing_imported() -> None:
    return None


class FixedSettings(msgspec.Struct, frozen=True, gc=False):
    """The settings that a bucket gets at its creation, and that never change. See s3.buckets.fixed_settings."""

    owner_id: str
    location: str


@attrs.frozen(kw_only=True)
class Context:
    """The object store and the settings that all operations share."""

    objects: Objects
    region: str  # of all buckets; if empty, the region that each client signs for
    now: Callable[[], float]  # seconds since 1970
    offload: Offload
    clock_verdict: Callable[[], ClockVerdict] = ClockVerdict  # how far `now` can be trusted
    access_verdict: Callable[[], ClockVerdict] = ClockVerdict  # see AccessClock.verdict
    # Returns whether the cluster has reached a feature level. An operation asks before it stores a newer format.
    has_level: Callable[[int], bool] = lambda _: True
    day_seconds: float = 86_400.0  # of lifecycle rules and restores; shorter in tests
    key_encryption_keys: KeySource | None = None  # None disables encryption
    # Returns whether those keys would survive the loss of a state directory. Raises UnavailableError.
    is_master_key_safe: Callable[[], Awaitable[bool]] | None = None
    # Maps (account, user) to an id, or to None if unknown. User "" is the account itself. Raises UnavailableError.
    find_id: Callable[[str, str], Awaitable[str | None]] = _name_as_id
    find_registered: FindRegistered = _nothing_registered
    # Returns the names of the buckets that were imported from MinIO in place, or None if there was no such import.
    find_imported_buckets: Callable[[], Awaitable[Collection[str] | None]] = _nothing_imported
    deleted_copies: DeletedCopies | None = None
    ignores_public_acls: bool = False  # see ext.api.Extension
    default_cors: DefaultCors | None = None
    dialect: S3Dialect | None = None
    keeps_raw_metadata: bool = False  # of forms; see s3.browsers.form_upload
    actions: Sequence[str] = ()  # the IAM actions of the operations that extensions add
    contributions: Sequence[object] = ()  # what extensions offer to each other
    emit: Callable[[object], None] = lambda _: None  # publishes an event
    shares: Shares = attrs.field(factory=Shares)
    # For encrypted objects with many parts, where these begin in the plaintext.
    encrypted_offsets: SizedCache[Hashable, Sequence[int]] = attrs.field(
        factory=lambda: SizedCache(4 * MIB)
    )
    fixed_settings: SizedCache[BucketId, FixedSettings] = attrs.field(
        factory=lambda: SizedCache(16 * MIB)
    )

    def access_now(self) -> PossibleTime:
        """Returns the time by which presigned requests and the dates in policies are judged; see AccessClock."""
        return PossibleTime.around(self.now(), self.access_verdict())

    def earliest_now(self) -> float:
        """Returns the time by which retention periods end, in seconds since 1970.

        It has been reached even if a clock in doubt is wrong. It is 0 if the clock may end no period at all.
        """
        now_ms = int(self.now() * 1000)
        return (self.clock_verdict().earliest_ms(now_ms) or 0) / 1000

    def latest_now(self) -> float:
        """Returns the time at which a retention period begins, in seconds since 1970.

        It has not been passed even if a clock in doubt is wrong. Raises S3Error (ServiceUnavailable) if the clock may
        be too far off for that.
        """
        now_ms = int(self.now() * 1000)
        verdict = self.clock_verdict()
        if (latest_ms := verdict.latest_ms(now_ms)) is None:
            message = f"No retention period can be set now: {verdict.doubt}."
            raise S3Error("ServiceUnavailable", message, reason=verdict.doubt)
        return latest_ms / 1000

    def contributed[T](self, kind: type[T]) -> list[T]:
        """Returns the contributions that are of this class."""
        return [
            contribution for contribution in self.contributions if isinstance(contribution, kind)
        ]


class Need(msgspec.Struct, frozen=True):
    """A permission that a request needs: an IAM action on a bucket, or on a key in it.

    Attributes:
        action: The IAM action.
        bucket: The name of the bucket.
        key: The object key, or None for the bucket itself.
        version_id: The version that the request names, or None for the current one.
        existing: The action is about a stored version, whose tags and ACL therefore take part in the decision.
        arguments: The values of condition keys (see s3.authorization.arguments), or None before they are parsed.
        is_for_discarded_acl: The action is only needed for an ACL of an upload that will not be stored. A dialect can
            waive the Allow for it, but never a Deny.
    """

    action: str
    bucket: str
    key: bytes | None = None
    version_id: bytes | None = None
    existing: bool = False
    arguments: Mapping[str, str] | None = {}
    is_for_discarded_acl: bool = False

    def given(self, arguments: Mapping[str, str]) -> Need:
        """Returns the same permission for a request with these arguments."""
        return msgspec.structs.replace(self, arguments=arguments)

    def reading(self, what: str = "") -> Need:
        """Returns the permission to read the same version, or a sub-resource of it such as "Tagging"."""
        action = "s3:GetObject" if self.version_id is None else "s3:GetObjectVersion"
        return Need(action + what, self.bucket, self.key, self.version_id, existing=True)


class Access(Protocol):
    """The authorizer of one request. Its coroutines raise UnavailableError if there is no quorum."""

    async def bucket(self, name: str) -> Bucket:
        """Returns the bucket record on which the decisions are based. Raises NotFoundError("bucket")."""
        ...

    async def require(self, needs: Sequence[Need]) -> None:
        """Raises S3Error AccessDenied unless all permissions are granted. They are checked again after the body."""
        ...

    async def may(self, need: Need) -> bool:
        """Returns whether a permission is granted. Reads the version if the decision depends on it."""
        ...

    def allows(self, need: Need, attributes: bytes | None = None) -> bool:
        """Like `may`, but without I/O: the bucket must have been looked up before.

        `attributes` are those of the version. Without them, the permission must hold for any version.
        """
        ...

    async def find_version(self, need: Need) -> Object:
        """Reads the version that a permission refers to, and checks the permission against it.

        Raises S3Error (AccessDenied) or NotFoundError.
        """
        ...

    def check_version(self, need: Need, attributes: bytes) -> None:
        """Raises S3Error (AccessDenied) unless the permission holds for a version with these attributes."""
        ...

    def must_conceal(self, error: ClusterError, need: Need) -> bool:
        """Returns whether the error would reveal to a caller who may not list the bucket that a key does not exist."""
        ...

    def denial(self, *, is_concealing: bool = False) -> S3Error:
        """Returns AccessDenied, with the explanation of the last permission that was refused as its `reason`.

        `is_concealing` says that this follows `must_conceal`.
        """
        ...

    async def renew(self, identity: Identity) -> None:
        """Checks all permissions required so far again, for the caller as it is now. Raises S3Error (AccessDenied)."""
        ...


class Parsed(msgspec.Struct, frozen=True, kw_only=True):
    """The base of the typed requests that parsers return. The handler runs only if all of `needs` are granted."""

    needs: Sequence[Need]


class S3Request(msgspec.Struct, frozen=True, kw_only=True):
    """One authenticated request. `target` is the permission that the table of operations names for it."""

    head: RequestHead
    route: Route
    raw_body: RequestBody
    verified: Verified
    identity: Identity
    request_id: str
    target: Need
    access: Access
    memory: DocumentMemory | None = None  # is charged for a body that is read as a whole
    start_early: Callable[[float, list[tuple[bytes, bytes]]], Awaitable[None]] | None = None

    async def keep_client_waiting(
        self, headers: list[tuple[bytes, bytes]], *, makes_version: bool = False
    ) -> None:
        """Announces work that may take minutes, in an operation whose result is an XML document.

        If it lasts, the client gets status 200, these headers, and whitespace until the result or the error follows in
        the body (S3 API Reference, CopyObject). The id of a new version is known only at the end, and then comes too
        late for a header. So with `makes_version` the response starts only just before clients would give up.
        """
        if self.start_early is not None:
            after_seconds = _SILENCE_FOR_VERSION_ID if makes_version else _SILENCE_SECONDS
            await self.start_early(after_seconds, headers)

    @property
    def is_delegated(self) -> bool:
        """Whether the request comes through another interface than the S3 port, such as the console."""
        return self.verified.scope == DELEGATED_SCOPE

    @property
    def is_from_storectl(self) -> bool:
        """Whether the client is one of ours, such as the console, `apply` or `migrate`. They expect AWS's ways."""
        return self.is_delegated or self.headers.raw(b"user-agent") == OWN_USER_AGENT

    @property
    def headers(self) -> Headers:
        """The request headers."""
        return self.head.headers

    @property
    def query(self) -> QueryString:
        """The decoded query."""
        return self.route.query

    @property
    def bucket(self) -> str:
        """The bucket's name. Only operations on buckets and objects have one."""
        assert self.route.bucket is not None
        return self.route.bucket

    @property
    def key(self) -> bytes:
        """The object key. Only operations on objects have one."""
        assert self.route.key is not None
        return self.route.key

    def region(self, context: Context) -> str:
        """Returns the configured region, or else the one in the signature, or else us-east-1."""
        return context.region or self.verified.region or DEFAULT_S3_REGION

    def body(self, *, with_checksum: bool = True) -> SignedBody:
        """Validates the headers that describe the body, and returns the body to store or parse. Raises S3Error.

        Without `with_checksum`, the x-amz-checksum-* headers are ignored. CompleteMultipartUpload needs that, because
        its checksum headers describe the object and not the request body.
        """
        lacks_length = self.raw_body.length == 0 and b"content-length" not in self.headers
        if lacks_length and self.head.method == "PUT":
            raise S3Error("MissingContentLength")
        return SignedBody(
            self.head, self.raw_body, self.verified, with_checksum=with_checksum, memory=self.memory
        )


async def parse_large_body[T](context: Context, parse: Callable[[bytes], T], body: bytes) -> T:
    """Like `parse_fairly`, but also accepts the documents that the dialect can repair."""
    if context.dialect is not None:
        parse = partial(_parse_in_dialect, context.dialect, parse)
    return await parse_fairly(context, parse, body)


async def parse_fairly[T](context: Context, parse: Callable[[bytes], T], body: bytes) -> T:
    """Parses a request body. A large one is parsed in a thread, so that other requests can continue.

    Raises the errors of `parse`, or OverloadedError if the thread does not become free in time.
    """
    if len(body) <= _LONG_BYTES:
        return parse(body)
    async with holding(context.shares.long_parses, seconds=MAX_WAIT_SECONDS):
        return await context.offload(partial(parse, body))


def _parse_in_dialect[T](dialect: S3Dialect, parse: Callable[[bytes], T], body: bytes) -> T:
    try:
        return parse(body)
    except S3Error:
        return parse(dialect.repair_document(body))


async def find_bucket(
    request: S3Request,
    name: str | None = None,
    *,
    expected_owner: bytes = EXPECTED_OWNER,
) -> Bucket:
    """Returns the named bucket, by default the request's own.

    Raises:
        NotFoundError: The bucket does not exist.
        S3Error: AccessDenied if the header `expected_owner` names an account that does not own the bucket.
    """
    bucket = await request.access.bucket(request.bucket if name is None else name)
    owner = request.headers.get(expected_owner)
    if owner is not None and owner != bucket.owner:
        reason = f"the bucket belongs to account {bucket.owner}, and the request expects another"
        raise S3Error("AccessDenied", reason=reason)
    return bucket


def parse_count(value: str, name: str) -> int:
    """Parses a number from 0 to 2**31 - 1 in a header or query. Raises S3Error InvalidArgument."""
    if not (value.isascii() and value.isdecimal() and len(value) <= 10 and int(value) < 1 << 31):
        raise invalid_argument(
            name, value, f"Provided {name} not an integer or within integer range"
        )
    return int(value)
