"""The mc of the image, on a real node."""

import json
import os
import re
import shlex
import subprocess
import sys
from itertools import product
from pathlib import Path

import click
import httpx2
import pytest
from click.testing import CliRunner

from cli.main import main
from cli.mc.main import _EQUIVALENTS, run_mc
from cli.s3_client import send_s3
from ext.minio.anonymous import ANONYMOUS_MODES, with_anonymous_mode
from tests.support.checkout import ROOT
from tests.support.e2e.short_start import running_in
from tests.support.identity.clients import allowing
from tests.support.minio.mc_session import replay_mc_session
from tests.support.notifications.receivers import Receiver

pytestmark = pytest.mark.e2e
KEYS = ("the-root", "the/root@password")
SCRIPT = ROOT / "deploy/image/mc.py"


def start(data, **more):
    variables = {"MINIO_ROOT_USER": KEYS[0], "MINIO_ROOT_PASSWORD": KEYS[1], "MINIO_BROWSER": "off"}
    return running_in(data, ("server", str(data), "--address=127.0.0.1:0"), variables | more)


@pytest.fixture(scope="module")
def hook():
    with Receiver() as receiver:
        yield receiver


@pytest.fixture(scope="module")
def node(tmp_path_factory, hook):
    more = {"MINIO_NOTIFY_WEBHOOK_ENABLE": "on", "MINIO_NOTIFY_WEBHOOK_ENDPOINT": hook.url}
    with start(tmp_path_factory.mktemp("mc") / "data", MINIO_REGION="eu-west-1", **more) as started:
        yield started


@pytest.fixture(autouse=True)
def _as_in_the_container(node, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("STORECTL_STATE", str(node.directory))


def run(words, given=""):
    command = click.Command("mc", callback=lambda: sys.exit(run_mc(words)))
    done = CliRunner().invoke(command, input=given, catch_exceptions=False)
    return done.exit_code, done.stdout, done.stderr


def mc(line, given="", status=0):
    found, output, errors = run(shlex.split(line), given)
    assert found == status, output + errors
    return errors if status else output


@pytest.mark.long
def test_statuses_and_output_are_those_of_the_real_client(tmp_path):
    with start(tmp_path / "data") as empty:
        replay_mc_session(run, tmp_path, empty.endpoint, *KEYS)


def test_a_job_with_old_command_names_grants_exactly_its_access(node, monkeypatch):
    mc(f"-C here config host add --quiet --api S3v4 old {node.endpoint} {shlex.join(KEYS)}")
    assert Path("here/config.json").stat().st_mode & 0o077 == 0
    monkeypatch.setenv("MC_CONFIG_DIR", "here")
    mc("mb old/site")
    assert "mc anonymous" in mc("policy set public old/site", status=1)
    mc("anonymous public old/site", status=1)
    mc("anonymous set download old/site/open/")
    writing = {"Effect": "Allow", "Action": "s3:PutObject", "Resource": "arn:aws:s3:::site/*"}
    mc(
        "admin policy add old writing -",
        json.dumps({"Version": "2012-10-17", "Statement": [writing]}),
    )
    mc("admin user add old", "ann\nann/s@ecret\n")
    mc("admin policy set old writing user=ann")
    monkeypatch.setenv("MC_HOST_ann", node.endpoint.replace("//", "//ann:ann/s@ecret@"))
    Path("a").write_text("text")
    for key, status in (("open/a", 200), ("a", 403)):
        mc(f"cp a ann/site/{key}")
        assert httpx2.get(f"{node.endpoint}/site/{key}").status_code == status
    assert "AccessDenied" in mc("admin user list ann", status=1)
    mc("anonymous set none old/site/open/")
    assert mc("anonymous get-json old/site") == "{}\n"


def add_alias(node, name, access_key, secret_key):
    mc(shlex.join(["alias", "set", name, node.endpoint, access_key, secret_key]))


def tagging(node, method, path, body=b""):
    _, bucket, key = path.split("/", 2)
    return send_s3(
        node.directory / "storectl-state", method, bucket, key, query={"tagging": ""}, body=body
    )


def tag(node, path):
    tags = "<Tag><Key>class</Key><Value>top secret+é=/</Value></Tag>"
    tagging(node, "PUT", path, f"<Tagging><TagSet>{tags}</TagSet></Tagging>".encode())
    return {"class": "top secret+é=/"}


def tags_of(node, path):
    found = tagging(node, "GET", path).xml().iter("Tag")
    return {one.findtext("Key"): one.findtext("Value") for one in found}


def test_copies_keep_their_tags(node):
    mc("mb local/tagged")
    mc("pipe 'local/tagged/from/a b+?.png'", "text")
    tags = tag(node, "/tagged/from/a b+?.png")
    add_alias(node, "other", *KEYS)
    for number, (command, alias) in enumerate(product(["cp -r", "mirror"], ["local", "other"])):
        mc(f"{command} local/tagged/from/ {alias}/tagged/{number}/")
        assert tags_of(node, f"/tagged/{number}/a b+?.png") == tags
        assert "image/png" in mc(f"stat 'local/tagged/{number}/a b+?.png'")


def test_a_caller_who_cannot_see_the_tags_makes_no_copy_without_them(node):
    mc("mb local/hidden")
    for name in "plain", "tagged":
        mc(f"pipe local/hidden/{name}", "text")
    tag(node, "/hidden/tagged")
    Path("policy").write_text(allowing(["s3:GetObject", "s3:PutObject"], "arn:aws:s3:::hidden/*"))
    mc("admin policy create local untagged policy")
    mc("admin user add local copier the-secret")
    mc("admin policy attach local untagged --user copier")
    add_alias(node, "narrow", "copier", "the-secret")
    mc("cp narrow/hidden/plain narrow/hidden/plain-copy")
    assert "AccessDenied" in mc("cp narrow/hidden/tagged narrow/hidden/copy", status=1)
    assert "s3:GetObjectTagging" in mc("cp narrow/hidden/tagged local/hidden/copy", status=1)
    mc("stat local/hidden/copy", status=1)
    mc("cp narrow/hidden/tagged .")


def test_keys_stay_text(node):
    key = "a\x1b[2J\x9b\u202e\n\r\x07\u3000b"
    shown = r"a\x1b[2J\x9b\u202e\n\r\x07" + "\u3000b"
    mc("mb local/text")
    path = shlex.quote(f"local/text/{key}")
    for line in (
        f"pipe {path}",
        "ls local/text",
        "find local/text",
        f"stat {path}",
        "cp -r local/text/ .",
    ):
        assert shown in mc(line)
    assert json.loads(mc("ls --json local/text"))["key"] == key
    assert shown in mc("rm -r --force local/text")
    assert shown in mc(f"stat {path}", status=1)


def test_a_large_object_is_copied_in_parts(node):
    Path("a.png").write_bytes(body := os.urandom((16 << 20) + 1))
    for line in ("mb local/large", "cp a.png local/large"):
        mc(line)
    tags = tag(node, "/large/a.png")
    add_alias(node, "other", *KEYS)
    mc("cp local/large/a.png other/large/b")
    found = json.loads(mc("stat --json local/large/b"))
    assert (found["etag"][-2:], found["metadata"]) == ("-2", {"Content-Type": "image/png"})
    assert tags_of(node, "/large/b") == tags
    mc("cp a.png local/large/with\x1bescape")
    mc("cp local/large/b .")
    assert Path("b").read_bytes() == body


def test_a_key_cannot_lead_a_download_out_of_its_directory():
    mc("mb local/hostile")
    mc("pipe local/hostile/../escaped", "text")
    assert "cannot be the name of a file" in mc("cp -r local/hostile/ ./into/", status=1)
    assert not Path("escaped").exists()


def test_the_removal_of_a_directory_spares_longer_names():
    for line in (
        "mb local/spared/logs",
        "pipe local/spared/logs2",
        "rm -r --force local/spared/logs",
    ):
        mc(line)
    assert mc("find local/spared") == "local/spared/logs2\n"


def test_rules_are_added_once_and_beside_others(hook):
    mc("mb local/ruled")
    for prefix in ("a", "b", "a"):
        mc(f"ilm add local/ruled --expiry-days 3 --prefix {prefix}")
        mc(f"event add -p local/ruled arn:minio:sqs::_:webhook --event put --prefix {prefix}")
    mc("event add local/ruled arn:minio:sqs::_:webhook --prefix a", status=1)
    mc("event add local/ruled arn:minio:sqs::_:webhook --prefix c")
    assert len(mc("ilm rule ls local/ruled").splitlines()) == 2
    mc("pipe local/ruled/b")
    hook.records(1)


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("mb undefined/bucket", "mc alias set undefined"),
        ("rm -r --force local/", "--dangerous"),
        ("rm -r --force --dangerous local//a", "bucket is empty"),
        ("rm -r --force --older-than 7d local/a", "does not have `mc rm --older-than`"),
        ("rb --force local/a/b", "not a bucket"),
        ("admin heal local", "storectl heal"),
        ("idp ldap add local", "storectl ldap"),
        ("mirror --watch a b", "storectl replication"),
        ("alias set a http://host:port key secret", "invalid"),
        ("admin accesskey create local --expiry soon", "invalid"),
        ("admin user", "--help"),
        ("ls -C", "expected one argument"),
    ],
)
def test_unsupported_commands_fail_with_advice(tmp_path, line, message):
    assert message in mc(line, status=1)
    assert not list(tmp_path.iterdir())


def test_the_equivalents_exist():
    assert set(re.findall(r"`storectl (\w[\w-]*)", str(_EQUIVALENTS))) <= set(main.commands)


def test_a_health_check_does_not_load_the_client():
    command = [sys.executable, "-I", "-X", "importtime", SCRIPT, "ready", "local"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=True)
    assert not re.search(r"\| +trio$", done.stderr, re.MULTILINE)
    mc("alias set absent http://127.0.0.1:1")
    assert "not ready" in mc("ping absent -c 2 -i 0", status=1)


@pytest.mark.parametrize("mode", ANONYMOUS_MODES)
@pytest.mark.parametrize("prefix", ["", "a/"])
def test_a_mode_leaves_other_statements_alone_and_can_be_undone(mode, prefix):
    public = {"Effect": "Allow", "Principal": {"AWS": ["*"]}, "Action": ["s3:GetObject"]}
    everything = public | {"Resource": ["arn:aws:s3:::b/*"]}
    listing = public | {"Action": ["s3:ListBucket"], "Resource": ["arn:aws:s3:::b"]}
    others = [
        everything | {"Effect": "Deny"},
        everything | {"Condition": {"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}}},
        listing | {"Condition": {"StringEquals": {"s3:prefix": [""]}}},
    ]
    policy = {"Version": "2012-10-17", "Statement": others}
    changed = with_anonymous_mode(policy, "b", prefix, mode)
    opened = with_anonymous_mode(policy, "b", prefix, "public")
    assert with_anonymous_mode(opened, "b", prefix, mode) == changed
    assert with_anonymous_mode(changed, "b", prefix, "none") == policy


@pytest.mark.long
def test_a_policy_that_a_migration_has_renamed_is_found_by_its_old_name():
    def held_after(line):
        mc(f"admin policy {line}")
        return json.loads(mc("admin user info --json local moved")).get("policyName", "")

    narrow = {"Effect": "Allow", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::one/*"}
    mc("admin policy create local minio-readonly -", json.dumps({"Statement": [narrow]}))
    mc("admin user add local moved moved-secret")
    mc("admin policy attach local minio-readonly --user moved")
    assert held_after("attach local readonly --user moved") == "minio-readonly"
    assert held_after("set local readonly user=moved") == "minio-readonly"
    assert not held_after("detach local readonly --user moved")
    assert held_after("attach local readonly --user moved") == "readonly"
    mc("admin policy attach local minio-readonly --user moved")
    assert not held_after("detach local readonly --user moved")


def test_a_policy_has_the_meaning_that_it_has_with_the_real_client(node):
    everybody = {"Principal": "*", "Resource": "arn:aws:s3:::denied/*"}
    rules = {"Effect": "Allow", "Action": "s3:*"}, {"Effect": "Deny", "Action": "s3:GetObject"}
    Path("policy.json").write_text(json.dumps({"Statement": [one | everybody for one in rules]}))
    mc(f"alias set own {node.endpoint} {shlex.join(KEYS)}")
    mc("mb own/denied")
    mc("pipe own/denied/a", "secret")
    mc("anonymous set-json policy.json own/denied")
    assert httpx2.get(f"{node.endpoint}/denied/a?versionId=null").status_code == 403
    assert "403" in mc("cat own/denied/a", status=1)
