"""In random histories, a restored backup equals the original, and a second run changes nothing."""

import random
import subprocess
from contextlib import closing

import pytest

from cli.client import send_request
from cluster.admin.api import buckets, iam
from tests.e2e.migrate.whole_store import (
    WHOLE,
    History,
    add_application,
    changes_of,
    copy_store,
    kill_when,
    new_store,
    read_store,
    signed_by,
)
from tests.support.migrate.stores import connect, migration

pytestmark = [pytest.mark.e2e, pytest.mark.long]


@pytest.mark.parametrize("seed", range(8))
def test_a_restored_backup_equals_the_original(tmp_path, seed):
    with (
        new_store(tmp_path / "store") as store,
        new_store(tmp_path / "backup") as backup,
        new_store(tmp_path / "new") as new,
        closing(History(store, random.Random(seed))) as history,
    ):
        history.begin()
        for _ in range(4):
            history.advance(70)
            copy_store(store, backup)
            assert changes_of(copy_store(store, backup)) == {}
        original = read_store(store, history.pairs)
        copy_store(backup, new)
        assert changes_of(copy_store(backup, new, "--accept-source")) == {}
        assert read_store(new, history.pairs) == original
        for row in original["ListAllBuckets"]:
            for rule in original[row["bucket"]]["settings"]["lifecycle"] or ():
                rule["Status"] = "Disabled"
        assert read_store(backup, history.pairs) == original


def test_a_backup_and_a_restore_can_be_killed_and_repeated(tmp_path):
    with (
        new_store(tmp_path / "store") as store,
        new_store(tmp_path / "backup") as backup,
        new_store(tmp_path / "new") as new,
    ):
        pairs = [add_application(store, "app", "sales")]
        for number in range(250):  # more than a page
            send_request(store.state, iam.AddUser(f"user-{number}"))
        with closing(connect(signed_by(store, pairs[0]))) as s3:
            s3.create_bucket(Bucket="data", ObjectLockEnabledForBucket=True)
            for number in range(200):
                s3.put_object(Bucket="data", Key=str(number % 150), Body=b"%d" % number)
        original = read_store(store, pairs)

        for source, target in (store, backup), (backup, new):

            def has_objects(node=target):
                return any(
                    row.versions for row in send_request(node.state, buckets.ListBucketUsage())
                )

            kill_when(source, target, lambda node=target: send_request(node.state, iam.ListUsers()))
            kill_when(source, target, has_objects)
            # The regular job must not take a half-restored store for the truth.
            refused = subprocess.run(
                **migration(target, source, *WHOLE), capture_output=True, check=False
            )
            assert refused.returncode == 1
            assert b"nothing was changed" in refused.stderr
            assert 0 < copy_store(source, target)["counts"]["copied_versions"] < 200
            assert read_store(target, pairs) == original
