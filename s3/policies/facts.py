"""What policies may ask about a request ("Condition keys for Amazon S3", Service Authorization Reference)."""

import math
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime

import msgspec

from s3.dates import parse_date
from s3.errors import S3Error
from s3.messages import Headers
from s3.policies.language import REQUEST_TAG
from s3.policies.principals import ACCOUNT_ID
from s3.router import QueryString
from s3.signatures.sigv4 import Verified
from s3.tags import parse_tagging_header

_QUERY = {
    "s3:prefix": "prefix",
    "s3:delimiter": "delimiter",
    "s3:max-keys": "max-keys",
    "s3:versionid": "versionId",
}
_HEADERS = {
    "aws:referer": b"referer", "aws:useragent": b"user-agent", "s3:if-match": b"if-match", "s3:if-none-match": b"if-none-match",
}  # fmt: skip


class RequestFacts(msgspec.Struct, frozen=True, kw_only=True):
    """Implements s3.policies.conditions.Facts: looks each fact up when a policy asks for it."""

    access_key: str  # "": nobody has signed
    user: str  # "": the account itself
    owner: str  # the caller's account; "": nobody has signed
    user_id: str
    owner_id: str
    resource_owner: str  # the account that has the bucket
    verified: Verified
    headers: Headers
    query: QueryString
    remote: str
    operation: str
    told: (
        Mapping[str, str] | None
    )  # by the body, for operations that say there what others say in headers
    tls: str  # its version
    is_form: bool
    is_encrypted: bool  # by HTTPS
    now: float

    def get(self, key: str) -> Sequence[str] | None:
        """See Facts."""
        if key in _FACTS:
            value = _FACTS[key](self)
        elif key in _HEADERS:
            value = self.headers.get(_HEADERS[key])
        elif key in _QUERY:
            value = self.query.get(_QUERY[key])
        elif key.startswith(REQUEST_TAG):
            found = {name.lower(): value for name, value in self._tags().items()}
            value = found.get(key.removeprefix(REQUEST_TAG))
        elif key == "s3:requestobjecttagkeys":
            return tuple(self._tags()) or None
        elif key.startswith("s3:x-amz-"):
            value = self.headers.get(key.removeprefix("s3:").encode())
        else:
            value = None
        return None if value is None else (value,)

    def _tags(self) -> dict[str, str]:
        text = self.headers.get(b"x-amz-tagging")
        try:
            return parse_tagging_header(text) if text else {}
        except S3Error:
            return {}  # the operation refuses them


def _arn(facts: RequestFacts) -> str | None:
    if not facts.access_key:
        return None
    return f"arn:aws:iam::{facts.owner}:{f'user/{facts.user}' if facts.user else 'root'}"


def _principal_type(facts: RequestFacts) -> str:
    if not facts.access_key:
        return "Anonymous"
    return "User" if facts.user else "Account"


def _auth_type(facts: RequestFacts) -> str | None:
    if not facts.access_key:
        return None
    if facts.is_form:
        return "POST"
    return "REST-QUERY-STRING" if facts.verified.presigned else "REST-HEADER"


def _signature_version(facts: RequestFacts) -> str | None:
    if not facts.access_key:
        return None
    return "AWS4-HMAC-SHA256" if facts.verified.scope else "AWS"


def _signature_age(facts: RequestFacts) -> str | None:
    """Milliseconds since the signature was made."""
    if not facts.verified.amz_date:
        return None
    made = datetime.strptime(facts.verified.amz_date, "%Y%m%dT%H%M%SZ").replace(tzinfo=UTC)
    return str(max(0, int((facts.now - made.timestamp()) * 1000)))


def _creation(facts: RequestFacts) -> str | None:
    """Whether the request makes an object visible, where it needs s3:PutObject."""
    if facts.operation in _CREATES:
        return "true"
    return "false" if facts.operation in _PREPARES else None


def _lock(name: str) -> Callable[[RequestFacts], str | None]:
    """Looks up what a request says of the lock that a version is to get."""
    key, header = f"s3:{name}", f"x-amz-{name}".encode()
    return lambda facts: facts.headers.get(header) if facts.told is None else facts.told.get(key)


def _retention_days(facts: RequestFacts) -> str | None:
    """The days that a version is to be retained from now on. A day that has begun counts."""
    until = _lock("object-lock-retain-until-date")(facts)
    try:
        return None if until is None else str(math.ceil((parse_date(until) - facts.now) / 86400))
    except ValueError:
        return None  # the operation refuses it


_CREATES = frozenset({"PutObject", "CopyObject", "CompleteMultipartUpload"})
_PREPARES = frozenset({"CreateMultipartUpload", "UploadPart", "UploadPartCopy"})
_FACTS: Mapping[str, Callable[[RequestFacts], str | None]] = {
    "aws:currenttime": lambda facts: datetime.fromtimestamp(facts.now, UTC).isoformat(),
    "aws:epochtime": lambda facts: str(int(facts.now)),
    "aws:principalaccount": lambda facts: facts.owner if facts.access_key else None,
    "aws:principalarn": _arn,
    "aws:principaltype": _principal_type,
    "aws:requestedregion": lambda facts: facts.verified.region or None,
    "aws:resourceaccount": lambda facts: facts.resource_owner or None,
    "aws:securetransport": lambda facts: str(facts.is_encrypted).lower(),
    "aws:sourceip": lambda facts: facts.remote,
    "aws:userid": lambda facts: (facts.user_id or facts.owner_id) if facts.access_key else None,
    ACCOUNT_ID: lambda facts: facts.owner_id if facts.access_key else None,
    "aws:principalisawsservice": lambda _: "false",
    "aws:viaawsservice": lambda _: "false",
    "aws:username": lambda facts: (facts.user or None) if facts.access_key else None,
    "s3:authtype": _auth_type,
    "s3:locationconstraint": lambda facts: (facts.told or {}).get("s3:locationconstraint"),
    "s3:object-lock-legal-hold": _lock("object-lock-legal-hold"),
    "s3:object-lock-mode": _lock("object-lock-mode"),
    "s3:object-lock-remaining-retention-days": _retention_days,
    "s3:object-lock-retain-until-date": _lock("object-lock-retain-until-date"),
    "s3:objectcreationoperation": _creation,
    "s3:resourceaccount": lambda facts: facts.resource_owner or None,
    "s3:signatureage": _signature_age,
    "s3:signatureversion": _signature_version,
    "s3:tlsversion": lambda facts: facts.tls or None,
}
