"""Turns the password of a person of the directory into the origin of a session, in any process of a node."""

import attrs

from cluster.access.records import User, user_name
from cluster.access.resolve import user_origin
from cluster.access.session_tokens import UserOrigin
from cluster.admin.api.base import AdminCaller, AdminError
from cluster.admin.api.ldap import MAX_USERNAME_LENGTH, AuthenticateLdapUser
from cluster.base.errors import UnavailableError
from cluster.base.ids import principal_id
from cluster.node.coordinator import Coordinator
from ext.site import AdminExecutor


@attrs.frozen
class LdapSessions:
    """Has the storage process verify passwords, so that only it talks to the directory."""

    _core: Coordinator
    _execute: AdminExecutor

    async def find_origin(self, username: str, password: str, *, remote: str) -> UserOrigin:
        """Returns the origin of a person's sessions.

        Raises:
            AdminError: As for AuthenticateLdapUser, and 400 if the store or the node has no directory.
            UnavailableError: There is no quorum.
        """
        if len(username) > MAX_USERNAME_LENGTH:
            raise AdminError(400, f"a name has at most {MAX_USERNAME_LENGTH} characters")
        stranger = AdminCaller("anonymous", f"ldap/{username}", remote=remote)
        try:
            signed_in = await self._execute(AuthenticateLdapUser(username, password), stranger)
        except AdminError as error:
            if error.status == 404:
                raise AdminError(400, f"nobody can sign in through LDAP here: {error}") from error
            raise
        user = await self._core.credentials.find_record(user_name(signed_in.user))
        if not isinstance(user, User) or principal_id(user.name, user.user_id) != signed_in.id:
            raise UnavailableError(f"user {signed_in.user} has just been changed")
        return user_origin(user, by_password=True)
