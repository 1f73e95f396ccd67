"""Turns the holder of an access key or a session into the credential that requests are authorized with."""

from typing import Literal

import attrs

from cluster.access.records import LdapPerson
from cluster.access.resolve import Holder
from cluster.access.session_tokens import (
    Claims,
    KeyOrigin,
    RoleOrigin,
    Session,
    SessionKind,
    UserOrigin,
    WebOrigin,
)
from s3.policies.language import BUILT_IN, DENIED, EVERYTHING, Grants, grants_of, limit_grants
from s3.request import Credential, Identity

BEARER_SEPARATOR = "."


@attrs.frozen(kw_only=True)
class NodeCredential(Credential):
    """A credential with its source. `session` is None for an access key."""

    holder: Holder
    session: Session | None = None

    @property
    def kind(self) -> SessionKind | Literal["key"]:
        """The kind of the session, or "key"."""
        return "key" if self.session is None else self.session.kind

    @property
    def name(self) -> str:
        """The name of the caller in logs: its user, or "root"."""
        return self.holder.user or "root"

    @property
    def expires_ms(self) -> int | None:
        """When the credential expires, or None if it does not."""
        of_key = self.holder.expires_ms
        if self.session is None:
            return of_key
        return min(self.session.expires_ms, of_key or self.session.expires_ms)

    @property
    def bearer(self) -> str:
        """A session as one secret string, for a cookie or a bearer token."""
        return f"{self.token}{BEARER_SEPARATOR}{self.secret}"

    @property
    def is_of_user(self) -> bool:
        """Whether the credential stands for a user, and not for the root key pair, a web identity or a role."""
        return bool(self.holder.user) and not isinstance(self.holder.origin, WebOrigin | RoleOrigin)

    @property
    def is_restricted(self) -> bool:
        """Whether the credential is worth less than a new access key of its user would be."""
        is_web = isinstance(self.holder.origin, WebOrigin)
        is_limited = bool(self.identity.grants.limits) or self.holder.expires_ms is not None
        return is_web or is_limited or self.kind not in {"key", "sign-in"}


def key_credential(access_key: str, holder: Holder) -> NodeCredential:
    """Returns the credential of an access key."""
    identity = _identity(access_key, holder, ())
    return NodeCredential(identity=identity, secret=holder.secret, holder=holder)


def session_credential(session: Session, token: str, secret: str, holder: Holder) -> NodeCredential:
    """Returns the credential of a session."""
    origin = session.origin
    by_password = isinstance(origin, UserOrigin) and origin.password is not None
    identity = _identity(
        session.session_id,
        holder,
        session.limits,
        has_signed_in=by_password and session.kind == "sign-in",
    )
    return NodeCredential(
        identity=identity, secret=secret, token=token, holder=holder, session=session
    )


def identity_of(holder: Holder) -> Identity:
    """Returns a holder as policies see it, without the limits of any session."""
    origin = holder.origin
    return _identity(origin.key_id if isinstance(origin, KeyOrigin) else "", holder, ())


def _identity(
    access_key: str, holder: Holder, limits: tuple[str, ...], *, has_signed_in: bool = False
) -> Identity:
    of_key = (holder.key_policy,) if holder.key_policy else ()
    origin = holder.origin
    role = ""
    if isinstance(origin, RoleOrigin):
        role = origin.name
        origin = origin.source
    return Identity(
        access_key=access_key,
        owner=holder.account,
        grants=limit_grants(_grants(holder), (*of_key, *limits)),
        user=holder.user,
        owner_id=holder.account_id,
        user_id=holder.user_id,
        claims=origin.claims if isinstance(origin, WebOrigin) else (),
        ldap=() if holder.ldap is None else _ldap_facts(holder.ldap),
        parent_key=origin.key_id if isinstance(origin, KeyOrigin) else holder.user_id,
        has_signed_in=has_signed_in,
        role=role,
    )


def _ldap_facts(person: LdapPerson) -> Claims:
    return (
        ("ldap:user", (person.dn,)),
        ("ldap:username", (person.username,)),
        ("ldap:groups", tuple(group.dn for group in person.groups)),
    )


def _grants(holder: Holder) -> Grants:
    if not holder.user:
        return EVERYTHING
    if holder.lacks_policy:
        return DENIED
    documents = (*holder.documents, *map(BUILT_IN.__getitem__, holder.built_in))
    names = (*holder.names, *holder.built_in, *holder.denying_names)
    return grants_of(documents, holder.denying, names)
