"""The IAM API on a real node, with botocore and the AWS CLI. tests/interop/test_terraform_iam.py adds Terraform."""

import json
import re

import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.exceptions import ClientError

from cli.client import send_request
from cluster.admin.api import buckets, iam as admin, roles
from ext.iam.extension import IAM_ACTIONS
from tests.support.checkout import ROOT
from tests.support.e2e.callers import connect, signed_in
from tests.support.e2e.commands import text_output
from tests.support.e2e.real_clients import in_environment, run
from tests.support.identity.clients import (
    allowing,
    aws_client,
    client_of,
    code,
    policy_of,
    trusting,
)
from tests.support.metrics.scraping import Scraper, rises
from tests.support.waiting import eventually

pytestmark = pytest.mark.e2e
READ, OBJECT = allowing("s3:GetObject"), {"Bucket": "data", "Key": "open/1"}
ARN, BUILT_IN = "arn:aws:iam::000000000001", "arn:aws:iam::aws:policy"
TRUST = policy_of(trusting("root:root"))


@pytest.fixture(scope="module")
def iam(node):
    return aws_client("iam", node, node.access_key, node.secret_key)


def new_key(iam, user, document=""):
    iam.create_user(UserName=user)
    if document:
        iam.put_user_policy(UserName=user, PolicyName="own", PolicyDocument=document)
    key = iam.create_access_key(UserName=user)["AccessKey"]
    return key["AccessKeyId"], key["SecretAccessKey"]


def post(node, pair, form, service="iam", signed_form=None):
    request = AWSRequest("POST", f"{node.endpoint}/", {}, signed_form or form)
    SigV4Auth(Credentials(*pair), service, "us-east-1").add_auth(request)
    answer = connect(node).post(request.url, headers=dict(request.headers), content=form)
    return answer.status_code, "".join(re.findall("<Code>(.*)</Code>", answer.text))


def test_a_user_gets_permissions_in_every_way_and_is_deleted_only_when_nothing_is_attached(
    node, iam
):
    pair, user = new_key(iam, "iam-ann"), {"UserName": "iam-ann"}
    s3, group = aws_client("s3", node, *pair), {"GroupName": "iam-staff"}
    arn = iam.create_policy(PolicyName="iam-read", PolicyDocument=READ, Path="/a/")["Policy"]["Arn"]
    assert arn == f"{ARN}:policy/a/iam-read"
    iam.create_group(**group)
    iam.add_user_to_group(**group, **user)
    for noun, holder in (("user", user), ("group", group)):
        getattr(iam, f"attach_{noun}_policy")(**holder, PolicyArn=arn)
        s3.get_object(**OBJECT)
        listed = iam.list_entities_for_policy(PolicyArn=arn)
        assert listed["PolicyUsers"] + listed["PolicyGroups"] == [holder]
        assert code(iam.delete_policy, PolicyArn=arn) == "DeleteConflict"
        getattr(iam, f"detach_{noun}_policy")(**holder, PolicyArn=arn)
        assert code(s3.get_object, **OBJECT) == "AccessDenied"
        inline = holder | {"PolicyName": "own"}
        getattr(iam, f"put_{noun}_policy")(**inline, PolicyDocument=READ)
        s3.get_object(**OBJECT)
        assert getattr(iam, f"get_{noun}_policy")(**inline)["PolicyDocument"] == json.loads(READ)
        assert getattr(iam, f"list_{noun}_policies")(**holder)["PolicyNames"] == ["own"]
        getattr(iam, f"delete_{noun}_policy")(**inline)
        assert code(s3.get_object, **OBJECT) == "AccessDenied"

    iam.create_login_profile(**user, Password="correct horse")
    signed_in(node, user="iam-ann", password="correct horse")
    iam.update_access_key(**user, AccessKeyId=pair[0], Status="Inactive")
    assert code(s3.get_object, **OBJECT) == "InvalidAccessKeyId"
    assert code(iam.delete_group, **group) == "DeleteConflict"
    for remove in (
        lambda: iam.remove_user_from_group(**group, **user),
        lambda: iam.delete_access_key(**user, AccessKeyId=pair[0]),
        lambda: iam.delete_login_profile(**user),
    ):
        assert code(iam.delete_user, **user) == "DeleteConflict"
        remove()
    iam.delete_user(**user)
    assert code(iam.get_user, **user) == "NoSuchEntity"


def test_a_policy_keeps_only_its_default_version_and_its_tags(node, iam):
    new = {"PolicyName": "iam-versions", "PolicyDocument": READ, "Description": "a & b"}
    policy = {
        "PolicyArn": iam.create_policy(**new, Tags=[{"Key": "a", "Value": "<"}])["Policy"]["Arn"]
    }
    assert (
        code(iam.create_policy, **new | {"PolicyDocument": allowing("*")}) == "EntityAlreadyExists"
    )
    second = policy | {"PolicyDocument": allowing("s3:*")}
    assert code(iam.create_policy_version, **second) == "InvalidInput"
    assert (
        iam.create_policy_version(**second, SetAsDefault=True)["PolicyVersion"]["VersionId"] == "v2"
    )
    assert code(iam.get_policy_version, **policy, VersionId="v1") == "NoSuchEntity"
    assert code(iam.delete_policy_version, **policy, VersionId="v2") == "DeleteConflict"
    send_request(node.state, admin.SetPolicy("iam-versions", READ))
    iam.tag_policy(**policy, Tags=[{"Key": "b", "Value": ""}])
    iam.untag_policy(**policy, TagKeys=["b", "c"])
    found = iam.get_policy(**policy)["Policy"]
    assert (found["DefaultVersionId"], found["Description"]) == ("v3", "a & b")
    assert found["Tags"] == [{"Key": "a", "Value": "<"}]


def test_listings_have_pages(iam):
    names = [f"iam-page{number}" for number in range(3)]
    for name in names:
        iam.create_user(UserName=name, Path="/paged/")
    pages = iam.get_paginator("list_users").paginate(
        PathPrefix="/paged/", PaginationConfig={"PageSize": 2}
    )
    assert [[user["UserName"] for user in page["Users"]] for page in pages] == [
        names[:2],
        names[2:],
    ]


def test_what_is_not_supported_is_refused_with_the_codes_of_iam(node, iam):
    user = {"UserName": "iam-odd"}
    iam.create_user(**user)
    inline, many = user | {"PolicyName": "p"}, [{"Key": str(n), "Value": ""} for n in range(51)]
    for call, arguments, expected in [
        (iam.create_user, user, "EntityAlreadyExists"),
        (iam.create_user, {"UserName": "role:a"}, "InvalidInput"),
        (iam.create_user, {"UserName": "b", "PermissionsBoundary": f"{BUILT_IN}/readonly"}, "ValidationError"),
        (iam.create_user, {"UserName": "b", "Path": "a"}, "InvalidInput"),
        (iam.update_user, user | {"NewUserName": "b"}, "InvalidInput"),
        (iam.tag_user, user | {"Tags": many}, "InvalidInput"),
        (iam.tag_user, user | {"Tags": [{"Key": "\x01", "Value": ""}]}, "InvalidInput"),
        (iam.put_user_policy, inline | {"PolicyDocument": allowing("iam:*")}, "MalformedPolicyDocument"),
        (iam.put_user_policy, inline | {"PolicyDocument": READ + " " * 20_480}, "InvalidInput"),
        (iam.attach_user_policy, user | {"PolicyArn": f"{BUILT_IN}/AmazonS3FullAccess"}, "NoSuchEntity"),
        (iam.attach_user_policy, user | {"PolicyArn": f"{ARN}:policy/readonly"}, "NoSuchEntity"),
        (iam.create_role, {"RoleName": "b", "AssumeRolePolicyDocument": READ}, "MalformedPolicyDocument"),
        (iam.create_login_profile, user | {"Password": "x" * 8, "PasswordResetRequired": True}, "InvalidInput"),
        (iam.create_open_id_connect_provider, {"Url": "https://a", "ThumbprintList": ["a" * 40]}, "InvalidInput"),
        (iam.create_instance_profile, {"InstanceProfileName": "b"}, "InvalidAction"),
    ]:  # fmt: skip
        assert code(call, **arguments) == expected, arguments
    root = node.access_key, node.secret_key
    for form in ("Tags=a", "Tags.member.1=a", "UserName.member.1=a", "Tags.member.1.Other=a"):
        assert post(node, root, f"Action=TagUser&UserName=iam-odd&{form}") == (
            400,
            "ValidationError",
        )


@pytest.mark.long
def test_every_action_is_refused_to_those_whom_the_admin_api_refuses(node, iam):
    everything = {"Effect": "Allow", "Action": ["*", "admin:*"], "Resource": "*"}
    send_request(node.state, buckets.CreateAccount("iam-tenant"))
    for name, account in (("iam-foreign", "iam-tenant"), ("iam-narrowed", "")):
        send_request(node.state, admin.AddUser(name, ("consoleAdmin",), account))
    foreign = send_request(node.state, admin.CreateAccessKey("iam-foreign"))
    narrowed = send_request(node.state, admin.CreateAccessKey("iam-narrowed", policy=allowing("*")))
    sts = aws_client("sts", node, node.access_key, node.secret_key)
    session = sts.assume_role(
        RoleArn="arn:xxx:xxx:xxx:xxxx", RoleSessionName="ab", Policy=allowing("*")
    )
    elsewhere = {"Condition": {"IpAddress": {"aws:SourceIp": "192.0.2.0/24"}}}
    callers = [
        new_key(iam, "iam-star", allowing("*")),
        new_key(iam, "iam-denied", policy_of(everything, {"Effect": "Deny", "Action": "admin:*"})),
        new_key(iam, "iam-elsewhere", policy_of(everything | elsewhere)),
        (foreign.access_key, foreign.secret_key),
        (narrowed.access_key, narrowed.secret_key),
        [
            session["Credentials"][name]
            for name in ("AccessKeyId", "SecretAccessKey", "SessionToken")
        ],
    ]
    for number, caller in enumerate(callers):
        for action in ("CreateAccessKey", "ListUsers") if number else IAM_ACTIONS:
            assert post(node, caller, f"Action={action}") == (403, "AccessDenied"), (number, action)

    root, form = (node.access_key, node.secret_key), "Action=ListUsers"
    assert post(node, root, form) == (200, "")
    assert post(node, (root[0], "wrong"), form) == (403, "SignatureDoesNotMatch")
    assert post(node, root, "Action=ListRoles", signed_form=form) == (403, "SignatureDoesNotMatch")
    assert post(node, root, form, service="sts") == (400, "InvalidAction")


def test_one_admin_action_allows_no_other(node, iam):
    limited = aws_client(
        "iam", node, *new_key(iam, "iam-limited", allowing(["admin:AddUser", "admin:ListUsers"]))
    )
    assert limited.get_user()["User"]["Arn"] == f"{ARN}:user/iam-limited"
    user = {"UserName": limited.create_user(UserName="iam-made")["User"]["UserName"]}
    assert code(limited.create_access_key) == "AccessDenied"
    assert (
        code(limited.put_user_policy, **user, PolicyName="p", PolicyDocument=READ) == "AccessDenied"
    )
    assert code(limited.get_user_policy, UserName="iam-limited", PolicyName="own") == "AccessDenied"


def test_other_accounts_and_the_keys_of_other_users_are_out_of_reach(node, iam):
    send_request(node.state, buckets.CreateAccount("iam-other"))
    send_request(node.state, admin.AddUser("iam-theirs", account="iam-other"))
    send_request(node.state, roles.AddRole("iam-theirs", TRUST, "iam-other"))
    key = send_request(node.state, admin.CreateAccessKey("iam-theirs")).access_key
    iam.create_user(UserName="iam-ours")
    assert "iam-theirs" not in str([iam.list_users(), iam.list_roles()])
    for call, arguments in [
        (iam.create_access_key, {"UserName": "iam-theirs"}),
        (iam.attach_user_policy, {"UserName": "iam-theirs", "PolicyArn": f"{BUILT_IN}/readonly"}),
        (iam.update_assume_role_policy, {"RoleName": "iam-theirs", "PolicyDocument": TRUST}),
        (iam.delete_access_key, {"UserName": "iam-ours", "AccessKeyId": key}),
        (iam.delete_access_key, {"UserName": "iam-ours", "AccessKeyId": node.access_key}),
    ]:
        assert code(call, **arguments) == "NoSuchEntity"


def test_calls_and_assumed_roles_are_counted_and_audited_without_secrets(node, iam):
    token = json.loads(
        text_output(node, "token", "create", "iam", "--allow", "admin:GetMetrics", "--json")
    )
    arn = iam.create_role(RoleName="iam-audited", AssumeRolePolicyDocument=TRUST)["Role"]["Arn"]
    with Scraper(node, token["token"]).expecting(
        rises("s3_requests_total", 1, operation="Iam:CreateUser", status="200"),
        rises("admin_operations_total", 1, action="admin:RemoveRole", status="403"),
        rises("role_sessions_total", 1, action="sts:AssumeRole", result="allowed"),
        rises("role_sessions_total", 1, action="sts:AssumeRole", result="refused"),
    ):
        pair = new_key(iam, "iam-audited", allowing("sts:AssumeRole", arn))
        sts = aws_client("sts", node, *pair)
        assert code(sts.assume_role, RoleArn=f"{arn}x", RoleSessionName="job") == "AccessDenied"
        session = sts.assume_role(RoleArn=arn, RoleSessionName="job")
        with pytest.raises(ClientError, match="admin:RemoveRole, which iam:DeleteRole needs"):
            client_of(session, node, "iam").delete_role(RoleName="iam-audited")

    def check():
        text = (node.root / "audit.jsonl").read_text()
        assert pair[1] not in text
        lines = [line for line in text.splitlines() if "iam-audited" in line]
        for parts in (
            ("admin:AddUser", "key:root"),
            ("sts:AssumeRole", "key:user/iam-audited", session["Credentials"]["AccessKeyId"]),
            ("Iam:DeleteRole", "role:iam-audited:job", "AccessDenied"),
        ):
            assert any(all(part in line for part in parts) for line in lines), parts

    eventually(check)


def test_the_reference_lists_each_action_with_the_admin_actions_that_it_needs():
    text = (ROOT / "docs" / "how-to" / "iam-api.md").read_text()
    documented = {
        action: set(re.findall(r"admin:\w+", needs))
        for actions, needs in re.findall(r"^\| ([\w, ]+) \| (`admin:.*?) \|", text, re.MULTILINE)
        for action in actions.split(", ")
    }
    assert documented == {
        name: {kind.action() for kind in action.needs} for name, action in IAM_ACTIONS.items()
    }


@pytest.mark.long
def test_the_aws_cli_creates_and_assumes_a_role(node, tmp_path):
    def aws(line, *arguments):
        environment = {
            "AWS_ENDPOINT_URL": node.endpoint,
            "AWS_ACCESS_KEY_ID": node.access_key,
            "AWS_SECRET_ACCESS_KEY": node.secret_key,
            "AWS_DEFAULT_REGION": "eu-central-1",
            "AWS_CONFIG_FILE": str(tmp_path / "config"),
            "HOME": str(tmp_path),  # it caches the sessions of roles there
        }
        return run(in_environment("awscli", "aws"), *line.split(), *arguments, env=environment)

    aws("iam create-user --user-name cli --tags Key=team,Value=blue")
    key = json.loads(aws("iam create-access-key --user-name cli"))["AccessKey"]
    trust = policy_of(trusting("root:user/cli"))
    aws("iam create-role --role-name cli --assume-role-policy-document", trust)
    aws(f"iam attach-role-policy --role-name cli --policy-arn {BUILT_IN}/readonly")
    (tmp_path / "config").write_text(
        f"[profile user]\naws_access_key_id = {key['AccessKeyId']}\naws_secret_access_key = {key['SecretAccessKey']}\n"
        f"[profile role]\nrole_arn = {ARN}:role/cli\nsource_profile = user\nrole_session_name = job\n"
    )
    assert "assumed-role/cli/job" in aws("--profile role sts get-caller-identity")
    assert aws("--profile role s3 cp s3://data/open/1 -") == "hello"
