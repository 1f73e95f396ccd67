"""minio-py's admin client against a node. It runs in the client's own environment: ENDPOINT ACCESS_KEY SECRET_KEY."""

import io
import json
import sys

from minio import Minio, MinioAdmin
from minio.credentials import StaticProvider
from minio.error import MinioAdminException, S3Error

endpoint, root_key, root_secret = sys.argv[1:]


def admin_as(key, secret):
    return MinioAdmin(endpoint=endpoint, credentials=StaticProvider(key, secret), secure=False)


def can_write(key, secret, name="object"):
    s3 = Minio(endpoint, access_key=key, secret_key=secret, secure=False, region="eu-west-1")
    try:
        s3.put_object("data", name, io.BytesIO(b"x"), 1)
    except S3Error:
        return False
    return True


def refusal(call, *arguments, **named):
    try:
        call(*arguments, **named)
    except MinioAdminException as error:
        return str(error)
    raise AssertionError(f"{call.__name__} was accepted")


def allowing(resource):
    statement = {"Effect": "Allow", "Action": ["s3:*"], "Resource": [f"arn:aws:s3:::{resource}"]}
    return {"Version": "2012-10-17", "Statement": [statement]}


root = admin_as(root_key, root_secret)
assert json.loads(root.info())["backend"]["onlineDisks"] == 2
root.user_add("app", "first-secret")
root.policy_add("data", policy=allowing("data/*"))
assert not can_write("app", "first-secret")
root.attach_policy(["data"], user="app")
assert "AlreadyApplied" in refusal(root.attach_policy, ["data"], user="app")
assert can_write("app", "first-secret")

root.user_disable("app")
assert not can_write("app", "first-secret")
root.user_add("app", "second-secret")
assert (can_write("app", "first-secret"), can_write("app", "second-secret")) == (False, True)

root.add_service_account(
    access_key="of-root", secret_key="its-secret", policy=allowing("data/in/*")
)
assert (can_write("of-root", "its-secret", "in/a"), can_write("of-root", "its-secret")) == (
    True,
    False,
)
assert "belongs to user" in refusal(root.user_add, "of-root", "another-secret")
assert "other access keys" in refusal(root.user_add, root_key, "another-secret")
root.add_service_account(
    access_key="lasting", secret_key="its-secret", expiration="9999-12-31T23:59:59-05:00"
)
assert json.loads(root.get_service_account("lasting"))["expiration"] == "9999-12-31T23:59:59Z"
assert json.loads(root.get_service_account("of-root"))["expiration"] is None
root.update_service_account(access_key="lasting", name="backup", description="Runs\nat night")
lasting = json.loads(root.get_service_account("lasting"))
assert (lasting["name"], lasting["description"]) == ("backup", "Runs at night")
assert json.loads(root.get_service_account("of-root"))["name"] == ""
assert json.loads(root.policy_info("data")) == allowing("data/*")
assert "service account does not exist" in refusal(root.get_service_account, "absent")
assert "admin:AddUser" in refusal(admin_as("of-root", "its-secret").user_add, "eve", "eve-secret")
assert "admin:ListUsers" in refusal(
    admin_as("app", "second-secret").attach_policy, ["consoleAdmin"], user="app"
)
assert "SignatureDoesNotMatch" in refusal(admin_as(root_key, "a-wrong-secret").user_list)

root.group_add("team", ["app"])
root.policy_set("readwrite", group="team")
root.policy_set("readonly", user="app")
assert can_write("app", "second-secret")
root.group_disable("team")
assert not can_write("app", "second-secret")
user = {"status": "enabled", "policyName": "readonly", "memberOf": ["team"]}
assert json.loads(root.user_list())["app"] == user
root.policy_set("readwrite", user="app")
assert not can_write("app", "second-secret")
assert json.loads(root.group_info("team"))["status"] == "disabled"
root.group_enable("team")
assert can_write("app", "second-secret")

root.bucket_quota_set("data", 1 << 30)
assert json.loads(root.bucket_quota_get("data"))["quota"] == 1 << 30
assert "storectl top" in refusal(root.top_locks)
