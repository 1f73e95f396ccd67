"""Damaged objects of every kind block no others, are reported, and can be given up, but readable ones cannot."""

import base64
import hashlib
import re
from contextlib import closing
from random import Random

import pytest

from cli.client import send_request
from cluster.admin.api.base import AdminError
from cluster.admin.api.healing import GetRepairStatus, GiveUpObject
from cluster.admin.api.status import GetClusterStatus, InspectObject
from tests.support.e2e.client import Client
from tests.support.e2e.moves import wait_until
from tests.support.e2e.node import running_node
from tests.support.tier.processes import run

pytestmark = [pytest.mark.e2e, pytest.mark.slow]
DATA = Random(1).randbytes(1_200_000)
LOCKED = {
    "x-amz-object-lock-mode": "COMPLIANCE",
    "x-amz-object-lock-retain-until-date": "2100-01-01T00:00:00Z",
    "x-amz-object-lock-legal-hold": "ON",
    "content-md5": base64.b64encode(hashlib.md5(DATA, usedforsecurity=False).digest()).decode(),
}


def store_damaged_objects(node, client):
    """Returns the id of an open upload, and the content of the damaged files by name."""
    client.ask("PUT", "/kept", headers={"x-amz-bucket-object-lock-enabled": "true"})
    client.ask("PUT", "/shared")
    run(node, "bucket", "dedup", "shared", "on")
    for key in ("locked", "noncurrent"):
        assert client.ask("PUT", f"/kept/{key}", DATA, headers=LOCKED)[0] == 200
    for key in ("one", "two"):
        assert client.ask("PUT", f"/shared/{key}", DATA)[0] == 200
    created = client.ask("POST", "/kept/open", query="uploads")[2].decode()
    upload = re.findall("<UploadId>(.*)</UploadId>", created)[0]
    assert client.ask("PUT", "/kept/open", DATA, query=f"partNumber=1&uploadId={upload}")[0] == 200
    # The shard of the duplicate is removed in the background.
    wait_until(node, lambda: len(list(node.root.glob("drive*/shards/*/*"))) == 4)
    files = {}
    for path in node.root.glob("drive*/shards/*/*"):
        files[path.name] = content = bytearray(path.read_bytes())
        content[300_000] ^= 1
        path.write_bytes(content)
    assert len(files) == 4
    assert client.ask("PUT", "/kept/open", DATA, query=f"partNumber=2&uploadId={upload}")[0] == 200
    return upload, files


@pytest.mark.long
def test_the_others_move_and_get_parity_and_the_damaged_ones_can_be_given_up(tmp_path):
    with (
        running_node(tmp_path, drives=1) as node,
        closing(Client(node.endpoint, node.access_key, node.secret_key)) as client,
    ):

        def ask(request):
            return send_request(node.state, request)

        upload, files = store_damaged_objects(node, client)
        intact = client.ask("PUT", "/kept/noncurrent", DATA, headers=LOCKED)[1]["x-amz-version-id"]
        (old,) = tmp_path.glob("drive*")
        for name in "abc":
            (tmp_path / name).mkdir()
            run(node, "drive", "add", str(tmp_path / name), "--yes", "--force")
        run(node, "drive", "retire", str(old), "--yes", "--no-wait", "--force")
        run(node, "layout", "code", "2+1", "--yes", "--no-wait", "--force")

        wait_until(node, lambda: ask(InspectObject("kept", "noncurrent")).parts[0].code == "2+1")
        wait_until(node, lambda: ask(GetClusterStatus()).moves is None)
        wait_until(node, lambda: ask(GetClusterStatus()).unreadable.blocking == 5)
        status = ask(GetClusterStatus())
        assert status.code_change.progress.seconds_left is None
        assert "kept/locked" in status.code_change.progress.waits_because
        assert any("heal give-up kept locked --version-id" in one for one in status.warnings)
        tail = client.ask("GET", "/kept/locked", headers={"range": "bytes=400000-"})
        assert tail[2] == DATA[400_000:]
        assert client.ask("GET", "/kept/locked", headers={"range": "bytes=290000-310000"})[0] == 503
        for name, content in files.items():
            assert [path.read_bytes() for path in old.rglob(name)] == [content]

        for readable in (
            GiveUpObject("kept", "noncurrent", version_id=intact),
            GiveUpObject("kept", "noncurrent", metadata=True),
            GiveUpObject("kept", "open", upload_id=upload, part=2),
        ):
            with pytest.raises(AdminError, match="can be read"):
                ask(readable)
        lost = ask(GetRepairStatus()).lost
        assert [one.key for one in lost] == ["locked", "noncurrent", "open", "one", "two"]
        for one in lost:
            run(node, "heal", "give-up", one.bucket, one.key, *one.options.split(), "--yes")
        node.wait_logged(lost[0].version_id)
        wait_until(node, lambda: ask(GetClusterStatus()).code_change is None)
        wait_until(node, lambda: ask(GetClusterStatus()).tolerates.drives == 1)
        assert client.ask("GET", "/kept/noncurrent")[2] == DATA
        parts = client.ask("GET", "/kept/open", query=f"uploadId={upload}")[2]
        assert re.findall(rb"<PartNumber>(\d)", parts) == [b"2"]


@pytest.mark.long
def test_an_object_is_not_given_up_for_a_drive_that_is_only_unmounted(tmp_path):
    with running_node(tmp_path, drives=3) as node:
        with closing(Client(node.endpoint, node.access_key, node.secret_key)) as client:
            client.ask("PUT", "/kept")
            assert client.ask("PUT", "/kept/key", DATA)[0] == 200
        node.wait_for_shards("/kept/key")
        node.stop()
        next(node.drive(1).glob("shards/*/*")).unlink()
        node.drive(2).rename(tmp_path / "unmounted")
        node.drive(2).mkdir()
        node.start()
        with pytest.raises(AdminError, match="may have the missing data"):
            send_request(node.state, GiveUpObject("kept", "key", version_id="null"))
