"""Compares what the people of one slapd may do in a real MinIO, and in the store that was migrated from it."""

import itertools
import json
import os
import subprocess
from contextlib import closing
from functools import partial

import pytest

from cluster.admin.api import iam, ldap
from ext.minio.policies import accept_policy
from tests.interop.minio_admin import admin
from tests.support.e2e.client import Client
from tests.support.e2e.node import running_node
from tests.support.identity.clients import allowing
from tests.support.identity.directory import ask_sts, assume, connected_node, may_write
from tests.support.identity.slapd import (
    GROUPS,
    PEOPLE,
    READER,
    READER_PASSWORD,
    group_dn,
    password_of,
)
from tests.support.migrate.stores import connect, migration, run_to_end
from tests.support.minio.server import PROGRAM, running_minio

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
    monkeypatch.setenv("STORECTL_NODE_EXTENSIONS", "minio")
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


def mc(server, tmp_path, *arguments, check=True):
    """Runs mc, in which the server has the alias `old`."""
    host = server.endpoint.replace("://", f"://{server.access_key}:{server.secret_key}@")
    command = [CACHE / "interop/bin/mc", "--config-dir", tmp_path / "mc", *arguments]
    environment = os.environ | {"MC_HOST_old": host}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert not (check and done.returncode), done.stderr
    return done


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
    idp = partial(mc, minio, tmp_path, "idp", "ldap")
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
    assert (after["jo"], after["of-eve"]) == (["own/jo", "shared/plans", "shared/wages"], [])
    assert after["eve"] == []
    for form in (("ann",), ("ann", "wrong"), ("ann", ""), ("nobody",), ("unknown",), ("*",)):
        theirs, ours = ask_sts(minio, *form), ask_sts(node, *form)
        assert (ours.keys(), ours["status"], ours.get("Code")) == (
            theirs.keys(), theirs["status"], theirs.get("Code"),
        )  # fmt: skip
    sdk = CACHE / "clients/minio/bin/python"
    subprocess.run([sdk, "-c", WITH_SDK, node.endpoint, "ann", password_of("ann")], check=True)
    assert "pass+word" not in world.audit.read_text() + node.log.read_text()


def condition_policies():
    """Returns policies by name, and the keys of which each is decided by one operator, quantifier and effect."""
    compared = {
        "ldap:groups": [group_dn("contractors")],
        "aws:groups": [group_dn("staff"), group_dn("interns")],
        "aws:username": ["eve"],
        "aws:userid": [f"uid=eve,{PEOPLE}"],
        "s3:RequestObjectTagKeys": ["team"],
    }
    operators = [
        f"{quantifier}String{negation}{name}"
        for quantifier in ("", "ForAnyValue:", "ForAllValues:")
        for negation in ("", "Not")
        for name in ("Equals", "Like")
    ]

    def rule(effect, key, action="s3:PutObject", **more):
        return {"Effect": effect, "Action": [action], "Resource": [f"{DATA}/{key}"], **more}

    policies = {"base": [rule("Allow", "Deny/*"), rule("Allow", "*", "s3:PutObjectTagging")]}
    keys = []
    for (name, values), operator, effect in itertools.product(
        compared.items(), operators, ("Allow", "Deny")
    ):
        keys.append(f"{effect}/{operator}/{name}".replace(":", "-"))
        given = [f"{one[:-1]}*" for one in values] if "Like" in operator else values
        statement = rule(effect, keys[-1], Condition={operator: {name: given}})
        policies.setdefault(name.replace(":", "-"), []).append(statement)
    return {
        name: {"Version": "2012-10-17", "Statement": one} for name, one in policies.items()
    }, keys


def writable(server, keys):
    allowed = set()
    for name, tags in (("ann", "team=a"), ("eve", "team=a&cost=b"), ("ian", "cost=b"), ("sol", "")):
        *pair, token = assume(server, name)
        headers = {"x-amz-security-token": token} | ({"x-amz-tagging": tags} if tags else {})
        for key in keys:
            with closing(Client(server.endpoint, *pair)) as client:
                status = client.ask("PUT", f"/data/{key}", b"", "", headers)[0]
            assert status in {200, 403}
            allowed |= {(name, key)} if status == 200 else set()
    return allowed


def test_conditions_decide_the_same_after_a_migration_and_after_the_init_job(servers, tmp_path):
    minio, world = servers
    node, slapd, (policies, keys) = world.node, world.slapd, condition_policies()
    ann, eve, ian, sol = map(slapd.add_person, ("ann", "eve", "ian", "sol"))
    staff = slapd.add_group("staff", ann, eve, ian)
    slapd.add_group("contractors", eve)
    slapd.add_group("interns", ian)

    def run_init_job(server, documents):
        for name, document in documents.items():
            (file := tmp_path / "policy.json").write_text(json.dumps(document))
            mc(server, tmp_path, "admin", "policy", "create", "old", name, file)

    mc(minio, tmp_path, "mb", "old/data")
    run_init_job(minio, policies)
    for holder in (("--group", staff), ("--user", sol)):
        mc(minio, tmp_path, "idp", "ldap", "policy", "attach", "old", *policies, *holder)
    (tmp_path / "iam.zip").write_bytes(admin(minio, "GET", "export-iam"))
    done = run_to_end(
        migration(minio, node, "--iam-export", tmp_path / "iam.zip", "--state", node.state)
    )
    assert done.returncode == 0, done.stdout
    expected = writable(minio, keys)
    assert len(expected) == 2 * len(
        keys
    )  # for four people, either the Allow or the Deny of a condition
    assert writable(node, keys) == expected
    run_init_job(node, policies)
    assert writable(node, keys) == expected
    run_init_job(
        node,
        {
            name: json.loads(admin(node, "GET", "info-canned-policy", f"name={name}"))
            for name in policies
        },
    )
    assert writable(node, keys) == expected


def test_a_job_is_refused_until_it_changes_the_policy_copy_that_ldap_users_have(servers, tmp_path):
    world, file = servers[1], tmp_path / "policy.json"
    world.send(iam.SetPolicy("own", POLICIES["own"]))
    world.send(iam.SetPolicy("own-ldap", accept_policy(json.loads(POLICIES["own"]), for_ldap=True)))
    create = partial(mc, world.node, tmp_path, "admin", "policy", "create", "old")
    file.write_text(POLICIES["own"])
    create("own", file)
    file.write_text(POLICIES["not-jo"])
    assert "create own-ldap again" in create("own", file, check=False).stderr
    create("own-ldap", file)
    create("own", file)


def test_each_step_of_a_job_restricts_a_user_and_its_key_as_on_minio(tmp_path, monkeypatch):
    fence = [
        {"Effect": "Deny", "Action": ["s3:PutObject"], "Resource": [f"{DATA}/${{ldap:username}}"]},
        {"Effect": "Deny", "Action": ["s3:ListBucket"], "Resource": [f"{DATA}/"]},
    ]
    (tmp_path / "fence.json").write_text(json.dumps({"Version": "2012-10-17", "Statement": fence}))
    steps = (
        "user add old eve eve-secret",
        "user svcacct add old eve --access-key app --secret-key app-secret",
        "policy attach old readwrite --user eve",
        f"policy create old fence {tmp_path}/fence.json",
        "group add old team eve",
        "policy attach old fence --group team",
        "group disable old team",
        "group add old team eve",
        "group enable old team",
        "user disable old eve",
        "user enable old eve",
        "user svcacct disable old app",
        "group remove old team eve",
        "user remove old eve",
    )

    def status(server, key, *request):
        with closing(Client(server.endpoint, key, f"{key}-secret")) as client:
            return client.ask(*request)[0]

    requests = (("GET", "/data"), ("PUT", "/data/eve"), ("PUT", "/data/other"))
    monkeypatch.setenv("STORECTL_NODE_EXTENSIONS", "minio")
    with (
        running_minio(tmp_path / "minio") as minio,
        running_node(tmp_path / "node", drives=1) as node,
    ):
        for step in ("mb old/data", *(f"admin {one}" for one in steps)):
            seen = []
            for server in (minio, node):
                mc(server, tmp_path, *step.split())
                seen.append(
                    [status(server, key, *one) for key in ("eve", "app") for one in requests]
                )
            assert seen[0] == seen[1], step
        for quota, is_accepted in (
            (b'{"size": 9, "rate": 0}', True),
            (b'{"size": 9, "rate": 1}', False),
        ):
            assert (
                admin(node, "PUT", "set-bucket-quota", "bucket=data", quota) is not None
            ) == is_accepted
