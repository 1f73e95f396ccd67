"""Replication from a store that has lost the metadata of some keys."""

from contextlib import closing

import pytest

from cli.client import send_request
from cluster.admin.api.replication import VerifyReplication
from cluster.engine.index.sqlite import Index
from cluster.engine.local.index_damage.journal.entries import JOURNAL_FILE
from tests.support.e2e.node import running_node
from tests.support.migrate.stores import connect
from tests.support.replication.sites import (
    ON,
    add_remote,
    catch_up,
    contents,
    create_versioned,
    rule,
    set_rules,
    status,
)
from tests.support.tier.processes import run
from tests.support.waiting import block_until

pytestmark = [pytest.mark.e2e, pytest.mark.long]


def test_a_scan_passes_a_corrupt_key_and_retries_it_until_it_is_given_up(tmp_path):
    with running_node(tmp_path, drives=1) as node:
        with closing(connect(node)) as s3:
            for bucket in "original", "replica":
                create_versioned(bucket, s3)
            for key in "before", "corrupt", "later":
                s3.put_object(Bucket="original", Key=key, Body=b"data")
        node.stop()
        (node.drive(1) / JOURNAL_FILE).unlink()  # or the row would be restored
        with closing(Index(node.drive(1), writable=True)) as index:
            index._db.execute("UPDATE head SET crc = crc + 1 WHERE instr(row, ?)", (b"corrupt",))
        node.start()
        add_remote(node, "self", node.endpoint, node)
        with closing(connect(node)) as s3:
            set_rules(s3, "original", "self", rule("replica", ExistingObjectReplication=ON))
            block_until(lambda: list(contents(s3, "replica")) == ["before", "later"], 30)
        block_until(lambda: status(node, "original")[0].failing_keys)
        (found,) = status(node, "original")
        assert ([one.key for one in found.failing_keys], found.high_water_ms) == (["corrupt"], None)
        verified = send_request(node.state, VerifyReplication("original"))
        assert (verified.versions, [one.key for one in verified.differences]) == (3, ["corrupt"])
        run(node, "heal", "give-up", "original", "corrupt", "--metadata", "--yes")
        catch_up(node, "original")
