"""A store at feature level 1 gets nothing of roles, inline policies or tags that version 1.0 would lose or refuse."""

import json
from contextlib import nullcontext

import pytest
from botocore.exceptions import ClientError

from cli.client import send_request
from cluster.admin.api import groups, iam, roles
from cluster.admin.api.base import AdminError
from cluster.admin.api.details import EntityDetails, UpdateDetails
from cluster.admin.api.inline_policies import SetInlinePolicy
from cluster.admin.api.providers import ProviderSettings, SetProvider
from cluster.layout.levels import FIRST_LEVEL, SECOND_LEVEL
from tests.support.e2e.commands import text_output
from tests.support.identity.clients import allowing, aws_client, policy_of, trusting
from tests.support.upgrade.frozen_stores import running_frozen_store
from tests.support.upgrade.sample_store import ROOT_KEYS, connect_s3

pytestmark = [pytest.mark.e2e, pytest.mark.long]
READ, ARN = allowing("s3:GetObject"), "arn:aws:iam::root:role/any"
OF_LEVEL_2 = [
    roles.AddRole("auditor", policy_of(trusting("root:user/ann"))),
    SetInlinePolicy("user", "ann", "own", READ),
    SetInlinePolicy("group", "staff", "own", READ),
    UpdateDetails("policy", "readers", description="Reads"),
    iam.AddUser("eve", details=EntityDetails(tags={"a": "b"})),
    groups.AddGroup("guests", details=EntityDetails("/a/")),
    iam.SetPolicy("assume", allowing("sts:AssumeRole", ARN)),
    iam.CreateAccessKey("ann", policy=allowing("sts:AssumeRole", ARN)),
    SetProvider("a", ProviderSettings("http://127.0.0.1:1", ("a",))),
    SetProvider(
        "b", ProviderSettings("http://127.0.0.1:1", ("b",), policy_claim="p", tags={"a": "b"})
    ),
]


def test_the_additions_are_refused_until_the_level_rises(tmp_path, monkeypatch):
    monkeypatch.setenv("STORECTL_NODE_EXTENSIONS", "iam")
    with running_frozen_store(tmp_path, FIRST_LEVEL) as node:
        for request in OF_LEVEL_2:
            with pytest.raises(AdminError, match="storectl cluster upgrade"):
                send_request(node.state, request)
        aws, sts = (aws_client(service, node, *ROOT_KEYS) for service in ("iam", "sts"))
        with pytest.raises(ClientError, match="storectl cluster upgrade"):
            aws.create_user(UserName="joe", Path="/a/")
        aws.create_user(UserName="joe", Path="/")
        arn = aws.create_policy(PolicyName="plain", PolicyDocument=READ)["Policy"]["Arn"]
        changed = aws.create_policy_version(
            PolicyArn=arn, PolicyDocument=allowing("*"), SetAsDefault=True
        )
        assert changed["PolicyVersion"]["VersionId"] == "v1"
        sts.assume_role(RoleArn=ARN, RoleSessionName="placeholder")

        text_output(node, "cluster", "upgrade", "--yes")
        for request in OF_LEVEL_2:
            send_request(node.state, request)


@pytest.mark.parametrize("is_requested", [False, True])
def test_an_upgraded_store_gets_minios_leniencies_only_on_request(
    tmp_path, monkeypatch, is_requested
):
    monkeypatch.setenv("STORECTL_NODE_EXTENSIONS", "minio")
    with running_frozen_store(tmp_path, SECOND_LEVEL) as node:
        text_output(node, "cluster", "upgrade", "--yes")
        node.stop()
        if is_requested:
            (tmp_path / "node.toml").write_text("ext.minio.lenient = true")
            node.arguments += (f"--config={tmp_path}/node.toml",)
        node.start()
        with connect_s3(node) as s3:
            s3.delete_object(Bucket="plain", Key="/inline")
            assert s3.list_objects_v2(Bucket="plain", Prefix="inline")["KeyCount"] == (
                not is_requested
            )
            everybody = {"Principal": "*", "Resource": "arn:aws:s3:::plain/*"}
            statements = [
                everybody | {"Effect": "Allow", "Action": "s3:GetObject"},
                everybody | {"Effect": "Deny", "Action": "s3:DeleteObject"},
            ]
            s3.put_bucket_policy(Bucket="plain", Policy=json.dumps({"Statement": statements}))
            with (
                nullcontext() if is_requested else pytest.raises(ClientError, match="AccessDenied")
            ):
                s3.delete_object(Bucket="plain", Key="empty")
