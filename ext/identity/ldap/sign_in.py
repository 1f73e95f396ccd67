"""Verifies the passwords of people. The console and STS both come here, so one node has one count of failures."""

import math
from contextlib import suppress

import msgspec
import trio

from cluster.access.records import LdapPerson, User
from cluster.admin.api.base import AdminError
from cluster.admin.api.ldap import AuthenticateLdapUser, LdapSignIn
from cluster.admin.service import AdminContext
from cluster.base.distinguished_names import fold_case
from cluster.base.errors import OverloadedError
from cluster.base.ids import principal_id
from ext.identity.attempts import ADDRESS_BURST, SignInAttempts
from ext.identity.ldap.client import LdapClient, require_access
from ext.identity.ldap.errors import UNRESOLVED, DirectoryError
from ext.identity.ldap.users import LdapUsers

# An attempt counts as a failure while it runs, so that more at a time would limit a job with the right password.
_CONCURRENT = ADDRESS_BURST - 2
_MAX_WAITING = 256
_WAIT_SECONDS = 20.0
_MAX_PASSWORD_LENGTH = 1024
_REFUSAL = "the name or the password is wrong, or the account is disabled"


class LdapSignInFailed(msgspec.Struct, frozen=True):
    """Event: a sign-in has failed for another reason than its password. The client is told less than `reason`."""

    username: str
    reason: str


class PasswordCheck:
    """Handles AuthenticateLdapUser."""

    def __init__(self, client: LdapClient) -> None:
        self._client = client
        self._turns = trio.CapacityLimiter(_CONCURRENT)
        # A person may have several names, and a directory takes many spellings for one.
        self._by_name = SignInAttempts()
        self._by_entry = SignInAttempts()

    async def handle(self, context: AdminContext, request: AuthenticateLdapUser) -> LdapSignIn:
        """Raises AdminError: 401 for a wrong password, 403 without access, 429 after many failures, and 503."""
        users = LdapUsers(context.node)
        emit = context.node.core.runtime.emit
        try:
            person = await self._verify_in_turn(context, request)
        except DirectoryError as error:
            emit(LdapSignInFailed(request.username, str(error)))
            raise AdminError(503, "the directory cannot be searched: try again later") from error
        if person.state != "active":
            reason = f"{person.dn} {UNRESOLVED}"
            emit(LdapSignInFailed(request.username, reason))
            raise AdminError(403, "the directory's answer is ambiguous: ask an administrator")
        group_policies = (await users.grants()).policies_of(person)
        user = await users.find(person)
        if group_policies or user is not None:
            user = await users.admit(person)
        if user is None or not (group_policies or _has_own_policies(user)):
            raise AdminError(403, f"no policy is attached to {person.dn}, or to any of its groups")
        if user.disabled:
            raise AdminError(401, _REFUSAL)
        return LdapSignIn(user.name, principal_id(user.name, user.user_id))

    async def _verify_in_turn(
        self, context: AdminContext, request: AuthenticateLdapUser
    ) -> LdapPerson:
        if self._turns.statistics().tasks_waiting < _MAX_WAITING:
            with trio.move_on_after(_WAIT_SECONDS) as waiting:
                async with self._turns:
                    waiting.deadline = math.inf
                    return await self._verify(context, request.username, request.password)
        raise OverloadedError("too many sign-ins are under way: try again")

    async def _verify(self, context: AdminContext, name: str, password: str) -> LdapPerson:
        core = context.node.core
        address = context.caller.remote
        access = await require_access(core)
        counted: dict[SignInAttempts, str] = {}

        def count(attempts: SignInAttempts, key: str) -> None:
            if attempts in counted:  # the search was repeated on another server
                return
            if wait := attempts.begin(key, address, trio.current_time()):
                raise AdminError(
                    429, f"too many attempts have failed: try again in {math.ceil(wait)} seconds"
                )
            counted[attempts] = key

        def on_found(entry_id: str) -> None:
            trio.from_thread.run_sync(count, self._by_entry, entry_id)

        count(self._by_name, fold_case(name))
        if not _is_password(password):
            raise AdminError(401, _REFUSAL)
        try:
            person = await self._client.run(
                access,
                lambda search: search.authenticate(name, password, on_found),
                now_ms=core.access_clock.now_ms(),
            )
        except DirectoryError:
            # Once the password was sent, the entry's count stands: a server may delay or drop only its refusals.
            self._by_name.refund(fold_case(name), address)
            raise
        if person is None:
            raise AdminError(401, _REFUSAL)
        for attempts, key in counted.items():
            attempts.succeed(key, address)
        return person


def _has_own_policies(user: User) -> bool:
    """Returns whether a user may have policies apart from those of its groups in the directory."""
    return bool(user.policies or user.inline_policies or user.groups)


def _is_password(text: str) -> bool:
    with suppress(UnicodeError):
        return 0 < len(text.encode()) <= _MAX_PASSWORD_LENGTH
    return False
