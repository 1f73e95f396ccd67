"""The values of the condition keys ("Condition keys for Amazon S3", Service Authorization Reference).

Keys that describe the caller and the connection have one value for the whole request. All others belong to a single
permission. Their values come from the parsed request (s3.authorization.arguments), and they are absent for an action
that does not have them in AWS.
"""

import math
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime

import msgspec

from cluster.base.access_clock import PossibleTime
from cluster.base.ids import role_principal
from cluster.objects.model import version_text
from s3.policies.conditions import EARLIEST_KEYS
from s3.policies.language import CLAIM, EXISTING_TAG, LDAP_KEYS, REQUEST_TAG
from s3.policies.patterns import UnknownFactError
from s3.policies.principals import ACCOUNT_ID
from s3.protocol.dates import parse_date
from s3.protocol.messages import RequestHead
from s3.request import Identity, Need
from s3.signatures.sigv4 import Verified, parse_amz_date

RETAIN_UNTIL = "s3:object-lock-retain-until-date"
_RETENTION_DAYS = "s3:object-lock-remaining-retention-days"
_TAG_KEYS = "s3:requestobjecttagkeys"
_LISTING = frozenset({"s3:prefix", "s3:delimiter", "s3:max-keys"})
_TAGS = frozenset({REQUEST_TAG, _TAG_KEYS})
_RETENTION = frozenset({"s3:object-lock-mode", RETAIN_UNTIL, _RETENTION_DAYS})
_HOLD = frozenset({"s3:object-lock-legal-hold"})
_ACL = frozenset(
    {
        "s3:x-amz-acl",
        "s3:x-amz-grant-full-control",
        "s3:x-amz-grant-read",
        "s3:x-amz-grant-read-acp",
        "s3:x-amz-grant-write",
        "s3:x-amz-grant-write-acp",
    }
)
_NEW_OBJECT = (
    _TAGS
    | _RETENTION
    | _HOLD
    | _ACL
    | {
        "s3:if-match",
        "s3:if-none-match",
        "s3:objectcreationoperation",
        "s3:x-amz-copy-source",
        "s3:x-amz-metadata-directive",
        "s3:x-amz-server-side-encryption",
        "s3:x-amz-server-side-encryption-aws-kms-key-id",
        "s3:x-amz-server-side-encryption-customer-algorithm",
        "s3:x-amz-storage-class",
        "s3:x-amz-website-redirect-location",
    }
)
# The keys that each action takes from the arguments of its request. REQUEST_TAG stands for all tags.
ARGUMENT_KEYS: Mapping[str, frozenset[str]] = {
    "s3:BypassGovernanceRetention": _RETENTION,
    "s3:CreateBucket": _ACL | {"s3:locationconstraint", "s3:x-amz-object-ownership"},
    "s3:DeleteObject": frozenset({"s3:if-match"}),
    "s3:DeleteObjectVersion": frozenset({"s3:if-match"}),
    "s3:ListBucket": _LISTING,
    "s3:ListBucketVersions": _LISTING,
    "s3:PutBucketAcl": _ACL,
    "s3:PutBucketOwnershipControls": frozenset({"s3:x-amz-object-ownership"}),
    "s3:PutObject": _NEW_OBJECT,
    "s3:PutObjectAcl": _ACL | {"s3:x-amz-storage-class"},
    "s3:PutObjectLegalHold": _HOLD,
    "s3:PutObjectRetention": _RETENTION,
    "s3:PutObjectTagging": _TAGS,
    "s3:PutObjectVersionAcl": _ACL,
    "s3:PutObjectVersionTagging": _TAGS,
    "s3:ReplicateTags": _TAGS,
}
_MAX_HEADER_LENGTH = 2048


class RequestFacts(msgspec.Struct, frozen=True, kw_only=True):
    """What is known of a request apart from its operation. Times are seconds since 1970."""

    identity: Identity
    verified: Verified
    head: RequestHead
    region: str  # as configured; if empty, the region in the signature applies
    received: float
    now: PossibleTime  # later than `received` when a request is authorized again after its body


class PermissionFacts(msgspec.Struct, frozen=True):
    """Implements s3.policies.patterns.Facts for one permission. A value is computed when a policy asks for it."""

    request: RequestFacts
    need: Need
    resource_owner: str  # the account of the bucket
    existing_tags: Mapping[str, str] | None  # None if the version has not been read

    def get(self, key: str) -> Sequence[str] | None:
        """See Facts. Raises UnknownFactError."""
        need = self.need
        if key in _OF_REQUEST:
            value = _OF_REQUEST[key](self.request)
        elif key in _OF_SIGNED_REQUEST:
            is_signed = bool(self.request.identity.access_key)
            value = _OF_SIGNED_REQUEST[key](self.request) if is_signed else None
        elif key in {"aws:resourceaccount", "s3:resourceaccount"}:
            value = self.resource_owner or None
        elif key == "s3:versionid":
            has_key = need.version_id is not None and "Version" in need.action
            value = version_text(need.version_id) if has_key else None
        elif key.startswith(CLAIM):
            return _claim(self.request.identity, key.removeprefix(CLAIM))
        elif key in LDAP_KEYS:
            return dict(self.request.identity.ldap).get(key) or None
        elif key.startswith(EXISTING_TAG):
            name = key.removeprefix(EXISTING_TAG)
            return _tag(self.existing_tags, name) if need.existing else None
        else:
            return self._argument(key)
        return None if value is None else (value,)

    def _argument(self, key: str) -> Sequence[str] | None:
        is_tag = key.startswith(REQUEST_TAG)
        arguments = self.need.arguments
        family = REQUEST_TAG if is_tag else key
        if family not in ARGUMENT_KEYS.get(self.need.action, ()):
            return None
        if arguments is None:
            raise UnknownFactError(key)
        if is_tag:
            return _tag(arguments, key)
        if key == _TAG_KEYS:
            tag_keys = tuple(
                name.removeprefix(REQUEST_TAG) for name in arguments if name.startswith(REQUEST_TAG)
            )
            return tag_keys or None
        if key == _RETENTION_DAYS and RETAIN_UNTIL in arguments:
            seconds = parse_date(arguments[RETAIN_UNTIL]) - self.request.received
            return (str(math.ceil(seconds / 86400)),)  # a partial day counts as a day
        return (arguments[key],) if key in arguments else None


def _tag(tags: Mapping[str, str] | None, name: str) -> Sequence[str] | None:
    """Looks up a tag. Condition keys ignore case and tags do not, so `team=a&TEAM=b` has no definite value."""
    values = {value for tag, value in (tags or {}).items() if tag.lower() == name}
    if tags is None or len(values) > 1:
        raise UnknownFactError(name)
    return tuple(values) or None


def _claim(identity: Identity, name: str) -> Sequence[str] | None:
    """Looks up a claim of a web identity. One that its session does not carry is unknown, and not absent."""
    for claim, values in identity.claims:
        if claim == name:
            return values or None
    if identity.claims:
        raise UnknownFactError(name)
    return None


def _header(facts: RequestFacts, name: bytes) -> str | None:
    """Returns a header's value. A very long one counts as unknown, since DeleteObjects would match it for each key."""
    value = facts.head.headers.get(name)
    if value is not None and len(value) > _MAX_HEADER_LENGTH:
        raise UnknownFactError(name.decode())
    return value


def _source_address(facts: RequestFacts) -> str:
    if facts.head.is_relayed:
        raise UnknownFactError("aws:sourceip")
    return facts.head.remote


def _principal_type(facts: RequestFacts) -> str:
    if not facts.identity.access_key:
        return "Anonymous"
    if facts.identity.role:
        return "AssumedRole"
    return "User" if facts.identity.user else "Account"


def _username(facts: RequestFacts) -> str | None:
    """Returns the name of the caller. That of a role's session is left out, because the caller chooses it."""
    identity = facts.identity
    if identity.role:
        return role_principal(identity.role)
    return identity.user or None


def _auth_type(facts: RequestFacts) -> str:
    if facts.verified.is_form:
        return "POST"
    return "REST-QUERY-STRING" if facts.verified.presigned else "REST-HEADER"


def _signature_age(facts: RequestFacts) -> str | None:
    """Returns the milliseconds from the signing to the arrival of the request. Only Version 4 has this key."""
    if not facts.verified.amz_date:
        return None
    return str(max(0, int((facts.received - parse_amz_date(facts.verified.amz_date)) * 1000)))


def _payload(facts: RequestFacts) -> str | None:
    """Returns what the body is checked against. An anonymous request without a body has no such value."""
    has_value = facts.identity.access_key or facts.head.method in {"PUT", "POST"}
    return facts.verified.payload if has_value else None


_Fact = Callable[[RequestFacts], str | None]
_OF_REQUEST: Mapping[str, _Fact] = {
    "aws:currenttime": lambda facts: datetime.fromtimestamp(facts.now.latest, UTC).isoformat(),
    "aws:epochtime": lambda facts: str(int(facts.now.latest)),
    EARLIEST_KEYS["aws:currenttime"]: lambda facts: datetime.fromtimestamp(
        facts.now.earliest, UTC
    ).isoformat(),
    EARLIEST_KEYS["aws:epochtime"]: lambda facts: str(int(facts.now.earliest)),
    "aws:principalisawsservice": lambda _: "false",
    "aws:principaltype": _principal_type,
    "aws:referer": lambda facts: _header(facts, b"referer"),
    "aws:requestedregion": lambda facts: facts.region or facts.verified.region or None,
    "aws:securetransport": lambda facts: str(facts.head.scheme == "https").lower(),
    "aws:sourceip": _source_address,
    "aws:useragent": lambda facts: _header(facts, b"user-agent"),
    "aws:viaawsservice": lambda _: "false",
    "s3:tlsversion": lambda facts: facts.head.tls or None,
    "s3:x-amz-content-sha256": _payload,
}
_OF_SIGNED_REQUEST: Mapping[str, _Fact] = {
    "aws:principalaccount": lambda facts: facts.identity.owner,
    "aws:principalarn": lambda facts: facts.identity.arn,
    "aws:userid": lambda facts: facts.identity.user_id or facts.identity.owner_id,
    ACCOUNT_ID: lambda facts: facts.identity.owner_id,
    "aws:username": _username,
    "s3:authtype": _auth_type,
    "s3:signatureage": _signature_age,
    "s3:signatureversion": lambda facts: "AWS4-HMAC-SHA256" if facts.verified.scope else "AWS",
}
