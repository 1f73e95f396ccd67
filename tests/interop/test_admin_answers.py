"""A real MinIO and a node with the extension get every admin call that we serve, and their answers are compared."""

import json
import secrets
from contextlib import closing
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

import pytest

from ext.minio.encryption import NONCE_BYTES, SALT_BYTES, decrypt_message, encrypt_message
from ext.minio.server import MINIO_OPERATIONS
from s3.policies.language import ARN
from tests.support.e2e.client import Client
from tests.support.e2e.node import running_node
from tests.support.minio.server import running_minio

pytestmark = pytest.mark.interop


class Call(NamedTuple):
    """A request. `line` is its route, and its query after a question mark."""

    line: str
    body: object = None

    @property
    def route(self):
        return self.line.partition("?")[0]


def policy(*statements):
    return {"Version": "2012-10-17", "Statement": list(statements)}


def members(group, *names, is_remove=False):
    return Call(
        "PUT update-group-members", {"group": group, "members": names, "isRemove": is_remove}
    )


def attach(name, **holder):
    return Call("POST idp/builtin/policy/attach", {"policies": [name], **holder})


def detach(name, **holder):
    return Call("POST idp/builtin/policy/detach", {"policies": [name], **holder})


def add_key(access_key, user="ann", **fields):
    pair = {"accessKey": access_key, "secretKey": "the-secret-of-a-key"}
    return Call("PUT add-service-account", {"targetUser": user, **pair, **fields})


def change_key(name, **fields):
    return Call(f"POST update-service-account?accessKey={name}", fields)


READS = policy({"Effect": "Allow", "Action": "s3:GetObject", "Resource": f"{ARN}data/*"})
MIXED = policy(
    {"Sid": "Home", "Effect": "Allow", "Action": ["s3:*"], "Resource": [f"{ARN}data/${{aws:username}}/*"]},
    {"Effect": "Allow", "Action": ["admin:ServerInfo"]},
    {"Effect": "Deny", "Action": ["s3:PutBucketPolicy"], "Resource": [f"{ARN}data"]},
    {
        "Effect": "Deny", "Action": ["s3:ListBucket"], "Resource": [f"{ARN}data"],
        "Condition": {"ForAnyValue:StringNotEquals": {"s3:prefix": "in/"}},
    },
)  # fmt: skip
NEW_USER = {"secretKey": "the-secret-of-a-user", "status": "enabled"}
SET_POLICY = "PUT set-user-or-group-policy?policyName={}&userOrGroup={}&isGroup={}"
ENTITIES = "GET idp/builtin/policy-entities"
TOMORROW = f"{datetime.now(UTC) + timedelta(days=1):%Y-%m-%dT%H:%M:%SZ}"
BINARY = {"content-type": "application/octet-stream"}
# The calls are made in this order. Nothing is ever named "absent".
CALLS = {
    "list no users": Call("GET list-users"),
    "list no groups": Call("GET groups"),
    "add a user": Call("PUT add-user?accessKey=ann", NEW_USER),
    "add it again": Call("PUT add-user?accessKey=ann", NEW_USER),
    "add another user": Call("PUT add-user?accessKey=bob", NEW_USER),
    "add a user with a short secret": Call("PUT add-user?accessKey=eve", NEW_USER | {"secretKey": "a"}),
    "read a new user": Call("GET user-info?accessKey=ann"),
    "disable a user": Call("PUT set-user-status?accessKey=bob&status=disabled"),
    "read a disabled user": Call("GET user-info?accessKey=bob"),
    "enable a user": Call("PUT set-user-status?accessKey=bob&status=enabled"),
    "read a missing user": Call("GET user-info?accessKey=absent"),
    "disable a missing user": Call("PUT set-user-status?accessKey=absent&status=disabled"),
    "remove a missing user": Call("DELETE remove-user?accessKey=absent"),

    "add a policy": Call("PUT add-canned-policy?name=own", READS),
    "read a policy": Call("GET info-canned-policy?name=own"),
    "replace a policy": Call("PUT add-canned-policy?name=own", MIXED),
    "read the replaced policy": Call("GET info-canned-policy?name=own&v=2"),
    "add a policy without statements": Call("PUT add-canned-policy?name=empty", policy()),
    "read a built-in policy": Call("GET info-canned-policy?name=readwrite"),
    "list the policies": Call("GET list-canned-policies"),
    "read a missing policy": Call("GET info-canned-policy?name=absent&v=2"),
    "remove a missing policy": Call("DELETE remove-canned-policy?name=absent"),

    "add a group": members("team", "ann", "bob"),
    "add an empty group": members("idle"),
    "read an empty group": Call("GET group?group=idle"),
    "add a missing member": members("team", "absent"),
    "remove a missing member": members("team", "absent", is_remove=True),
    "remove a member of a missing group": members("absent", "ann", is_remove=True),
    "remove a missing group": members("absent", is_remove=True),
    "remove a group with members": members("team", is_remove=True),
    "read a missing group": Call("GET group?group=absent"),
    "disable a missing group": Call("PUT set-group-status?group=absent&status=disabled"),
    "enable a missing group": Call("PUT set-group-status?group=absent&status=enabled"),
    "disable a group": Call("PUT set-group-status?group=team&status=disabled"),
    "read a disabled group": Call("GET group?group=team"),
    "enable a group": Call("PUT set-group-status?group=team&status=enabled"),
    "list the groups": Call("GET groups"),

    "attach to a user": attach("own", user="ann"),
    "attach again": attach("own", user="ann"),
    "attach to a group": attach("readonly", group="team"),
    "attach a missing policy": attach("absent", user="ann"),
    "attach to a missing user": attach("own", user="absent"),
    "attach to a missing group": attach("own", group="absent"),
    "detach what is not attached": detach("readwrite", user="ann"),
    "detach a missing policy": detach("absent", user="ann"),
    "detach from a missing user": detach("own", user="absent"),
    "detach from a missing group": detach("own", group="absent"),
    "set the policies of a user": Call(SET_POLICY.format("own,readonly", "bob", "false")),
    "set a missing policy": Call(SET_POLICY.format("absent", "bob", "false")),
    "set the policies of a missing user": Call(SET_POLICY.format("own", "absent", "false")),
    "set the policies of a missing group": Call(SET_POLICY.format("own", "absent", "true")),
    "remove an attached policy": Call("DELETE remove-canned-policy?name=own"),
    "read a user": Call("GET user-info?accessKey=bob"),
    "list the users": Call("GET list-users"),
    "read a group": Call("GET group?group=team"),
    "list all holders": Call(ENTITIES),
    "list the holders of a policy": Call(f"{ENTITIES}?policy=own"),
    "list what a user holds": Call(f"{ENTITIES}?user=ann"),
    "list what a group holds": Call(f"{ENTITIES}?group=team"),
    "list missing holders": Call(f"{ENTITIES}?group=absent&policy=absent&user=absent"),

    "list no keys": Call("GET list-service-accounts?user=ann"),
    "add a key": add_key("plain"),
    "read a key": Call("GET info-service-account?accessKey=plain"),
    "add the key again": add_key("plain"),
    "add a key for a missing user": add_key("orphan", "absent"),
    "add a limited key": add_key("limited", policy=READS, expiration=TOMORROW),
    "read a limited key": Call("GET info-service-account?accessKey=limited"),
    "disable a key": change_key("limited", newStatus="off"),
    "read a disabled key": Call("GET info-service-account?accessKey=limited"),
    "change the policy of a key": change_key("limited", newPolicy=MIXED, newStatus="on"),
    "read a changed key": Call("GET info-service-account?accessKey=limited"),
    "list the keys of a user": Call("GET list-service-accounts?user=ann"),
    "list the keys of some users": Call("GET list-access-keys-bulk?listType=all&users=ann"),
    "list the keys of all users": Call("GET list-access-keys-bulk?all=true&listType=svcacc-only"),
    "remove the policy of a key": change_key("limited", newPolicy={}),
    "read a key without its policy": Call("GET info-service-account?accessKey=limited"),
    "add a named key": add_key("named", "bob", name="backup", description="Runs at night"),
    "read a named key": Call("GET info-service-account?accessKey=named"),
    "rename a key": change_key("named", newName="archive"),
    "list a renamed key": Call("GET list-service-accounts?user=bob"),
    "limit a named key": change_key("named", newPolicy=READS),
    "read a named and limited key": Call("GET info-service-account?accessKey=named"),
    "remove a named key": Call("DELETE delete-service-account?accessKey=named"),
    "add it without a name": add_key("named", "bob"),
    "list the key without its name": Call("GET list-service-accounts?user=bob"),
    "read any kind of key": Call("GET info-access-key?accessKey=plain"),
    "read a missing key": Call("GET info-service-account?accessKey=absent"),
    "read a user as a key": Call("GET info-service-account?accessKey=ann"),
    "change a missing key": change_key("absent", newStatus="off"),
    "remove a missing key": Call("DELETE delete-service-account?accessKey=absent"),
    "list the keys of a missing user": Call("GET list-service-accounts?user=absent"),
    "list the keys of missing users": Call("GET list-access-keys-bulk?listType=all&users=absent"),
    "remove a key": Call("DELETE delete-service-account?accessKey=plain"),

    "read no quota": Call("GET get-bucket-quota?bucket=data"),
    "set a quota": Call("PUT set-bucket-quota?bucket=data", {"quota": 4096, "size": 4096, "quotatype": "hard"}),
    "read a quota": Call("GET get-bucket-quota?bucket=data"),
    "set the quota of a missing bucket": Call("PUT set-bucket-quota?bucket=absent", {}),
    "read the quota of a missing bucket": Call("GET get-bucket-quota?bucket=absent"),

    "detach from a user": detach("own", user="ann"),
    "remove members": members("team", "ann", "bob", is_remove=True),
    "remove a group": members("team", is_remove=True),
    "remove a user": Call("DELETE remove-user?accessKey=bob"),
    "read the key of a removed user": Call("GET info-service-account?accessKey=named"),
    "remove a policy": Call("DELETE remove-canned-policy?name=own"),
    "describe the server": Call("GET info"),
    "read the usage": Call("GET datausageinfo"),
    "set a webhook": Call("PUT set-config-kv", "notify_webhook:hook endpoint=ENDPOINT"),
    "restart": Call("POST service?action=restart&dry-run=true&type=2"),
}  # fmt: skip
# The fields that differ on purpose wherever they occur, with the reason.
IGNORED_FIELDS = {
    **dict.fromkeys(("RequestId", "HostId", "timestamp"), "they differ for each request"),
    **dict.fromkeys(("Resource", "BucketName"), "an error only repeats them from its request"),
    **dict.fromkeys(("updatedAt", "CreateDate", "UpdateDate"), "these times are not stored"),
}
# Later versions of MinIO return these, too, in the description of a key.
NEWER_FIELDS = {"/accessKey", "/userProvider", "/userType"}
# The calls whose answers differ on purpose, each with the fields that may differ, and the reason.
_INHERITS = (("/policy",), "MinIO adds the policies of the user to a key that has none")
_MORE_FIELDS = (("/ann/serviceAccounts",), "we also give the state and the user of each key")
DIFFERENCES = {
    "add a user with a short secret": (("/Code", "/Message"), "our limits are wider, and we name them"),
    "add a policy without statements": (("/Message",), "we say what is invalid"),
    "read a built-in policy": (("/Statement",), "the built-in policies are ours, with the resource *"),
    "list the policies": (
        ("/consoleAdmin/", "/diagnostics/", "/readonly/", "/readwrite/", "/writeonly/"),
        "the built-in policies are ours, with our admin actions",
    ),
    "remove a group with members": (("/Message",), "we say what to do"),
    "remove an attached policy": (("/Message",), "we add who holds it"),
    "read a key": _INHERITS,
    "read a key without its policy": _INHERITS,
    "read a named key": _INHERITS,
    "read a disabled key": (
        ("/policy", "/impliedPolicy"), "MinIO lifts the policy of a key at any change that does not repeat it",
    ),
    "list the keys of some users": _MORE_FIELDS,
    "list the keys of all users": _MORE_FIELDS,
    "read any kind of key": (("/", "status"), "this call is newer than the MinIO of these tests"),
    "read a user as a key": (("/", "status"), "MinIO denies access, although there is no such key"),
    "describe the server": (
        ("/buckets", "/deploymentID", "/pools", "/servers", "/services"),
        "they are different servers, and MinIO counts its buckets only at times",
    ),
    "read the usage": (("/buckets", "/lastUpdate"), "MinIO counts its buckets only at times"),
    "restart": (("/results",), "we name nodes, and MinIO their addresses"),
}  # fmt: skip


def answer_of(server, call):
    """Returns the status and the fields of the answer."""
    operation = MINIO_OPERATIONS[call.route]
    method, _, target = call.line.partition(" ")
    path, _, query = target.partition("?")
    body = b""
    if isinstance(call.body, str):
        body = call.body.replace("ENDPOINT", server.endpoint).encode()
    elif call.body is not None:
        body = json.dumps(call.body).encode()
    if operation.decrypts:
        salt, nonce = secrets.token_bytes(SALT_BYTES), secrets.token_bytes(NONCE_BYTES)
        body = encrypt_message(server.secret_key, body, salt, nonce)
    with closing(Client(server.endpoint, server.access_key, server.secret_key)) as client:
        status, _, content = client.ask(method, f"/minio/admin/v3/{path}", body, query, BINARY)
    if operation.encrypts and status == 200:
        content = decrypt_message(server.secret_key, content)
    return {"status": status, **dict(fields_of(json.loads(content or "null"), ""))}


def fields_of(value, path):
    """Yields the path and the value of each field, as a client in Go sees them.

    For such a client, an empty field is an absent one. MinIO returns its sets in any order.
    """
    if isinstance(value, str) and value.startswith("{"):  # the policy of a key
        value = json.loads(value)
    if isinstance(value, dict):
        for name, child in value.items():
            if name not in IGNORED_FIELDS or "Effect" in value:
                yield from fields_of(child, f"{path}/{name}")
    elif isinstance(value, list) and value:
        yield path, sorted((sorted(fields_of(child, "")) for child in value), key=repr)
    elif value:
        yield path, value


@pytest.fixture(scope="module")
def answers(tmp_path_factory):
    """The answers of MinIO and of our node, by the name of the call."""
    with (
        running_minio(tmp_path_factory.mktemp("minio")) as minio,
        running_node(tmp_path_factory.mktemp("node"), drives=1, extensions="minio") as node,
    ):
        for server in (minio, node):
            with closing(Client(server.endpoint, server.access_key, server.secret_key)) as client:
                assert client.ask("PUT", "/data")[0] == 200
        return {
            name: (answer_of(minio, call), answer_of(node, call)) for name, call in CALLS.items()
        }


def test_every_served_call_is_compared():
    served = MINIO_OPERATIONS.keys() - {"GET trace"}  # it only says what to use instead
    assert {call.route for call in CALLS.values()} == served


@pytest.mark.parametrize("name", CALLS)
def test_the_answer_is_that_of_minio(answers, name):
    theirs, ours = answers[name]
    differing = {
        field: (theirs.get(field), ours.get(field))
        for field in theirs.keys() | (ours.keys() - NEWER_FIELDS)
        if theirs.get(field) != ours.get(field)
    }
    expected, _ = DIFFERENCES.get(name, ((), ""))
    assert {field for field in differing if not field.startswith(expected)} == set(), differing
    assert bool(differing) == bool(expected), "the answers no longer differ"
