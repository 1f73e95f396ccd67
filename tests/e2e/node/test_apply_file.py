"""A node that applies `apply.file` never undoes what has been changed since, such as a revocation."""

import copy
import json
import signal
from contextlib import closing

import pytest
import yaml

from cli.client import send_request
from cli.s3_client import send_s3
from cluster.admin.api import groups, iam, roles
from cluster.admin.api.backup import GetStoreDescription
from cluster.admin.api.inline_policies import RemoveInlinePolicy, SetInlinePolicy
from tests.support.e2e.node import NO_RESERVE, NodeProcess
from tests.support.identity.clients import allowing, trusting
from tests.support.waiting import block_until

pytestmark = pytest.mark.e2e
READING = json.loads(allowing("s3:GetObject"))
PUBLIC = json.loads(allowing("s3:GetObject", "arn:aws:s3:::open/*", Principal="*"))
SECRET = {"secret": {"file": "secret"}}
DECLARED = {
    "policies": {"reading": READING},
    "groups": {"staff": {"policies": ["readwrite"], "disabled": False}},
    "users": {
        "ann": {
            "policies": ["reading", "readwrite"],
            "inline_policies": {"own": READING},
            "groups": ["staff"],
            "disabled": False,
            "password": {"file": "secret"},
            "keys": {
                "rotated": SECRET,
                "removed": SECRET,
                "disabled": SECRET | {"disabled": False},
                "expired": SECRET | {"expires": "2099-01-01T00:00:00Z"},
            },
        },
        "bob": {"policies": ["readwrite"], "keys": {"of-bob": SECRET}},
    },
    "roles": {"reader": {"trust_policy": {"Statement": [trusting("root:root")]}}},
    "buckets": {"open": {"policy": PUBLIC}},
}
REVOCATIONS = [
    iam.SetPolicy("reading", allowing("s3:GetObject", "arn:aws:s3:::open/*")),
    groups.DisableGroup("staff"),
    groups.RemoveGroupMember("staff", "ann"),
    iam.DetachPolicy("ann", "readwrite"),
    RemoveInlinePolicy("user", "ann", "own"),
    SetInlinePolicy("user", "ann", "lock", allowing("*", Effect="Deny")),
    iam.DisableUser("ann"),
    iam.SetPassword("ann", "another password"),
    iam.RotateAccessKey("rotated", "another secret"),
    iam.RemoveAccessKey("removed"),
    iam.DisableAccessKey("disabled"),
    iam.LimitAccessKey("expired", expires_ms=1000),
    iam.RemoveUser("bob"),
    roles.RemoveRole("reader"),
]


class DeclaringNode:
    def __init__(self, directory):
        self.file = directory / "store.yaml"
        self.secret = directory / "secret"
        self.file.write_text(json.dumps(DECLARED))
        self.secret.write_text("the first secret")
        settings = NO_RESERVE | {"STORECTL_APPLY_FILE": str(self.file)}
        self.node = NodeProcess(directory, 1, "root-key", "root-secret-key", (), settings)
        self.node.drive(1).mkdir()
        self.node.start()
        self.node.wait_logged("DeclarationApplied")

    def close(self):
        self.node.kill()

    def send(self, request):
        return send_request(self.node.state, request)

    def export(self):
        return yaml.safe_load(self.node.storectl("export").stdout)

    def has_secret(self, key, secret):
        return self.send(iam.CompareSecret("key", key, secret))

    def apply(self, declared):
        self.file.write_text(json.dumps(declared))
        done = self.node.storectl("apply", str(self.file))
        assert done.returncode == 0, done.stderr
        # After a refusal the node tries again, and the next reload must not take that outcome for its own.
        block_until(self._has_applied, describe=self.node.log.read_text)

    def _has_applied(self):
        log = self.node.log.read_text()
        return log.rfind("DeclarationApplied") > log.rfind("DeclarationRefused")

    def reload(self, declared, outcome="DeclarationApplied"):
        before = self.node.log.read_text().count(outcome)
        self.file.write_text(json.dumps(declared))
        self.node.process.send_signal(signal.SIGHUP)
        block_until(
            lambda: self.node.log.read_text().count(outcome) > before,
            describe=self.node.log.read_text,
        )


@pytest.fixture
def store(tmp_path):
    with closing(DeclaringNode(tmp_path)) as started:
        yield started


def test_no_revocation_is_undone_by_a_restart_or_by_an_edit_of_something_else(store):
    for request in REVOCATIONS:
        store.send(request)
    send_s3(store.node.state, "DELETE", "open", query={"policy": ""})
    expected = store.export()
    store.node.stop()
    store.node.start()
    assert store.export() == expected
    store.node.wait_logged("DeclarationOverridden")

    edited = copy.deepcopy(DECLARED)
    edited["users"]["ann"]["policies"] = ["readwrite", "writeonly"]
    edited["buckets"]["open"]["tags"] = {"a": "b"}
    store.reload(edited)
    expected["users"]["ann"]["policies"] = ["writeonly"]
    expected["buckets"]["open"] = {"tags": {"a": "b"}}
    assert store.export() == expected
    assert store.has_secret("rotated", "another secret")
    assert store.send(iam.CompareSecret("password", "ann", "another password"))
    assert store.send(GetStoreDescription()).connections == []


def test_what_the_command_has_applied_is_not_applied_again(store):
    edited = copy.deepcopy(DECLARED)
    edited["users"]["eve"] = {}
    store.secret.write_text("the second secret")
    store.apply(edited)
    store.send(iam.RotateAccessKey("rotated", "another secret"))
    store.send(iam.RemoveUser("eve"))
    store.reload(edited)
    assert store.has_secret("rotated", "another secret")
    assert "eve" not in store.export()["users"]

    granting = copy.deepcopy(edited)
    granting["users"]["bob"] |= {"policies": ["readwrite", "reading"]}
    store.apply(granting)
    store.reload(edited)
    assert store.export()["users"]["bob"]["policies"] == ["readwrite"]

    denying = copy.deepcopy(edited)
    denying["policies"]["lock"] = json.loads(allowing("*", Effect="Deny"))
    denying["users"]["bob"] |= {"policies": ["readwrite", "lock"]}
    store.apply(denying)
    store.reload(edited, "DeclarationRefused")
    assert "lock" in store.export()["users"]["bob"]["policies"]


def test_neither_a_grant_nor_a_secret_returns_without_the_operator(store):
    store.reload(DECLARED | {"buckets": {"open": {"policy": None}}})
    store.reload(DECLARED, "DeclarationRefused")
    assert not store.export()["buckets"]["open"]
    store.apply(DECLARED)
    assert store.export()["buckets"]["open"]["policy"]
    store.reload(DECLARED | {"buckets": {"open": {"policy": None}}})
    assert not store.export()["buckets"]["open"]

    declared = {"users": {"bob": {"keys": {"of-bob": SECRET}}}}
    store.secret.write_text("the second secret")
    store.reload(declared)
    assert store.has_secret("of-bob", "the second secret")
    store.secret.write_text("the first secret")
    store.reload(declared, "DeclarationRefused")
    assert store.has_secret("of-bob", "the second secret")
    assert "storectl apply" in str(store.node.status()["warnings"])
    store.apply(declared)
    store.reload(declared)
    assert store.has_secret("of-bob", "the first secret")


@pytest.mark.long
def test_the_attempts_at_a_failing_file_do_not_repeat_what_has_succeeded(store):
    failing = {
        "users": {"eve": {"keys": {"of-eve": SECRET}}},
        "buckets": {"late": {"account": "tenant"}},
    }
    store.reload(failing, "DeclarationRefused")
    store.send(iam.RotateAccessKey("of-eve", "another secret"))
    store.reload(failing | {"accounts": {"tenant": None}})
    assert store.has_secret("of-eve", "another secret")


@pytest.mark.long
def test_a_node_lengthens_a_schedule_but_leaves_a_shorter_one_to_the_operator(store):
    for days in 5, 9:
        store.reload({"snapshot_schedule": {"daily": days}})
        assert store.export()["snapshot_schedule"] == {"daily": days}
    shorter = {"snapshot_schedule": {"daily": 2}, "buckets": {"new": None}}
    store.reload(shorter, "DeclarationRefused")
    assert "could remove snapshots" in store.node.log.read_text()
    exported = store.export()
    assert exported["snapshot_schedule"] == {"daily": 9}
    assert "new" in exported["buckets"]

    assert store.node.storectl("apply", str(store.file), "--yes").returncode == 0
    store.reload(shorter)
    assert store.node.storectl("snapshot", "schedule", "--all", "--daily=7").returncode == 0
    store.reload(shorter, "DeclarationOverridden")
    assert store.export()["snapshot_schedule"] == {"daily": 7}
