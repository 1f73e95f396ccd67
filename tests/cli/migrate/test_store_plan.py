"""Which stores a backup may follow, which of its runs stay, and which settings it carries."""

import pytest

from cli.migrate.store.runs import Retention, list_outdated
from cli.migrate.store.settings import plan_backup_settings, plan_restored_settings
from cli.migrate.store.states import judge_backup
from cluster.admin.api.backup import BucketOutline
from cluster.admin.api.snapshots import SnapshotInfo
from ext.backup.settings import list_connections, with_portable_part
from s3.buckets.history import BucketHistory, Horizon, history_of
from s3.buckets.lifecycle import DAY_SECONDS, LifecycleRule, Transition
from s3.buckets.provenance import PROVENANCE_SETTING
from s3.buckets.settings import BucketSettings
from s3.objects.lock import LockDefaults


def store(created_ms, provenance="", *, is_empty=False):
    return {
        "data": BucketOutline("data", "root", "", created_ms, is_empty, provenance, 0, 0, False)
    }


@pytest.mark.parametrize(
    ("source", "target", "verdict"),
    [
        (store(1), {}, None),
        (store(1), store(2, is_empty=True), None),
        (store(1), store(2), False),
        (store(1), store(2, "created=1&backup=0"), True),
        ({}, store(2, "created=1&backup=0"), False),  # formed anew
        ({}, store(2, "created=1&backup=0", is_empty=True), False),  # its runs have the objects
        (store(3, "created=2"), store(2, "created=1&backup=0"), False),  # restored
        (store(3, "created=2"), store(2, "created=3&backup=0"), True),  # and accepted
    ],
)
def test_a_backup_is_recognized_by_its_buckets(source, target, verdict):
    assert judge_backup(source, target) is verdict


def restored(settings):
    (backup,) = store(2, PROVENANCE_SETTING.within(settings).text).values()
    return plan_restored_settings(backup, settings, resumes_rules=True)


def name_staying(runs, retention):
    """Takes the name and the hour of each run."""
    listed = [
        SnapshotInfo(
            bucket="b", name=name, readable_as="", created_ms=hour * 3_600_000, kind="backup"
        )
        for name, hour in runs.items()
    ]
    outdated = list_outdated(listed, retention)
    return [run.name for run in listed if run not in outdated]


@pytest.mark.parametrize(
    ("runs", "retention", "staying"),
    [
        ({f"run-{n}": n for n in range(50)}, Retention(2, 2), ["run-24", "run-48", "run-49"]),
        ({f"run-{n}": n for n in range(50)}, Retention(1, 0), ["run-49"]),
        ({"run-1": 0, "run-2": 9000, "run-3": 9001}, Retention(1, 2), ["run-1", "run-2", "run-3"]),
        (
            {"before-run-1": 0, "run-1": 1, "run-2": 2, "before-run-4": 3, "run-4": 4, "run-5": 5},
            Retention(2, 1),
            ["before-run-1", "run-1", "run-4", "run-5"],
        ),
        (
            {"run-1": 0, "before-run-3": 24, "before-run-4": 48, "run-4": 49},
            Retention(2, 0),
            ["run-1", "before-run-4", "run-4"],
        ),
    ],
)
def test_the_last_runs_and_the_first_of_each_day_stay(runs, retention, staying):
    assert name_staying(runs, retention) == staying


def test_a_backup_pauses_lifecycle_rules_and_a_restore_resumes_them():
    rules = tuple(LifecycleRule(rule_id=str(n), enabled=n % 3 > 0, days=1) for n in range(1000))
    moving = LifecycleRule(rule_id="cold", enabled=True, transitions=(Transition("COLD", 1),))
    original = BucketSettings(lifecycle=(moving, *rules))
    assert list_connections(original) == ["transitions to COLD"]
    backup = plan_backup_settings(original, 1, now=0)
    assert not any(rule.enabled for rule in backup.lifecycle)
    assert restored(backup).lifecycle == rules


def test_a_copy_remembers_how_far_the_rules_of_its_original_have_reached():
    rule = LifecycleRule(rule_id="old", enabled=True, prefix="logs/", old_days=3)
    backup = plan_backup_settings(BucketSettings(lifecycle=(rule,)), 5, now=10.5 * DAY_SECONDS)
    expected = BucketHistory(5, (Horizon("logs/", 7 * DAY_SECONDS * 1000),))
    assert history_of(backup) == expected
    assert history_of(restored(backup)) == expected


def test_an_import_changes_neither_the_owner_nor_object_lock_nor_the_connections():
    own = BucketSettings(owner_id="a", lock=LockDefaults(True), extensions={"logging": b"own"})
    wanted = BucketSettings(owner_id="b", extensions={"logging": b"", "replication": b""})
    assert with_portable_part(own, wanted) == own
