"""Looks up all known people and groups at intervals, so that access follows the directory without a sign-in.

Any node may do it. The one that first finds it due says so in a register, and a node that has failed lets the others go
first. Two runs at a time are harmless. A person loses access only through a complete answer of the directory, and gets
it back, with its access keys, if it is found again. Only an operator removes a user, because a wrong filter looks
exactly like everybody leaving.
"""

from collections.abc import Sequence
from contextlib import suppress
from functools import partial

import msgspec
import trio
from msgspec.structs import replace

from cluster.access.records import LDAP_GRANTS, LdapGrant, LdapGrants, LdapGroup, LdapPerson, User
from cluster.access.registries import EntryKind
from cluster.admin.api.ldap import LdapSyncResult
from cluster.base.activity import ActivityWatch
from cluster.base.errors import ClusterError, ConfigError, NotFoundError, UnavailableError
from cluster.base.meters import CounterMeter, GaugeMeter
from cluster.base.supervision import Emit
from cluster.node.running import Node
from ext.identity.ldap.client import ENTRY_NAME, LdapAccess, LdapClient, find_access
from ext.identity.ldap.errors import DirectoryDownError, DirectoryError
from ext.identity.ldap.searches import DirectorySearch
from ext.identity.ldap.users import LdapUsers

_POLL_SECONDS = 10
_RETRY_SECONDS = 30
_BATCH = 50
_BATCH_SECONDS = 120

_SYNCS = CounterMeter(
    "ldap_syncs_total", "Lookups of all known people in the LDAP directory by this node.", "result"
)
_SYNCED = GaugeMeter(
    "ldap_last_sync_timestamp_seconds",
    "When any node last looked up all known people in the LDAP directory.",
    is_summed=False,
)
_FAILING = GaugeMeter(
    "ldap_sync_failing",
    "1 if the last lookup of all known people has failed, so that those who have left may still have access.",
    is_summed=False,
)


class LdapSyncStatus(msgspec.Struct, frozen=True):
    """When the last run began, when the last successful one ended, and why the last one failed, if it did."""

    began_ms: int = 0
    synced_ms: int = 0
    problem: str = ""


SYNC_STATUS = EntryKind("directory-sync", LdapSyncStatus)


class LdapSyncFailed(msgspec.Struct, frozen=True):
    """Event: the directory has not answered for all people. These keep the access that they had."""

    reason: str


class LdapGroupMissing(msgspec.Struct, frozen=True):
    """Event: a group that has policies is gone from the directory. A new one with its name inherits their Denies."""

    group: str


class _NotDueError(Exception):
    pass


class Synchronizer:
    """Runs the lookups of one node."""

    def __init__(self, client: LdapClient) -> None:
        self._client = client
        self._woken = trio.Event()

    def wake(self) -> None:
        """Makes `run` read the settings and the status now."""
        self._woken.set()

    async def run(self, node: Node, _: Emit) -> None:
        """Synchronizes whenever that is due."""
        watch = ActivityWatch(node.core.activity)
        pause: float | None = _POLL_SECONDS
        while True:
            if pause is None:
                await watch.rest()
                pause = _POLL_SECONDS
            with trio.move_on_after(pause):
                await self._woken.wait()
            self._woken = trio.Event()
            pause = _POLL_SECONDS
            # The last two errors mean that the directory was removed during the run.
            with suppress(UnavailableError, ConfigError, NotFoundError):
                pause = await self._sync_if_due(node)

    async def _sync_if_due(self, node: Node) -> float | None:
        """Returns the seconds to wait, or None if the store has no directory."""
        if (access := await find_access(node.core)) is None:
            _FAILING.series.clear()
            _SYNCED.series.clear()
            return None
        interval = access.settings.sync_seconds
        now = node.core.runtime.wall_ms()

        def claim(old: LdapSyncStatus | None) -> LdapSyncStatus:
            status = old or LdapSyncStatus()
            _publish(status)
            seconds = min(interval, _RETRY_SECONDS) if status.problem else interval
            if abs(now - status.began_ms) < seconds * 1000:  # a clock may have been set back
                raise _NotDueError
            return replace(status, began_ms=now)

        try:
            with suppress(_NotDueError):
                await node.core.registries.of(SYNC_STATUS).update(ENTRY_NAME, claim)
                await self.sync(node, access)
        except DirectoryError:
            return min(interval, _RETRY_SECONDS) + 2 * min(interval, _POLL_SECONDS)
        return min(interval, _POLL_SECONDS)

    async def sync(self, node: Node, access: LdapAccess) -> LdapSyncResult:
        """Looks up everybody, and records the outcome. Raises DirectoryError after storing what it has learned."""
        runtime = node.core.runtime
        registry = node.core.registries.of(SYNC_STATUS)

        def record(problem: str, old: LdapSyncStatus | None) -> LdapSyncStatus:
            status = replace(old or LdapSyncStatus(), problem=problem[:1024])
            if not problem:
                status = replace(status, synced_ms=runtime.wall_ms())
            _publish(status)
            return status

        try:
            result = await self._sync_all(node, access)
        except DirectoryError as error:
            _SYNCS.add(1, ("failed",))
            runtime.emit(LdapSyncFailed(str(error)))
            await registry.update(ENTRY_NAME, partial(record, str(error)))
            raise
        _SYNCS.add(1, ("succeeded",))
        await registry.update(ENTRY_NAME, partial(record, ""))
        return result

    async def _sync_all(self, node: Node, access: LdapAccess) -> LdapSyncResult:
        """An error that concerns one person keeps neither the others nor the groups from being looked up."""
        users = await LdapUsers(node).all()
        changed = 0
        problems = []
        for start in range(0, len(users), _BATCH):
            batch = users[start : start + _BATCH]
            now = node.core.access_clock.now_ms()
            work = partial(_refresh_people, batch)
            answers = await self._client.run(access, work, now_ms=now, seconds=_BATCH_SECONDS)
            for user, answer in zip(batch, answers, strict=True):
                if isinstance(answer, str):
                    problems.append(f"user {user.name}: {answer}")
                    continue
                try:
                    updated = await LdapUsers(node).update(user, answer)
                    if updated.ldap != user.ldap:
                        changed += 1
                except NotFoundError:
                    continue  # an operator has just removed it
                except ClusterError as error:
                    problems.append(f"user {user.name}: {error}")
        await self._sync_groups(node, access)
        if problems:
            raise DirectoryError(f"{problems[0]} ({len(problems)} of {len(users)} users)")
        return LdapSyncResult(len(users), changed)

    async def _sync_groups(self, node: Node, access: LdapAccess) -> None:
        known = (await LdapUsers(node).grants()).grants
        runtime = node.core.runtime
        current, problems = await self._client.run(
            access,
            partial(_refresh_groups, [grant.group for grant in known]),
            now_ms=node.core.access_clock.now_ms(),
            seconds=_BATCH_SECONDS,
        )

        def refreshed(grant: LdapGrant) -> LdapGrant:
            if grant.group not in current:  # its lookup has failed, or it was just changed
                return grant
            group = current[grant.group]
            return replace(grant, group=group or grant.group, is_missing=group is None)

        def with_names(old: LdapGrants | None) -> LdapGrants:
            if old is None:
                raise NotFoundError("directory", ENTRY_NAME)
            grants = sorted(map(refreshed, old.grants), key=lambda grant: grant.group.dn)
            return replace(old, grants=tuple(grants))

        await node.directory.editor.put(LDAP_GRANTS, LdapGrants, with_names)
        for grant in known:
            is_gone = grant.group in current and current[grant.group] is None
            if is_gone and not grant.is_missing:
                runtime.emit(LdapGroupMissing(grant.group.dn))
        if problems:
            raise DirectoryError(f"{problems[0]} ({len(problems)} of {len(known)} groups)")


def _refresh_groups(
    groups: Sequence[LdapGroup], search: DirectorySearch
) -> tuple[dict[LdapGroup, LdapGroup | None], list[str]]:
    """Returns what has become of the groups that can be looked up, and why the others cannot. It blocks."""
    current = dict[LdapGroup, LdapGroup | None]()
    problems = list[str]()
    for group in groups:
        try:
            current[group] = search.refresh_group(group)
        except DirectoryDownError:
            raise
        except (DirectoryError, ConfigError) as error:
            problems.append(f"group {group.dn}: {error}")
    return current, problems


def _refresh_people(users: Sequence[User], search: DirectorySearch) -> list[LdapPerson | str]:
    """Returns what has become of each person, or why that is unknown. It blocks."""
    answers: list[LdapPerson | str] = []
    for user in users:
        assert user.ldap is not None
        try:
            answers.append(search.refresh_person(user.ldap))
        except DirectoryDownError:
            raise
        except DirectoryError as error:
            answers.append(str(error))
    return answers


def _publish(status: LdapSyncStatus) -> None:
    _SYNCED.set(status.synced_ms / 1000)
    _FAILING.set(bool(status.problem))
