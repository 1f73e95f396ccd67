"""Issues the sessions that clients of STS ask for."""

import re
from collections.abc import Iterator
from contextlib import contextmanager

import attrs

from cluster.admin.api.base import AdminError
from cluster.base.errors import ConfigError, UnavailableError
from ext.identity.authenticator import Authenticator
from ext.identity.credentials import NodeCredential, identity_of
from ext.identity.ldap.sessions import LdapSessions
from ext.identity.oidc.errors import IdTokenError, IdTokenExpiredError, NoPolicyError, ProviderError
from ext.identity.oidc.web_identities import WebIdentities, audiences_of
from ext.identity.roles.sessions import RoleSessions
from s3.authorization.admin_actions import (
    ASSUME_ROLE,
    ASSUME_WITH_LDAP_IDENTITY,
    ASSUME_WITH_WEB_IDENTITY,
    is_denied,
)
from s3.authorization.roles import RoleRequest
from s3.request import Credential
from s3.sts import IssuedSession, StsError

# By the status of AuthenticateLdapUser. MinIO answers every refusal with InvalidParameterValue.
_LDAP_ERRORS = {
    400: ("InvalidParameterValue", 400),
    401: ("InvalidParameterValue", 400),
    403: ("InvalidParameterValue", 400),
    429: ("Throttling", 429),
}


@attrs.frozen
class NodeSessionIssuer:
    """A process's implementation of s3.sts.SessionIssuer."""

    _authenticator: Authenticator
    _web: WebIdentities
    _roles: RoleSessions
    _ldap: LdapSessions

    async def assume_role(
        self, parent: Credential, *, role: RoleRequest, seconds: int, policy: str
    ) -> IssuedSession:
        """See SessionIssuer."""
        assert isinstance(parent, NodeCredential)
        with _translate_errors():
            session = await self._roles.assume_with_key(
                parent, role, seconds=seconds, policy=policy
            )
            if session is not None:
                return _issued(session)
            await self._roles.require_placeholder(role, is_deliberate=bool(policy))
            _refuse_denied(parent, ASSUME_ROLE, role)
            return _issued(self._authenticator.derive(parent, seconds=seconds, policy=policy))

    async def assume_web_identity(
        self, token: str, *, role: RoleRequest, seconds: int, policy: str
    ) -> IssuedSession:
        """See SessionIssuer. The session lasts no longer than a sign-in, since the provider cannot revoke it."""
        with _translate_errors():
            name = re.split("[:/]", role.arn)[-1]
            provider = await self._web.find_provider(token, name, self._roles.meant_account(role))
            client = await self._web.client_of(provider)
            claims = await client.verify(token, audiences_of(provider))
            session = await self._roles.assume_with_claims(
                provider, claims, role, seconds=seconds, policy=policy
            )
            if session is not None:
                return _issued(session)
            is_deliberate = bool(policy) or name == provider.name
            await self._roles.require_placeholder(role, is_deliberate=is_deliberate)
            credential = await self._authenticator.start_session(
                await self._web.origin_of(provider, claims),
                kind="derived",
                seconds=seconds,
                policy=policy,
            )
        if credential is None:
            raise UnavailableError(f"provider {provider.name} has just been changed")
        _refuse_denied(credential, ASSUME_WITH_WEB_IDENTITY, role)
        return _issued(credential)

    async def assume_ldap_identity(
        self, username: str, password: str, *, role: RoleRequest, seconds: int, policy: str
    ) -> IssuedSession:
        """See SessionIssuer."""
        try:
            origin = await self._ldap.find_origin(username, password, remote=role.remote)
        except AdminError as error:
            code, status = _LDAP_ERRORS.get(error.status, ("ServiceUnavailable", 503))
            raise StsError(code, str(error), status) from error
        with _translate_errors():
            await self._roles.require_placeholder(role, is_deliberate=bool(policy))
            credential = await self._authenticator.start_session(
                origin, kind="derived", seconds=seconds, policy=policy
            )
        if credential is None:
            raise UnavailableError(f"user {origin.name} has just been changed")
        _refuse_denied(credential, ASSUME_WITH_LDAP_IDENTITY, role)
        return _issued(credential)


def _refuse_denied(caller: NodeCredential, action: str, request: RoleRequest) -> None:
    """A session with the caller's own permissions gains nothing, so only a Deny forbids it."""
    identity = identity_of(caller.holder)
    if is_denied(
        identity,
        action,
        remote=request.source_address,
        is_secure=request.is_secure,
        now=request.now,
    ):
        raise StsError("AccessDenied", f"a policy denies {action}", 403)


def _issued(credential: NodeCredential) -> IssuedSession:
    assert credential.expires_ms is not None
    return IssuedSession(credential, credential.expires_ms)


@contextmanager
def _translate_errors() -> Iterator[None]:
    try:
        yield
    except IdTokenExpiredError as error:
        raise StsError("ExpiredTokenException", str(error)) from error
    except IdTokenError as error:
        raise StsError("InvalidIdentityToken", str(error)) from error
    except NoPolicyError as error:
        raise StsError("AccessDenied", str(error), 403) from error
    except ProviderError as error:
        # The details are in the log, because the caller is not authenticated.
        raise StsError(
            "IDPCommunicationError", "the identity provider cannot be reached"
        ) from error
    except ConfigError as error:
        raise StsError("PackedPolicyTooLarge", str(error)) from error
