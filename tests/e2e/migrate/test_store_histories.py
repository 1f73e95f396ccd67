"""In random histories with killed runs, each complete run restores what the store had at its moment."""

import random
import subprocess
import time
from contextlib import closing
from itertools import count

import pytest

from cli.client import send_request
from cli.output.text import format_time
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
    relay,
    restore,
    signed_by,
)
from tests.support.migrate.stores import connect, migration

pytestmark = [pytest.mark.e2e, pytest.mark.long]
KEEP_ALL = "--keep-runs=12"  # a run that is killed late also counts


def kill_at_random(store, backup, rng):
    """Kills a run before one of its requests to the backup, unless it has fewer."""
    requests = count(rng.randrange(60), -1)

    def pass_on(data):
        if data.startswith((b"PUT", b"POST", b"DELETE")) and next(requests) == 0:
            command.kill()
        return data

    with (
        relay(backup, change_requests=pass_on) as (url, _),
        subprocess.Popen(**migration(store, backup, *WHOLE, KEEP_ALL, target_url=url)) as command,
    ):
        command.wait()


def read_keys(node):
    """Returns the versions of all buckets with their ACLs, and the settings that a restore never narrows."""
    state = read_store(node, [])
    names = [row["bucket"] for row in state["ListAllBuckets"]]
    return {
        name: (
            state[name]["keys"],
            state[name]["acls"][1:],
            [state[name]["settings"][setting] for setting in ("tags", "encryption")],
        )
        for name in names
    }


@pytest.mark.parametrize("seed", range(8))
def test_a_restored_backup_equals_the_original(tmp_path, seed):
    with (
        new_store(tmp_path / "store") as store,
        new_store(tmp_path / "backup") as backup,
        new_store(tmp_path / "new") as new,
        closing(History(store, random.Random(seed))) as history,
    ):
        history.begin()
        moments = {}
        for _ in range(4):
            history.advance(35)
            kill_at_random(store, backup, history.rng)
            history.advance(35)
            copy_store(store, backup, KEEP_ALL)
            moments[format_time(time.time_ns() // 1_000_000 + 1, "milliseconds")] = read_keys(store)
            assert changes_of(copy_store(store, backup, KEEP_ALL)) == {}
        for number, (moment, keys) in enumerate(moments.items()):
            with new_store(tmp_path / str(number)) as earlier:
                restore(backup, earlier, f"--as-of={moment}Z")
                assert read_keys(earlier) == keys
        original = read_store(store, history.pairs)
        restore(backup, new)
        assert read_store(new, history.pairs) == original
        original = read_store(store, [])
        for row in original["ListAllBuckets"]:
            for rule in original[row["bucket"]]["settings"]["lifecycle"] or ():
                rule["Status"] = "Disabled"
        assert read_store(backup, []) == original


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
        original = read_store(store, [])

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
            assert read_store(target, []) == original
