"""Manages roles (ADR 72). Their policies are attached by cluster.access.directory, like those of users."""

from collections.abc import Sequence

import attrs
from msgspec.structs import replace

from cluster.access.editor import RecordEditor
from cluster.access.records import (
    ROLES,
    Account,
    Details,
    RegistryEntries,
    Role,
    account_name,
    check_name,
    document_name,
    role_name,
)
from cluster.access.registers import list_names, list_records, read_version_ballot
from cluster.base.ids import DEFAULT_ACCOUNT


@attrs.frozen
class BoundTrust:
    """A valid trust policy, with the account, the name and the current id of each principal that it names."""

    document: str
    ids: tuple[tuple[str, str, str], ...]


@attrs.frozen
class Roles:
    """The operations on roles. The coroutines raise the errors of RecordEditor."""

    _editor: RecordEditor

    async def create(
        self,
        name: str,
        trust: BoundTrust,
        *,
        account: str,
        max_session_seconds: int,
        details: Details,
    ) -> None:
        """Creates a role without policies. Role names are unique across all accounts.

        Raises:
            ConfigError: The name is invalid.
            ExistsError: The name is taken.
            NotFoundError: The account does not exist.
        """
        account_id = b""
        runtime = self._editor.runtime
        if account != DEFAULT_ACCOUNT:
            owner, _ = await self._editor.read(account_name(account), Account)
            account_id = owner.account_id
        role = Role(
            name=check_name("role", name),
            role_id=runtime.rng.randbytes(16),
            generation=runtime.rng.randbytes(8),
            account=account,
            account_id=account_id,
            created_ms=runtime.wall_ms(),
            trust_policy=trust.document,
            trusted_ids=trust.ids,
            max_session_seconds=max_session_seconds,
            details=details,
        )
        await self._editor.create(role, f"role {name} exists")

    async def list(self) -> Sequence[Role]:
        """Lists all roles by name."""
        return await list_records(self._editor.registers, ROLES, Role)

    async def set_trust(self, name: str, trust: BoundTrust) -> None:
        """Replaces the trust policy of a role. Any change ends its sessions. Raises NotFoundError."""

        def changed(role: Role) -> Role:
            if BoundTrust(role.trust_policy, role.trusted_ids) == trust:
                return role
            generation = self._editor.runtime.rng.randbytes(8)
            return replace(
                role, trust_policy=trust.document, trusted_ids=trust.ids, generation=generation
            )

        await self._editor.change(role_name(name), Role, changed)

    async def limit_sessions(self, name: str, seconds: int) -> None:
        """Sets the longest duration of the sessions that are issued from now on. Raises NotFoundError."""
        await self._editor.change(
            role_name(name), Role, lambda role: replace(role, max_session_seconds=seconds)
        )

    async def remove(self, name: str) -> None:
        """Removes a role, which ends its sessions. Raises NotFoundError."""
        await self._editor.read(role_name(name), Role)
        mark = _removal_mark(name)
        await self._editor.put(document_name(mark), RegistryEntries, lambda _: mark)
        await self._editor.remove(role_name(name), Role)

    async def has_had(self, name: str) -> bool:
        """Returns whether a role has this name, or has had it."""
        # In this order, a concurrent removal cannot hide both.
        for register in role_name(name), document_name(_removal_mark(name)):
            if await read_version_ballot(self._editor.registers, register) is not None:
                return True
        return False

    async def has_had_any(self) -> bool:
        """Returns whether the store has a role, or has had one."""
        for prefix in ROLES, document_name(_removal_mark("")):
            if await list_names(self._editor.registers, prefix, limit=1):
                return True
        return False


def _removal_mark(name: str) -> RegistryEntries:
    """Returns the record that outlasts a role. It is an empty registry, because every release preserves those."""
    return RegistryEntries(f"removed-role/{name}")
