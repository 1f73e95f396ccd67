"""The daily scan that carries out the transitions of lifecycle rules.

Each node scans a share of the buckets. It is safe for two nodes to scan the same one. The scan is separate from that
for expiry, which must not wait for a slow or unreachable remote.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial

import attrs
import msgspec
import trio
from msgspec.structs import replace

from cluster.admin.api.tiers import TransitionProgress
from cluster.base.errors import ClusterError, NotFoundError, UnavailableError
from cluster.base.supervision import run_together
from cluster.node.running import Node
from cluster.objects.model import Bucket, Version
from cluster.objects.tier_storage import TierUnavailableError
from ext.tier.registry import TIERS, TierSettings
from ext.tier.transition import TransferSettings, can_transition, transition_version
from s3.buckets.key_pages import KeyPages
from s3.buckets.lifecycle import facts_of
from s3.buckets.settings import settings_of
from s3.buckets.transitions import TransitionRules
from s3.objects.causes import CauseName, caused_by
from s3.objects.metadata import decode, encode

_DELAY_FACTOR = 3  # seconds of delay for each second of listing, to leave capacity for clients
_FAILURES_IN_A_ROW = 100  # end a scan, because each may leave a copy on the remote for a while
_RETRIES_IN_A_DAY = 24


class ObjectsTransitioned(msgspec.Struct, frozen=True, kw_only=True):
    """Event: the data of versions in a bucket was moved to tiers."""

    bucket: str
    versions: int
    bytes: int


class TransitionFailed(msgspec.Struct, frozen=True, kw_only=True):
    """Event: the scan of a bucket could not move all versions that are due. It is repeated within an hour."""

    bucket: str
    reason: str


@attrs.define
class BucketScan:
    """One scan of a bucket. `progress` says what it has done so far."""

    name: str
    progress: TransitionProgress = attrs.field(factory=TransitionProgress)
    skipped_tiers: set[str] = attrs.field(factory=set)  # they have failed during this scan
    failures_in_a_row: int = 0

    def note_moved(self, version: Version) -> None:
        """Adds a version to the progress."""
        self.progress = replace(
            self.progress,
            versions=self.progress.versions + 1,
            bytes=self.progress.bytes + version.size,
        )

    def note_failure(self, key: bytes, error: ClusterError) -> None:
        """Counts a failed transition. If its tier is unavailable, the rest of the scan skips that tier."""
        if isinstance(error, TierUnavailableError):
            self.skipped_tiers.add(error.tier)
            problem = str(error)
        else:
            problem = f"{key.decode()!r}: {error}"
        self.failures_in_a_row += 1
        self.progress = replace(self.progress, failed=self.progress.failed + 1, problem=problem)


@attrs.frozen
class _Move:
    """A transition that is due. `relabel` returns the version's new attributes, if it is still due."""

    key: bytes
    version: Version
    tier: str
    relabel: Callable[[Version], bytes | None]


class Transitions:
    """The scans of one node."""

    def __init__(self, node: Node, settings: TierSettings, day_seconds: float) -> None:
        self._node = node
        self._settings = settings
        self._day_seconds = day_seconds
        self._runtime = node.core.runtime
        self._tiers = node.core.registries.of(TIERS)
        self._locks = defaultdict[str, trio.Lock](trio.Lock)

    async def run(self) -> None:
        """Scans this node's buckets soon after the start, and then after each midnight (UTC), until it is cancelled."""
        day = self._day_seconds
        while True:
            await trio.sleep(day / 100 * self._runtime.rng.random())
            is_done = False
            with suppress(ClusterError):  # no quorum now
                is_done = await self._scan_own_buckets()
            left = day - self._runtime.wall_ms() / 1000 % day
            await trio.sleep(left if is_done else min(left, day / _RETRIES_IN_A_DAY))

    async def _scan_own_buckets(self) -> bool:
        if self._node.core.outbound.is_off("tiers") or not await self._tiers.all():
            return True
        is_done = True
        async for bucket in self._node.store.iterate_buckets():
            is_mine = self._node.is_assigned(int.from_bytes(bucket.bucket_id[:4], "big"))
            if is_mine and self._rules_of(bucket).are_active:
                scan = BucketScan(bucket.name)
                await self.scan_bucket(scan)
                if scan.progress.problem is not None:
                    is_done = False
        return is_done

    async def scan_bucket(self, scan: BucketScan) -> None:
        """Moves what is due in a bucket, after any other scan of it on this node. Errors go into the progress."""
        async with self._locks[scan.name]:
            try:
                await self._scan(scan)
            except NotFoundError:
                pass  # the bucket was deleted
            except ClusterError as error:
                scan.progress = replace(scan.progress, problem=str(error))
        scan.progress = replace(scan.progress, is_finished=True)
        done = scan.progress
        if done.versions:
            self._runtime.emit(
                ObjectsTransitioned(bucket=scan.name, versions=done.versions, bytes=done.bytes)
            )
        if done.problem is not None:
            self._runtime.emit(TransitionFailed(bucket=scan.name, reason=done.problem))

    async def _scan(self, scan: BucketScan) -> None:
        core = self._node.core
        store = self._node.store
        first = await store.get_bucket(scan.name)
        pages = KeyPages(store, first, self._rules_of(first).prefixes, skips_corrupt=True)
        while pages.has_more and scan.failures_in_a_row < _FAILURES_IN_A_ROW:
            await core.wait_until_expiry_runs()
            began = trio.current_time()
            bucket = await store.get_bucket(scan.name)  # a long scan follows changes of the rules
            rules = self._rules_of(bucket)
            if bucket.bucket_id != first.bucket_id or not rules.are_active:
                return
            keys = await pages.read()
            wall_ms = self._runtime.wall_ms()
            verdict = core.clock_verdict()
            now_ms = verdict.earliest_ms(wall_ms)
            if now_ms is None:
                raise UnavailableError(verdict.doubt)
            now = now_ms / 1000
            moves = [
                move for key, versions in keys for move in _find_moves(rules, key, versions, now)
            ]
            await trio.sleep(_DELAY_FACTOR * (trio.current_time() - began))
            if moves:
                work = partial(self._move_all, scan, bucket, iter(moves))
                await run_together(*[work] * self._settings.transfers)

    async def _move_all(self, scan: BucketScan, bucket: Bucket, moves: Iterator[_Move]) -> None:
        for move in moves:
            source = move.version.tiered.tier if move.version.tiered is not None else ""
            if scan.failures_in_a_row >= _FAILURES_IN_A_ROW:
                return
            if not scan.skipped_tiers.isdisjoint((source, move.tier)):
                continue
            await self._node.core.wait_until_expiry_runs()
            try:
                is_moved = await self._move(bucket, move)
            except ClusterError as error:
                scan.note_failure(move.key, error)
                continue
            scan.failures_in_a_row = 0
            if is_moved:
                scan.note_moved(move.version)

    async def _move(self, bucket: Bucket, move: _Move) -> bool:
        entry = (await self._tiers.all()).get(move.tier)
        if entry is None or entry.settings.removal:
            raise TierUnavailableError(move.tier, "it is removed, or being removed")
        return await transition_version(
            self._node.store.context,
            bucket,
            move.key,
            move.version,
            move.tier,
            move.relabel,
            TransferSettings(seconds=self._settings.transfer_seconds),
            caused_by(CauseName.TRANSITION),
        )

    def _rules_of(self, bucket: Bucket) -> TransitionRules:
        settings = settings_of(bucket)
        return TransitionRules(settings.lifecycle, settings.transition_minimum, self._day_seconds)


def _find_moves(
    rules: TransitionRules, key: bytes, versions: Sequence[Version], now: float
) -> Iterator[_Move]:
    """Yields the transitions that are due among the versions of a key."""
    facts = [facts_of(version) for version in versions]
    name = key.decode()

    def relabel(index: int, present: str, tier: str, current: Version) -> bytes | None:
        changed = [*facts[:index], facts_of(current)]  # its tags may have changed
        if rules.find_tier(name, changed, index, present, now) != tier:
            return None
        return encode(replace(decode(current.attributes), storage_class=tier))

    for index, version in enumerate(versions):
        present = version.tiered.tier if version.tiered is not None else ""
        tier = rules.find_tier(name, facts, index, present, now)
        if tier is not None and can_transition(version):
            yield _Move(key, version, tier, partial(relabel, index, present, tier))
