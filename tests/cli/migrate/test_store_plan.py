"""Which stores a backup may overwrite, and which settings it carries."""

import pytest

from cli.migrate.store.plan import judge_store, plan_settings
from cluster.admin.api.backup import BucketOutline
from ext.backup.settings import list_connections, with_portable_part
from s3.buckets.history import BucketHistory, Horizon, history_of
from s3.buckets.lifecycle import DAY_SECONDS, LifecycleRule, Transition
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
        (store(1), store(2, "created=1&backup=0"), True),
        ({}, store(2, "created=1&backup=0"), False),  # formed anew
        (store(3, "created=2"), store(2, "created=1&backup=0"), False),  # being restored
        (
            store(2, "created=1&backup=0"),
            store(3, "created=2&restoring=1"),
            True,
        ),  # it was interrupted
        (store(2, "created=1&backup=0"), store(3, "created=2&restoring=alone"), False),
        (store(2, "created=1&backup=0"), store(3, "created=2"), False),  # it has ended
        (store(3, "created=2"), store(2, "created=3&backup=0"), True),  # it was accepted
        (store(2, "created=1&backup=0"), store(1), False),  # the sides are exchanged
        (store(2, "created=1&backup=0"), store(1, is_empty=True), False),
        (store(2, "created=1&backup=0"), store(3, "created=2", is_empty=True), False),
        (store(2, "created=3&backup=0"), store(3, "created=2"), False),  # likewise, after a restore
        (store(1, "created=2&backup=zz"), store(2, "created=1"), True),  # a client has set that
    ],
)
def test_a_target_is_recognized_by_its_buckets(source, target, verdict):
    assert judge_store(source, target) is verdict


def test_a_backup_pauses_lifecycle_rules_and_a_restore_resumes_them():
    rules = tuple(LifecycleRule(rule_id=str(n), enabled=n % 3 > 0, days=1) for n in range(1000))
    moving = LifecycleRule(rule_id="cold", enabled=True, transitions=(Transition("COLD", 1),))
    original = BucketSettings(lifecycle=(moving, *rules))
    assert list_connections(original) == ["transitions to COLD"]
    backup = plan_settings(original, 1, now=0)
    assert not any(rule.enabled for rule in backup.lifecycle)
    assert plan_settings(backup, 2, now=0).lifecycle == rules


def test_a_copy_remembers_how_far_the_rules_of_its_original_have_reached():
    rule = LifecycleRule(rule_id="old", enabled=True, prefix="logs/", old_days=3)
    backup = plan_settings(BucketSettings(lifecycle=(rule,)), 5, now=10.5 * DAY_SECONDS)
    expected = BucketHistory(5, (Horizon("logs/", 7 * DAY_SECONDS * 1000),))
    assert history_of(backup) == expected
    assert history_of(plan_settings(backup, 9, now=20 * DAY_SECONDS)) == expected


def test_an_import_changes_neither_the_owner_nor_object_lock_nor_the_connections():
    own = BucketSettings(owner_id="a", lock=LockDefaults(True), extensions={"logging": b"own"})
    wanted = BucketSettings(owner_id="b", extensions={"logging": b"", "replication": b""})
    assert with_portable_part(own, wanted) == own
