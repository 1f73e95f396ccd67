"""OpenTofu with the IAM resources of Terraform's AWS provider, against a real node. `make interop` installs them."""

import json
import shutil
from pathlib import Path

import pytest

from tests.interop.installed import PROGRAMS
from tests.support.e2e.commands import text_output
from tests.support.e2e.real_clients import run
from tests.support.identity.clients import aws_client, client_of, code
from tests.support.identity.iam_node import running_iam_node

pytestmark = [
    pytest.mark.interop,
    pytest.mark.skipif(not PROGRAMS.exists(), reason="tofu is not installed: run `make interop`"),
]


def test_terraform_creates_changes_and_destroys_identities_without_drift(tmp_path):
    shutil.copy(Path(__file__).with_name("iam.tf"), tmp_path)
    with running_iam_node(tmp_path) as node:
        environment = {
            "AWS_ENDPOINT_URL": node.endpoint,
            "AWS_ACCESS_KEY_ID": node.access_key,
            "AWS_SECRET_ACCESS_KEY": node.secret_key,
            "AWS_MAX_ATTEMPTS": "2",
            "TF_CLI_ARGS": "-no-color",
        }

        def tofu(*arguments: str) -> str:
            return run(
                str(PROGRAMS / "bin" / "tofu"), f"-chdir={tmp_path}", *arguments, env=environment
            )

        before = text_output(node, "export")
        tofu("init", f"-plugin-dir={PROGRAMS / 'plugins'}")
        for team, other in (("blue", "green"), ("green", "blue")):
            tofu("apply", "-auto-approve", f"-var=team={team}")
            tofu(
                "plan", "-detailed-exitcode", f"-var=team={team}"
            )  # exits with 2 if there is drift
            *pair, role = json.loads(tofu("output", "-json", "ann"))
            ann = aws_client("s3", node, *pair)
            ann.put_object(Bucket="reports", Key=f"{team}/1")
            assert code(ann.put_object, Bucket="reports", Key=f"{other}/1") == "AccessDenied"
            assert code(ann.list_objects_v2, Bucket="reports") == "AccessDenied"
            sts = aws_client("sts", node, *pair)
            auditor = client_of(
                sts.assume_role(RoleArn=role, RoleSessionName="ann", ExternalId=team), node
            )
            auditor.list_objects_v2(Bucket="reports")
            auditor.get_object(Bucket="reports", Key=f"{team}/1")
        tofu("destroy", "-auto-approve", "-var=team=green")
        assert text_output(node, "export") == before
        assert " bug " not in node.log.read_text()
