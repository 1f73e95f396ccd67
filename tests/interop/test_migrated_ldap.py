"""Compares what the people of one slapd may do in a real MinIO, and in the store that was migrated from it."""

import json
import os
import subprocess
from contextlib import closing

import pytest

from cluster.admin.api import ldap
from tests.identity.clients import allowing
from tests.identity.directory import ask_sts, assume, connected_node, may_write
from tests.identity.slapd import GROUPS, PEOPLE, READER, READER_PASSWORD, group_dn, password_of
from tests.interop.minio_server import PROGRAM, running_minio
from tests.interop.test_migrated_users import admin
from tests.migrate.stores import connect, migration, run_to_end

pytestmark = pytest.mark.interop
CACHE, DATA = PROGRAM.parents[2], "arn:aws:s3:::data"
ODD = f"cn=Doe\\, Jo,{PEOPLE}"
OF_CONTRACTORS = {"ForAnyValue:StringEquals": {"ldap:groups": group_dn("Contractors")}}
POLICIES = {
    "home": allowing("s3:*", f"{DATA}/home/${{ldap:username}}/*"),
    "shared": allowing("s3:*", f"{DATA}/shared/*"),
    "no-plans": allowing("s3:*", f"{DATA}/shared/plans", Effect="Deny"),
    "no-wages": allowing("s3:*", f"{DATA}/shared/wages", Effect="Deny", Condition=OF_CONTRACTORS),
    "not-jo": allowing(
        "s3:*", f"{DATA}/shared/notes", Effect="Deny", Condition={"StringLike": {"aws:userid": "cn=Doe*"}}
    ),
    "own": allowing("s3:*", f"{DATA}/own/${{aws:username}}"),
    "outside": allowing(
        "s3:*", f"{DATA}/other", Condition={"ForAnyValue:StringLike": {"aws:groups": "cn=Contr*"}}
    ),
    "odd:name": allowing("s3:*", f"{DATA}/*", Effect="Deny"),
}  # fmt: skip
KEYS = (
    "own/jo",
    "home/ann/1",
    "home/bob/1",
    "shared/notes",
    "shared/plans",
    "shared/wages",
    "other",
)
WITH_SDK = """
import io, sys
from minio import Minio
from minio.credentials import LdapIdentityProvider
url, name, password = sys.argv[1:]
s3 = Minio(url.removeprefix("http://"), secure=False, region="us-east-1",
           credentials=LdapIdentityProvider(url, name, password))
s3.put_object("data", "home/ann/sdk", io.BytesIO(b"x"), 1)
"""


@pytest.fixture
def servers(tmp_path, monkeypatch):
    with connected_node(tmp_path) as world:
        variables = {
            "SERVER_ADDR": f"127.0.0.1:{world.slapd.port}",
            "SERVER_INSECURE": "on",
            "LOOKUP_BIND_DN": READER,
            "LOOKUP_BIND_PASSWORD": READER_PASSWORD,
            "USER_DN_SEARCH_BASE_DN": PEOPLE,
            "USER_DN_SEARCH_FILTER": "(uid=%s)",
            "GROUP_SEARCH_BASE_DN": GROUPS,
            "GROUP_SEARCH_FILTER": "(member=%d)",
        }
        for key, value in variables.items():
            monkeypatch.setenv(f"MINIO_IDENTITY_LDAP_{key}", value)
        with running_minio(tmp_path / "minio") as minio:
            yield minio, world


def fill(minio, slapd, tmp_path):
    """Returns the service accounts."""
    ann, bob, eve, gone = map(slapd.add_person, ("ann", "bob", "eve", "gone"))
    slapd.add_person("jo", ODD, cn="Doe, Jo")
    slapd.add_person("nobody")
    staff = slapd.add_group("Staff", ann, bob, eve, gone, ODD)
    slapd.add_group("Contractors", bob)
    banned = slapd.add_group("banned", eve)
    for name, document in POLICIES.items():
        assert (
            admin(minio, "PUT", "add-canned-policy", f"name={name}", document.encode()) is not None
        )
    host = minio.endpoint.replace("://", f"://{minio.access_key}:{minio.secret_key}@")

    def idp(*arguments):
        command = [
            CACHE / "interop/bin/mc",
            "--config-dir",
            tmp_path / "mc",
            "idp",
            "ldap",
            *arguments,
        ]
        subprocess.run(command, env=os.environ | {"MC_HOST_old": host}, check=True)

    idp(
        "policy",
        "attach",
        "old",
        "own",
        "outside",
        "home",
        "shared",
        "no-wages",
        "not-jo",
        "--group",
        staff,
    )
    idp("policy", "attach", "old", "odd:name", "--group", banned)
    idp("policy", "attach", "old", "no-plans", "--user", ann)
    (tmp_path / "narrow.json").write_text(POLICIES["shared"])
    keys = {f"of-{name}": (name,) for name in ("ann", "bob", "eve", "jo", "gone")}
    keys["narrow"] = ("ann", "--policy", tmp_path / "narrow.json")
    for key, more in keys.items():
        idp(
            "accesskey",
            "create",
            "old",
            *more,
            "--access-key",
            key,
            "--secret-key",
            f"{key}-secret",
        )
    slapd.delete(gone)
    return {key: (key, f"{key}-secret") for key in keys if key != "of-gone"}


def test_people_and_their_service_accounts_may_do_the_same_after_a_migration(servers, tmp_path):
    minio, world = servers
    node, report = world.node, tmp_path / "findings.jsonl"
    with closing(connect(minio)) as old:
        old.create_bucket(Bucket="data")
    keys = fill(minio, world.slapd, tmp_path)
    (tmp_path / "iam.zip").write_bytes(admin(minio, "GET", "export-iam"))

    def migrate():
        export = "--iam-export", tmp_path / "iam.zip", "--state", node.state
        report.unlink(missing_ok=True)
        done = run_to_end(migration(minio, node, *export, "--report", report, "--json"))
        findings = map(json.loads, report.read_text().splitlines())
        return done.stdout, {one["subject"]: one["reason"] for one in findings if one["is_loss"]}

    def allowed(server):
        sessions = {name: assume(server, name) for name in ("ann", "bob", "eve", "jo")}
        return {
            name: [key for key in KEYS if may_write(server, credential, key)]
            for name, credential in (sessions | keys).items()
        }

    world.send(ldap.RemoveLdap())
    assert "storectl ldap set" in migrate()[1]["key of-ann"]
    world.connect(nested_groups=False)
    assert {*migrate()[1]} == {"policy odd:name", f"group {group_dn('banned')}", "key of-gone"}
    assert '"identity_changes": 0' in migrate()[0]

    after = allowed(node)
    assert after == allowed(minio)
    assert after["of-ann"] == ["home/ann/1", "shared/notes", "shared/wages"]
    assert after["bob"] == ["home/bob/1", "shared/notes", "shared/plans", "other"]
    assert (after["jo"], after["eve"]) == (["own/jo", "shared/plans", "shared/wages"], [])
    for form in (("ann",), ("ann", "wrong"), ("ann", ""), ("nobody",), ("unknown",), ("*",)):
        theirs, ours = ask_sts(minio, *form), ask_sts(node, *form)
        assert (ours.keys(), ours["status"], ours.get("Code")) == (
            theirs.keys(), theirs["status"], theirs.get("Code"),
        )  # fmt: skip
    sdk = CACHE / "clients/minio/bin/python"
    subprocess.run([sdk, "-c", WITH_SDK, node.endpoint, "ann", password_of("ann")], check=True)
    assert "pass+word" not in world.audit.read_text() + node.log.read_text()
