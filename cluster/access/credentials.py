"""Looks up access keys and sessions, from memory while their lease lasts and otherwise by quorum reads (ADR 9)."""

import hmac
import math
from collections.abc import Iterable, Sequence
from contextlib import suppress

import attrs
import msgspec
import trio

from cluster.access.leases import NEVER, KnownKey, KnownRecord, LeaseEntry, Leases, LeaseSettings
from cluster.access.records import (
    KEYS,
    PROVIDERS,
    REGISTRIES,
    ROOT,
    AccessKey,
    Provider,
    Providers,
    RecordError,
    record_type,
    tag_key_id,
)
from cluster.access.registers import list_names, read_record, read_version_ballot
from cluster.access.resolve import Holder, Resolved, resolve_key, resolve_last_known
from cluster.access.session_tokens import Session
from cluster.base.cache import MIB, SizedCache
from cluster.base.clock import Ballot
from cluster.base.errors import ClusterError, OverloadedError, SealedError, UnavailableError
from cluster.base.supervision import Background
from cluster.metadata.register_client import RegisterClient
from cluster.state.secrets import KeyPair, Vault

# Rounds of reads: key, user, groups, policies, and retries after concurrent changes.
_MAX_ROUNDS = 8
_ANSWERS_BYTES = 16 * MIB
_ANSWER_BYTES = 1024  # an estimate, without the content of a session
MAX_UNKNOWN = 32  # limit on concurrent reads for key ids that are probably forged
_KEY_LIST_SECONDS = 10.0  # how often the ids of all keys are listed during a flood of forged ones


@attrs.define(eq=False)
class _Read:
    """A read of one register, shared by all requests that wait for it."""

    done: trio.Event = attrs.field(factory=trio.Event)
    is_outdated: bool = False  # the register has changed since the read began
    error: str | None = None  # why it has failed


class AccessKeyLookup:
    """Resolves access keys to their holders.

    `nursery` must live as long as the server, because a read is shared by several requests and may outlive them.
    """

    def __init__(
        self,
        *,
        registers: RegisterClient,
        vault: Vault,
        nursery: Background,
        settings: LeaseSettings | None = None,
    ) -> None:
        self._registers = registers
        self._vault = vault
        self._nursery = nursery
        self.leases = Leases(settings if settings is not None else LeaseSettings())
        # The holders that were resolved lately. The cache is emptied when any record changes.
        self._answers: SizedCache[str | Session, Resolved] = SizedCache(_ANSWERS_BYTES)
        self._answers_as_of = 0
        self._reads: dict[bytes, _Read] = {}
        self._unknown = 0  # the number of reads in progress that count against MAX_UNKNOWN
        self._is_in_outage = False  # the last read has found no quorum
        self._listed_keys: frozenset[bytes] = frozenset()  # as of the last flood
        self._listed_at = NEVER
        # The master key and the root key pair of the state directory, for a node that has started without a quorum.
        self.saved_keys: tuple[bytes, KeyPair] | None = None
        self.root: KeyPair | None = None  # as last read
        self.root_changed = trio.Event()  # set and replaced whenever `root` changes

    async def find(self, access_key: str | Session) -> Holder | None:
        """Returns the holder of an access key or a session, or None if it does not exist or has been revoked.

        The caller must check the holder's expiry.

        Raises:
            UnavailableError: No quorum responds, and the cached records are too old.
            OverloadedError: Too many unknown keys are being looked up.
        """
        asked_at = trio.current_time()
        answer = self._find_answer(access_key)
        if answer is not None and answer.began >= asked_at - self.leases.settings.lease:
            return answer.holder
        for _ in range(_MAX_ROUNDS):
            # Each round reads the records that the previous one has led to, such as the user of a key.
            step = resolve_key(access_key, self.leases, now=trio.current_time(), since=asked_at)
            if isinstance(step, Resolved):
                if step.holder is not None:
                    size = _ANSWER_BYTES + 4 * len(msgspec.msgpack.encode(access_key))
                    self._answers.put(access_key, step, size)
                return step.holder
            await self._read_all(step.names)
        raise UnavailableError("the records of this access key change faster than they can be read")

    def find_last_known(self, access_key: str | Session) -> Holder | None:
        """Like `find`, but from cached records of any age. See resolve_last_known."""
        root = self.root
        if root is None and self.saved_keys is not None:
            _, root = self.saved_keys
        return resolve_last_known(access_key, self.leases, root)

    async def find_providers(self) -> Sequence[Provider]:
        """Returns the OpenID Connect providers. Raises UnavailableError."""
        known = await self.find_record(PROVIDERS)
        return known.providers if isinstance(known, Providers) else ()

    async def find_record(self, name: bytes) -> KnownRecord | None:
        """Returns the content of one register under its lease. Raises UnavailableError."""
        since = trio.current_time()
        for _ in range(_MAX_ROUNDS):
            kept = self.leases.find(name)
            if kept and self.leases.is_usable(kept, now=trio.current_time(), since=since):
                return kept.known
            await self._read_all([name])
        raise UnavailableError(f"{name.decode()} changes faster than it can be read")

    async def _read_all(self, names: Iterable[bytes]) -> None:
        """Reads the registers concurrently. Raises UnavailableError if a read fails and no cached entry stands in."""
        reads = [(name, self._start_read(name)) for name in names]
        for name, read in reads:
            await read.done.wait()
            if read.error is not None and not self._extend_lease(name):
                raise UnavailableError(read.error)

    def _find_answer(self, access_key: str | Session) -> Resolved | None:
        """Returns the cached result for a key, unless any record has changed since it was computed."""
        if self._answers_as_of != self.leases.changes:
            self._answers = SizedCache(_ANSWERS_BYTES)
            self._answers_as_of = self.leases.changes
        return self._answers.get(access_key)

    def invalidate(self, names: Iterable[bytes]) -> None:
        """Marks these registers as changed, so that they are read again before their next use."""
        for name in names:
            self.leases.invalidate([name])
            read = self._reads.pop(name, None)
            if read is not None:
                read.is_outdated = True

    def _extend_lease(self, name: bytes) -> bool:
        """Lets the cached entry stand in for a failed read. Returns False if there is none, or it is too old."""
        return self.leases.extend_in_outage(name, trio.current_time())

    def _start_read(self, name: bytes) -> _Read:
        """Starts to read a register, or joins the read that is in progress. Raises OverloadedError."""
        if name in self._reads:
            return self._reads[name]
        kept = self.leases.find(name)
        has_record = kept is not None and kept.known is not None
        is_unknown = not has_record and self._looks_forged(name)
        if is_unknown:
            self._admit_unknown_key()
        read = _Read()
        self._reads[name] = read
        self._nursery.start_soon(self._run_read, name, read, kept, is_unknown)
        return read

    def _admit_unknown_key(self) -> None:
        """Counts the read of a key id that looks forged, or raises OverloadedError if there are too many."""
        if self._unknown >= MAX_UNKNOWN:
            if trio.current_time() > self._listed_at + _KEY_LIST_SECONDS:
                self._listed_at = math.inf  # no other listing starts until this one has ended
                self._nursery.start_soon(self._list_keys)
            raise OverloadedError("too many unknown access keys are being looked up")
        self._unknown += 1

    async def _list_keys(self) -> None:
        """Learns the ids of all keys, because those that an operator has chosen carry no tag."""
        with suppress(ClusterError):
            self._listed_keys = frozenset(await list_names(self._registers, KEYS))
        self._listed_at = trio.current_time()

    def _looks_forged(self, name: bytes) -> bool:
        """Returns whether the register belongs to a key id that was not issued under the current master key."""
        if not name.startswith(KEYS) or name in self._listed_keys:
            return False  # only the record of a real key leads to users and policies
        key_id = name.removeprefix(KEYS).decode()
        try:
            return not hmac.compare_digest(key_id, tag_key_id(key_id, self._vault.key))
        except SealedError:
            return True

    async def _run_read(
        self, name: bytes, read: _Read, kept: LeaseEntry | None, is_unknown: bool
    ) -> None:
        """Reads a register into the cache, and then wakes the requests that wait for `read`. It runs in its own task.

        `kept` is the expired entry of the register, if any. `is_unknown` says that the read counts against MAX_UNKNOWN.
        """
        began = trio.current_time()
        try:
            known, version_ballot = await self._read_patiently(name, kept)
            if not read.is_outdated:
                self.leases.keep(name, known, version_ballot, began)
                if isinstance(known, KeyPair) and known != self.root:
                    self.root = known
                    changed = self.root_changed
                    self.root_changed = trio.Event()
                    changed.set()
        except ClusterError as error:
            what = name.decode() if name.startswith(REGISTRIES) else "the access key"
            read.error = f"{what} cannot be looked up: {error}"
            if isinstance(error, SealedError) or not isinstance(error, UnavailableError):
                # A quorum has answered, but its answer cannot be used.
                self.leases.invalidate([name])
        finally:
            if is_unknown:
                self._unknown -= 1
            if self._reads.get(name) is read:
                del self._reads[name]
            read.done.set()

    async def _read_patiently(
        self, name: bytes, kept: LeaseEntry | None
    ) -> tuple[KnownRecord | None, Ballot | None]:
        """Like `_read_record`, but tries once more before an outage begins, in which `kept` would be used again.

        A node that resumes after a pause lacks a quorum for a moment, and may have missed a revocation.
        """
        try:
            found = await self._read_record(name, kept)
        except UnavailableError:
            if kept is None or self._is_in_outage:
                raise
            await trio.sleep(self.leases.settings.lease)
            try:
                found = await self._read_record(name, kept)
            except UnavailableError:
                self._is_in_outage = True
                raise
        self._is_in_outage = False
        return found

    async def _read_record(
        self, name: bytes, kept: LeaseEntry | None
    ) -> tuple[KnownRecord | None, Ballot | None]:
        """Returns the decrypted content of a register and its version ballot. Both are None if it is empty.

        If the ballot is still that of the cached entry `kept`, the content is neither transferred nor decrypted again.
        """
        if kept is not None:
            version_ballot = await read_version_ballot(self._registers, name)
            if version_ballot == kept.version_ballot:
                return kept.known, kept.version_ballot
        if name == ROOT:
            stored_root = await self._registers.read_document(name)
            if stored_root is None:
                return None, None
            sealed, version = stored_root
            return self._vault.unseal(sealed), version.version_ballot
        stored = await read_record(self._registers, name, record_type(name))
        if stored is None:
            return None, None
        record, version_ballot = stored
        if isinstance(record, AccessKey):
            return self._decrypt_key(record), version_ballot
        return record, version_ballot

    def _decrypt_key(self, key: AccessKey) -> KnownKey:
        """Returns a key with its secret. Raises SealedError, or RecordError if the secret belongs to another key."""
        pair = self._vault.unseal(key.sealed)
        if pair.access_key != key.key_id:
            raise RecordError(f"access key {key.key_id} holds the secret of another key")
        return KnownKey(
            user=key.user,
            user_id=key.user_id,
            disabled=key.disabled,
            secret=pair.secret_key,
            expires_ms=key.expires_ms,
            policy=key.policy,
            generation=key.generation,
        )
