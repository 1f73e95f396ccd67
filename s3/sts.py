"""Serves the part of AWS's Security Token Service that issues temporary credentials, at `/` of the S3 port.

A session has the permissions of the role that it names, narrowed by its session policy. The SDKs insist on a role, so
clients that come from MinIO send a placeholder. Their sessions have the permissions of the caller or the web identity.
Source: AWS Security Token Service API Reference, version 2011-06-15.
"""

import re
from collections.abc import Callable, Mapping
from typing import Protocol

import attrs

from cluster.base.access_clock import PossibleTime
from s3.answered import RequestTrace
from s3.authorization.roles import RoleRequest
from s3.authorization.validation import validate_session_policy
from s3.policies.conditions import PolicyError
from s3.protocol.messages import RequestBody, RequestHead, Response, read_short_body
from s3.protocol.router import QueryString, Route
from s3.protocol.xml import element, timestamp
from s3.query_protocol import QueryError, QueryService, parse_query_form, signed_service
from s3.request import Credential, Credentials, Identity

MIN_SECONDS = 900
DEFAULT_SECONDS = 3600
MAX_SECONDS = 7 * 24 * 3600
MAX_SESSION_POLICY = 2048  # characters, as in AWS
_MAX_FORM_BYTES = 32 * 1024  # a web identity token has up to 20,000 characters
_MAX_PARAMETER = 2048  # characters of a value that patterns are matched against
_WITH_LDAP = "AssumeRoleWithLDAPIdentity"  # an action of MinIO
MAX_LDAP_SECONDS = 365 * 24 * 3600  # as in MinIO; such a session ends when its person leaves
_VERSION = "2011-06-15"
_STS = QueryService("sts", f"https://sts.amazonaws.com/doc/{_VERSION}/")
_SESSION = frozenset({"DurationSeconds", "Policy", "RoleArn", "RoleSessionName"})
# The parameters of each action.
STS_ACTIONS: Mapping[str, frozenset[str]] = {
    "AssumeRole": _SESSION | {"ExternalId"},
    "AssumeRoleWithWebIdentity": _SESSION | {"WebIdentityToken"},
    _WITH_LDAP: frozenset({"DurationSeconds", "LDAPPassword", "LDAPUsername", "Policy"}),
    "GetCallerIdentity": frozenset(),
}


class StsError(QueryError):
    """An error with one of the codes of STS."""


@attrs.frozen
class IssuedSession:
    """A new temporary credential."""

    credential: Credential
    expires_ms: int


class SessionIssuer(Protocol):
    """Issues sessions. `policy` is a valid document or empty. The methods raise StsError and UnavailableError."""

    async def assume_role(
        self, parent: Credential, *, role: RoleRequest, seconds: int, policy: str
    ) -> IssuedSession:
        """Returns a session of a role, or for a placeholder one with at most the permissions of the access key."""
        ...

    async def assume_web_identity(
        self, token: str, *, role: RoleRequest, seconds: int, policy: str
    ) -> IssuedSession:
        """Returns a session for an ID token. A placeholder role chooses among providers with the same issuer."""
        ...

    async def assume_ldap_identity(
        self, username: str, password: str, *, role: RoleRequest, seconds: int, policy: str
    ) -> IssuedSession:
        """Returns a session for a person of the LDAP directory. `role` has only the facts of the request."""
        ...


def is_sts_request(head: RequestHead) -> bool:
    """Returns whether a request that names no bucket in its host is meant for STS."""
    return head.path == b"/" and (
        head.method == "POST" or any(name == "Action" for name, _ in head.parameters)
    )


@attrs.frozen
class TokenService:
    """Answers the requests for STS. For `now` and `access_now`, see Context."""

    _credentials: Credentials
    _issuer: SessionIssuer
    _now: Callable[[], float]
    _access_now: Callable[[], PossibleTime]

    async def answer(self, head: RequestHead, body: RequestBody, trace: RequestTrace) -> Response:
        """Returns the response, which for an error has the format of STS. Raises BodyError."""
        return await _STS.with_errors(self._answer(head, body, trace), trace)

    async def _answer(self, head: RequestHead, body: RequestBody, trace: RequestTrace) -> Response:
        if (form := await read_short_body(body, _MAX_FORM_BYTES)) is None:
            raise StsError("ValidationError", f"the request has more than {_MAX_FORM_BYTES} bytes")
        action, fields = _parse_fields(head, form)
        trace.route = Route(operation=action, bucket=None, key=None, query=QueryString(()))
        if action == "AssumeRoleWithWebIdentity":
            result = await self._assume_web_identity(head, fields, trace)
        elif action == _WITH_LDAP:
            result = await self._assume_ldap_identity(head, fields, trace)
        else:
            caller = await _STS.authenticate(self._credentials, head, form, self._now())
            trace.identity = caller.identity
            if action == "GetCallerIdentity":
                result = _describe_caller(caller)
            else:
                result = await self._assume_role(head, caller, fields)
        return _STS.respond(action, result, trace)

    async def _assume_role(
        self, head: RequestHead, caller: Credential, fields: Mapping[str, str]
    ) -> str:
        if caller.token:
            raise StsError("AccessDenied", "AssumeRole needs an access key, and not a session", 403)
        session = await self._issuer.assume_role(
            caller,
            role=_role(head, fields, self._access_now()),
            seconds=_seconds(fields),
            policy=_policy(fields),
        )
        return _describe_session(session, fields)

    async def _assume_web_identity(
        self, head: RequestHead, fields: Mapping[str, str], trace: RequestTrace
    ) -> str:
        token = fields.get("WebIdentityToken", "").strip()  # a file may end with a newline
        if not token:
            raise StsError("MissingParameter", "WebIdentityToken is missing")
        session = await self._issuer.assume_web_identity(
            token,
            role=_role(head, fields, self._access_now()),
            seconds=_seconds(fields),
            policy=_policy(fields),
        )
        trace.identity = session.credential.identity
        claims = dict(trace.identity.claims)
        subject = element("SubjectFromWebIdentityToken", claims["sub"][0])
        provider = element("Provider", claims["iss"][0])
        return _describe_session(session, fields) + subject + provider

    async def _assume_ldap_identity(
        self, head: RequestHead, fields: Mapping[str, str], trace: RequestTrace
    ) -> str:
        username = fields.get("LDAPUsername")
        password = fields.get("LDAPPassword")
        if not username or not password:
            raise StsError("MissingParameter", "LDAPUsername and LDAPPassword cannot be empty")
        seconds = _seconds(fields, MAX_LDAP_SECONDS)
        policy = _policy(fields)
        session = await self._issuer.assume_ldap_identity(
            username,
            password,
            role=_role(head, fields, self._access_now()),
            seconds=seconds,
            policy=policy,
        )
        trace.identity = session.credential.identity
        return _describe_credentials(session)


def _parse_fields(head: RequestHead, form: bytes) -> tuple[str, Mapping[str, str]]:
    """Returns the action and its parameters, from the query and the body. Raises QueryError."""
    fields = parse_query_form(head, form, max_fields=64)
    action = fields.pop("Action", "")
    if signed_service(head) == "iam":
        raise StsError("InvalidAction", "this node does not serve IAM: add iam to node.extensions")
    if action not in STS_ACTIONS:
        raise StsError("InvalidAction", f"the Action must be one of {', '.join(STS_ACTIONS)}")
    if fields.pop("Version", _VERSION) != _VERSION:
        raise StsError("InvalidParameterValue", f"the Version must be {_VERSION}")
    if unknown := fields.keys() - STS_ACTIONS[action]:
        name = min(unknown)
        raise StsError("InvalidParameterValue", f"the parameter {name:.64} is not supported")
    return action, fields


def _seconds(fields: Mapping[str, str], most: int = MAX_SECONDS) -> int:
    text = fields.get("DurationSeconds", str(DEFAULT_SECONDS))
    if not re.fullmatch(r"[0-9]{1,9}", text) or not MIN_SECONDS <= int(text) <= most:
        raise StsError("ValidationError", f"DurationSeconds must be from {MIN_SECONDS} to {most}")
    return int(text)


def _policy(fields: Mapping[str, str]) -> str:
    if "Policy" not in fields:
        return ""
    document = fields["Policy"]
    if len(document) > MAX_SESSION_POLICY:
        raise StsError(
            "PackedPolicyTooLarge", f"the Policy has more than {MAX_SESSION_POLICY} characters"
        )
    try:
        validate_session_policy(document)
    except PolicyError as error:
        raise StsError("MalformedPolicyDocument", str(error)) from None
    return document


def _role(head: RequestHead, fields: Mapping[str, str], now: PossibleTime) -> RoleRequest:
    for name in ("RoleArn", "RoleSessionName", "ExternalId"):
        if len(fields.get(name, "")) > _MAX_PARAMETER:
            raise StsError("ValidationError", f"{name} has more than {_MAX_PARAMETER} characters")
    return RoleRequest(
        arn=fields.get("RoleArn", ""),
        session_name=fields.get("RoleSessionName", ""),
        external_id=fields.get("ExternalId", ""),
        remote=head.remote,
        is_secure=head.scheme == "https",
        now=now,
        is_relayed=head.is_relayed,
    )


def _describe_credentials(session: IssuedSession) -> str:
    credential = session.credential
    secrets = (
        element("AccessKeyId", credential.identity.access_key)
        + element("SecretAccessKey", credential.secret)
        + element("SessionToken", credential.token)
        + element("Expiration", timestamp(session.expires_ms))
    )
    return f"<Credentials>{secrets}</Credentials>"


def _describe_session(session: IssuedSession, fields: Mapping[str, str]) -> str:
    identity = session.credential.identity
    name = fields.get("RoleSessionName", "session")[:64]
    user = element("AssumedRoleId", f"{identity.user_id or identity.owner_id}:{name}")
    user += element("Arn", _session_arn(identity))
    return f"{_describe_credentials(session)}<AssumedRoleUser>{user}</AssumedRoleUser>"


def _describe_caller(caller: Credential) -> str:
    identity = caller.identity
    user_id = element("UserId", identity.user_id or identity.owner_id)
    return user_id + element("Account", identity.owner) + element("Arn", _session_arn(identity))


def _session_arn(identity: Identity) -> str:
    if not identity.role:
        return identity.arn
    session_name = identity.user.rpartition(":")[2]
    return f"arn:aws:sts::{identity.owner}:assumed-role/{identity.role}/{session_name}"
