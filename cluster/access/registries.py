"""Named settings with an encrypted secret, which administrators register with an extension for the whole cluster.

An extension declares a kind of entry once, and opens its registry in any process:

    TARGETS = EntryKind("target", TargetSettings)

    await core.registries.of(TARGETS).put("audit", TargetSettings(url=url), token, may_replace=True)
    entry = await core.registries.of(TARGETS).find("audit")

Lookups are cached like those of access keys (ADR 9). Every process sees a change at once if it is reachable, and after
two seconds otherwise. Nothing is read until the first lookup.
"""

from collections.abc import Callable, Mapping
from typing import Any

import attrs
import msgspec
from msgspec.structs import replace

from cluster.access.credentials import AccessKeyLookup
from cluster.access.editor import RecordEditor
from cluster.access.records import REGISTRIES, RegistryEntries, StoredEntry, check_name
from cluster.access.registers import find_record
from cluster.base.errors import ConfigError, ExistsError, NotEmptyError, NotFoundError, SealedError
from cluster.state.secrets import KeyPair

MAX_REGISTRY_BYTES = 256 * 1024  # of all entries of one kind
LEDGER_KIND = (
    "declaration"  # what the nodes have applied of `apply.file`; no administrator registers it
)
type _Stored = dict[str, StoredEntry]


@attrs.frozen
class EntryKind[S]:
    """A kind of entry.

    Attributes:
        name: Names the register, and appears in messages such as "no such remote".
        settings: A frozen msgspec.Struct. Fields that are added later need defaults.
    """

    name: str
    settings: type[S]


@attrs.frozen
class RegistryEntry[S]:
    """An entry. It compares equal to an earlier result as long as it has not been changed.

    Attributes:
        name: The name that the administrator has given it.
        settings: Its settings.
        holders: Descriptions of what keeps it from being removed; see Registry.hold.
        stored_secret: The encrypted secret, or empty if there is none; see Registry.secret_of.
    """

    name: str
    settings: S
    holders: tuple[str, ...]
    stored_secret: bytes = attrs.field(repr=False)


class Registry[S]:
    """The entries of one kind. Every coroutine raises UnavailableError if the system set has no quorum."""

    def __init__(self, kind: EntryKind[S], editor: RecordEditor, lookup: AccessKeyLookup) -> None:
        self._kind = kind.name
        self._editor = editor
        self._lookup = lookup
        self._register = REGISTRIES + kind.name.encode()
        self._decoder = msgspec.msgpack.Decoder(kind.settings)
        self._decoded: Mapping[str, RegistryEntry[S]] = {}
        self._decoded_from: object = None  # the cached record

    async def all(self) -> Mapping[str, RegistryEntry[S]]:
        """Returns the cached entries, sorted by name. It is the same object for as long as none has changed."""
        known = await self._lookup.find_record(self._register)
        if known is not self._decoded_from:
            self._decoded = self._decode(known)
            self._decoded_from = known
        return self._decoded

    async def read(self) -> Mapping[str, RegistryEntry[S]]:
        """Like `all`, but reads from a quorum."""
        record = await find_record(self._editor.registers, self._register, RegistryEntries)
        return self._decode(record)

    async def find(self, name: str) -> RegistryEntry[S]:
        """Returns a cached entry. Raises NotFoundError with the name of the kind."""
        entry = (await self.all()).get(name)
        if entry is None:
            raise NotFoundError(self._kind, name)
        return entry

    def secret_of(self, entry: RegistryEntry[S]) -> str:
        """Decrypts the secret of an entry, or returns "" if it has none. Raises SealedError."""
        if not entry.stored_secret:
            return ""
        try:
            pair = self._editor.vault.unseal(entry.stored_secret)
        except SealedError as error:
            raise SealedError(f"{self._kind} {entry.name}: {error}") from error
        if pair.access_key != f"{self._kind} {entry.name}":
            raise SealedError(f"{self._kind} {entry.name} holds the secret of something else")
        return pair.secret_key

    async def put(self, name: str, settings: S, secret: str = "", *, may_replace: bool) -> None:
        """Adds or replaces an entry. A replaced entry keeps its holders, but not its secret.

        Raises:
            ExistsError: The name is taken, and `may_replace` is false.
            ConfigError: The name is invalid, or the entries would exceed MAX_REGISTRY_BYTES.
        """
        check_name(self._kind, name)
        pair = KeyPair(access_key=f"{self._kind} {name}", secret_key=secret)
        sealed = self._editor.vault.seal(pair, self._editor.runtime.rng) if secret else b""

        def add(entries: _Stored) -> None:
            old = entries.get(name)
            if old is not None and not may_replace:
                raise ExistsError(f"{self._kind} {name} exists")
            holders = old.holders if old else ()
            entries[name] = StoredEntry(name, msgspec.msgpack.encode(settings), sealed, holders)
            if len(msgspec.msgpack.encode(list(entries.values()))) > MAX_REGISTRY_BYTES:
                raise ConfigError(f"all {self._kind}s together may have {MAX_REGISTRY_BYTES} bytes")

        await self._change(add)

    async def remove(self, name: str) -> None:
        """Removes an entry. Raises NotFoundError, or NotEmptyError if it has holders."""

        def drop(entries: _Stored) -> None:
            holders = self._require(entries, name).holders
            if holders:
                raise NotEmptyError(f"{self._kind} {name} is used by {', '.join(holders)}")
            del entries[name]

        await self._change(drop)

    async def update(self, name: str, change: Callable[[S | None], S | None]) -> None:
        """Atomically replaces the settings of an entry, where None stands for no entry. It ignores holders.

        `change` may be called again after a conflict, and may raise an error to leave the entry as it is.
        """

        def apply(entries: _Stored) -> None:
            old = entries.pop(check_name(self._kind, name), None)
            new = change(None if old is None else self._decoder.decode(old.settings))
            if new is not None:
                entry = old or StoredEntry(name, b"", b"", ())
                entries[name] = replace(entry, settings=msgspec.msgpack.encode(new))

        await self._change(apply)

    async def hold(self, name: str, holder: str) -> None:
        """Keeps an entry from being removed, for a holder such as "storage class COLD". Raises NotFoundError.

        Call it before anything comes to depend on the entry. It is idempotent.
        """

        def add(entries: _Stored) -> None:
            entry = self._require(entries, name)
            entries[name] = replace(entry, holders=tuple(sorted({*entry.holders, holder})))

        await self._change(add)

    async def release(self, name: str, holder: str) -> None:
        """Undoes `hold`. It does nothing if there is no such entry or holder."""

        def drop(entries: _Stored) -> None:
            if (entry := entries.get(name)) is not None:
                others = tuple(other for other in entry.holders if other != holder)
                entries[name] = replace(entry, holders=others)

        await self._change(drop)

    def _decode(self, record: object) -> Mapping[str, RegistryEntry[S]]:
        """Returns the entries of a record with their settings decoded, or none if the register is empty."""
        if not isinstance(record, RegistryEntries):
            return {}
        return {
            stored.name: RegistryEntry(
                stored.name, self._decoder.decode(stored.settings), stored.holders, stored.secret
            )
            for stored in record.entries
        }

    def _require(self, entries: _Stored, name: str) -> StoredEntry:
        if name not in entries:
            raise NotFoundError(self._kind, name)
        return entries[name]

    async def _change(self, change: Callable[[_Stored], None]) -> None:
        """Atomically updates the register. `change` modifies the entries in place, and may be called again."""

        def make(old: RegistryEntries | None) -> RegistryEntries:
            entries = {} if old is None else {stored.name: stored for stored in old.entries}
            change(entries)
            return RegistryEntries(self._kind, tuple(entries[name] for name in sorted(entries)))

        await self._editor.put(self._register, RegistryEntries, make)


class Registries:
    """The registries of one process."""

    def __init__(self, editor: RecordEditor, lookup: AccessKeyLookup) -> None:
        self._editor = editor
        self._lookup = lookup
        self._opened: dict[EntryKind[Any], Registry[Any]] = {}

    def of[S](self, kind: EntryKind[S]) -> Registry[S]:
        """Returns the registry of a kind, without reading it."""
        if kind not in self._opened:
            self._opened[kind] = Registry(kind, self._editor, self._lookup)
        return self._opened[kind]

    async def find_settings[S](self, kind: str, settings: type[S], /) -> Mapping[str, S]:
        """Returns the cached settings of all entries of a kind. S3 operations get it as Context.find_registered."""
        entries = await self.of(EntryKind(kind, settings)).all()
        return {name: entry.settings for name, entry in entries.items()}
