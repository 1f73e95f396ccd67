"""Parses and formats access control lists ("Access control list (ACL) overview", S3 User Guide).

An ACL is a tuple of grants such as "all READ" or "id=sales WRITE". A requested ACL refers to accounts by name, and a
canned ACL refers to "owner" and "bucket-owner". `bind` replaces all of these by account ids before the ACL is stored.
The owner of a bucket or an object has all permissions on it, whatever its ACL says.
"""

import re
from collections.abc import Mapping, Sequence

from s3.errors import S3Error, invalid_argument
from s3.protocol.documents import parse_document
from s3.protocol.messages import Headers
from s3.protocol.xml import Element, element

type Acl = tuple[str, ...]

_OWNER = "owner"
_BUCKET_OWNER = "bucket-owner"
_ACCOUNT = "id="
PRIVATE: Acl = ("owner FULL_CONTROL",)
BUCKET_OWNER_FULL_CONTROL: Acl = (*PRIVATE, "bucket-owner FULL_CONTROL")
CANNED: Mapping[str, Acl] = {
    "private": PRIVATE,
    "public-read": ("all READ", *PRIVATE),
    "public-read-write": ("all READ", "all WRITE", *PRIVATE),
    "authenticated-read": ("signed READ", *PRIVATE),
    "aws-exec-read": PRIVATE,
    "bucket-owner-read": (*PRIVATE, "bucket-owner READ"),
    "bucket-owner-full-control": BUCKET_OWNER_FULL_CONTROL,
    "log-delivery-write": ("log READ_ACP", "log WRITE", *PRIVATE),
}
_GROUPS = {
    "http://acs.amazonaws.com/groups/global/AllUsers": "all",
    "http://acs.amazonaws.com/groups/global/AuthenticatedUsers": "signed",
    "http://acs.amazonaws.com/groups/s3/LogDelivery": "log",
}
_URIS = {group: uri for uri, group in _GROUPS.items()}
_GRANT_HEADERS = {
    "READ": b"x-amz-grant-read",
    "WRITE": b"x-amz-grant-write",
    "READ_ACP": b"x-amz-grant-read-acp",
    "WRITE_ACP": b"x-amz-grant-write-acp",
    "FULL_CONTROL": b"x-amz-grant-full-control",
}
_NAME = re.compile(r"[^\s/]+")
_MAX_GRANTS = 100  # as in S3


def allows(acl: Acl, permission: str, *, is_signed: bool, account_id: str = "") -> bool:
    """Returns whether a stored ACL grants a permission to one of the caller's groups, or to the given account."""
    grantees = ("all", "signed", _ACCOUNT + account_id) if is_signed else ("all",)
    return any(
        f"{name} {granted}" in acl for name in grantees for granted in (permission, "FULL_CONTROL")
    )


def granted_accounts(acl: Acl) -> Sequence[str]:
    """Returns the accounts that an ACL mentions: names for a requested ACL, and ids for a stored one."""
    named = {grant.partition(" ")[0] for grant in acl if grant.startswith(_ACCOUNT)}
    return sorted(name.removeprefix(_ACCOUNT) for name in named)


def without_public(acl: Acl) -> Acl:
    """Leaves out the grants to AllUsers and AuthenticatedUsers."""
    return tuple(grant for grant in acl if not grant.startswith(("all ", "signed ")))


def without_owner(acl: Acl, owner: str) -> Acl:
    """Leaves out the grants to the owner, whose name or id is given."""
    return tuple(
        grant for grant in acl if not grant.startswith((f"{_OWNER} ", f"{_ACCOUNT}{owner} "))
    )


def names_grantees(acl: Acl | None) -> bool:
    """Returns whether a requested ACL grants to a group or an account, which requires the permission to write ACLs."""
    return any(not grant.startswith((_OWNER, _BUCKET_OWNER)) for grant in acl or ())


def bind(acl: Acl, ids: Mapping[str, str], owner_id: str, bucket_owner_id: str) -> Acl:
    """Converts a requested ACL to its stored form. `ids` maps each name in `granted_accounts` to its id."""
    bound = {_ACCOUNT + name: account_id for name, account_id in ids.items()}
    bound |= {_OWNER: owner_id, _BUCKET_OWNER: bucket_owner_id}
    grants = []
    for grantee, permission in map(str.split, acl):
        if grantee == _BUCKET_OWNER and bucket_owner_id == owner_id:
            continue  # the canned ACL has a grant to the owner already
        stored = _ACCOUNT + bound[grantee] if grantee in bound else grantee
        grants.append(f"{stored} {permission}")
    return tuple(grants)


def canned_name(acl: Acl, owner: str) -> str | None:
    """Returns the name of a canned ACL that is equivalent apart from the grants to the owner, if there is one."""
    given = set(without_owner(acl, owner))
    return next((name for name in CANNED if set(without_owner(CANNED[name], owner)) == given), None)


def grant_headers(acl: Acl) -> dict[str, str]:
    """Formats an ACL's grants to groups and accounts as x-amz-grant-* headers, unquoted and sorted."""
    grantees: dict[str, set[str]] = {}
    for name, permission in map(str.split, acl):
        if name not in {_OWNER, _BUCKET_OWNER}:
            header = _GRANT_HEADERS[permission].decode()
            grantees.setdefault(header, set()).add(f"uri={_URIS[name]}" if name in _URIS else name)
    return {header: ", ".join(sorted(names)) for header, names in grantees.items()}


def acl_of_headers(headers: Headers) -> Acl | None:
    """Parses x-amz-acl or x-amz-grant-*, and returns None if there is neither. Raises S3Error."""
    canned = headers.get(b"x-amz-acl")
    given = {
        permission: headers.get(name) or ""
        for permission, name in _GRANT_HEADERS.items()
        if name in headers
    }
    if canned is None:
        grants = [
            f"{_grantee(grantee)} {permission}"
            for permission, grantees in given.items()
            for grantee in grantees.split(",")
        ]
        return _acl(grants) if given else None
    if given:
        raise S3Error(
            "InvalidRequest", "Specifying both Canned ACLs and Header Grants is not allowed"
        )
    if canned not in CANNED:
        raise invalid_argument("x-amz-acl", canned)
    return CANNED[canned]


def parse_acl(body: bytes) -> tuple[Acl, str | None]:
    """Parses an AccessControlPolicy, and returns its ACL and the owner that it names, if any. Raises S3Error."""
    root = parse_document(body, "AccessControlPolicy")
    lists = root.all("AccessControlList")
    if len(lists) != 1:
        raise S3Error("MalformedACLError")
    owner = next((node.get("ID") or "" for node in root.all("Owner")), None)
    return _acl([_parse_grant(grant) for grant in lists[0].all("Grant")]), owner


def _parse_grant(grant: Element) -> str:
    grantees = grant.all("Grantee")
    permission = grant.get("Permission")
    if len(grantees) != 1 or permission not in _GRANT_HEADERS:
        raise S3Error("MalformedACLError")
    grantee = grantees[0]
    kinds = [kind for kind in ("URI", "EmailAddress", "ID") if grantee.get(kind)]
    if len(kinds) > 1:
        raise S3Error("MalformedACLError", "A grantee has only one of ID, URI and EmailAddress.")
    kind = kinds[0] if kinds else "ID"
    name = _checked_grantee(kind.lower(), grantee.get(kind) or "")
    return f"{name} {permission}"


def _grantee(text: str) -> str:
    kind, _, value = (part.strip(' "') for part in text.partition("="))
    return _checked_grantee(kind.lower(), value)


def _checked_grantee(kind: str, value: str) -> str:
    if kind == "emailaddress":
        raise S3Error("UnresolvableGrantByEmailAddress")
    if kind == "uri":
        if value not in _GROUPS:
            raise invalid_argument("uri", value, "Invalid group uri")
        return _GROUPS[value]
    if kind != "id" or not _NAME.fullmatch(value):
        raise unknown_account(value)
    return _ACCOUNT + value


def unknown_account(name: str) -> S3Error:
    """Returns the error for a grant to an account that does not exist."""
    return invalid_argument("CanonicalUser/ID", name, "Invalid id")


def _acl(grants: list[str]) -> Acl:
    """Builds an ACL in the given order, but with grants to groups first, as Ceph lists them."""
    if len(grants) > _MAX_GRANTS:
        raise S3Error("MalformedACLError")
    return tuple(sorted(grants, key=lambda grant: grant.startswith(_ACCOUNT)))


def acl_xml(acl: Acl, owner_id: str, names: Mapping[str, str]) -> str:
    """Formats the content of an AccessControlPolicy. An account appears by its name in `names`, or else by its id."""
    grants = []
    for grantee, permission in map(str.split, acl):
        if grantee in _URIS:
            kind = "Group"
            content = element("URI", _URIS[grantee])
        else:
            account_id = grantee.removeprefix(_ACCOUNT)
            kind = "CanonicalUser"
            content = account_xml(names.get(account_id, account_id))
        grants.append(
            f'<Grant><Grantee xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance" xsi:type="{kind}">'
            f"{content}</Grantee>{element('Permission', permission)}</Grant>"
        )
    owner = account_xml(names.get(owner_id, owner_id))
    return f"<Owner>{owner}</Owner><AccessControlList>{''.join(grants)}</AccessControlList>"


def account_xml(name: str) -> str:
    """Formats an account as an owner, an initiator or a grantee."""
    return element("ID", name) + element("DisplayName", name)
