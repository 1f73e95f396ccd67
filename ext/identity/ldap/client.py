"""Runs searches in worker threads, on the first server of the directory that answers.

The library ldap3 is imported in such a thread when it is first needed.
"""

from collections.abc import Callable
from contextlib import closing
from functools import partial
from importlib.util import find_spec

import attrs
import trio

from cluster.access.registries import EntryKind
from cluster.admin.api.ldap import LdapSettings
from cluster.base.errors import ConfigError, SealedError
from cluster.base.extras import advise_extra
from cluster.base.timeouts import move_on_after_waiting
from cluster.node.coordinator import Coordinator
from ext.identity.ldap.errors import DirectoryDownError
from ext.identity.ldap.searches import DirectorySearch
lazy from ext.identity.ldap.connection import LdapConnection, check_settings

DIRECTORIES = EntryKind("directory", LdapSettings)
ENTRY_NAME = "ldap"  # there is one directory
NO_DIRECTORY = "the store has no LDAP directory: connect one with `storectl ldap set`"
_THREADS = 12  # more than the sign-ins that run at a time


@attrs.frozen
class LdapAccess:
    """The settings of the directory, with the password of the account that searches."""

    settings: LdapSettings
    password: str | None = attrs.field(repr=False)  # None if the master key has been replaced


async def find_access(core: Coordinator) -> LdapAccess | None:
    """Returns the cached settings, or None if the store has no directory. Raises UnavailableError."""
    registry = core.registries.of(DIRECTORIES)
    entry = (await registry.all()).get(ENTRY_NAME)
    if entry is None:
        return None
    try:
        return LdapAccess(entry.settings, registry.secret_of(entry))
    except SealedError:
        return LdapAccess(entry.settings, None)


async def require_access(core: Coordinator) -> LdapAccess:
    """Like `find_access`, but raises ConfigError if the store has no directory."""
    if (access := await find_access(core)) is None:
        raise ConfigError(NO_DIRECTORY)
    return access


class LdapClient:
    """The threads of one process for the directory. They are its own, so that a slow server holds up nothing else."""

    def __init__(self) -> None:
        self._threads = trio.CapacityLimiter(_THREADS)
        self._last_good = ""  # the URL that is tried first

    async def check_settings(self, settings: LdapSettings) -> None:
        """Raises ConfigError if the library is missing, or cannot use the filters or the certificates."""
        await trio.to_thread.run_sync(_check_settings, settings, limiter=self._threads)

    async def run[T](
        self,
        access: LdapAccess,
        work: Callable[[DirectorySearch], T],
        *,
        now_ms: int,
        seconds: float = 30,
    ) -> T:
        """Returns the result of `work`, which gets a new connection. Raises DirectoryError."""
        async with move_on_after_waiting(seconds):
            return await trio.to_thread.run_sync(
                self._run, access, work, now_ms, limiter=self._threads, abandon_on_cancel=True
            )
        raise DirectoryDownError(f"the directory has not answered within {seconds:.0f} seconds")

    def _run[T](self, access: LdapAccess, work: Callable[[DirectorySearch], T], now_ms: int) -> T:
        if find_spec("ldap3") is None:
            raise DirectoryDownError(
                f"the LDAP library is not installed: {advise_extra('ldap')} on all nodes"
            )
        if access.password is None:
            raise DirectoryDownError(
                "its password cannot be decrypted: run `storectl ldap set` again"
            )
        last_good_first = sorted(access.settings.urls, key=lambda url: url != self._last_good)
        problems = []
        for url in last_good_first:
            connect = partial(_connect, url, access.settings)
            try:
                with closing(connect()) as connection:
                    dn = access.settings.bind_dn
                    if dn and not connection.bind(dn, access.password):
                        raise DirectoryDownError(f"{url} refuses the password of {dn}")  # noqa: TRY301
                    self._last_good = url
                    return work(DirectorySearch(connection, connect, access.settings, now_ms))
            except DirectoryDownError as error:
                problems.append(str(error))
        raise DirectoryDownError("; ".join(problems))


def _connect(url: str, settings: LdapSettings) -> LdapConnection:
    return LdapConnection(url, settings)


def _check_settings(settings: LdapSettings) -> None:
    if find_spec("ldap3") is None:
        raise ConfigError(f"the LDAP library is not installed: {advise_extra('ldap')} on all nodes")
    check_settings(settings)
