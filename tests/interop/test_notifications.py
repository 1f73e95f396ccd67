"""aws-cli and MinIO's client configure and watch the events of a cluster in which nodes are killed."""

import contextlib
import http.client
import json
import subprocess
import threading

import pytest

from tests.interop.installed import PROGRAMS
from tests.support.e2e.cluster import running_cluster
from tests.support.e2e.real_clients import in_environment, run
from tests.support.notifications.receivers import Receiver
from tests.support.waiting import block_until

pytestmark = pytest.mark.interop
ARN = "arn:storectl:sqs::hook:webhook"


def test_every_acknowledged_write_is_announced_whichever_node_is_killed(tmp_path):
    with running_cluster(tmp_path) as cluster, Receiver() as hook:
        first = cluster.nodes[0]
        keys = {"AWS_ACCESS_KEY_ID": first.access_key, "AWS_SECRET_ACCESS_KEY": first.secret_key}

        def aws(node, *arguments):
            program = in_environment("awscli", "aws")
            return run(program, "--endpoint-url", node.endpoint, *arguments, env=keys)

        assert first.storectl("target", "add", "hook", "webhook", hook.url).returncode == 0
        aws(cluster.nodes[1], "s3", "mb", "s3://data")
        rules = {"QueueConfigurations": [{"QueueArn": ARN, "Events": ["s3:ObjectCreated:*"]}]}
        setting = "--bucket=data", f"--notification-configuration={json.dumps(rules)}"
        aws(cluster.nodes[2], "s3api", "put-bucket-notification-configuration", *setting)
        written, files = set(), tmp_path / "files"
        files.mkdir()
        for number in range(100):
            (files / str(number)).write_bytes(bytes(100 * number))

        def write_until_killed(number):
            client = contextlib.closing(cluster.client(number))
            with contextlib.suppress(OSError, http.client.HTTPException), client as s3:
                for count in range(10_000):
                    if s3.ask("PUT", f"/data/own-{number}-{count}")[0] == 200:
                        written.add(f"own-{number}-{count}")

        for number, victim in enumerate(cluster.nodes):

            def answer(key, victim=victim, trigger=f"{number}/50"):
                if key == trigger and victim.process is not None:
                    victim.kill()  # before the event is confirmed
                return 200

            hook.answer = answer
            writer = threading.Thread(target=write_until_killed, args=(number,))
            writer.start()
            aws(cluster.nodes[number - 1], "s3", "cp", "--recursive", files, f"s3://data/{number}/")
            writer.join()
            block_until(lambda victim=victim: victim.process is None)  # the hook has reaped it
            written.update(f"{number}/{file.name}" for file in files.iterdir())
            block_until(lambda: written <= set(hook.keys()))
            hook.answer = lambda _: 200
            victim.start()
            cluster.wait_ready()
        stored = json.loads(aws(first, "s3api", "list-objects-v2", "--bucket=data"))["Contents"]
        block_until(lambda: set(hook.keys()) == {one["Key"] for one in stored})


def test_mc_adds_rules_and_watches_the_writes_of_all_nodes(tmp_path):
    if not PROGRAMS.exists():
        pytest.skip("mc is not installed: run `make interop`")
    mc = [str(PROGRAMS / "bin" / "mc"), "--config-dir", str(tmp_path / "mc")]
    with running_cluster(tmp_path, workers=2) as cluster, Receiver() as hook:
        node, output = cluster.nodes[0], tmp_path / "watched"

        def put(number, key):
            with contextlib.closing(cluster.client(number)) as client:
                assert client.ask("PUT", f"/data/{key}", b"hello")[0] == 200

        assert node.storectl("target", "add", "hook", "webhook", hook.url).returncode == 0
        run(*mc, "alias", "set", "s3", node.endpoint, node.access_key, node.secret_key)
        run(*mc, "mb", "s3/data")
        run(*mc, "event", "add", "s3/data", ARN, "--event", "put,delete", "--suffix", ".jpg")
        assert f"{ARN}   s3:ObjectCreated:*,s3:ObjectRemoved:*" in run(
            *mc, "event", "ls", "s3/data"
        )
        with (
            output.open("w") as file,
            subprocess.Popen([*mc, "--json", "watch", "s3/data"], stdout=file) as watcher,
        ):
            try:
                block_until(lambda: put(0, "probe") or output.read_text())
                for number in range(3):
                    put(number, f"a/b {number}.jpg")
                block_until(lambda: output.read_text().count(".jpg") == 3)
                cluster.nodes[2].kill()
                run(*mc, "rm", "s3/data/a/b 0.jpg")
                block_until(lambda: "ObjectRemoved" in output.read_text())
                block_until(lambda: "ObjectAccessed" in output.read_text())
                assert len(hook.records(4)) >= 4
                run(*mc, "event", "rm", "s3/data", "--force")
                assert not run(*mc, "event", "ls", "s3/data")
                assert node.stop() == 0
                assert "stop_hangs" not in node.log.read_text()
            finally:
                watcher.kill()
    events = [json.loads(line).get("events", {}) for line in output.read_text().splitlines()]
    seen = [(one["type"], one["path"].split("/data/")[1]) for one in events if one]
    read = ("s3:ObjectAccessed:Head", "a/b 0.jpg")  # `mc rm` looks at the object first
    assert read in seen
    assert [one for one in seen if one[1] != "probe" and one != read] == [
        *(("s3:ObjectCreated:Put", f"a/b {number}.jpg") for number in range(3)),
        ("s3:ObjectRemoved:Delete", "a/b 0.jpg"),
    ]
