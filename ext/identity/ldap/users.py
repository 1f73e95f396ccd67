"""Creates, updates and removes the users who stand for people of the directory.

Such a user is an ordinary one, with access keys, policies and a quota. It belongs to the id of an entry, so it follows
a person who is renamed, and is out of reach for a new person with the same name.
"""

import re
from collections.abc import Iterator, Sequence
from contextlib import suppress

import attrs
from msgspec.structs import replace

from cluster.access.records import (
    LDAP_GRANTS,
    USERS,
    Account,
    LdapGrants,
    LdapLink,
    LdapPerson,
    User,
    account_name,
    link_digest,
    link_name,
    user_name,
)
from cluster.access.registers import list_records
from cluster.admin.api.base import AdminCaller
from cluster.admin.api.ldap import UpdateLdapUser
from cluster.admin.service import supervise_operation
from cluster.base.errors import ConfigError, ExistsError, NotFoundError, UnavailableError
from cluster.base.ids import DEFAULT_ACCOUNT, LDAP_USER
from cluster.base.meters import CounterMeter
from cluster.node.running import Node
from cluster.objects.model import Quota
from ext.identity.ldap.client import NO_DIRECTORY
from ext.identity.ldap.entries import latest_password_set

# The audit log names this caller for what the directory has caused.
_DIRECTORY_CALLER = AdminCaller("directory", "ldap")
_MAX_PLAIN_NAME = 40
_CHANGES = CounterMeter(
    "ldap_user_changes_total",
    "Users whose name, groups or state this node has changed after the LDAP directory, by their new state.",
    "state",
)


@attrs.frozen
class LdapUsers:
    """The users of the directory. The coroutines raise the errors of RecordEditor."""

    _node: Node

    async def all(self) -> Sequence[User]:
        """Lists them by name."""
        return await list_records(self._node.core.registers, USERS + LDAP_USER.encode(), User)

    async def grants(self) -> LdapGrants:
        """Returns the cached policies of groups. Raises ConfigError if the store has no directory."""
        grants = await self._node.core.credentials.find_record(LDAP_GRANTS)
        if not isinstance(grants, LdapGrants):
            raise ConfigError(NO_DIRECTORY)
        return grants

    async def find(self, person: LdapPerson) -> User | None:
        """Returns the cached user of a person, or None if it has none."""
        find = self._node.core.credentials.find_record
        link = await find(link_name(person.entry_id))
        user = await find(user_name(link.user)) if isinstance(link, LdapLink) else None
        return user if isinstance(user, User) and _stands_for(user, person) else None

    async def admit(self, person: LdapPerson) -> User:
        """Returns the user of a person, which is created or updated if that is necessary."""
        user = await self.find(person)
        if user is None:
            user = await self._create(person)
        return await self.update(user, person)

    async def update(self, user: User, person: LdapPerson) -> User:
        """Stores what the directory says of a user's person, if that is new, and returns the user.

        Nothing is stored if the person was updated after `user` was read, because that update may be the newer one.
        """
        known = user.ldap
        runtime = self._node.core.runtime
        assert known is not None
        person = replace(
            person,
            since_ms=known.since_ms if person.state == known.state else runtime.wall_ms(),
            password_set=latest_password_set(known.password_set, person.password_set),
        )
        if person == known:
            return user

        def updated(old: User | None) -> User:
            nonlocal user
            if old is None or not _stands_for(old, person):
                raise NotFoundError("user", user.name)
            # Its sessions do not come back with the person.
            generation = old.generation if person.state == "active" else runtime.rng.randbytes(8)
            user = replace(old, ldap=person, generation=generation) if old.ldap == known else old
            return user

        await self._node.directory.editor.put(user_name(user.name), User, updated)
        if user.ldap is person:
            self._report(user.name, known, person)
        return user

    async def remove(self, user: User) -> None:
        """Removes a user with its access keys and its quota."""
        await self._node.store.set_user_quota(user.account, user.name, Quota(0, 0))
        with suppress(NotFoundError):
            await self._node.directory.remove_user(user.name)

    async def _create(self, person: LdapPerson) -> User:
        """Creates the user and then its link. A repetition, or a concurrent call, finds that user under its name."""
        editor = self._node.directory.editor
        runtime = self._node.core.runtime
        account = (await self.grants()).account
        account_id = b""
        if account != DEFAULT_ACCOUNT:
            account_id = (await editor.read(account_name(account), Account))[0].account_id
        for name in _names_for(person):
            new = User(
                name=name,
                user_id=runtime.rng.randbytes(16),
                disabled=False,
                policies=(),
                created_ms=runtime.wall_ms(),
                account=account,
                account_id=account_id,
                ldap=replace(person, since_ms=runtime.wall_ms()),
            )
            with suppress(ExistsError):
                await editor.create(new, name)
                self._report(name, replace(person, groups=()), person)
            user, _ = await editor.read(user_name(name), User)
            if _stands_for(user, person):
                break
        else:
            raise UnavailableError(f"all names for the user of {person.dn} are taken")
        link = LdapLink(link_digest(person.entry_id), user.name)
        await editor.put(link_name(person.entry_id), LdapLink, lambda _: link)
        return user

    def _report(self, name: str, old: LdapPerson, new: LdapPerson) -> None:
        before = {group.dn for group in old.groups}
        after = {group.dn for group in new.groups}
        joined = tuple(sorted(after - before))
        left = tuple(sorted(before - after))
        change = UpdateLdapUser(name, new.dn, new.state, joined, left)
        with supervise_operation(change, _DIRECTORY_CALLER, self._node.core.runtime.emit):
            _CHANGES.add(1, (new.state,))


def _stands_for(user: User, person: LdapPerson) -> bool:
    return user.ldap is not None and user.ldap.entry_id == person.entry_id


def _names_for(person: LdapPerson) -> Iterator[str]:
    """Yields ldap:NAME, and then the same with a part of the id. Nobody's own name can look like the latter."""
    plain = re.sub(r"[^a-z0-9._@-]", "_", person.username.lower())[:_MAX_PLAIN_NAME]
    if person.username.isascii() and plain == person.username.lower():
        yield f"{LDAP_USER}{plain}"
    for length in 6, 16:
        yield f"{LDAP_USER}{plain}+{link_digest(person.entry_id)[:length]}"
