"""Messages about giving others access: share links, public buckets, and the checking of policies."""

from typing import Annotated, Literal

import msgspec

from cluster.admin.api.base import AdminRequest, AdminResponse, Name

MAX_SHARE_SECONDS = 7 * 86400  # the limit of Signature Version 4


class ShareLink(AdminResponse, frozen=True):
    """A presigned URL for the S3 port."""

    url: str
    expires_ms: int  # earlier than requested if the caller's own credential expires earlier
    seconds: int  # until then
    warnings: list[str]  # reasons why the link may not work


class CreateShareLink(AdminRequest[ShareLink], frozen=True):
    """Returns a URL with which anyone can download or upload one object, with the permissions of the caller.

    The URL outlasts a sign-in, but not the user, nor the password or access key with which it has signed in. It begins
    with `s3.public_url`, or else with the address of the node's S3 port. If that port listens on all addresses, `host`
    is the name by which the caller reaches the node.
    """

    route = "POST /share"
    audience = "authenticated"
    bucket: Name
    key: Name
    version_id: str = ""
    method: Literal["GET", "PUT"] = "GET"
    seconds: Annotated[int, msgspec.Meta(ge=1, le=MAX_SHARE_SECONDS)] = 86400
    host: Annotated[str, msgspec.Meta(pattern=r"^[A-Za-z0-9._:\[\]-]{0,255}$")] = ""


class ListPublicBuckets(AdminRequest[list[str]], frozen=True):
    """Lists the buckets whose policy or ACL allows something to everyone. The ACLs of objects are not examined."""

    route = "GET /buckets/public"


class ListDefaultOrigins(AdminRequest[list[str] | None], frozen=True):
    """Lists the origins whose pages this node lets use the buckets that have no CORS rules.

    They may have wildcards. The answer is null if an extension decides without naming them.
    """

    route = "GET /buckets/default-origins"
    audience = "authenticated"


class PolicyCheck(AdminResponse, frozen=True):
    """What is wrong with a policy document."""

    error: str | None  # why it would be refused; null if it is valid
    without_effect: list[str]  # its actions that match no action of this version
    is_public: bool  # it is a bucket policy that allows something to everyone


class ValidatePolicy(AdminRequest[PolicyCheck], frozen=True):
    """Checks a policy document for users, or with `bucket` that bucket's policy, and stores nothing.

    It does not check that the users and accounts which a bucket policy names exist.
    """

    route = "POST /policy/validate"
    is_read_only = True
    audience = "authenticated"
    unlogged = frozenset({"document"})
    document: Annotated[str, msgspec.Meta(max_length=20 * 1024)]
    bucket: str = ""
