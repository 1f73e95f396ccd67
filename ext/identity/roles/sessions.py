"""Finds the role that a client of STS names, checks that it trusts the client, and issues its session (ADR 72)."""

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

import attrs
import msgspec

from cluster.access.records import Provider, Role, is_name, role_name
from cluster.access.session_tokens import Assumption, Origin, RoleOrigin
from cluster.admin.api.base import AdminCaller
from cluster.admin.service import AdminCall
from cluster.base.errors import UnavailableError
from cluster.base.meters import CounterMeter
from cluster.node.coordinator import Coordinator
from ext.identity.authenticator import Authenticator
from ext.identity.credentials import NodeCredential
from ext.identity.oidc.claims import carried_claims, claim_values
from ext.identity.oidc.web_identities import audiences_of, find_web_origin
from ext.identity.role_trust import trusting_role
from s3.authorization.admin_actions import ASSUME_ROLE, ASSUME_WITH_WEB_IDENTITY
from s3.authorization.roles import (
    RoleRequest,
    denies_web_identity,
    trusts_caller,
    trusts_web_identity,
)
from s3.policies.principals import (
    ROOT_ACCOUNT_NUMBER,
    account_in_arn,
    split_role_arn,
)
from s3.policies.trust import TrustedIssuer, short_issuer
from s3.sts import StsError

_ROLE_SESSIONS = CounterMeter(
    "role_sessions_total",
    "Requests of authenticated callers to assume a role, which were `allowed` or `refused`.",
    "action",
    "result",
)
# The roles of MinIO's providers, and the placeholder of its documentation. Neither is a misspelling of ours.
_FOREIGN_ARNS = ("arn:minio:", "arn:xxx:")
_SESSION_NAME = re.compile(r"[A-Za-z0-9_+=,.@-]{2,64}")


@attrs.frozen
class RoleSessions:
    """Issues the sessions of roles in one process.

    The coroutines return None if the request names a placeholder, and no role. They raise StsError, UnavailableError,
    and the ConfigError of Authenticator.derive.
    """

    _core: Coordinator
    _authenticator: Authenticator

    def meant_account(self, request: RoleRequest) -> str:
        """Returns the account of an ARN that can only mean a role of this store, or "" if it may be a placeholder."""
        account, _ = split_role_arn(request.arn) or ("", "")
        is_own = account == ROOT_ACCOUNT_NUMBER or (account and not account.isdecimal())
        return account_in_arn(account) if is_own else ""

    async def require_placeholder(self, request: RoleRequest, *, is_deliberate: bool) -> None:
        """Refuses to give a caller its own permissions for an ARN that names a role, has named one, or is misspelt.

        A request is deliberate if it has a session policy, or names the provider of its token.
        """
        if not request.arn or request.arn.startswith(_FOREIGN_ARNS):
            return
        roles = self._core.directory.roles
        _, name = split_role_arn(request.arn) or ("", "")
        if self.meant_account(request) or (is_name(name) and await roles.has_had(name)):
            raise _refusal("the caller", request)
        if not is_deliberate and await roles.has_had_any():
            raise _refusal("the caller", request)

    async def assume_with_key(
        self, caller: NodeCredential, request: RoleRequest, *, seconds: int, policy: str
    ) -> NodeCredential | None:
        """Returns a session of a role for the holder of an access key."""
        role = await self._find(request)
        identity = caller.identity
        if role is None and not self.meant_account(request):
            return None
        name = f"user/{identity.user}" if identity.user else "root"
        audited = AdminCaller("key", name, access_key=identity.access_key, remote=request.remote)
        with self._audit(ASSUME_ROLE, audited, request) as record:
            if role is None or not trusts_caller(trusting_role(role), identity, request):
                raise _refusal(caller.name, request)
            return await self._start(role, caller.holder.origin, request, seconds, policy, record)

    async def assume_with_claims(
        self,
        provider: Provider,
        claims: Mapping[str, Any],
        request: RoleRequest,
        *,
        seconds: int,
        policy: str,
    ) -> NodeCredential | None:
        """Returns a session of a role for the verified claims of a web identity."""
        role = await self._find(request)
        if role is None and not self.meant_account(request):
            return None
        carried = carried_claims(provider, claims)
        name = f"oidc:{provider.name}:{claims['sub']}"
        audiences = tuple(
            audience
            for audience in claim_values(claims, "aud")
            if audience in audiences_of(provider)
        )
        issuer = TrustedIssuer(provider.account, short_issuer(provider.issuer))
        audited = AdminCaller("web-identity", name, remote=request.remote)
        with self._audit(ASSUME_WITH_WEB_IDENTITY, audited, request) as record:
            # An issuer is named and not bound, so only the providers of the role's own account count.
            if role is None or role.account_id != provider.account_id:
                raise _refusal(name, request)
            trusting = trusting_role(role)
            if not trusts_web_identity(trusting, issuer, (("aud", audiences), *carried), request):
                raise _refusal(name, request)
            source = await find_web_origin(self._core, provider, claims)
            caller = await self._authenticator.start_session(source, kind="derived")
            if caller is None or denies_web_identity(trusting, caller.identity, request):
                raise _refusal(name, request)
            return await self._start(role, source, request, seconds, policy, record)

    async def _find(self, request: RoleRequest) -> Role | None:
        account, name = split_role_arn(request.arn) or ("", "")
        if not is_name(name):
            return None
        role = await self._core.credentials.find_record(role_name(name))
        return role if isinstance(role, Role) and role.account == account_in_arn(account) else None

    async def _start(
        self,
        role: Role,
        source: Origin,
        request: RoleRequest,
        seconds: int,
        policy: str,
        record: dict[str, str],
    ) -> NodeCredential:
        if not _SESSION_NAME.fullmatch(request.session_name):
            raise StsError(
                "ValidationError", "RoleSessionName must be 2 to 64 letters, digits and _+=,.@-"
            )
        if seconds > role.max_session_seconds:
            raise StsError(
                "ValidationError",
                f"DurationSeconds exceeds the {role.max_session_seconds} that role {role.name} allows",
            )
        assumption = Assumption(
            request.external_id,
            request.source_address,
            request.is_secure,
            int(request.now.latest * 1000),
        )
        origin = RoleOrigin(
            role.name, role.role_id, role.generation, request.session_name, source, assumption
        )
        session = await self._authenticator.start_session(
            origin, kind="derived", seconds=seconds, policy=policy
        )
        if session is None:
            raise UnavailableError(f"role {role.name} or its caller has just been changed")
        record["session_access_key"] = session.identity.access_key
        return session

    @contextmanager
    def _audit(
        self, action: str, caller: AdminCaller, request: RoleRequest
    ) -> Iterator[dict[str, str]]:
        """Records who has assumed a role, or has tried to. The block can add fields to the record."""
        record = {"role": request.arn[:256], "session_name": request.session_name[:64]}
        status = 503
        try:
            yield record
            status = 200
        except StsError as error:
            status = error.status
            raise
        finally:
            _ROLE_SESSIONS.add(1, (action, "allowed" if status == 200 else "refused"))
            fields = msgspec.json.encode(record).decode()
            self._core.runtime.emit(
                AdminCall(
                    action=action, is_change=False, caller=caller, request=fields, status=status
                )
            )


def _refusal(caller: str, request: RoleRequest) -> StsError:
    """Returns the error for a role that is missing or does not trust the caller, who may not learn which."""
    return StsError(
        "AccessDenied",
        f"{caller} may not assume {request.arn}: check that the role exists, its trust policy, and the caller's "
        "policies. A placeholder for the caller's own permissions needs a session policy and a name that no role "
        "has had, or the ARN arn:xxx:xxx:xxx:xxxx",
        403,
    )
