"""MinIO's encrypted messages, policies and exports. tests/interop compares the permissions with a real MinIO's."""

import contextlib
import json
import tracemalloc
import zipfile
from base64 import b64decode
from datetime import datetime

import msgspec
import pytest

from cli.migrate.minio.export import IamExport, read_iam_export
from cli.migrate.minio.identities import convert_export
from cli.migrate.minio.ldap import FoundEntries
from cluster.admin.api.base import AdminError
from cluster.base.errors import ConfigError
from ext.minio.conditions import with_minio_operators
from ext.minio.encryption import decrypt_message, encrypt_message
from ext.minio.names import user_name_for
from ext.minio.policies import accept_policy
from ext.minio.translation import inherits_policy, translate_policy
from ext.minio.values import minio_expiry_ms
from s3.policies.conditions import PolicyError
from s3.policies.decision import Decision, Question, evaluate
from s3.policies.language import ARN, Statements, grants_of
from s3.policies.patterns import NO_FACTS

LDAP = {"Condition": {"StringEquals": {"ldap:username": ["ann"]}}}
EVERYTHING = [{"Effect": "Allow", "Action": ["admin:*", "kms:*", "s3:*"], "Resource": [f"{ARN}*"]}]


def statement(effect, action, resource="*", **more):
    return {"Effect": effect, "Action": [action], "Resource": [ARN + resource], **more}


def all_but(effect, action):
    return {"Effect": effect, "NotAction": [action], "Resource": [f"{ARN}*"]}


def policy(*statements):
    return {"Version": "2012-10-17", "Statement": list(statements)}


def test_a_message_of_several_fragments_cannot_be_truncated():
    message = encrypt_message("secret", bytes(32768), bytes(32), bytes(8))
    assert decrypt_message("secret", message) == bytes(32768)
    with pytest.raises(ValueError, match="not encrypted with"):
        decrypt_message("secret", message[: 41 + 16400])
    with pytest.raises(ValueError, match="not an encrypted message"):
        decrypt_message("secret", b"{}")


def test_a_message_of_mc_on_a_processor_without_aes_is_decrypted():
    message = b64decode(  # from `GODEBUG=cpu.aes=off mc admin user add`, which uses ChaCha20-Poly1305
        "1MIYK58VER3rSX+tYkDKavn5CLiDpfgZ0O6fQDIJAYEBB3cY5n15P05zo+s8HvRX1D06Q5f1Jq44DGtwLZQ8PtsF"
        "wcLCLu3NRSWCK25XhQZGochrlIiqGbonJDZoLPyDrzhnNnZF"
    )
    assert json.loads(decrypt_message("the-secret", message))["secretKey"] == "app-secret"


@pytest.mark.parametrize("field", ["statement", "Statements"])
def test_a_policy_with_an_unknown_field_is_not_mistaken_for_an_empty_one(field):
    document = {field: [statement("Allow", "s3:GetObject")]}
    assert not inherits_policy(document)
    with pytest.raises(PolicyError, match=field):
        translate_policy(document)
    assert inherits_policy({"ID": "", "Version": "", "Statement": None})


@pytest.mark.parametrize(
    ("statements", "action", "resource", "is_allowed", "loses"),
    [
        (EVERYTHING, "admin:AddUser", "", True, False),
        ([*EVERYTHING, statement("Deny", "admin:CreateUser")], "admin:AddUser", "", False, True),
        ([statement("Allow", "admin:Get*")], "admin:GetPolicy", "", False, True),
        ([statement("Allow", "admin:ServerInfo")], "admin:GetClusterStatus", "", True, False),
        ([statement("Allow", "s3:*", **LDAP)], "s3:GetObject", "b/k", False, True),
        (
            [*EVERYTHING, statement("Deny", "s3:*", "b/*", **LDAP)],
            "s3:GetObject",
            "b/k",
            False,
            True,
        ),
        (
            [*EVERYTHING, statement("Deny", "s3:*", "b/*", **LDAP)],
            "s3:GetObject",
            "c/k",
            True,
            True,
        ),
        ([*EVERYTHING, statement("Deny", "other:Thing")], "s3:GetObject", "c/k", False, True),
        ([*EVERYTHING, statement("Deny", "s3:*", "b/*")], "s3:PutBucketPolicy", "b", False, False),
        (
            [*EVERYTHING, statement("Deny", "s3:Del*Object")],
            "s3:DeleteObjectVersion",
            "b/k",
            False,
            False,
        ),
        ([statement("Allow", "s3:*", "b/*")], "s3:ListBucket", "b", True, False),
        ([statement("Allow", "s3:*", "b/in/*")], "s3:ListBucket", "b", False, False),
        ([statement("Allow", "s3:*", "*-logs/*")], "s3:GetObject", "b/a-logs", False, False),
        ([statement("Allow", "s3:*", "*-logs/*")], "s3:ListBucket", "a-logs", True, False),
        ([statement("Allow", "s3:Get*", "*-logs/*")], "s3:ListBucket", "a-logs", False, False),
        (
            [*EVERYTHING, statement("Deny", "s3:*", "*-logs/*")],
            "s3:DeleteBucket",
            "a-logs",
            False,
            False,
        ),
        (
            [*EVERYTHING, statement("Deny", "s3:GetObjectVersion")],
            "s3:GetObject",
            "b/k",
            False,
            False,
        ),
        ([statement("Allow", "s3:GetObjectVersion")], "s3:GetObject", "b/k", True, False),
        ([statement("Allow", "s3:ListBucket", "b")], "s3:ListBucketVersions", "b", True, False),
        ([all_but("Allow", "s3:GetObjectVersion")], "s3:GetObject", "b/k", False, False),
        (
            [*EVERYTHING, all_but("Deny", "s3:DeleteObject")],
            "s3:DeleteObjectVersion",
            "b/k",
            False,
            False,
        ),
    ],
)
def test_a_translated_policy_allows_no_more(statements, action, resource, is_allowed, loses):
    translated = translate_policy(policy(*statements))
    grants = grants_of((json.dumps(translated.document),))
    decision = evaluate(
        Question(action, ARN + resource, NO_FACTS), grants, Statements(), is_foreign=False
    )
    assert (decision is Decision.ALLOW, bool(translated.losses)) == (is_allowed, loses)


@pytest.mark.parametrize(
    ("effect", "resource", "named"),
    [
        ("Allow", "*-logs/*", ["the buckets themselves"]),
        ("Deny", "*-logs/*", ["objects of other buckets"]),
        ("Allow", "logs-*/*", []),
    ],
)
def test_a_pattern_for_buckets_is_reported_if_it_allows_less(effect, resource, named):
    text = " ".join(translate_policy(policy(statement(effect, "s3:*", resource))).differences)
    assert [
        one for one in ("the buckets themselves", "objects of other buckets") if one in text
    ] == named


def test_the_members_of_a_disabled_group_are_disabled_and_reported():
    export = {
        "policies": {},
        "users": {name: {"secretKey": "a-long-secret", "status": "on"} for name in ("ann", "bob")},
        "groups": {"former": {"status": "disabled", "members": ["ann"]}},
    }
    imported = convert_export(msgspec.convert(export, IamExport), source_key="root", now_ms=0)
    assert [name for name, user in imported.declaration.users.items() if user.disabled] == ["ann"]
    assert [one.subject for one in imported.findings] == ["user ann"]


def test_identities_that_might_gain_permissions_are_left_out_and_reported():
    secret = {"secretKey": "a-long-secret", "status": "on"}
    export = {
        "policies": {
            "consoleAdmin": policy(*EVERYTHING),
            "readwrite": policy(statement("Allow", "s3:GetObject")),
            "odd name": policy(statement("Deny", "s3:*")),
        },
        "users": dict.fromkeys(("ann", "bob", "eve"), secret),
        "groups": {"restricted": {"status": "enabled", "members": ["eve"]}},
        "user_mappings": {
            "ann": {"policy": "readwrite,removed"},
            "bob": {"policy": "consoleAdmin,odd name"},
        },
        "group_mappings": {"restricted": {"policy": "odd name"}},
        "stsuser_mappings": {"uid=x": {"policy": "consoleAdmin"}},
        "svcaccts": {
            "of-bob": secret | {"parent": "bob"},
            "of-former-root": secret | {"parent": "former"},
            "of-ldap": secret | {"parent": "ann", "claims": {"ldapUser": "ann"}},
            "expired": secret | {"parent": "ann", "expiration": "2001-01-01T00:00:00Z"},
            "of-root": secret
            | {"parent": "root-key", "name": "nightly", "expiration": "9999-12-31T23:59:59-05:00"},
        },
    }
    imported = convert_export(
        msgspec.convert(export, IamExport), source_key="root-key", now_ms=2 * 10**12
    )
    users = {
        name: (user.policies, [*user.keys]) for name, user in imported.declaration.users.items()
    }
    assert users == {
        "ann": (("minio-readwrite",), ["ann"]),
        "root-key": (("consoleAdmin",), ["of-root"]),
    }
    assert {one.subject for one in imported.findings if one.is_loss} == {
        *("policy odd name", "group restricted", "user bob", "user eve", "user uid=x"),
        *("key of-bob", "key of-former-root", "key of-ldap"),
    }
    assert "key of-root" in {one.subject for one in imported.findings if "name" in one.reason}


def test_a_user_whose_name_is_not_valid_keeps_its_keys_unless_the_name_matters():
    secret, taken = {"secretKey": "a-long-secret", "status": "on"}, user_name_for("c/d")
    export = {
        "policies": {"home": policy(statement("Allow", "s3:*", "b/${aws:username}/*"))},
        "users": dict.fromkeys(("a/b", "c/d", taken, "e/f"), secret),
        "user_mappings": {"e/f": {"policy": "home"}},
        "svcaccts": {f"of-{name}": secret | {"parent": name} for name in ("a/b", "c/d", "e/f")},
    }
    imported = convert_export(msgspec.convert(export, IamExport), source_key="root", now_ms=0)
    keys = {name: [*user.keys] for name, user in imported.declaration.users.items()}
    assert keys == {user_name_for("a/b"): ["a/b", "of-a/b"], taken: [taken]}
    lost = {one.subject for one in imported.findings if one.is_loss}
    assert lost == {"user c/d", "key of-c/d", "user e/f", "key of-e/f"}


@pytest.mark.parametrize(
    ("theirs", "ours"),
    [
        ("ForAnyValue:StringNotEquals", "ForAllValues:StringNotEquals"),
        ("ForAllValues:StringNotLike", "ForAnyValue:StringNotLike"),
        ("ForAllValues:StringLike", "ForAllValues:StringLike"),
        ("NumericNotEquals", "ForAnyValue:NumericNotEquals"),
    ],
)
def test_a_condition_is_translated_and_survives_being_read_and_written_back(theirs, ours):
    condition = {theirs: {"jwt:groups": ["1"]}}
    given = policy(statement("Deny", "s3:*", "b/${aws:username}", Condition=condition))
    document = translate_policy(given, is_shared=True).document
    assert [[*one["Condition"]] for one in document["Statement"]] == [[ours, "Null"]] * 2
    again = translate_policy(with_minio_operators(document), is_shared=True)
    assert (again.document, again.losses) == (document, ())


def test_a_part_of_a_deny_that_matches_nothing_is_left_out_and_not_widened():
    deny = statement("Deny", "s3:PutObject", "b/in/*")
    given = policy(deny | {"Action": ["s3:DeleteBucket", "s3:PutObject"]})
    translated = translate_policy(given)
    assert (translated.document, translated.losses) == (policy(deny), ())
    with pytest.raises(AdminError, match="s3:DeleteBucket applies to none"):
        accept_policy(given, for_ldap=False)


@pytest.mark.parametrize(
    ("effect", "operator"), [("Allow", "StringNotLike"), ("Deny", "StringLike")]
)
def test_a_prefix_that_did_not_restrict_objects_is_reported_and_takes_no_access_away(
    effect, operator
):
    idle = statement(effect, "s3:*", "b/in/*", Condition={operator: {"s3:prefix": ["in/*"]}})
    translated = translate_policy(policy(idle, *(EVERYTHING if effect == "Deny" else ())))
    grants = grants_of((json.dumps(translated.document),))
    question = Question("s3:GetObject", f"{ARN}b/in/k", NO_FACTS)
    assert evaluate(question, grants, Statements(), is_foreign=False) is Decision.ALLOW
    assert (len(translated.idle), translated.losses) == (1, ())


@pytest.mark.parametrize("exempted", ["*", f"{ARN}*"])
def test_a_deny_that_exempts_every_resource_is_reported_and_left_out(exempted):
    idle = {"Effect": "Deny", "Action": ["s3:GetObject"], "NotResource": [exempted]}
    translated = translate_policy(policy(idle, *EVERYTHING))
    assert translated.document == translate_policy(policy(*EVERYTHING)).document
    assert (bool(translated.idle), translated.losses) == (True, ())


def test_two_comparisons_that_would_become_one_are_refused():
    condition = {"StringNotEquals": {"aws:userid": ["ann"], "aws:username": ["bob"]}}
    with pytest.raises(PolicyError, match="twice"):
        translate_policy(policy(statement("Allow", "s3:*", Condition=condition)))


@pytest.mark.parametrize(
    ("day", "expires"), [("0001-01-01", False), ("1970-01-01", False), ("1970-01-02", True), ("1969-01-01", True)]
)  # fmt: skip
def test_only_the_two_zero_times_mean_that_a_key_never_expires(day, expires):
    assert bool(minio_expiry_ms(datetime.fromisoformat(day))) == expires


# Every version of MinIO writes these, also when they are empty.
MEMBERS = [
    "policies",
    "users",
    "groups",
    "svcaccts",
    "user_mappings",
    "group_mappings",
    "stsuser_mappings",
]


def write_export(path, members, method=zipfile.ZIP_STORED, directory="iam-assets"):
    with zipfile.ZipFile(path, "w", method) as archive:
        for name, content in members.items():
            archive.writestr(f"{directory}/{name}.json", content)
    return path


@pytest.mark.parametrize("missing", MEMBERS)
def test_an_export_that_lacks_a_member_is_refused(tmp_path, missing):
    path = write_export(tmp_path / "iam.zip", {name: "{}" for name in MEMBERS if name != missing})
    with pytest.raises(ConfigError, match=rf"lacks iam-assets/{missing}\.json\. Export it again"):
        read_iam_export(path)


def test_an_export_with_an_empty_member_is_refused_by_its_name(tmp_path):
    path = write_export(tmp_path / "iam.zip", dict.fromkeys(MEMBERS, "{}") | {"groups": ""})
    with pytest.raises(ConfigError, match=r"groups\.json is not JSON"):
        read_iam_export(path)


@pytest.mark.filterwarnings("ignore:Duplicate name")
@pytest.mark.parametrize(
    ("name", "reason"),
    [("iam-assets/users.json", "users.json twice"), ("users.json", "is not in iam-assets/")],
)
def test_an_export_with_an_added_member_is_refused(tmp_path, name, reason):
    path = write_export(tmp_path / "iam.zip", dict.fromkeys(MEMBERS, "{}"))
    with zipfile.ZipFile(path, "a") as archive:
        archive.writestr(name, "{}")
    with pytest.raises(ConfigError, match=reason):
        read_iam_export(path)


def test_a_member_with_another_structure_is_refused_by_its_name(tmp_path):
    path = write_export(tmp_path / "iam.zip", dict.fromkeys(MEMBERS, "{}") | {"groups": "[{}, "})
    with pytest.raises(ConfigError, match=r"groups\.json has another structure"):
        read_iam_export(path)


def test_the_size_limit_applies_to_all_members_together(tmp_path):
    with zipfile.ZipFile(tmp_path / "iam.zip", "w") as archive:
        for name in MEMBERS:
            archive.writestr(f"iam-assets/{name}.json", "{}")
        for member in archive.infolist():
            member.file_size = 100 << 20
    with pytest.raises(ConfigError, match="more than 256 MiB"):
        read_iam_export(tmp_path / "iam.zip")


def test_an_export_in_another_directory_is_refused(tmp_path):
    members = dict.fromkeys(MEMBERS, "{}")
    path = write_export(tmp_path / "iam.zip", members, directory="unpacked/iam-assets")
    with pytest.raises(ConfigError, match=r"top level lacks iam-assets/policies\.json"):
        read_iam_export(path)


@pytest.mark.parametrize(
    "method", [zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED, zipfile.ZIP_BZIP2, zipfile.ZIP_LZMA]
)
def test_an_export_with_any_damaged_byte_is_read_right_or_refused(tmp_path, method):
    members = dict.fromkeys(MEMBERS, "{}")
    members["policies"] = '{"name": {}}'
    members["stsgroup_mappings"] = '{"team": {"policy": "name"}}'  # only older versions write it
    path = write_export(tmp_path / "iam.zip", members, method)
    whole = path.read_bytes()
    for at, byte in enumerate(whole):
        path.write_bytes(whole[:at] + bytes([byte ^ 0x80]) + whole[at + 1 :])
        with contextlib.suppress(ConfigError):
            export = read_iam_export(path)
            assert [*export.policies, *export.stsgroup_mappings] == ["name", "team"]


@pytest.mark.parametrize(
    ("method", "spaces", "sizes", "reason"),
    [
        (zipfile.ZIP_STORED, 0, {"compress_size": 230, "file_size": 230}, "is cut off"),
        (zipfile.ZIP_STORED, 0, {"compress_size": 1 << 27, "file_size": 1 << 27}, "is cut off"),
        (zipfile.ZIP_DEFLATED, 8 << 20, {"file_size": 2}, "Bad CRC"),
    ],
)
def test_an_export_with_wrong_sizes_is_refused_in_little_memory(
    tmp_path, method, spaces, sizes, reason
):
    with zipfile.ZipFile(tmp_path / "iam.zip", "w", method) as archive:
        archive.writestr("iam-assets/policies.json", "{}" + " " * spaces)
        archive.writestr("other", "")
        policies, other = archive.infolist()
        for name, size in sizes.items():
            setattr(policies, name, size)
        other.header_offset = 1 << 30  # so that zipfile sees no overlap
    tracemalloc.start()
    try:
        with pytest.raises(ConfigError, match=reason):
            read_iam_export(tmp_path / "iam.zip")
        assert tracemalloc.get_traced_memory()[1] < 1 << 20
    finally:
        tracemalloc.stop()


def test_ldap_users_get_their_own_form_of_a_policy_that_local_users_also_have():
    export = {
        "policies": {
            "home": policy(statement("Allow", "s3:*", "b/${aws:username}/*")),
            "not-own-mail": policy(statement("Deny", "s3:*", "b/${ldap:mail}/*")),
        },
        "users": {"ann": {"secretKey": "a-long-secret", "status": "on"}},
        "user_mappings": {"ann": {"policy": "home"}},
        "group_mappings": {
            "CN=a,dc=x": {"policy": "home"},
            "cn=A,dc=x": {"policy": "not-own-mail"},
        },
    }
    entries = FoundEntries(frozenset({"cn=a,dc=x"}), frozenset(), has_nested_groups=False)
    declared = convert_export(
        msgspec.convert(export, IamExport), source_key="root", now_ms=0, entries=entries
    ).declaration
    assert declared.ldap.groups == {"cn=a,dc=x": ("home", "not-own-mail")}
    grants = grants_of((json.dumps(declared.policies["home"]),))
    person = {"aws:username": ["ldap:bob"], "ldap:username": ["bob"], "ldap:user": ["uid=bob"]}
    for facts, home in (({"aws:username": ["ann"]}, "ann"), (person, "bob")):
        for name in ("ann", "bob", "ldap:bob"):
            question = Question("s3:GetObject", f"{ARN}b/{name}/k", facts)
            decision = evaluate(question, grants, Statements(), is_foreign=False)
            assert (decision is Decision.ALLOW) == (name == home)
    assert declared.policies["not-own-mail"]["Statement"][0]["Resource"] == ["*"]
