"""Given keys, groups, passwords, tokens and a user's own credentials, through the command line and the admin API."""

import json

import pytest

from cli import exits
from cli.client import send_request
from cluster.admin.api import iam
from tests.support.e2e.callers import CONSOLE, Signature, change, connect, signed_in, with_token
from tests.support.e2e.commands import text_output
from tests.support.identity.clients import allowing, aws_client, code

pytestmark = pytest.mark.e2e
PASSWORD = "correct horse"


def file_with(directory, text):
    path = directory / str(len(list(directory.iterdir())))
    path.write_text(f"{text}\n")
    return str(path)


def test_an_application_keeps_the_key_that_it_had_in_minio(node, tmp_path):
    text_output(node, "user", "add", "minioadmin")
    text_output(node, "group", "add", "writers", "--policy", "readwrite")
    text_output(node, "group", "add-member", "writers", "minioadmin")
    secret = file_with(tmp_path, "an old secret/+")
    create = ("key", "create", "minioadmin", "--access-key", "minioadmin", "--secret-file", secret)
    assert "old secret" not in text_output(node, *create)
    s3 = aws_client("s3", node, "minioadmin", "an old secret/+")
    s3.put_object(Bucket="data", Key="shut/2")

    narrow = file_with(tmp_path, allowing("s3:*", "arn:aws:s3:::data/open/*"))
    text_output(node, "key", "limit", "minioadmin", "--policy-file", narrow)
    text_output(node, "key", "limit", "minioadmin", "--expires", "1h")
    s3.get_object(Bucket="data", Key="open/1")
    assert code(s3.get_object, Bucket="data", Key="shut/1") == "AccessDenied"
    assert "minioadmin" in text_output(node, "group", "remove", "writers", status=exits.CONFIG)
    assert "writers" in text_output(node, "group", "list")
    text_output(node, "group", "remove-member", "writers", "minioadmin")
    assert code(s3.get_object, Bucket="data", Key="open/1") == "AccessDenied"
    text_output(node, "key", "limit", "minioadmin", "--expires", "0s")
    assert code(s3.get_object, Bucket="data", Key="open/1") == "InvalidAccessKeyId"
    assert "expired" in text_output(node, "key", "list")
    assert "old secret" not in node.log.read_text()


@pytest.mark.long
def test_a_user_manages_its_own_credentials_without_gaining_rights(node, tmp_path):
    for name in ("ann", "bob"):
        send_request(node.state, iam.AddUser(name, ("readonly",)))
    of_bob = send_request(node.state, iam.CreateAccessKey("bob"))
    password = ("user", "password", "ann", "--password-file")
    assert "8 to 256" in text_output(
        node, *password, file_with(tmp_path, "short"), status=exits.CONFIG
    )
    text_output(node, *password, file_with(tmp_path, PASSWORD))
    ann = signed_in(node, user="ann", password=PASSWORD)

    pair = change(ann, "/own/key/create", policy=allowing(["s3:*", "admin:*"]))
    s3 = aws_client("s3", node, **pair)
    s3.get_object(Bucket="data", Key="open/1")
    assert code(s3.put_object, Bucket="data", Key="k") == "AccessDenied"
    assert [key["access_key"] for key in ann.get("/own/keys").json()] == [pair["access_key"]]
    assert ann.post("/own/key/remove", json={"key": of_bob.access_key}).status_code == 404
    assert ann.post("/key/create", json={"user": "bob"}).status_code == 403
    assert (
        connect(node, auth=Signature(of_bob.access_key, of_bob.secret_key))
        .post("/own/key/create")
        .status_code
        == 403
    )
    send_request(node.state, iam.AttachPolicy("ann", "consoleAdmin"))
    assert connect(node, auth=Signature(**pair)).post("/own/key/create").status_code == 403
    change(ann, "/own/key/remove", key=pair["access_key"])

    wrong = {"old_password": "not the one", "password": "battery staple"}
    assert ann.post("/own/password", json=wrong).status_code == 403
    change(ann, "/own/password", **wrong | {"old_password": PASSWORD})
    assert ann.get("/caller").status_code == 401
    signed_in(node, user="ann", password="battery staple")
    text_output(node, "user", "password", "ann", "--none")
    form = {"user": "ann", "password": "battery staple"}
    assert connect(node, headers=CONSOLE).post("/session", json=form).status_code == 401
    assert not any(
        secret in node.log.read_text() for secret in (PASSWORD, "battery", pair["secret_key"])
    )


def test_a_token_has_its_scope_until_it_is_revoked(node):
    create = ("token", "create", "watcher", "--allow")
    assert "names no action" in text_output(node, *create, "admin:Typo", status=exits.CONFIG)
    secret = text_output(node, *create, "admin:ListTokens", "--allow", "admin:CreateToken").strip()
    watcher = with_token(node, secret)
    assert watcher.get("/users").status_code == 403
    (listed,) = (token for token in watcher.get("/tokens").json() if token["label"] == "watcher")
    assert (listed["user"], listed["is_valid"]) == (None, True)
    for more in ({}, {"user": "ann"}):
        request = {"label": "more", "actions": ["admin:*"]} | more
        assert watcher.post("/token/create", json=request).status_code in {400, 403}
    text_output(node, "token", "revoke", listed["id"])
    assert watcher.get("/tokens").status_code == 401

    send_request(node.state, iam.AddUser("eve", ("readwrite",)))
    of_eve = json.loads(text_output(node, *create, "admin:*", "--user", "eve", "--json"))
    assert with_token(node, of_eve["token"]).get("/users").status_code == 403
    send_request(node.state, iam.DisableUser("eve"))
    assert "ended" in text_output(node, "token", "list")


def test_a_request_that_is_held_open_past_a_revocation_changes_nothing(node):
    send_request(node.state, iam.AddUser("mallory", ("consoleAdmin",)))
    send_request(node.state, iam.SetPassword("mallory", PASSWORD))
    mallory = signed_in(node, user="mallory", password=PASSWORD)

    def held():
        yield b'{"user": '
        assert mallory.get("/users").status_code == 200  # the node has seen the first head by now
        send_request(node.state, iam.DisableUser("mallory"))
        yield b'"mallory"}'

    assert mallory.post("/user/enable", content=held()).status_code == 401
