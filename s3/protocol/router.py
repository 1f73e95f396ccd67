"""Routes a request to its operation, and decodes the bucket and key in its URL.

An unsupported sub-resource of S3 is refused, and never falls back to the plain operation: `PUT /b?inventory` must not
create a bucket. Query parameters that S3 does not define, such as the SDKs' x-id, are ignored.
"""

import enum
from collections.abc import Callable, Iterable, Sequence
from typing import Protocol
from urllib.parse import unquote_to_bytes

import msgspec

from s3.errors import S3Error, invalid_argument
from s3.protocol.messages import Headers, RequestHead
from s3.protocol.names import check_key


class QueryString(msgspec.Struct, frozen=True):
    """Decoded query parameters. If a name is repeated, its first value is used."""

    pairs: Sequence[tuple[str, str]]

    def get(self, name: str) -> str | None:
        """Returns the value of a parameter, "" if it has no value, or None if it is absent."""
        for known, value in self.pairs:
            if known == name:
                return value
        return None

    def __contains__(self, name: str) -> bool:
        return self.get(name) is not None


class Route(msgspec.Struct, frozen=True, kw_only=True):
    """The operation that a request names, with its bucket, key and query."""

    operation: str
    bucket: str | None
    key: bytes | None
    query: QueryString


PREFLIGHT = "Preflight"
POST_OBJECT = "PostObject"
NOWHERE = Route(operation="-", bucket=None, key=None, query=QueryString(()))
HEALTH = Route(operation="Health", bucket=None, key=None, query=QueryString(()))

NOT_IMPLEMENTED = "NotImplemented"


class ResourceType(enum.Enum):
    """What a URL addresses."""

    SERVICE = enum.auto()
    BUCKET = enum.auto()
    OBJECT = enum.auto()


# Sub-resources of S3 for which there is no operation here, unless an extension adds one.
_UNSUPPORTED = {
    ResourceType.SERVICE: (),
    ResourceType.BUCKET: (
        "abac",
        "default-storage-class",
        "metadataAnnotationTable",
        "metadataConfiguration",
        "metadataInventoryTable",
        "metadataJournalTable",
        "metadataTable",
        "session",
    ),
    ResourceType.OBJECT: (
        "encryption",
        "renameObject",
        "restore",
        "select",
        "torrent",
    ),
}


class Routable(Protocol):
    """The part of s3.operations.S3Operation that says how an operation is addressed."""

    @property
    def name(self) -> str: ...  # noqa: D102
    @property
    def method(self) -> str: ...  # noqa: D102
    @property
    def target(self) -> ResourceType: ...  # noqa: D102
    @property
    def query(self) -> str: ...  # noqa: D102
    @property
    def when(self) -> Callable[[QueryString, Headers], bool] | None: ...  # noqa: D102


class S3Router:
    """Routes requests to the given operations. Of two with the same address, the later one wins."""

    def __init__(self, operations: Iterable[Routable]) -> None:
        self._by_address: dict[tuple[ResourceType, str, str], list[Routable]] = {}
        self._of_target = {target: set(names) for target, names in _UNSUPPORTED.items()}
        for operation in operations:
            candidates = self._by_address.setdefault(
                (operation.target, operation.query, operation.method), []
            )
            candidates.insert(0, operation)
            candidates.sort(key=lambda candidate: candidate.when is None)
            if operation.query:
                self._of_target[operation.target].add(operation.query)
        self.subresources = frozenset[str]().union(*self._of_target.values())

    def route(self, head: RequestHead, base_domains: Sequence[str] = ()) -> Route:
        """Finds the operation that a request names, which may be PREFLIGHT, POST_OBJECT or NOT_IMPLEMENTED.

        Raises:
            S3Error: The key is malformed, the query names two sub-resources, or the method is not allowed.
        """
        # Signatures do not cover the order of the parameters, so it must not decide anything.
        query = QueryString(sorted(head.parameters))
        bucket, key = _address(head, base_domains)
        if key is not None:
            check_key(key)
            target = ResourceType.OBJECT
        else:
            target = ResourceType.SERVICE if bucket is None else ResourceType.BUCKET
        operation = PREFLIGHT if head.method == "OPTIONS" else self._choose(head, target, query)
        return Route(operation=operation, bucket=bucket, key=key, query=query)

    def _choose(self, head: RequestHead, target: ResourceType, query: QueryString) -> str:
        method = head.method
        subresource = self._subresource(target, query)
        is_plain_change = not subresource and method not in {"GET", "HEAD"}
        is_service = target is ResourceType.SERVICE
        if is_plain_change and not is_service and any(map(self._changes_meaning, query.pairs)):
            return NOT_IMPLEMENTED
        for operation in self._by_address.get((target, subresource, method), ()):
            if operation.when is None or operation.when(query, head.headers):
                return operation.name
        if method == "POST" and target is ResourceType.BUCKET and not query.pairs:
            return POST_OBJECT
        if subresource or (method == "POST" and not is_service):
            return NOT_IMPLEMENTED
        allowed = ", ".join(
            known_method
            for known_target, known_subresource, known_method in self._by_address
            if known_target is target and not known_subresource
        )
        raise S3Error(
            "MethodNotAllowed",
            headers=((b"Allow", allowed.encode()),),
            Method=method,
            ResourceType=target.name,
        )

    def _subresource(self, target: ResourceType, query: QueryString) -> str:
        """Returns the sub-resource in the query, or "". Signatures do not cover the order, so two are refused."""
        if not query.pairs:
            return ""
        named = sorted(self._of_target[target].intersection(name for name, _ in query.pairs))
        if len(named) > 1:
            raise invalid_argument(
                "ResourceType", named[0], f"Conflicting query string parameters: {', '.join(named)}"
            )
        return named[0] if named else ""

    def _changes_meaning(self, parameter: tuple[str, str]) -> bool:
        """Returns whether a parameter suggests that the client did not mean a plain PUT or DELETE.

        Running the plain operation could then destroy data. This applies to a sub-resource of another target (the
        client's key was empty), to a part number without an upload, and to any parameter without a value, which may be
        a sub-resource that is newer than the table.
        """
        name, value = parameter
        if name in self.subresources or name == "partNumber":
            return True
        return not value and name != "versionId" and not name.lower().startswith("x-")


def host_bucket(head: RequestHead, base_domains: Sequence[str]) -> str | None:
    """Returns the bucket that the Host header names (virtual-hosted style), or None for a path-style request.

    If base domains are nested, the longest match applies. A base domain itself never names a bucket.
    """
    if not base_domains:
        return None
    host = head.host.rsplit(":", 1)[0].lower()
    matches = [domain for domain in base_domains if f".{host}".endswith(f".{domain}")]
    if not matches or host in matches:
        return None
    return host.removesuffix(f".{max(matches, key=len)}")


def _address(head: RequestHead, base_domains: Sequence[str]) -> tuple[str | None, bytes | None]:
    path = head.path[1:]
    bucket = host_bucket(head, base_domains)
    if bucket is None:
        first, slash, path = path.partition(b"/")
        if not first:
            if slash:
                raise S3Error("InvalidBucketName", BucketName="")
            return None, None
        bucket = unquote_to_bytes(first).decode("utf-8", "replace")
    return bucket, unquote_to_bytes(path) if path else None
