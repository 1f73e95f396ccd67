"""A real node delivers to real webhooks, NATS and Redis, and shows events to watchers."""

import asyncio
import contextlib
import hashlib
import itertools
import json
import os
import re
import shlex
import subprocess
from urllib.parse import urlencode

import confluent_kafka
import httpx2
import nats
import pytest
import redis
from botocore.exceptions import ClientError
from standardwebhooks import Webhook

from cli.s3_client import send_s3
from cluster.admin.api import iam
from cluster.admin.api.base import AdminError
from cluster.admin.api.buckets import CreateAccount, RemoveAccount
from ext.notifications import api
from tests.support.certificates import make_files
from tests.support.checkout import ROOT
from tests.support.e2e.client import Client
from tests.support.e2e.cluster import free_port
from tests.support.e2e.expiry_rules import RULES as EXPIRY
from tests.support.e2e.forking import ForkedProcess
from tests.support.e2e.real_clients import CLEAN_ENVIRONMENT, in_environment
from tests.support.identity.clients import allowing, aws_client
from tests.support.notifications.receivers import Receiver, key_in, rules_xml, running_server
from tests.support.programs import require
from tests.support.replication.sites import create_versioned, rule, set_rules
from tests.support.tier.processes import add_tier, transition_rule
from tests.support.waiting import block_until

pytestmark = pytest.mark.e2e
GROUPS = "ObjectCreated", "ObjectRemoved", "ObjectTagging", "ObjectAcl", "LifecycleExpiration"
MD5 = hashlib.md5(b"hello").hexdigest()


def s3_of(node):
    return contextlib.closing(aws_client("s3", node, node.access_key, node.secret_key))


def test_each_kind_of_write_sends_its_signed_message(scene, tmp_path):
    make_files(tmp_path)
    key, trusted = "tmp/a b+ü", (tmp_path / "cert.pem").read_text()
    at = {"Bucket": scene.name, "Key": key}
    with Receiver(tls=tmp_path) as hook, s3_of(scene.node) as s3:
        added = scene.add_target("webhook", f"{hook.url}?hush=1", "t0ken", ca_certificates=trusted)
        filters = {"Key": {"FilterRules": [{"Name": "prefix", "Value": "tmp/"}]}}
        events = [f"s3:{group}:*" for group in GROUPS]
        rules = [{"Id": "all", "QueueArn": added.arn, "Events": events, "Filter": filters}]
        s3.put_bucket_notification_configuration(
            Bucket=scene.name, NotificationConfiguration={"QueueConfigurations": rules}
        )
        stored = s3.get_bucket_notification_configuration(Bucket=scene.name)
        assert stored["QueueConfigurations"] == rules

        put = s3.put_object(**at, Body=b"hello", ServerSideEncryption="AES256")
        s3.put_object(Bucket=scene.name, Key="filtered", Body=b"hello")
        with pytest.raises(ClientError, match="PreconditionFailed"):
            s3.put_object(**at, IfNoneMatch="*")
        s3.put_object_tagging(**at, Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
        s3.delete_object_tagging(**at)
        s3.put_object_acl(**at, ACL="authenticated-read")
        s3.copy_object(**at, CopySource=f"{scene.name}/filtered")
        upload = {"UploadId": s3.create_multipart_upload(**at)["UploadId"]}
        part = {"PartNumber": 1, "ETag": s3.upload_part(**at, **upload, PartNumber=1)["ETag"]}
        s3.complete_multipart_upload(**at, **upload, MultipartUpload={"Parts": [part]})
        s3.delete_object(**at)
        s3.delete_object(**at)
        s3.put_bucket_versioning(Bucket=scene.name, VersioningConfiguration={"Status": "Enabled"})
        marker = s3.delete_objects(Bucket=scene.name, Delete={"Objects": [{"Key": key}]})
        version_id = s3.put_object(**at)["VersionId"]
        scene.s3("PUT", "", EXPIRY, "lifecycle")
        records = hook.records(10)

    assert [record["eventName"] for record in records] == [
        "ObjectCreated:Put",
        "ObjectTagging:Put",
        "ObjectTagging:Delete",
        "ObjectAcl:Put",
        "ObjectCreated:Copy",
        "ObjectCreated:CompleteMultipartUpload",
        "ObjectRemoved:Delete",
        "ObjectRemoved:DeleteMarkerCreated",
        "ObjectCreated:Put",
        "LifecycleExpiration:DeleteMarkerCreated",
    ]
    objects = [record["s3"]["object"] for record in records]
    sequencers = [one.pop("sequencer") for one in objects]
    assert sequencers == sorted(set(sequencers))
    assert objects[0] == {"key": "tmp/a+b%2B%C3%BC", "size": 5, "eTag": MD5}
    assert objects[7].pop("versionId") == marker["Deleted"][0]["DeleteMarkerVersionId"]
    assert objects[6] == objects[7] == {"key": "tmp/a+b%2B%C3%BC"}
    assert objects[8]["versionId"] == version_id
    first = records[0]
    assert first["responseElements"]["x-amz-request-id"] == put["ResponseMetadata"]["RequestId"]
    assert first["requestParameters"] == {"sourceIPAddress": "127.0.0.1"}
    assert first["s3"]["configurationId"] == "all"
    assert (
        first["s3"]["bucket"]["ownerIdentity"] == first["userIdentity"] == {"principalId": "root"}
    )
    assert records[-1]["userIdentity"] == {"principalId": "storectl"}
    for post in hook.accepted:
        assert (post.path, post.headers["authorization"]) == ("/events?hush=1", "Bearer t0ken")
        Webhook(added.signing_secret).verify(post.body, post.headers)
    visible = repr(scene.info()).encode() + scene.node.log.read_bytes()
    visible += b"".join(path.read_bytes() for path in scene.node.drive(1).glob("meta.db*"))
    assert not re.search(rb"t0ken|hush=|whsec_", visible)


@pytest.mark.long
def test_forms_replication_and_tiers_send_their_events(scene):
    """The node is its own remote."""
    node, name, copies = scene.node, scene.name, f"{scene.name}-copies"
    groups = "ObjectCreated:*", "Replication:*", "ObjectRestore:*", "LifecycleTransition"
    rules = rules_xml(f"{name}:webhook", events=[f"s3:{group}" for group in groups])

    def events(count, bucket=name):
        records = hook.records(count)
        return [one["eventName"] for one in records if one["s3"]["bucket"]["name"] == bucket]

    with Receiver() as hook, s3_of(node) as s3:
        scene.add_target("webhook", hook.url)
        create_versioned(copies, s3)
        s3.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})
        for bucket in name, copies:
            send_s3(node.state, "PUT", bucket, query={"notification": ""}, body=rules)
        add_tier(node, "COLD", node, "cold")
        set_rules(s3, name, "cold", rule(copies))
        form = s3.generate_presigned_post(name, "key")
        files = {"file": bytes(200_000)}
        httpx2.post(form["url"], data=form["fields"], files=files).raise_for_status()
        assert events(3, copies) == ["ObjectCreated:Put"]
        scene.s3("PUT", "", transition_rule("COLD"), "lifecycle")
        hook.records(4)
        s3.restore_object(Bucket=name, Key="key", RestoreRequest={"Days": 1})
        assert events(7) == [
            "ObjectCreated:Post",
            "Replication:OperationCompletedReplication",
            "LifecycleTransition",
            *(f"ObjectRestore:{step}" for step in ("Post", "Completed", "Delete")),
        ]
    assert {one["s3"]["object"]["size"] for one in hook.records(7)} == {200_000}


def test_an_outage_and_a_crash_lose_nothing_and_delay_no_other_target(scene):
    keys = [f"key-{number % 10}" for number in range(30)]
    with Receiver(lambda _: 503) as down, Receiver() as other:
        scene.add_target("webhook", down.url)
        scene.admin(api.AddTarget("other", api.TargetSettings(kind="webhook", url=other.url)))
        scene.s3("PUT", "", rules_xml(f"{scene.name}:webhook", "other:webhook"), "notification")
        for size, key in enumerate(keys):
            scene.s3("PUT", key, bytes(size))
        other.records(len(keys))
        block_until(lambda: scene.info().problem == "it has answered with status 503")
        with pytest.raises(AdminError, match=f"is used by {scene.name}"):
            scene.admin(api.RemoveTarget(scene.name))
        scene.s3("PUT", "", rules_xml(), "notification")
        with pytest.raises(AdminError, match="has undelivered events"):
            scene.admin(api.RemoveTarget(scene.name))

        scene.node.kill()
        down.answer = lambda _: 200
        scene.node.start()
        block_until(lambda: scene.info().pending == 0)
        objects = [record["s3"]["object"] for record in down.records(len(keys))]
    for key in set(keys):
        sizes = dict.fromkeys(one["size"] for one in objects if one["key"] == key)
        assert list(sizes) == [size for size, written in enumerate(keys) if written == key]
    assert scene.info().dead_letters == 0


def test_refused_messages_block_no_others_and_are_replayed_or_discarded(scene):
    statuses = {"one": 400, "two": 422, "crashes": 500}
    with Receiver(lambda key: statuses.get(key, 200)) as hook:
        scene.add_target("webhook", hook.url)
        for key in (*statuses, "good"):
            scene.s3("PUT", key)
        block_until(lambda: hook.keys() == ["good"] and scene.info().dead_letters == 2)
        letters = {one.event.key: one for one in scene.admin(api.ListDeadLetters(scene.name))}
        assert letters["two"].reason == "it has answered with status 422"

        statuses.clear()
        assert scene.admin(api.ReplayDeadLetters(scene.name, (letters["one"].id,))).count == 1
        block_until(lambda: sorted(hook.keys()) == ["crashes", "good", "one"])
        assert letters["one"].id in {post.headers["webhook-id"] for post in hook.accepted}
        assert scene.node.storectl("target", "replay", scene.name, "unknown").returncode == 5
        assert scene.admin(api.DiscardDeadLetters(scene.name)).count == 1
        assert scene.admin(api.ListDeadLetters(scene.name)) == []


@pytest.mark.long
def test_failing_messages_at_the_head_of_a_backlog_do_not_starve_the_rest(scene):
    with Receiver(lambda _: 503) as hook:
        scene.add_target("webhook", hook.url)
        scene.s3("PUT", "good-first")
        for number in range(40):
            scene.s3("PUT", f"bad-{number}")
        scene.s3("PUT", "good-last")
        block_until(lambda: scene.info().pending >= 42)
        hook.answer = lambda key: 200 if key.startswith("good") else 500
        hook.records(2)


def test_an_account_uses_only_the_targets_that_name_it(scene):
    node, settings = scene.node, {"kind": "webhook", "url": "http://127.0.0.1:1"}
    scene.admin(CreateAccount("acme"))
    scene.admin(iam.AddUser("ann", account="acme", policies=("readwrite",)))
    pair = scene.admin(iam.CreateAccessKey("ann"))
    scene.add_target(**settings)
    with contextlib.closing(Client(node.endpoint, pair.access_key, pair.secret_key)) as ann:

        def use(kind):
            return ann.ask("PUT", "/anns", rules_xml(f"{scene.name}:{kind}"), "notification")[0]

        ann.ask("PUT", "/anns")
        assert use("webhook") == 400
        scene.add_target(**settings, accounts=("acme",))
        assert (use("redis"), use("webhook")) == (400, 200)
        with pytest.raises(AdminError, match="bucket anns uses"):
            scene.add_target(**settings)
        scene.admin(api.RemoveTarget(scene.name, force=True))
        assert b"Queue" not in ann.ask("GET", "/anns", b"", "notification")[2]


def test_a_later_account_with_the_same_name_does_not_inherit_a_target(scene):
    scene.admin(CreateAccount("twice"))
    scene.add_target("webhook", "http://127.0.0.1:1", accounts=("twice",))
    assert scene.info().settings.accounts == ("twice",)
    scene.admin(RemoveAccount("twice"))
    scene.admin(CreateAccount("twice"))
    scene.admin(iam.AddUser("bob", account="twice", policies=("readwrite",)))
    pair = scene.admin(iam.CreateAccessKey("bob"))
    with contextlib.closing(Client(scene.node.endpoint, pair.access_key, pair.secret_key)) as bob:
        bob.ask("PUT", "/bobs")
        assert bob.ask("PUT", "/bobs", rules_xml(f"{scene.name}:webhook"), "notification")[0] == 400


def test_the_expiry_of_an_unversioned_object_is_a_deletion(scene):
    with Receiver() as hook:
        scene.add_target("webhook", hook.url)
        events = "s3:LifecycleExpiration:*", "s3:ObjectRemoved:*"
        scene.s3("PUT", "", rules_xml(f"{scene.name}:webhook", events=events), "notification")
        scene.s3("PUT", "tmp/key", b"hello")
        scene.s3("PUT", "", EXPIRY, "lifecycle")
        (record,) = hook.records(1)
    assert record["eventName"] == "LifecycleExpiration:Delete"
    assert record["s3"]["object"].keys() == {"key", "sequencer"}


def test_redis_gets_the_events_of_its_outage(scene, tmp_path):
    make_files(tmp_path)
    port, trusted = free_port(), tmp_path / "cert.pem"
    options = f"--port 0 --tls-port {port} --bind 127.0.0.1 --requirepass pw --tls-auth-clients no"
    options += " --tls-cert-file cert.pem --tls-key-file key.pem"
    url, settings = f"rediss://127.0.0.1:{port}/2", {"ca_certificates": trusted.read_text()}
    scene.add_target("redis", url, "wrong", topic="events", **settings)
    scene.s3("PUT", "early")
    with (
        running_server(port, tmp_path, require("redis-server"), *options.split()),
        redis.Redis.from_url(url, password="pw", ssl_ca_certs=str(trusted)) as client,
    ):
        block_until(lambda: "Authentication" in (scene.info().problem or ""))
        scene.add_target("redis", url, "pw", topic="events", **settings)
        block_until(lambda: client.xlen("events"))
        ((_, entry),) = client.xrange("events")
    assert entry[b"subject"] == f"{scene.name}/early".encode()
    assert key_in(entry[b"message"]) == "early"


def test_nats_gets_the_events_of_its_outage_and_a_refusal_is_not_a_delivery(scene, tmp_path):
    port = free_port()
    url = f"nats://127.0.0.1:{port}"
    (tmp_path / "nats.conf").write_text(f"""
        listen: "127.0.0.1:{port}", jetstream {{ store_dir: data }}
        authorization {{ users: [{{user: ann, password: pw, permissions: {{publish: {{deny: secret}}}}}}] }}
    """)
    hosts = f"{url},127.0.0.1:1"  # of which the second is down
    login = {"token": "pw", "user": "ann"}
    scene.add_target("nats", hosts, **login, topic="secret")
    scene.s3("PUT", "early")

    async def receive():
        async with await nats.connect(url, user="ann", password="pw") as client:
            plain = await client.subscribe("plain")
            await client.jetstream().add_stream(name="kept", subjects=["kept"])
            scene.add_target("nats", hosts, **login, topic="plain")
            first = await plain.next_msg(60)
            scene.add_target("nats", hosts, **login, topic="kept", jetstream=True)
            scene.s3("PUT", "late")
            stream = await client.jetstream().subscribe("kept")
            return first, await stream.next_msg(60)

    with running_server(port, tmp_path, require("nats-server"), "-c", "nats.conf"):
        block_until(lambda: "permissions violation" in (scene.info().problem or "").lower())
        # A retry with these settings may still be running when the stream is added.
        scene.add_target("nats", hosts, **login, topic="of-no-stream", jetstream=True)
        with pytest.raises(AdminError, match="no response from stream"):
            scene.admin(api.ProbeTarget(scene.name))
        scene.add_target("nats", hosts, **login, topic="secret")
        first, second = asyncio.run(receive())
    assert (key_in(first.data), key_in(second.data)) == ("early", "late")
    assert first.headers["Nats-Msg-Id"] != second.headers["Nats-Msg-Id"]


def test_nats_is_reached_over_tls_only_with_a_trusted_certificate(scene, tmp_path):
    make_files(tmp_path, address="127.0.0.2")
    port, trusted = free_port(), {"ca_certificates": (tmp_path / "cert.pem").read_text()}
    command = require("nats-server"), "-a", "127.0.0.1", "-p", port, "--auth", "t0ken", "-V"

    def probe(host, scheme="tls", **settings):
        target = api.TargetSettings(
            kind="nats", url=f"{scheme}://{host}:{port}", topic="t", **settings
        )
        scene.admin(api.AddTarget(scene.name, target, "t0ken", replace=True))
        scene.admin(api.ProbeTarget(scene.name))

    with (
        running_server(port, tmp_path, *command),
        pytest.raises(AdminError, match="secure connection"),
    ):
        probe("localhost", **trusted)
    with running_server(
        port, tmp_path, *command, "--tls", "--tlscert=cert.pem", "--tlskey=key.pem"
    ):
        for scheme in "tls", "nats":
            with pytest.raises(AdminError, match=r"certificate verify failed: self.signed"):
                probe("localhost", scheme)
        with pytest.raises(AdminError, match=r"certificate is not valid for '127.0.0.1'"):
            probe("127.0.0.1", **trusted)
        assert "CONNECT" not in (tmp_path / "server.log").read_text()  # which carries the token
        scene.add_target("nats", f"tls://localhost:{port}", "t0ken", topic="t", **trusted)
        scene.s3("PUT", "over-tls")
        block_until(lambda: "over-tls" in (tmp_path / "server.log").read_text())
        block_until(lambda: scene.info().pending == 0)


def test_kafka_gets_the_events_of_an_object_in_one_partition(scene):
    """The broker is the one that librdkafka has for tests. It speaks the protocol, but neither TLS nor SASL."""
    owner = confluent_kafka.Producer({"test.mock.num.brokers": 2})
    hosts = ",".join(f"{one.host}:{one.port}" for one in owner.list_topics("t").brokers.values())
    scene.add_target("kafka", f"kafka://{hosts}", topic="t")
    for size in range(5):
        scene.s3("PUT", "key", bytes(size))
    with confluent_kafka.Consumer({"bootstrap.servers": hosts, "group.id": "test"}) as consumer:
        partitions = consumer.list_topics("t").topics["t"].partitions
        consumer.assign([confluent_kafka.TopicPartition("t", number, 0) for number in partitions])
        found = consumer.consume(5, timeout=60)
    assert len({(one.partition(), one.key()) for one in found}) == 1
    assert found[0].key() == f"{scene.name}/key".encode()
    sizes = [json.loads(one.value())["Records"][0]["s3"]["object"]["size"] for one in found]
    assert sizes == list(range(5))
    block_until(lambda: scene.info().pending == 0)
    scene.admin(api.ProbeTarget(scene.name))


def test_a_listener_gets_its_events_until_it_loses_the_permission(scene):
    node, query = scene.node, urlencode({"events": "s3:ObjectCreated:*", "prefix": "a"})
    scene.admin(iam.SetPolicy("listening", allowing("s3:List*")))
    scene.admin(iam.AddUser("lisa", policies=("listening",)))
    pair = scene.admin(iam.CreateAccessKey("lisa"))
    with contextlib.closing(Client(node.endpoint, pair.access_key, pair.secret_key)) as lisa:
        path = f"/{scene.name}"
        assert lisa.ask("GET", path, query="events=s3%3ABucketCreated%3A%2A")[0] == 400
        headers = lisa.sign("GET", path, query=query)
        lisa.connection.request("GET", f"{path}?{query}", headers=headers)
        with lisa.connection.getresponse() as lines:
            records = (record for line in lines for record in json.loads(line)["Records"])
            for method, key in ("PUT", "b"), ("PUT", "a 1"), ("DELETE", "a 1"), ("PUT", "a 2"):
                scene.s3(method, key, b"hello" * (method == "PUT"))
            for record, key in zip(itertools.islice(records, 2), ("a 1", "a 2"), strict=True):
                assert record["eventName"] == "s3:ObjectCreated:Put"
                assert record["s3"]["object"].items() > {"key": key, "eTag": MD5}.items()
            scene.admin(iam.DetachPolicy("lisa", "listening"))
            scene.s3("PUT", "a 3")
            assert list(records) == []


@pytest.mark.long
def test_the_commands_of_the_guide_work(node, tmp_path, monkeypatch):
    guide = (ROOT / "docs/how-to/notifications.md").read_text()
    script = "".join(re.findall(r"^```sh\n(.*?)^```", guide, re.MULTILINE | re.DOTALL))
    monkeypatch.chdir(tmp_path)
    for name in "token.txt", "password.txt", "cat.jpg":
        (tmp_path / name).write_text("hello")
    environment = CLEAN_ENVIRONMENT | {
        "PATH": f"{os.path.dirname(in_environment('awscli', 'aws'))}:{os.environ['PATH']}",  # noqa: PTH120
        "AWS_ENDPOINT_URL": node.endpoint,
        "AWS_ACCESS_KEY_ID": node.access_key,
        "AWS_SECRET_ACCESS_KEY": node.secret_key,
        "STORECTL_STATE": str(node.state),
    }

    def run(command):
        if not command.startswith("storectl"):
            return subprocess.check_output(["bash", "-ec", command], env=environment, text=True)
        output = tmp_path / "output"
        output.write_text("")
        process = ForkedProcess(shlex.split(command)[1:], environment, output, output)
        if command.startswith("storectl watch"):
            block_until(output.read_text)
            for key in "dog.png", "dog.jpg":
                s3.put_object(Bucket="photos", Key=key, Body=b"hello")
        assert process.wait(120) == 0, output.read_text()
        return output.read_text()

    printed = {}
    with Receiver(lambda key: 400 * (key == "cat.jpg") or 200) as old, Receiver() as new:
        script = script.replace("https://app.example.com/events", old.url)
        script = script.replace("https://new.example.com/events", new.url)
        with s3_of(node) as s3:
            s3.create_bucket(Bucket="photos")
            for command in re.findall(r"cat .*?\nEND|[^\n]+", script, re.DOTALL):
                if command == "storectl target list":
                    node.wait_logged("DeadLettersAdded target=thumbnails")
                printed.setdefault(" ".join(command.split()[1:3]), run(command))
        block_until(lambda: "cat.jpg" in new.keys())  # noqa: SIM118
    assert old.keys() == ["s3:TestEvent"]
    (secret,) = re.findall(r"whsec_\S+", printed["target add"])
    Webhook(secret).verify(new.accepted[0].body, new.accepted[0].headers)
    assert re.search(r"thumbnails:webhook +http\S+ +- .* 1 +photos\n", printed["target list"])
    assert "s3:ObjectCreated:Put  photos/cat.jpg" in printed["target dead-letters"]
    assert printed["target replay"] == "1 dead letter queued for delivery\n"
    assert "s3:ObjectCreated:Put photos/dog.jpg  5 B  root@127.0.0.1\n" in printed["watch photos"]
