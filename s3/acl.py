"""Access control lists: parses, writes and reads them ("Access control list (ACL) overview", S3 User Guide). Pure.

A bucket and all its objects belong to one account, whoever writes them, and that has all permissions on them. So a
list only holds what it gives to others: to everybody, to everybody who signs, or to other accounts.
"""

import re
from collections.abc import Mapping, Sequence
from typing import TypeAlias

from s3.documents import parse_document
from s3.errors import S3Error
from s3.messages import Headers
from s3.xml import element

Acl: TypeAlias = tuple[
    str, ...
]  # each grant is a group or an account and a permission: "all READ", "id=sales READ"

ENFORCED = "BucketOwnerEnforced"  # the ownership without ACLs
OWNERSHIPS = frozenset({ENFORCED, "BucketOwnerPreferred", "ObjectWriter"})
CANNED: Mapping[str, Acl] = {
    "private": (),
    "public-read": ("all READ",),
    "public-read-write": ("all READ", "all WRITE"),
    "authenticated-read": ("signed READ",),
    "aws-exec-read": (),
    "bucket-owner-read": (),
    "bucket-owner-full-control": (),
    "log-delivery-write": ("log READ_ACP", "log WRITE"),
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
_ACCOUNT = "id="
_NAME = re.compile(r"[^\s/]+")
_MAX_GRANTS = 100  # as in S3


def allows(acl: Acl, permission: str, account: str) -> bool:
    """Whether a list gives a permission to a caller of that account; "": nobody has signed."""
    grantees = ("all", "signed", _ACCOUNT + account) if account else ("all",)
    return any(f"{name} {one}" in acl for name in grantees for one in (permission, "FULL_CONTROL"))


def granted_accounts(acl: Acl) -> Sequence[str]:
    """Lists the accounts that a list gives something."""
    named = {grant.partition(" ")[0] for grant in acl if grant.startswith(_ACCOUNT)}
    return sorted(name.removeprefix(_ACCOUNT) for name in named)


def without_groups(acl: Acl) -> Acl:
    """Returns what is left of a list that must not be public: the grants to accounts."""
    return tuple(grant for grant in acl if grant.startswith(_ACCOUNT))


def without_owner(acl: Acl, owner: str) -> Acl:
    """Leaves out the grants to the owner, which has all permissions already."""
    return tuple(grant for grant in acl if not grant.startswith(f"{_ACCOUNT}{owner} "))


def canned_name(acl: Acl, owner: str) -> str | None:
    """Returns the name of the canned ACL that gives others than the owner the same as this list, if there is one."""
    given = without_owner(acl, owner)
    return next((name for name, grants in CANNED.items() if grants == given), None)


def grant_headers(acl: Acl) -> dict[str, str]:
    """Spells a list as x-amz-grant-* headers, with unquoted grantees in sorted order."""
    grantees: dict[str, list[str]] = {}
    for grant in acl:
        name, permission = grant.split(" ")
        header = _GRANT_HEADERS[permission].decode()
        grantees.setdefault(header, []).append(f"uri={_URIS[name]}" if name in _URIS else name)
    return {header: ", ".join(sorted(names)) for header, names in grantees.items()}


def acl_of_headers(headers: Headers) -> Acl | None:
    """Parses x-amz-acl or x-amz-grant-*; None: there is neither. Raises S3Error."""
    canned = headers.get(b"x-amz-acl")
    given = [(p, headers.get(name) or "") for p, name in _GRANT_HEADERS.items() if name in headers]
    if canned is None:
        return _acl([g for p, text in given for g in _grants(p, text)]) if given else None
    if given:
        raise S3Error(
            "InvalidRequest", "Specifying both Canned ACLs and Header Grants is not allowed"
        )
    if canned not in CANNED:
        raise S3Error("InvalidArgument", ArgumentName="x-amz-acl", ArgumentValue=canned)
    return CANNED[canned]


def _grants(permission: str, text: str) -> list[str]:
    found = []
    for grantee in text.split(","):
        kind, _, value = (part.strip(' "') for part in grantee.partition("="))
        if kind.lower() == "uri":
            found.append(_to_group(value, permission))
        else:
            found += _to_account(kind, value, permission)
    return found


def _to_group(uri: str, permission: str) -> str:
    if uri not in _GROUPS:
        raise S3Error("InvalidArgument", "Invalid group uri", ArgumentName="uri", ArgumentValue=uri)
    return f"{_GROUPS[uri]} {permission}"


def _to_account(kind: str, value: str, permission: str) -> list[str]:
    if kind.lower() == "emailaddress":
        raise S3Error("UnresolvableGrantByEmailAddress")
    if kind.lower() != "id" or not _NAME.fullmatch(value):
        raise unknown_account(value)
    return [f"{_ACCOUNT}{value} {permission}"]


def unknown_account(name: str) -> S3Error:
    """Makes the error for a grant to an account that does not exist."""
    return S3Error(
        "InvalidArgument", "Invalid id", ArgumentName="CanonicalUser/ID", ArgumentValue=name
    )


def _acl(grants: list[str]) -> Acl:
    if len(grants) > _MAX_GRANTS:
        raise S3Error("MalformedACLError")
    return tuple(sorted(set(grants)))


def parse_acl(body: bytes, owner: str) -> Acl:
    """Parses the document of a list. Raises S3Error."""
    root = parse_document(body, "AccessControlPolicy")
    found = []
    for node in root.all("Owner"):
        if node.get("ID") != owner:
            raise S3Error("AccessDenied")
    lists = root.all("AccessControlList")
    if len(lists) != 1:
        raise S3Error("MalformedACLError")
    for grant in lists[0].all("Grant"):
        grantee, permission = grant.all("Grantee"), grant.get("Permission")
        if len(grantee) != 1 or permission not in _GRANT_HEADERS:
            raise S3Error("MalformedACLError")
        uri = grantee[0].get("URI")
        if uri is not None:
            found.append(_to_group(uri, permission))
        elif grantee[0].get("EmailAddress") is not None:
            raise S3Error("UnresolvableGrantByEmailAddress")
        else:
            found += _to_account("id", grantee[0].get("ID") or "", permission)
    return _acl(found)


def acl_xml(acl: Acl, owner: str) -> str:
    """Writes the content of the document that parse_acl reads."""
    grants = [_grant_xml("CanonicalUser", account_xml(owner), "FULL_CONTROL")]
    for grant in acl:
        name, permission = grant.split(" ")
        if name in _URIS:
            grants.append(_grant_xml("Group", element("URI", _URIS[name]), permission))
        else:
            account = account_xml(name.removeprefix(_ACCOUNT))
            grants.append(_grant_xml("CanonicalUser", account, permission))
    return f"<Owner>{account_xml(owner)}</Owner><AccessControlList>{''.join(grants)}</AccessControlList>"


def account_xml(name: str) -> str:
    """Writes an account as an owner or grantee."""
    return element("ID", name) + element("DisplayName", name)


def _grant_xml(kind: str, who: str, permission: str) -> str:
    return (
        f'<Grant><Grantee xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance" xsi:type="{kind}">{who}</Grantee>'
        f"{element('Permission', permission)}</Grant>"
    )
