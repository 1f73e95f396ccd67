"""The commands, declarations, console and MinIO's variables for LDAP, with a real node and a real slapd."""

import json

import pytest
import yaml
from playwright.sync_api import expect

from cli import exits
from cli.client import send_request
from cluster.admin.api import iam, ldap
from cluster.admin.api.ldap import GetLdap
from tests.support.e2e.commands import text_output
from tests.support.e2e.short_start import running_in
from tests.support.identity.clients import ROLE, allowing, aws_client, code, trusting
from tests.support.identity.directory import ask_sts, assume, connected_node, may_write
from tests.support.identity.slapd import (
    GROUPS,
    PEOPLE,
    READER,
    READER_PASSWORD,
    group_dn,
    password_of,
)
from tests.support.minio.server_settings import ANY_PORTS, ROOT
from tests.support.waiting import block_until

pytestmark = [pytest.mark.e2e, pytest.mark.long]


@pytest.fixture
def world(tmp_path):
    with connected_node(tmp_path) as world:
        world.send(ldap.RemoveLdap())
        world.slapd.add_group("staff", world.slapd.add_person("ann"))
        (tmp_path / "password").write_text(f"{READER_PASSWORD}\n")
        yield world


def test_the_commands_of_the_guide(world, tmp_path):
    node, slapd = world.node, world.slapd
    assert "no LDAP directory" in text_output(node, "ldap", "sync", status=exits.CONFIG)
    setting = (
        *("ldap", "set", "--url", slapd.tls_url, "--server-ca-file", str(slapd.root / "cert.pem")),
        *("--bind-dn", READER, "--bind-password-file", str(tmp_path / "password")),
        *("--user-base", PEOPLE, "--group-base", GROUPS),
    )
    text_output(node, *setting, "--no-nested-groups")
    assert "--no-nested-groups" in text_output(node, *setting, status=exits.USAGE)
    text_output(node, *setting, "--nested-groups")
    text_output(node, "ldap", "grant", group_dn("staff"), "readonly", "writeonly")
    text_output(node, "ldap", "grant", group_dn("none"), "readonly", status=exits.NOT_FOUND)
    assert "readonly, writeonly" in text_output(node, "ldap", "lookup", "ann")
    assert "ldap:ann" in text_output(node, "ldap", "add-user", "ann")
    key = json.loads(text_output(node, "key", "create", "ldap:ann", "--json")).values()
    assert may_write(node, key)
    assert group_dn("staff") in text_output(node, "ldap", "show")
    text_output(node, "ldap", "revoke", group_dn("STAFF"))
    assert not may_write(node, key)
    assert "changed: 0" in text_output(node, "ldap", "sync")
    assert "active" in text_output(node, "ldap", "users")
    text_output(node, "ldap", "remove", "--force")
    assert "no LDAP directory" in text_output(node, "ldap", "show")


def test_a_declaration_is_applied_once_and_gives_a_namesake_nothing(world, tmp_path):
    node, slapd, file = world.node, world.slapd, tmp_path / "store.yaml"
    bob = slapd.add_person("bob")
    settings = {"urls": [slapd.url], "allow_plaintext": True, "bind_dn": READER}
    keys = {"of-bob": {"secret": {"file": "password"}}}
    directory = {
        "settings": settings | {"user_bases": [PEOPLE], "group_bases": [GROUPS]},
        "bind_password": {"file": "password"},
        "groups": {group_dn("Staff").upper(): ["readwrite"]},
        "users": {bob.upper(): {"policies": ["writeonly"], "quota": {"objects": 9}, "keys": keys}},
    }

    def apply(document, *options):
        file.write_text(yaml.safe_dump(document))
        return text_output(node, "apply", str(file), "--yes", *options)

    apply({"ldap": directory})
    session, key = assume(node, "ann"), ("of-bob", READER_PASSWORD)
    unchanged = apply({"users": {}})
    assert apply({"ldap": directory, "users": {}}, "--prune") == unchanged
    exported = yaml.safe_load(text_output(node, "export"))
    assert ([*exported["ldap"]["users"]], exported.get("users") or {}) == ([bob], {})
    assert apply(exported, "--prune") == unchanged
    assert (may_write(node, session), may_write(node, key)) == (True, True)

    slapd.delete(bob)
    slapd.add_person("bob")
    world.sync()
    assert apply({"ldap": directory}) == unchanged
    assert ask_sts(node, "bob")["status"] == 400
    apply({"ldap": {"groups": {}}}, "--prune")
    assert not may_write(node, session)
    apply({"ldap": None}, "--prune")
    assert world.send(iam.ListUsers()) == []


def test_people_have_inline_policies_and_assume_roles_while_they_are_in_the_directory(
    world, tmp_path
):
    node, slapd, file = world.node, world.slapd, tmp_path / "store.yaml"
    assert world.connect() is None
    own = {"inline_policies": {"own": json.loads(allowing("sts:AssumeRole"))}}
    users = {(bob := slapd.add_person("bob")): own, slapd.add_person("eve"): own}
    of_group = {"ForAnyValue:StringEquals": {"ldap:groups": slapd.add_group("ops", bob).upper()}}
    trust = {
        "Statement": [
            trusting(f"root:user/ldap:{name}", Condition=of_group) for name in ("bob", "eve")
        ]
    }
    roles = {"any": {"trust_policy": trust, "policies": ["readwrite"]}}
    file.write_text(json.dumps({"roles": roles, "ldap": {"users": users}}))
    text_output(node, "apply", str(file))
    assert yaml.safe_load(text_output(node, "export"))["ldap"]["users"] == users
    assume(node, "eve")

    role = ROLE | {"RoleArn": "arn:aws:iam::123456789012:role/any"}
    assert (
        code(aws_client("sts", node, *world.new_key("eve")).assume_role, **role) == "AccessDenied"
    )
    given = aws_client("sts", node, *world.new_key("bob")).assume_role(**role)["Credentials"]
    session = given["AccessKeyId"], given["SecretAccessKey"], given["SessionToken"]
    assert may_write(node, session)
    slapd.delete(bob)
    world.sync()
    assert not may_write(node, session)


def test_the_console_connects_a_directory_and_signs_its_people_in(world, console):
    node, slapd, page = world.node, world.slapd, console.page
    console.sign_in(node)
    console.visit("/access/ldap")
    console.press("Connect a directory")
    for label, value in {
        "Servers": slapd.url,
        "Bind DN": READER,
        "Bind password": READER_PASSWORD,
        "User bases": PEOPLE,
        "Group bases": GROUPS,
        "Certificate authorities": slapd.settings().ca_certificates,
    }.items():
        page.get_by_label(label, exact=True).fill(value)
    console.check("ldap-settings")
    console.press("Save")
    expect(page.get_by_text("No group has a policy yet")).to_be_visible()
    console.press("Add group")
    page.get_by_label("Distinguished name").fill(group_dn("staff"))
    page.get_by_role("checkbox", name="consoleAdmin").check()
    console.press("Save")
    expect(page.get_by_role("cell", name=group_dn("staff"), exact=True)).to_be_visible()

    page.context.clear_cookies()
    page.reload()
    expect(page.get_by_role("radio", name="Directory")).to_be_checked()
    console.check("ldap-sign-in")
    console.submit_password("ann", password_of("ann"))
    expect(page.get_by_role("cell", name="ldap:ann")).to_be_visible()
    console.press("Synchronize now")
    expect(page.get_by_text("1 user looked up")).to_be_visible()
    console.check("ldap")
    console.press(f"Actions for {group_dn('staff')}")
    page.get_by_role("menuitem", name="Revoke").click()
    expect(page.get_by_role("dialog")).to_contain_text("take away your own access")
    console.visit("/access/own")
    expect(page.get_by_role("button", name="Create access key")).to_be_visible()
    expect(page.get_by_role("button", name="Change password")).to_have_count(0)


def test_the_variables_of_minio_connect_the_directory(world, tmp_path):
    slapd, data, certificates = world.slapd, tmp_path / "data", tmp_path / "certs"
    (certificates / "CAs").mkdir(parents=True)
    (certificates / "CAs" / "ldap.crt").write_text(slapd.settings().ca_certificates)
    variables = {
        "SERVER_ADDR": f"127.0.0.1:{slapd.tls_port}",
        "TLS_SKIP_VERIFY": "on",
        "LOOKUP_BIND_DN": READER,
        "LOOKUP_BIND_PASSWORD": READER_PASSWORD,
        "USER_DN_SEARCH_BASE_DN": f"{GROUPS};{PEOPLE}",
        "USER_DN_SEARCH_FILTER": "(uid=%s)",
        "GROUP_SEARCH_BASE_DN": GROUPS,
        "GROUP_SEARCH_FILTER": "(&(objectclass=groupOfNames)(member=%d))",
    }
    environment = ROOT | {f"MINIO_IDENTITY_LDAP_{key}": value for key, value in variables.items()}
    line = ("server", str(data), *ANY_PORTS, "--certs-dir", str(certificates))
    for is_first in True, False:
        with running_in(data, line, environment) as node:
            if is_first:
                text_output(node, "ldap", "grant", group_dn("staff"), "readwrite")
            assume(node, "ann")
        assert node.output().count("MinioSettingUnused name=MINIO_") == 1
        assert "ALWAYS verified" in node.output()
    # the keys of its users are not deleted automatically
    with running_in(data, line, ROOT) as node:
        block_until(lambda: "storectl ldap remove --force" in node.output())
        assert "nobody can sign in" in ask_sts(node, "ann")["Message"]
    with running_in(data, line, environment | {"MINIO_IDENTITY_LDAP_ENABLE": "off"}) as node:
        assert "nobody can sign in" in ask_sts(node, "ann")["Message"]

    unused = tmp_path / "unused"
    for settings in environment, ROOT:
        with running_in(unused, ("server", str(unused), *line[2:]), settings) as node:
            found = send_request(unused / "storectl-state", GetLdap())
            assert (found is None) == (settings is ROOT)
