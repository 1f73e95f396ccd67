"""Checks that the copies on the tiers exist, verifies a share of them, and lists those that are lost.

One node lists the versions of all buckets, a page at a time. All progress is in a system document, so any other node
can take over. It is safe for two to run at once.
"""

from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import partial

import attrs
import msgspec
import trio
import xxhash
from msgspec.structs import replace

from cluster.base.activity import ActivityWatch
from cluster.base.errors import ClusterError, CorruptError, NotFoundError, UnavailableError
from cluster.base.ids import DataId
from cluster.base.supervision import run_for_each
from cluster.drives.throttle import BackgroundSwitch, Priority
from cluster.objects.model import Bucket, Version, VersionEntry, VersionPosition
from cluster.objects.read.tiered import probe_copy, probe_tier, verify_copy
from cluster.objects.store import ObjectStore
from cluster.objects.tier_health import (
    LostCopy,
    TierHealth,
    TierPass,
    change_health,
    describe_loss,
    health_of_tiers,
)
from cluster.objects.tier_storage import TIER_OPERATIONS
from cluster.register.version_ids import version_text
from ext.tier.tasks import find_referrer

_PAGE = 1000  # versions
_AT_ONCE = 8  # requests to a tier
_FIRST_BUCKET = ""  # sorts before every name


class TierCopyLost(msgspec.Struct, frozen=True, kw_only=True):
    """Event: a scrub has found that the copy of a version on a tier is missing or corrupt."""

    tier: str
    bucket: str
    key: str
    version: str
    reason: str


@attrs.frozen(kw_only=True)
class TierScrubSettings:
    """The intervals and the cost of the scrub.

    Attributes:
        period_seconds: Between the starts of two passes over a tier. With 0, only operators start them.
        verified_bytes: About how much a pass downloads from a tier to verify it.
        poll_seconds: Between two looks at whether a pass is due.
        retry_seconds: The delay after an outage of a tier, and between two looks at the versions of lost copies.
    """

    period_seconds: float
    verified_bytes: int
    poll_seconds: float
    retry_seconds: float


@attrs.define
class _Findings:
    """The results for one page."""

    intact: set[DataId] = attrs.field(factory=set)  # the copies that were verified in full
    lost: list[LostCopy] = attrs.field(factory=list)
    copies: int = 0
    verified_bytes: int = 0
    problems: list[str] = attrs.field(factory=list)  # one for each copy that is unchecked


def is_in_window(copy_id: DataId, window: tuple[float, float]) -> bool:
    """Returns whether a pass verifies a copy. Consecutive windows cover all copies in turn. Pure."""
    start, length = window
    return length >= 1 or (xxhash.xxh32_intdigest(copy_id) / 2**32 - start) % 1 < length


@attrs.define
class TierScrubber:
    """The scrubber of one node. `is_mine` returns whether this node is the one that scrubs the tiers."""

    _store: ObjectStore
    _switch: BackgroundSwitch
    _settings: TierScrubSettings
    _is_mine: Callable[[], bool]
    _retry_at: dict[str, float] = attrs.field(init=False, factory=dict)  # after an outage, by tier
    _review_at: float = attrs.field(init=False, default=0.0)

    async def run(self) -> None:
        """Runs until cancelled."""
        watch = ActivityWatch(self._switch.activity)
        has_more = False
        while True:
            await trio.sleep(0 if has_more else self._settings.poll_seconds)
            await self._switch.wait_running()
            has_more = False
            with suppress(ClusterError):  # no quorum now
                storage = self._store.context.tiers.storage
                tiers = await storage.list_tiers() if self._is_mine() else ()
                if tiers:
                    has_more = await self._take_turns(tiers)
                else:
                    await watch.rest()

    async def _take_turns(self, tiers: Collection[str]) -> bool:
        """Does one step for each tier, and returns whether any had work to do."""
        context = self._store.context
        has_worked = False
        known = await health_of_tiers(context.registers).read()
        is_review_due = trio.current_time() >= self._review_at
        for tier in tiers:
            health = known.get(tier, TierHealth())
            if is_review_due:
                await self._forget_deleted(tier, health.lost)
            if self._is_due(health):
                await self._begin(tier, health.scrub)
                has_worked = True
            elif health.scrub.bucket is not None:
                has_worked |= await self._continue(tier, health)
        if is_review_due:
            self._review_at = trio.current_time() + self._settings.retry_seconds
        return has_worked

    async def _forget_deleted(self, tier: str, lost: Sequence[LostCopy]) -> None:
        registers = self._store.context.registers
        gone = {copy.copy_id for copy in lost if await find_referrer(registers, copy) is None}
        if gone:
            await change_health(registers, tier, lambda old: old.without_losses(gone))

    def _is_due(self, health: TierHealth) -> bool:
        context = self._store.context
        last = health.scrub
        if last.request < self._switch.scrub_request:
            return True
        if last.bucket is not None or "tiers" in context.layout().turned_off:
            return False
        if health.unlisted and not health.lost:  # there is room to list the others
            return True
        period_ms = 1000 * self._settings.period_seconds
        return 0 < period_ms <= abs(context.runtime.wall_ms() - last.begun_ms)

    async def _begin(self, tier: str, last: TierPass) -> None:
        context = self._store.context
        buckets = await self._store.list_buckets()
        size = sum(counts.tiered_bytes for counts in await self._store.usage(buckets))
        start, length = last.window
        if last.bucket is None:  # only a complete pass moves the window on
            start = (start + length) % 1
        begun = TierPass(
            begun_ms=context.runtime.wall_ms(),
            request=max(last.request, self._switch.scrub_request),
            bucket=_FIRST_BUCKET,
            window=(start, min(1.0, self._settings.verified_bytes / max(size, 1))),
        )
        self._retry_at.pop(tier, None)
        await change_health(
            context.registers, tier, lambda old: replace(old, scrub=begun, outage="")
        )

    async def _continue(self, tier: str, health: TierHealth) -> bool:
        """Checks the next page, unless the tier is unavailable. Returns whether it has done so."""
        if trio.current_time() < self._retry_at.get(tier, 0.0):
            return False
        registers = self._store.context.registers
        before = health.scrub
        findings = _Findings()
        begun = trio.current_time()
        bucket, entries, following = await self._list_page(before)
        await self._switch.throttle().pause(Priority.REBALANCE, begun)
        if bucket is not None:
            suspects = {copy.copy_id for copy in health.lost}
            check = partial(self._check, bucket, before.window, suspects, findings)
            on_tier = [entry for entry in entries if _is_on_tier(entry.version, tier)]
            try:
                await run_for_each(on_tier, check, _AT_ONCE)
            except UnavailableError as error:
                self._retry_at[tier] = trio.current_time() + self._settings.retry_seconds
                outage = str(error)
                await change_health(registers, tier, lambda old: replace(old, outage=outage))
                return False
        await change_health(registers, tier, partial(_advance, before, following, findings))
        return True

    async def _list_page(
        self, scrub: TierPass
    ) -> tuple[Bucket | None, Sequence[VersionEntry], TierPass]:
        """Returns the next versions with their bucket, and the pass with the position that follows them."""
        assert scrub.bucket is not None
        bucket = None
        entries: Sequence[VersionEntry] = ()
        resume = None
        if scrub.bucket != _FIRST_BUCKET:
            with suppress(NotFoundError):  # the bucket was deleted
                bucket = await self._store.get_bucket(scrub.bucket)
                start = VersionPosition(scrub.key, scrub.behind)
                page = await self._store.list_versions(
                    bucket, prefix=b"", delimiter=b"", start=start, limit=_PAGE, skips_corrupt=True
                )
                entries = page.entries
                resume = page.resume
        if resume is not None:
            following = replace(scrub, key=resume.key, behind=resume.behind)
        else:
            next_bucket = await self._find_next_bucket(after=scrub.bucket)
            following = replace(scrub, bucket=next_bucket, key=b"", behind=None)
        return bucket, entries, following

    async def _find_next_bucket(self, *, after: str) -> str | None:
        """Returns the name of the next bucket that has data on any tier, or None at the end of the pass."""
        later = [bucket for bucket in await self._store.list_buckets() if bucket.name > after]
        usage = zip(later, await self._store.usage(later), strict=True)
        return min((bucket.name for bucket, counts in usage if counts.tiered_bytes), default=None)

    async def _check(
        self,
        bucket: Bucket,
        window: tuple[float, float],
        suspects: Collection[DataId],
        findings: _Findings,
        entry: VersionEntry,
    ) -> None:
        """Checks one copy. Raises UnavailableError if the whole tier or this cluster is unavailable."""
        context = self._store.context
        version = entry.version
        assert version is not None and version.tiered is not None  # noqa: PT018
        tiered = version.tiered
        result = "failed"
        await self._switch.wait_running()
        try:
            if tiered.copy_id in suspects or is_in_window(tiered.copy_id, window):
                await verify_copy(context, version)
                findings.intact.add(tiered.copy_id)
                findings.verified_bytes += version.size
            else:
                await probe_copy(context, version)
            result = "ok"
        except CorruptError as error:
            ref = context.key_ref(bucket, entry.key)
            loss = describe_loss(ref, version.version_id, tiered, str(error))
            if await find_referrer(context.registers, loss) is None:
                result = "ok"  # the copy has gone with its version since that was listed
                return
            findings.lost.append(loss)
            context.runtime.emit(
                TierCopyLost(
                    tier=tiered.tier,
                    bucket=bucket.name,
                    key=entry.key.decode(),
                    version=version_text(version.version_id),
                    reason=loss.reason,
                )
            )
        except UnavailableError as error:
            await probe_tier(context, tiered.tier)  # one bad copy must not hold up the pass
            findings.problems.append(f"{bucket.name}/{entry.key.decode()}: {error}")
        finally:
            TIER_OPERATIONS.add(1, (tiered.tier, "scrub", result))
        findings.copies += 1


def _is_on_tier(version: Version | None, tier: str) -> bool:
    return version is not None and version.tiered is not None and version.tiered.tier == tier


def _advance(
    before: TierPass, following: TierPass, findings: _Findings, old: TierHealth
) -> TierHealth:
    """Returns the health with the findings of a page. The pass moves on unless another node has moved it."""
    new = old.without_losses(findings.intact).with_losses(findings.lost)
    if old.scrub != before:
        return new
    listed = {copy.copy_id for copy in new.lost}
    scrub = replace(
        following,
        copies=before.copies + findings.copies,
        verified_bytes=before.verified_bytes + findings.verified_bytes,
        unchecked=before.unchecked + len(findings.problems),
        unlisted=before.unlisted + sum(copy.copy_id not in listed for copy in findings.lost),
        problem=findings.problems[-1] if findings.problems else before.problem,
    )
    if scrub.bucket is None:
        new = replace(new, checked_ms=scrub.begun_ms, unlisted=scrub.unlisted)
    return replace(new, scrub=scrub, outage="")
