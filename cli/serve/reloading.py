"""Reloads the settings of a running node on SIGHUP."""

import signal
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import contextmanager

import attrs
import msgspec
import trio

from cluster.base.errors import ConfigError
from cluster.state.config import Config


class SettingsReloaded(msgspec.Struct, frozen=True):
    """Event: the settings were reloaded. Both fields are comma-separated names of settings, or None."""

    changed: str | None  # now in effect
    needs_restart: str | None  # these keep their former values until the next start


class ReloadRefused(msgspec.Struct, frozen=True):
    """Event: the settings could not be reloaded, and the previous ones remain in effect."""

    reason: str


class LiveConfig:
    """The current settings, and the source from which they can be reloaded."""

    def __init__(self, load: Callable[[], Config]) -> None:
        """`load` reads the file, the environment and the flags. Raises ConfigError."""
        self._load = load
        self.current = load()

    def reload(self) -> SettingsReloaded | ReloadRefused:
        """Applies the reloadable settings atomically, and returns the event to log. Blocking."""
        try:
            wanted = self._load()
        except ConfigError as error:
            return ReloadRefused(str(error))
        toggles_https = bool(wanted.tls_certificate) != bool(self.current.tls_certificate)
        values = {}
        changed = []
        needs_restart = []
        for field in attrs.fields(Config):
            value = getattr(wanted, field.name)
            name = field.metadata["name"]
            if value == getattr(self.current, field.name):
                continue
            if field.metadata["reloads"] and not (toggles_https and name.startswith("s3.tls_")):
                values[field.name] = value
                changed.append(name)
            else:
                needs_restart.append(name)
        self.current = attrs.evolve(self.current, **values)
        return SettingsReloaded(",".join(changed) or None, ",".join(needs_restart) or None)


def defer_sighup() -> None:
    """Blocks SIGHUP until `receiving_sighup`, so that a starting process is neither killed by it nor misses it."""
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGHUP})
    signal.signal(signal.SIGHUP, lambda *_: None)


@contextmanager
def receiving_sighup() -> Iterator[AsyncIterator[int]]:
    """Yields an iterator over the SIGHUPs received during the block, including one that was deferred."""
    with trio.open_signal_receiver(signal.SIGHUP) as signals:
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGHUP})
        try:
            yield signals
        finally:
            signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGHUP})
