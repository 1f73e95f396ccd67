"""`storectl apply`, `storectl export` and `apply.file` against real nodes, beginning with the commands of the guide."""

import json
import os
import re
import signal
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest
import yaml

from cli import exits
from tests.support.checkout import ROOT
from tests.support.e2e.client import Client
from tests.support.e2e.commands import json_output
from tests.support.e2e.forking import run_forked
from tests.support.e2e.node import NO_RESERVE, NodeProcess, running_node
from tests.support.identity.clients import trusting
from tests.support.metrics.scraping import Scraper
from tests.support.tier.processes import other_store
from tests.support.waiting import block_until

pytestmark = pytest.mark.e2e
GUIDE = (ROOT / "docs/how-to/declare-buckets-and-users.md").read_text()
EXAMPLE = re.search(r"```yaml\n(.*?)```", GUIDE, re.DOTALL)[1]
READING = {"Statement": [{"Effect": "Allow", "Action": "s3:GetObject", "Resource": "*"}]}
SECRET = {"file": "secret"}
EVERY_FIELD = {
    "encryption_keys": ["kek"],
    "policies": {"reading": READING},
    "policy_details": {"reading": {"description": "Reads", "tags": {"a": "b"}}},
    "accounts": {"tenant": {"quota": {"bytes": 1 << 30, "objects": 9}}},
    "groups": {
        "staff": {
            "policies": ["reading", "writeonly"],
            "disabled": True,
            "inline_policies": {"own": READING},
        }
    },
    "users": {
        "bob": {
            "account": "tenant",
            "policies": ["reading"],
            "disabled": True,
            "quota": {"objects": 5},
            "keys": {
                "bob-key": {"expires": "2099-01-01T00:00:00Z", "policy": READING, "disabled": True}
            },
        },
        "eve": {
            "groups": ["staff"],
            "inline_policies": {"own": READING},
            "details": {"path": "/a/", "tags": {"a": "b"}},
        },
    },
    "roles": {
        "auditor": {
            "account": "tenant",
            "trust_policy": {"Statement": [trusting("tenant:user/bob")]},
            "max_session_seconds": 7200,
            "policies": ["reading"],
            "inline_policies": {"own": READING},
            "details": {"description": "Audits"},
        }
    },
    "buckets": {
        "bobs": {
            "account": "tenant",
            "quota": {"bytes": 1000},
            "dedup": True,
            "versioning": "enabled",
            "object_lock": {"mode": "COMPLIANCE", "years": 1},
            "encryption": {"algorithm": "aws:kms", "key": "kek", "blocked": ["SSE-C"]},
            "ownership": "BucketOwnerEnforced",
            "tags": {"a": "b"},
            "lifecycle": [
                {
                    "ID": "some",
                    "Filter": {"And": {"Prefix": "p", "Tags": [{"Key": "k", "Value": "1"}]}},
                    "Status": "Enabled",
                    "Expiration": {"Days": 3},
                }
            ],
            "website": {"IndexDocument": {"Suffix": "index.html"}},
            "cors": [{"AllowedMethods": ["GET"], "AllowedOrigins": ["*"], "MaxAgeSeconds": 9}],
            "notifications": [
                {
                    "Id": "Key>",
                    "QueueArn": "arn:storectl:sqs::hook:webhook",
                    "Events": ["s3:ObjectTagging:*"],
                    "Filter": {"Key": {"FilterRules": [{"Name": "suffix", "Value": ".jpg"}]}},
                }
            ],
            "public_access_block": {
                "BlockPublicAcls": True,
                "IgnorePublicAcls": False,
                "BlockPublicPolicy": True,
                "RestrictPublicBuckets": False,
            },
            "policy": {
                "Statement": {
                    "Effect": "Deny",
                    "Principal": {"AWS": "arn:aws:iam::tenant:user/bob"},
                    "Action": "s3:DeleteObject",
                    "Resource": "arn:aws:s3:::bobs/*",
                }
            },
        }
    },
}


@pytest.fixture
def node(tmp_path):
    with running_node(tmp_path, drives=1) as started:
        yield started


def apply(node, declaration, *options, status=0):
    """Returns the steps as "verb subject", or the message of a failure."""
    file = node.root / "declared.yaml"
    file.write_text(declaration if isinstance(declaration, str) else json.dumps(declaration))
    done = node.storectl("apply", str(file), "--json", *options)
    assert done.returncode == status, done.stderr
    assert "hush" not in done.stdout + done.stderr + node.log.read_text()
    if status:
        return done.stderr
    return [f"{step['verb']} {step['subject']}" for step in json.loads(done.stdout)]


def export(node):
    text = node.storectl("export").stdout
    assert text.startswith("# This is not a full backup")
    return yaml.safe_load(text)


def status_of(node, access_key, secret, method, path):
    with closing(Client(node.endpoint, access_key, secret)) as client:
        return client.ask(method, path)[0]


@pytest.mark.long
def test_the_commands_of_the_guide_work(node):
    (node.root / "store.yaml").write_text(EXAMPLE)
    commands = re.findall(r"^    \$ (.*)$", GUIDE, re.MULTILINE)
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    done = subprocess.run(
        ["bash", "-ec", "\n".join([*commands, "echo $GALLERY_SECRET"])],
        cwd=node.root,
        env=os.environ | {"PATH": path, "STORECTL_STATE": str(node.state)},
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    *_, outcome, secret = done.stdout.splitlines()
    assert outcome == "nothing to change"
    assert "create bucket photos\n    + quota:\n" in done.stdout
    assert status_of(node, "gallery-key", secret, "PUT", "/photos/a") == 200
    assert status_of(node, "gallery-key", secret, "PUT", "/scratch/a") == 403


@pytest.mark.long
def test_every_field_is_applied_exported_changed_and_pruned(node):
    (node.root / "secret").write_text("hush-the-first\n")
    apply(node, {"accounts": {"tenant": None}})
    target = "hook", "webhook", "http://127.0.0.1:1", "--account=tenant"
    assert node.storectl("target", "add", *target).returncode == 0
    declared = json.loads(json.dumps(EVERY_FIELD))
    bob, bucket = declared["users"]["bob"], declared["buckets"]["bobs"]
    bob["password"] = bob["keys"]["bob-key"]["secret"] = SECRET
    settings = {"issuer": "http://127.0.0.1:1", "client_id": "console", "policy_claim": "groups"}
    declared["oidc_providers"] = {"sso": {"settings": settings, "client_secret": SECRET}}
    assert apply(node, declared, "--dry-run") == apply(node, declared) != []
    assert apply(node, declared) == []
    exported = export(node)
    assert apply(node, exported, "--prune") == []
    assert exported.pop("oidc_providers")["sso"]["settings"].items() >= settings.items()
    assert (exported.pop("remotes"), exported.pop("tiers"), [*exported.pop("targets")]) == (
        {},
        {},
        ["hook"],
    )
    assert exported == EVERY_FIELD

    (node.root / "secret").write_text("hush-the-second")
    assert apply(node, declared) == ["change user bob", "change key bob-key", "change provider sso"]
    bob |= {"disabled": False, "policies": ["readwrite"], "quota": None, "password": None}
    bob["keys"]["bob-key"] |= {"disabled": False, "expires": None, "policy": None}
    kept = {name: bucket[name] for name in ("account", "versioning", "object_lock")}
    bucket |= dict.fromkeys(bucket.keys() - kept.keys())
    declared["users"]["eve"] |= {"inline_policies": {}, "details": None}
    declared["roles"]["auditor"]["trust_policy"] = {"Statement": [trusting("root:user/eve")]}
    apply(node, declared)
    assert apply(node, declared) == []
    exported = export(node)
    assert exported["buckets"] == {"bobs": kept}
    assert (exported["users"]["eve"], exported["roles"]) == (
        {"groups": ["staff"]},
        declared["roles"],
    )
    assert status_of(node, "bob-key", "hush-the-second", "PUT", "/bobs/object") == 200

    empty = {section: {} for section in declared} | {"encryption_keys": []}
    assert apply(node, empty) == apply(node, {"encryption_keys": []}, "--prune") == []
    assert "--yes" in apply(node, empty, "--prune", status=2)
    assert "BucketNotEmpty" in apply(node, empty, "--prune", "--yes", status=1)
    assert [name for name, found in export(node).items() if found] == [
        "encryption_keys",
        "accounts",
        "targets",
        "buckets",
    ]


@pytest.fixture
def west():
    with other_store("cold") as store:
        yield store


@pytest.mark.long
def test_remotes_tiers_targets_and_access_logs_are_declared(node, west):
    (node.root / "secret").write_text("hush-the-first")
    (node.root / "far").write_text(west.secret_key)
    remote = {
        "settings": {"url": west.endpoint, "access_key": west.access_key},
        "secret_key": {"file": "far"},
    }
    hook = {"settings": {"kind": "webhook", "url": "http://127.0.0.1:1/?hush"}, "token": SECRET}
    log = {"TargetBucket": "logs", "TargetPrefix": "data/"}
    declared = {
        "remotes": {"west": remote},
        "tiers": {"COLD": {"remote": "west", "bucket": "cold", "prefix": "a/"}},
        "targets": {"hook": hook},
        "buckets": {"data": {"access_log": log}, "logs": None},
    }
    assert apply(node, declared)[:3] == [
        "create remote west",
        "create tier COLD",
        "create target hook",
    ]
    exported = export(node)
    assert apply(node, declared) == apply(node, exported, "--prune") == []
    assert exported["tiers"] == declared["tiers"]
    assert exported["buckets"]["data"]["access_log"].items() >= log.items()
    assert "hush" not in str(exported)
    assert west.secret_key not in str(exported)

    exported["targets"]["hook"]["settings"]["url"] += "moved"
    assert "changing it needs its `token`" in apply(node, exported, status=3)
    exported["remotes"]["west"]["settings"]["bandwidth"] = 1
    assert "needs its `secret_key`" in apply(node, exported, status=3)
    declared["buckets"]["data"]["access_log"] = None
    (node.root / "secret").write_text("hush-the-second")
    assert apply(node, declared) == ["change target hook", "change bucket data"]
    (node.root / "far").write_text("hush-the-third")
    assert apply(node, declared) == ["change remote west"]
    assert apply(node, {"remotes": {}, "tiers": {}, "targets": {}}, "--prune", "--yes") == [
        "delete target hook",
        "delete tier COLD",
        "delete remote west",
    ]


@pytest.mark.long
def test_an_invalid_file_changes_nothing(node):
    for text, message in {
        "users: {ann: {polices: []}}": "unknown field `polices` - at `$.users.ann`",
        'users: {ann: {password: {file: "\\0"}}}': "cannot be read",
        "users:\n  ann:\n  ann:": "line 4: ann is declared twice",
        "users: {ann: {keys: {k: }}}": "needs a `secret`",
        "users: {ann: {keys: {k: {secret: hush-in-the-file}}}}": "Expected `object`",
        "users: {ann: {password: {env: NOT_SET_ANYWHERE}}}": "$NOT_SET_ANYWHERE",
        "users: {ann: {policies: [readonly, absent]}}": "user ann: there is no policy absent",
        "users: {ann: {groups: [first, absent]}}": "user ann: there is no group absent",
        "policies: {p: {Statement: []}}": "policy p: the policy is invalid",
        "buckets: {bkt: {quota: {bytes: much}}}": "is not a size",
        "buckets: {bkt: {quota: {bytes: 0}}}": "a quota needs a limit above 0",
        "buckets: {bkt: {object_lock: {days: 1}}}": "bucket bkt: object_lock",
        "buckets: {bkt: {lifecycle: [{Status: Enabled, Transitions: [{Days: 1}]}]}}": "Transition",
    }.items():
        assert message in apply(node, f"groups: {{first: }}\n{text}", status=3)
    assert not any(export(node).values())


@pytest.mark.long
def test_an_exported_policy_that_names_a_removed_user_can_be_applied_unchanged(node):
    statement = {
        "Effect": "Allow",
        "Principal": {"AWS": "arn:aws:iam::tenant:user/ann"},
        "Action": "s3:GetObject",
        "Resource": "arn:aws:s3:::bkt/*",
    }
    buckets = {"bkt": {"policy": {"Version": "2012-10-17", "Statement": [statement]}}}
    users = {"ann": {"account": "tenant"}}
    apply(node, {"accounts": {"tenant": None}, "users": users, "buckets": buckets})
    assert apply(node, {"users": {}}, "--prune", "--yes") == ["delete user ann"]
    exported = export(node)
    assert apply(node, exported) == []
    exported["buckets"]["bkt"]["policy"]["Statement"][0]["Action"] = "s3:PutObject"
    assert "is neither a user" in apply(node, exported, status=3)


def test_a_wrong_tag_is_named_with_its_character(node):
    tags = {"team": "video", "contents": "trailers, posters"}
    message = apply(node, {"buckets": {"films": {"tags": tags}}}, status=3)
    assert "TagKey: 'contents'" in message
    assert "the character ','" in message


def test_an_expired_key_does_not_keep_the_rest_from_being_applied(node):
    key = {"secret": SECRET, "expires": "2020-01-01T00:00:00Z"}
    (node.root / "secret").write_text("hush-hush")
    declared = {"users": {"ann": {"keys": {"old-key": key}}}, "buckets": {"bkt": None}}
    assert apply(node, declared) == ["create user ann", "create bucket bkt"]


@pytest.mark.long
def test_a_node_applies_its_file_before_it_serves_and_survives_a_bad_one(tmp_path):
    file = tmp_path / "store.yaml"
    file.write_text(EXAMPLE)
    (tmp_path / "ann.password").write_text("hush-hush")
    settings = NO_RESERVE | {"STORECTL_APPLY_FILE": str(file), "GALLERY_SECRET": "hush-hush"}
    settings["STORECTL_ADMIN_METRICS_PUBLIC"] = "true"
    node = NodeProcess(
        tmp_path,
        1,
        "root-key",
        "root-secret-key",
        ("--workers", "2", "--admin-listen=127.0.0.1:0"),
        settings,
    )
    node.drive(1).mkdir()
    node.start()
    try:
        assert status_of(node, "gallery-key", "hush-hush", "PUT", "/photos/a") == 200
        node.stop()
        file.write_text("buckets: [")
        node.start()
        node.wait_logged("DeclarationRefused")
        assert status_of(node, "no", "key", "GET", "/-/declared") == 503
        assert str(file) in str(node.status()["warnings"])
        assert str(file) in node.storectl("doctor", "--json").stdout
        Scraper(node).has("declaration_refused", 1)
        assert status_of(node, "gallery-key", "hush-hush", "GET", "/photos/a") == 200
        file.write_text("buckets: {later: }")
        node.process.send_signal(signal.SIGHUP)
        node.wait_logged("DeclarationApplied")
        assert status_of(node, "no", "key", "GET", "/-/declared") == 200
        assert str(file) not in str(node.status()["warnings"])
        Scraper(node).has("declaration_refused", 0)
        assert status_of(node, node.access_key, node.secret_key, "HEAD", "/later") == 200
    finally:
        node.kill()


def test_schedules_are_applied_and_exported_and_a_shorter_one_needs_consent(node):
    def change_all(schedule, *options, status=0):
        return apply(node, {"snapshot_schedule": schedule}, *options, status=status)

    apply(node, {"buckets": {"follows": None}})
    without_schedules = export(node)
    assert "snapshot_schedule" not in json.dumps(without_schedules)
    declared = """
        snapshot_schedule: {hourly: 2, daily: 3}
        buckets: {never: {snapshot_schedule: off}, own: {snapshot_schedule: {weekly: 4}}}"""
    assert apply(node, declared)[-2:] == ["change bucket own", "change schedule for all buckets"]
    exported = export(node)
    assert exported["snapshot_schedule"] == {"hourly": 2, "daily": 3}
    assert exported["buckets"] == {
        "follows": {},
        "never": {"snapshot_schedule": "off"},
        "own": {"snapshot_schedule": {"weekly": 4}},
    }
    assert apply(node, node.storectl("export").stdout) == []

    assert "`off`" in change_all({}, status=exits.CONFIG)
    assert "at most 500" in change_all({"daily": 501}, status=exits.CONFIG)
    assert "--yes" in change_all({"hourly": 9}, status=exits.USAGE)
    inheriting = {"buckets": {"own": {"snapshot_schedule": None}}}
    assert "--yes" in apply(node, inheriting, status=exits.USAGE)
    assert export(node) == exported

    # Snapshots outlast their schedule, so the next one may remove them.
    block_until(lambda: json_output(node, "snapshot", "list", "follows")["buckets"][0]["snapshots"])
    change_all("off")
    assert "--yes" in change_all({"hourly": 1}, status=exits.USAGE)
    change_all({"hourly": 1}, "--yes")
    assert export(node)["snapshot_schedule"] == {"hourly": 1}


@pytest.mark.long
def test_a_caller_who_may_not_list_snapshots_exports_and_applies_the_rest(tmp_path):
    with running_node(tmp_path, drives=1, arguments=("--admin-listen=127.0.0.1:0",)) as node:
        statements = [
            {"Effect": "Allow", "Action": ["admin:*", "s3:*"], "Resource": "*"},
            {"Effect": "Deny", "Action": "admin:ListSnapshots", "Resource": "*"},
        ]
        (tmp_path / "secret").write_text("hush-the-secret")
        user = {"policies": ["most"], "keys": {"ann-key": {"secret": SECRET}}}
        declared = {"policies": {"most": {"Statement": statements}}, "users": {"ann": user}}
        apply(node, declared | {"buckets": {"data": {"snapshot_schedule": {"daily": 1}}}})
        environment = os.environ | {
            "STORECTL_ENDPOINT": node.admin_url,
            "STORECTL_ACCESS_KEY": "ann-key",
            "STORECTL_SECRET_KEY": "hush-the-secret",
        }
        exported = run_forked(("export",), environment)
        assert exported.returncode == exits.OK, exported.stderr
        assert yaml.safe_load(exported.stdout)["buckets"] == {"data": {}}
        (tmp_path / "exported.yaml").write_text(exported.stdout)
        applied = run_forked(("apply", f"{tmp_path}/exported.yaml"), environment)
        assert applied.stdout == "nothing to change\n", applied.stderr
