"""Roles on a real node: who may assume them, what their sessions may do, and when these end."""

import itertools
import json
import time

import pytest
from botocore.exceptions import ClientError
from joserfc import jwt
from joserfc.jwk import ECKey
from msgspec.structs import replace

from cli.client import send_request
from cluster.admin.api import buckets, groups, iam, roles
from cluster.admin.api.base import AdminError
from cluster.admin.api.inline_policies import RemoveInlinePolicy, SetInlinePolicy
from cluster.admin.api.providers import ProviderSettings, RemoveProvider, SetProvider
from tests.support.e2e.callers import Signature, connect, with_token
from tests.support.e2e.commands import text_output
from tests.support.e2e.node import running_node
from tests.support.identity.clients import (
    allowing,
    aws_client,
    client_of,
    code,
    policy_of,
    trusting,
)

pytestmark = pytest.mark.e2e
SECRET, OBJECT = "the secret", {"Bucket": "data", "Key": "open/1"}
ISSUER, KEY = "issuer.example.com", ECKey.generate_key("P-256")
_numbers = itertools.count()


class Store:
    def __init__(self, node):
        self.node = node

    def send(self, request):
        return send_request(self.node.state, request)

    def user(self, document="", account="", key_policy="", name=""):
        name = name or f"user{next(_numbers)}"
        self.send(iam.AddUser(name, account=account))
        self.send(iam.CreateAccessKey(name, name, SECRET, policy=key_policy))
        if document:
            self.send(SetInlinePolicy("user", name, "own", document))
        return name

    def role(self, *trust, policy="readonly", account="", name=""):
        name = name or f"role{next(_numbers)}"
        self.send(roles.AddRole(name, policy_of(*trust), account))
        self.send(roles.AttachRolePolicy(name, policy))
        return name

    def assume(self, user, role, account="root", **more):
        arn = f"arn:aws:iam::{account}:role/{role}"
        sts = aws_client("sts", self.node, user, SECRET)
        return sts.assume_role(**{"RoleArn": arn, "RoleSessionName": "job"} | more)

    def may_assume(self, *arguments, **more):
        try:
            return bool(self.assume(*arguments, **more))
        except ClientError as error:
            refusal = error.response["Error"]["Code"]
        assert refusal == "AccessDenied"
        return False

    def s3(self, *arguments, **more):
        return client_of(self.assume(*arguments, **more), self.node)


@pytest.fixture(scope="module")
def store(node):
    send_request(node.state, buckets.CreateAccount("tenant"))
    return Store(node)


def denying(action, resource="*"):
    return allowing(action, resource, Effect="Deny")


def test_a_session_has_the_policies_of_the_role_and_not_of_its_caller(node, store, tmp_path):
    user, trust = store.user(allowing("s3:PutObject")), tmp_path / "trust"
    trust.write_text(policy_of(trusting(f"root:user/{user}")))
    text_output(node, "role", "add", "reader", str(trust), "--max-session", "2h")
    text_output(node, "role", "attach", "reader", "readonly")
    answer = store.assume(user, "path/reader", "123456789012", DurationSeconds=7200)
    s3, sts = client_of(answer, node), client_of(answer, node, "sts")
    s3.get_object(**OBJECT)
    assert code(s3.put_object, Bucket="data", Key="k") == "AccessDenied"
    assert sts.get_caller_identity()["Arn"] == "arn:aws:sts::root:assumed-role/reader/job"
    narrowed = store.s3(user, "reader", Policy=allowing("s3:*", "arn:aws:s3:::data/shut/*"))
    assert code(narrowed.get_object, **OBJECT) == "AccessDenied"
    assert code(narrowed.put_object, Bucket="data", Key="shut/k") == "AccessDenied"
    for invalid in ({"DurationSeconds": 7201}, {"RoleSessionName": "a:b"}):
        assert code(store.assume, user=user, role="reader", **invalid) == "ValidationError"

    trust.write_text(denying("s3:GetObject"))
    text_output(node, "policy", "set", "never", str(trust), "--inline", "role", "reader")
    assert "readonly, never (inline)" in text_output(node, "role", "list")
    assert code(s3.get_object, **OBJECT) == "AccessDenied"
    store.send(RemoveInlinePolicy("role", "reader", "never"))
    s3.get_object(**OBJECT)


def test_the_trust_policy_and_the_policies_of_the_caller_decide_together(store):
    role = store.role(trusting("root:root"))
    arn = f"arn:aws:iam::000000000001:role/{role}"
    for document, expected in [
        (allowing("sts:AssumeRole", arn), True),
        (allowing("sts:*", "arn:aws:iam::*:role/role*"), True),
        (allowing("sts:AssumeRole", f"{arn}x"), False),
        (allowing("*"), False),  # it was written for S3
        (policy_of({"Effect": "Allow", "NotAction": "s3:*", "Resource": "*"}), False),
        ("", False),
    ]:
        assert store.may_assume(store.user(document), role) is expected, document
    assert not store.may_assume(store.user(allowing("sts:*"), "tenant"), role)

    named, other = store.user(), store.user(allowing(["sts:*", "admin:*"]))
    foreign, permitted = store.user(account="tenant"), store.user(allowing("sts:*"), "tenant")
    role = store.role(
        trusting(f"root:user/{named}"),
        *(trusting(f"tenant:user/{name}") for name in (foreign, permitted)),
    )
    allowed = [name for name in (named, other, foreign, permitted) if store.may_assume(name, role)]
    assert allowed == [named, permitted]


def test_a_deny_or_a_narrowed_key_overrides_a_trust_policy_that_names_the_caller(store):
    but_one = {"Effect": "Deny", "Action": "sts:*", "NotResource": "arn:aws:iam::root:role/one"}
    users = [
        store.user(denying("sts:AssumeRole")),
        store.user(denying("sts:AssumeRole", "arn:aws:s3:::*")),
        store.user(denying("*", "arn:aws:s3:::*")),
        store.user(denying("sts:AssumeRole", "arn:aws:iam::123456789012:role/path/guarded")),
        store.user(policy_of(but_one)),
        store.user(key_policy=allowing("s3:*")),
        store.user(key_policy=allowing("*")),
        member := store.user(),
        distrusted := store.user(),
    ]
    store.send(groups.AddGroup("confined"))
    store.send(SetInlinePolicy("group", "confined", "no", denying("sts:*")))
    store.send(groups.AddGroupMember("confined", member))
    free = store.user(key_policy=allowing("sts:AssumeRole"))
    trust = [trusting(f"root:user/{name}") for name in (*users, free)]
    store.role(*trust, trusting(f"root:user/{distrusted}", "Deny"), name="guarded")
    assert [name for name in (*users, free) if store.may_assume(name, "guarded")] == [free]


def test_conditions_test_the_external_id_and_the_name_of_the_session(store):
    user = store.user()
    wanted = {"sts:ExternalId": "42", "sts:RoleSessionName": "${aws:username}"}
    role = store.role(trusting(f"root:user/{user}", Condition={"StringEquals": wanted}))
    assert store.may_assume(user, role, ExternalId="42", RoleSessionName=user)
    assert not store.may_assume(user, role, ExternalId="42")
    assert not store.may_assume(user, role, RoleSessionName=user)


def test_a_missing_role_of_this_store_is_not_mistaken_for_a_placeholder(store):
    user = store.user(allowing("s3:*"))
    role = store.role(trusting(f"root:user/{user}"))
    narrow = allowing("s3:GetObject")
    assert store.may_assume(user, "missing", "123456789012", Policy=narrow)
    assert store.may_assume(user, "", RoleArn="arn:xxx:xxx:xxx:xxxx")
    for account in ("root", "000000000001", "tenant"):
        assert not store.may_assume(user, "missing", account, Policy=narrow)
    for misspelt in f"arn:aws:iam::123456789012:role/{role}x", f"arn:aws:iam:root:role/{role}":
        assert not store.may_assume(user, "", RoleArn=misspelt)


def test_the_name_of_a_removed_or_foreign_role_is_no_placeholder(store):
    user = store.user(allowing("s3:*"))
    removed = store.role(trusting(f"root:user/{user}"))
    store.send(roles.RemoveRole(removed))
    foreign = store.role(trusting("tenant:root"), account="tenant")
    for role in removed, foreign:
        assert not store.may_assume(user, role, "123456789012", Policy=allowing("s3:*"))


def test_a_placeholder_needs_a_session_policy_after_the_only_role_is_removed(tmp_path):
    with running_node(tmp_path, drives=1) as node:
        store = Store(node)
        user = store.user(allowing("s3:*"))
        assert store.may_assume(user, "any", "123456789012")
        role = store.role(trusting(f"root:user/{user}"))
        store.send(roles.RemoveRole(role))
        assert not store.may_assume(user, role, "123456789012")
        assert not store.may_assume(user, "any", "123456789012")
        store.role(trusting(f"root:user/{user}"), name=role)
        assert store.may_assume(user, role, "123456789012")


def test_sessions_end_with_the_key_the_user_the_trust_and_the_role(store):
    for end in (
        lambda user, _: iam.RotateAccessKey(user),
        lambda user, _: iam.LimitAccessKey(user, expires_ms=1),
        lambda user, _: iam.LimitAccessKey(user, policy=denying("*")),
        lambda user, _: SetInlinePolicy("user", user, "out", denying("sts:AssumeRole")),
        lambda user, _: iam.DisableUser(user),
        lambda _, role: roles.SetTrustPolicy(role, policy_of(trusting("root:root"))),
        lambda _, role: roles.RemoveRole(role),
    ):
        user = store.user()
        role = store.role(trusting(f"root:user/{user}"))
        s3 = store.s3(user, role)
        store.send(roles.SetTrustPolicy(role, policy_of(trusting(f"root:user/{user}"))))
        s3.get_object(**OBJECT)
        store.send(end(user, role))
        assert code(s3.get_object, **OBJECT) == "InvalidAccessKeyId"


def test_a_session_is_refused_once_its_caller_may_no_longer_assume_the_role(store):
    wanted = {
        "StringEquals": {"sts:ExternalId": "42"},
        "IpAddress": {"aws:SourceIp": "127.0.0.0/8"},
    }
    user, role = store.user(), store.role(trusting("root:root", Condition=wanted))
    store.send(groups.AddGroup("restorers"))
    store.send(SetInlinePolicy("group", "restorers", "may", allowing("sts:AssumeRole")))
    store.send(groups.AddGroupMember("restorers", user))
    s3 = store.s3(user, role, ExternalId="42")
    store.send(SetInlinePolicy("user", user, "unrelated", denying("s3:*")))
    s3.get_object(**OBJECT)
    store.send(groups.RemoveGroupMember("restorers", user))
    assert code(s3.get_object, **OBJECT) == "InvalidAccessKeyId"


def test_a_web_identity_that_is_locked_out_neither_gets_nor_keeps_a_role(node, store):
    keys = json.dumps({"keys": [KEY.as_dict(private=False)]})
    settings = ProviderSettings(f"https://{ISSUER}", ("corp",), keys=keys, policy_claim="policy")
    store.send(SetProvider("corp", settings))
    store.send(iam.SetPolicy("of-staff", allowing("s3:*")))
    staff = {"StringEquals": {"jwt:sub": ["ann", "eve"]}}
    role = store.role(trusting(f"root:oidc-provider/{ISSUER}", Condition=staff))
    arn, sts = f"arn:aws:iam::root:role/{role}", aws_client("sts", node)

    def assume(sub, arn=arn):
        claims = {"iss": settings.issuer, "aud": "corp", "sub": sub, "policy": "of-staff"}
        token = jwt.encode({"alg": "ES256"}, claims | {"exp": int(time.time()) + 600}, KEY)
        return sts.assume_role_with_web_identity(
            RoleArn=arn, RoleSessionName="job", WebIdentityToken=token
        )

    ann, eve = (client_of(assume(sub), node) for sub in ("ann", "eve"))
    of_eve = {"Effect": "Deny", "Condition": {"StringEquals": {"jwt:sub": "eve"}}}
    for denied in ("sts:AssumeRoleWithWebIdentity", arn), ("*", "arn:aws:s3:::*"), ("*", "*"):
        store.send(iam.SetPolicy("of-staff", allowing(*denied, **of_eve)))
        ann.get_object(**OBJECT)
        assert code(eve.get_object, **OBJECT) == "InvalidAccessKeyId"
        assert code(assume, sub="eve") == "AccessDenied"
    placeholder = "arn:aws:iam::123456789012:role/corp"
    assert code(assume, sub="ann", arn=f"{placeholder}x") == "AccessDenied"
    assert code(client_of(assume("eve", placeholder), node).get_object, **OBJECT) == "AccessDenied"
    store.send(iam.SetPolicy("of-staff", allowing("sts:*", **of_eve)))
    assert code(assume, sub="eve", arn=placeholder) == "AccessDenied"
    store.send(roles.RemoveRole(store.role(trusting("root:root"), name="corp")))
    assert code(assume, sub="ann", arn=placeholder) == "AccessDenied"
    assume("ann", "arn:minio:iam:::role/corp")
    store.send(RemoveProvider("corp"))


@pytest.mark.parametrize("overage", [{"_claim_names": {"groups": "src1"}}, {"hasgroups": True}])
def test_a_claim_that_the_provider_has_left_out_lifts_no_deny(node, store, overage):
    keys = json.dumps({"keys": [KEY.as_dict(private=False)]})
    settings = ProviderSettings(
        f"https://{ISSUER}", ("entra",), keys=keys, policy_claim="policy", claims=("groups",)
    )
    store.send(SetProvider("entra", settings))
    outsiders = {"ForAnyValue:StringEquals": {"jwt:groups": "contractors"}}
    store.send(iam.SetPolicy("no-outsiders", allowing("s3:*", Effect="Deny", Condition=outsiders)))

    def assume(**more):
        claims = {
            "iss": settings.issuer,
            "aud": "entra",
            "sub": "ann",
            "exp": int(time.time()) + 600,
        }
        token = jwt.encode(
            {"alg": "ES256"}, claims | {"policy": "readonly,no-outsiders"} | more, KEY
        )
        return aws_client("sts", node).assume_role_with_web_identity(
            RoleArn="arn:aws:iam::123456789012:role/entra",
            RoleSessionName="job",
            WebIdentityToken=token,
        )

    client_of(assume(), node).get_object(**OBJECT)
    assert code(client_of(assume(**overage), node).get_object, **OBJECT) == "AccessDenied"
    store.send(SetProvider("entra", replace(settings, policy_claim="groups")))
    assert code(assume, **overage) == "InvalidIdentityToken"
    store.send(RemoveProvider("entra"))


@pytest.mark.parametrize("limit", [{"expires_ms": 2**42}, {"policy": allowing("admin:*")}])
def test_a_limited_key_of_an_administrator_cannot_shed_its_limits(node, store, limit):
    user, other = store.user(allowing("admin:*")), store.user()
    unlimited = store.send(iam.CreateAccessKey(user)).access_key
    store.send(iam.LimitAccessKey(user, **limit))
    http = connect(node, auth=Signature(user, SECRET))
    for path, fields in {
        "/key/create": {"user": user},
        "/key/limit": {"key": user},
        "/key/rotate": {"key": unlimited},
        "/user/password": {"user": user, "password": "a new password"},
    }.items():
        assert http.post(path, json=fields).status_code == 403, path
    assert code(aws_client("iam", node, user, SECRET).create_access_key) == "AccessDenied"
    assert http.post("/key/create", json={"user": other}).status_code == 200


def test_a_reused_name_inherits_neither_trust_nor_grants_nor_sessions(node, store):
    root, user = aws_client("s3", node, node.access_key, node.secret_key), store.user()
    role = store.role(trusting(f"root:user/{user}"))
    root.create_bucket(Bucket="granted")
    principal = {"AWS": f"arn:aws:iam::000000000001:role/{role}"}
    grant = allowing("s3:ListBucket", "arn:aws:s3:::granted", Principal=principal)
    root.put_bucket_policy(Bucket="granted", Policy=grant)
    old = store.s3(user, role)
    old.list_objects_v2(Bucket="granted")

    store.send(roles.RemoveRole(role))
    store.role(trusting(f"root:user/{user}"), name=role)
    assert code(old.get_object, **OBJECT) == "InvalidAccessKeyId"
    assert code(store.s3(user, role).list_objects_v2, Bucket="granted") == "AccessDenied"
    store.send(iam.RemoveUser(user))
    assert not store.may_assume(store.user(name=user), role)
    (shown,) = [one.trust_policy for one in store.send(roles.ListRoles()) if one.role == role]
    with pytest.raises(AdminError, match="neither a user"):
        store.send(roles.SetTrustPolicy(role, shown))


def test_a_session_is_neither_the_root_of_its_account_nor_a_user(node, store):
    root, user = aws_client("s3", node, node.access_key, node.secret_key), store.user()
    root.create_bucket(Bucket="of-account")
    grant = allowing("s3:*", "arn:aws:s3:::of-account", Principal={"AWS": "123456789012"})
    root.put_bucket_policy(Bucket="of-account", Policy=grant)
    trust = trusting(f"root:user/{user}")
    assert (
        code(store.s3(user, store.role(trust)).list_objects, Bucket="of-account") == "AccessDenied"
    )

    answer = store.assume(user, admin := store.role(trust, policy="consoleAdmin"))
    given = answer["Credentials"]
    http = with_token(node, f"{given['SessionToken']}.{given['SecretAccessKey']}")
    assert http.get("/roles").status_code == 200
    assert http.post("/own/key/create", json={}).status_code == 400
    assert http.post("/key/rotate-root", json={}).status_code == 403
    assert (
        http.post("/token/create", json={"label": "a", "actions": ["admin:*"]}).status_code == 400
    )
    again = client_of(answer, node, "sts").assume_role
    assert (
        code(again, RoleArn=f"arn:aws:iam::root:role/{admin}", RoleSessionName="ab")
        == "AccessDenied"
    )


def test_the_name_of_a_session_cannot_satisfy_a_condition_on_user_names(node, store):
    root, user = aws_client("s3", node, node.access_key, node.secret_key), store.user()
    root.create_bucket(Bucket="by-name")
    staff = {"StringLike": {"aws:username": "*@example.com"}}
    grant = allowing("s3:*", "arn:aws:s3:::by-name", Principal="*", Condition=staff)
    root.put_bucket_policy(Bucket="by-name", Policy=grant)
    s3 = store.s3(user, store.role(trusting(f"root:user/{user}")), RoleSessionName="a@example.com")
    assert code(s3.list_objects, Bucket="by-name") == "AccessDenied"


def test_the_role_of_another_account_stays_within_it(node, store):
    user = store.user(allowing("sts:AssumeRole"))
    role = store.role(trusting("root:root"), policy="consoleAdmin", account="tenant")
    assert not store.may_assume(user, role)
    answer = store.assume(user, role, "tenant")
    assert code(client_of(answer, node).get_object, **OBJECT) == "AccessDenied"
    given = answer["Credentials"]
    http = with_token(node, f"{given['SessionToken']}.{given['SecretAccessKey']}")
    assert http.get("/roles").status_code == 403


def test_a_deny_of_an_older_admin_action_also_covers_its_newer_equivalents(node, store):
    denied = ["admin:AttachPolicy", "admin:DetachPolicy", "admin:CreateAccessKey"]
    denied += ["admin:SetProvider", "admin:AttachGroupPolicy"]
    denied += ["admin:AddUser", "admin:RemoveUser", "admin:DisableEncryptionKey"]
    user = store.user(
        policy_of({"Effect": "Allow", "Action": "admin:*"}, {"Effect": "Deny", "Action": denied})
    )
    actions = connect(node, auth=Signature(user, SECRET)).get("/caller").json()["actions"]
    assert "admin:ListRoles" in actions
    for action in [
        "AddRole",
        "SetTrustPolicy",
        "AttachRolePolicy",
        "DetachRolePolicy",
        "SetInlinePolicy",
        "RemoveInlinePolicy",
        "SetLdap",
        "SetLdapGroup",
        "AddLdapUser",
        "RemoveLdap",
        "ScheduleEncryptionKeyDeletion",
    ]:
        assert f"admin:{action}" not in actions


def test_what_a_role_refers_to_cannot_be_removed(store):
    store.send(buckets.CreateAccount("brief"))
    store.send(iam.SetPolicy("held", allowing("s3:*")))
    role = store.role(trusting("root:root"), policy="held", account="brief")
    for request in (iam.RemovePolicy("held"), buckets.RemoveAccount("brief")):
        with pytest.raises(AdminError, match=role):
            store.send(request)


@pytest.mark.parametrize(
    ("statement", "message"),
    [
        (trusting("root:user/nobody"), "there is no user nobody in account root"),
        (trusting("root:role/other"), "cannot be a role"),
        (trusting("root:root", Principal="*"), "can only be denied"),
        (trusting("root:root", Principal={"AWS": "*"}), "can only be denied"),
        (trusting("root:root", Principal={"Service": "ec2.amazonaws.com"}), "Principal must be"),
        (trusting("root:root", Action="s3:*"), "must be .sts:Name"),
        (trusting("root:root", Resource="*"), "Resource is not supported"),
        (
            trusting("root:root", Condition={"Bool": {"aws:MultiFactorAuthPresent": True}}),
            "not supp",
        ),
        (trusting("root:oidc-provider/a"), "must test a claim"),
        (trusting("root:oidc-provider/a", Condition={"StringEquals": {"a:aud": "x"}}), "a claim"),
        (trusting("root:oidc-provider/a", Condition={"StringLike": {"a:sub": "*"}}), "a claim"),
        (
            trusting("root:oidc-provider/a", Condition={"StringLike": {"a:sub": ["x", "?*"]}}),
            "a claim",
        ),
        (trusting("root:oidc-provider/a", Condition={"StringNotLike": {"a:sub": "x"}}), "a claim"),
        (trusting("root:oidc-provider/a", Condition={"StringEquals": {"b:sub": "x"}}), "not supp"),
    ],
)
def test_a_trust_policy_that_cannot_be_honored_is_refused(store, statement, message):
    with pytest.raises(AdminError, match=message):
        store.role(statement)


def test_a_web_identity_assumes_the_roles_of_its_account_that_trust_its_claims(node, store):
    keys = json.dumps({"keys": [KEY.as_dict(private=False)]})
    for name, account in (("ci", "root"), ("foreign-ci", "tenant")):
        settings = ProviderSettings(f"https://{ISSUER}", (name,), account=account, keys=keys)
        store.send(SetProvider(name, settings))
    wanted = {
        "StringLike": {f"{ISSUER}:sub": "repo:shop:*"},
        "StringEquals": {f"{ISSUER}:aud": "ci"},
    }
    role = store.role(
        trusting(f"000000000001:oidc-provider/{ISSUER}", Condition=wanted),
        trusting(f"tenant:oidc-provider/{ISSUER}", Condition={"StringLike": {"jwt:sub": "repo:*"}}),
        policy="writeonly",
    )
    store.send(
        SetInlinePolicy("role", role, "own", allowing("s3:Get*", "arn:aws:s3:::data/${jwt:sub}"))
    )
    sts = aws_client("sts", node)

    def assume(sub, aud="ci", arn=f"arn:aws:iam::root:role/{role}"):
        claims = {"iss": f"https://{ISSUER}", "aud": aud, "sub": sub, "exp": int(time.time()) + 600}
        token = jwt.encode({"alg": "ES256"}, claims, KEY)
        return sts.assume_role_with_web_identity(
            RoleArn=arn, RoleSessionName="job", WebIdentityToken=token
        )

    s3, own = client_of(assume("repo:shop:main"), node), {"Bucket": "data", "Key": "repo:shop:main"}
    s3.put_object(**own)
    s3.get_object(**own)
    assert code(s3.get_object, **OBJECT) == "AccessDenied"
    for wrong in (
        {"sub": "repo:other:main"},
        {"sub": "repo:shop:main", "aud": "foreign-ci"},
        {
            "sub": "repo:shop:main",
            "arn": f"arn:aws:iam::root:role/{store.role(trusting('root:root'))}",
        },
        {"sub": "repo:shop:main", "arn": "arn:aws:iam::123456789012:role/placeholder"},
    ):
        assert code(assume, **wrong) == "AccessDenied"
    for name in ("ci", "foreign-ci"):
        store.send(RemoveProvider(name))
    assert code(s3.get_object, **own) == "InvalidAccessKeyId"
