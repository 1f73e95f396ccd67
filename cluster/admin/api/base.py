"""Defines what all admin operations have in common: the base classes of their messages, callers, and errors."""

from typing import Annotated, Any, ClassVar, get_args

import msgspec

API_PREFIX = "/api/v1"  # precedes the path of every route

Name = Annotated[str, msgspec.Meta(min_length=1)]


class AdminRequest[R](msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Base class of requests. A direct subclass declares an operation; its type argument is the type of the response.

    The name of the subclass is the name of the operation, and gives its IAM action:

        class RemoveUser(AdminRequest[None], frozen=True):  # admin:RemoveUser
            route = "POST /user/remove"
            user: Name

    Attributes:
        route: The HTTP method and path. A GET changes nothing, and has its fields in the query string. A POST has them
            in a JSON body, and is logged as a change with its caller.
        is_read_only: Whether a POST changes nothing, because it only has fields that do not belong in a URL.
        audience: Who may send it to the admin listener. "permitted" callers need the IAM action. For "authenticated"
            ones the handler decides, unless a policy denies the action. "root" is the root key alone, and "local" is
            nobody. The admin socket accepts all.
        works_without_quorum: Whether the admin listener of a node without a quorum accepts it with a credential that
            the node can verify by itself, and that may have been revoked. Set it only for reads of the cluster's
            health.
        is_forwardable: Whether other nodes may pass the request on to this one.
        denied_with: Older actions that have the same power. A Deny of one of them also refuses this operation, so that
            an upgrade opens no way around a policy.
        unlogged: The fields that must not appear in the log.
    """

    route: ClassVar[str]
    is_read_only: ClassVar[bool] = False
    audience: ClassVar[str] = "permitted"
    works_without_quorum: ClassVar[bool] = False
    is_forwardable: ClassVar[bool] = False
    denied_with: ClassVar[frozenset[str]] = frozenset()
    unlogged: ClassVar[frozenset[str]] = frozenset()

    @classmethod
    def action(cls) -> str:
        """Returns the IAM action that a policy has to allow for this operation."""
        return f"admin:{cls.__name__}"

    @classmethod
    def has_body(cls) -> bool:
        """Returns whether the fields travel in a JSON body, and not in the query string."""
        return not cls.route.startswith("GET ")

    @classmethod
    def is_change(cls) -> bool:
        """Returns whether the operation may change anything."""
        return cls.has_body() and not cls.is_read_only

    @classmethod
    def response_type(cls) -> Any:
        """Returns the type of the response, in a form that msgspec can decode and describe as a JSON schema."""
        return get_args(vars(cls)["__orig_bases__"][0])[0]


class AdminResponse(msgspec.Struct, frozen=True):
    """Base class of responses and their parts. Clients ignore fields that they do not know."""


class AdminCaller(msgspec.Struct, frozen=True):
    """Who has sent a request, as authenticated by the interface that received it."""

    # "local" is an operator who can open the node's unix socket, and may do everything. On the admin listener, it is
    # the kind of the credential, such as "key".
    kind: str
    name: str  # such as "uid=1000" for a local operator, "root", or "user/ann"
    via: str = ""  # the name of the node that has forwarded the request; empty if there is none
    # The remaining fields are empty for a local operator, and in a forwarded request.
    user: str = ""  # empty for the root key, too
    access_key: str = ""
    remote: str = ""  # the address of the client
    is_restricted: bool = False  # its credential is narrowed, or expires
    is_secure: bool = False  # it has used HTTPS
    is_relayed: bool = False  # `remote` is a proxy that has not credibly named its client

    @property
    def is_root(self) -> bool:
        """Whether it is a local operator, or holds the root key pair or an unrestricted session of that."""
        is_root_key = bool(self.access_key) and not (self.user or self.is_restricted)
        return is_root_key or self.kind == "local"

    @property
    def label(self) -> str:
        """The kind and the name as logs show them, such as "local:uid=1000"."""
        return f"{self.kind}:{self.name}"


class AdminError(Exception):
    """An operation was refused, or has failed.

    `status` is the HTTP status: 400 for a request that cannot be used, 401 for a missing or invalid credential, 403
    for a missing permission, 404 if a named thing does not exist, 409 if it exists already, 503 if a quorum or a node
    is unavailable, 507 if the drives are full, and 500 for a bug.
    """

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status
