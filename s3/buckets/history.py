"""How far back the versions of a bucket are known to be complete.

A removed version leaves no trace. What remains are the lifecycle rules, and a note in the bucket's settings of the
rules that it once had, and of when it began to keep versions.
"""

from collections.abc import Iterable, Iterator, Sequence

import msgspec
from msgspec.structs import replace

from s3.buckets.extension_settings import ExtensionSetting
from s3.buckets.lifecycle import DAY_SECONDS, LifecycleRule
from s3.buckets.settings import BucketSettings
from s3.protocol.names import find_shared_start

_MAX_FORMER = 16  # beyond that they are merged, because every request may read the settings


class Horizon(msgspec.Struct, frozen=True, array_like=True):
    """A time before which a lifecycle rule may have removed the version that was current.

    Attributes:
        prefix: Of the keys to which the rule applies.
        time_ms: In milliseconds since 1970.
        rule_id: Empty if the rule is no longer in force.
        kept: How many of the newest noncurrent versions of each key the rule spares.
        is_selective: It may have removed a version, and spared an older one of the same key.
    """

    prefix: str
    time_ms: int
    rule_id: str = ""
    kept: int = 0
    is_selective: bool = False


class BucketHistory(msgspec.Struct, frozen=True, array_like=True):
    """What the settings of a bucket remember of their own past."""

    versioned_ms: int = 0  # when it ceased to be unversioned, or 0 if that was not recorded
    former: tuple[Horizon, ...] = ()  # of the rules that were changed, disabled or deleted


_HISTORY = ExtensionSetting("history", BucketHistory)


def history_of(settings: BucketSettings) -> BucketHistory:
    """Returns what is recorded in the settings of a bucket."""
    return _HISTORY.within(settings) or BucketHistory()


def find_horizons(settings: BucketSettings, now: float, day_seconds: float) -> list[Horizon]:
    """Returns the horizons of a bucket's present and former rules. `now` is in seconds since 1970."""
    present = _horizons_of(settings.lifecycle, settings, now, day_seconds)
    return [*present, *history_of(settings).former]


def with_versioning_begun(settings: BucketSettings, now: float) -> BucketSettings:
    """Returns the settings with a note that the bucket has kept no versions until now."""
    history = replace(history_of(settings), versioned_ms=int(now * 1000))
    return _HISTORY.set_to(history)(settings)


def with_lifecycle(
    settings: BucketSettings, rules: tuple[LifecycleRule, ...], now: float, day_seconds: float
) -> BucketSettings:
    """Returns the settings with other lifecycle rules, and with the horizons of the rules that they replace."""
    staying = {rule.rule_id: rule for rule in rules}
    dropped = [rule for rule in settings.lifecycle if staying.get(rule.rule_id) != rule]
    ended = list(_horizons_of(dropped, settings, now, day_seconds))
    changed = replace(settings, lifecycle=rules)
    if not ended:
        return changed
    history = history_of(settings)
    former = _merge_horizons([*history.former, *ended])
    return _HISTORY.set_to(replace(history, former=former))(changed)


def history_for_copy(settings: BucketSettings, created_ms: int, now: float) -> BucketHistory:
    """Returns the history of a copy that has the versions of a bucket as they are now, but not its lifecycle rules.

    `created_ms` is when the bucket began empty, or 0 if it may have older versions from another store.
    """
    history = history_of(settings)
    day_ms = int(DAY_SECONDS) * 1000
    # The horizons are rounded up to days, so that a repeated copy finds the same ones.
    present = [
        replace(horizon, time_ms=-(-horizon.time_ms // day_ms) * day_ms)
        for horizon in _horizons_of(settings.lifecycle, settings, now, DAY_SECONDS)
    ]
    return BucketHistory(
        max(history.versioned_ms, created_ms), _merge_horizons([*history.former, *present])
    )


def with_history(settings: BucketSettings, history: BucketHistory) -> BucketSettings:
    """Returns the settings with the history of another bucket, whose versions have replaced those of this one."""
    return _HISTORY.set_to(history)(settings)


def _horizons_of(
    rules: Iterable[LifecycleRule], settings: BucketSettings, now: float, day_seconds: float
) -> Iterator[Horizon]:
    """Leaves out the expiry of current versions and of lone delete markers, which hides nothing of the past."""
    last_due = now - now % DAY_SECONDS if day_seconds == DAY_SECONDS else now  # see `due_at`

    def days_ago_ms(days: int) -> int:
        return max(0, int((last_due - days * day_seconds) * 1000))

    for rule in rules:
        if not rule.enabled:
            continue
        if rule.all_versions:
            yield Horizon(rule.prefix, int(now * 1000), rule.rule_id)
        if rule.marker_days:
            yield Horizon(rule.prefix, days_ago_ms(rule.marker_days), rule.rule_id)
        if rule.old_days is not None:
            has_filter = bool(rule.tags) or rule.above is not None or rule.below is not None
            is_selective = has_filter or settings.lock.enabled
            time_ms = days_ago_ms(rule.old_days)
            yield Horizon(rule.prefix, time_ms, rule.rule_id, rule.old_kept, is_selective)


def _merge_horizons(horizons: Sequence[Horizon]) -> tuple[Horizon, ...]:
    """Returns few horizons that cover at least as much as these."""
    latest = {
        replace(horizon, time_ms=0, rule_id=""): horizon.time_ms
        for horizon in sorted(horizons, key=lambda horizon: horizon.time_ms)
    }
    if len(latest) > _MAX_FORMER:
        common = find_shared_start([horizon.prefix for horizon in latest])
        return (Horizon(common, max(latest.values())),)
    return tuple(replace(horizon, time_ms=time_ms) for horizon, time_ms in latest.items())
