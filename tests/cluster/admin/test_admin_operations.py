"""The table of admin operations, and how the admin socket decodes requests, reports errors and logs changes."""

import json
import re
from types import SimpleNamespace
from typing import get_type_hints

import msgspec
import pytest

from cli.serve.operations import node_operations
from cluster.admin.api.base import AdminError, AdminRequest, AdminResponse
from cluster.admin.api.drives import ListDrives
from cluster.admin.api.iam import CompareSecret
from cluster.admin.api.sharing import ValidatePolicy
from cluster.admin.encoding import decode_admin_request
from cluster.admin.service import AdminOperation, AdminService
from cluster.base.errors import ConfigError, OutcomeUnknownError, QuorumError
from cluster.node.gateways.group import GatewayGroup
from ext.admin_api.admin_socket import AdminHandler
from s3.protocol.messages import BodyError, Headers, RequestHead
from tests.support.access.world import over_drives
from tests.support.node.admin_calls import OPERATIONS, call_admin
from tests.support.s3.client import Raw


class Untouchable:
    """A stand-in for a node component that must not be called."""

    def __getattr__(self, name):
        return self

    def __call__(self, *args, **kwargs):
        raise AssertionError("it was called")


class NoPeers:
    async def wait_current(self):
        return []


class Node:
    import_status = ""
    core = Untouchable()
    core.peers = NoPeers()
    core.access_clock = SimpleNamespace(now_ms=lambda: 0)
    core.gateways = GatewayGroup(Untouchable(), Untouchable())

    def __init__(self, directory, store=None):
        self.directory, self.store = directory, store


async def call(directory, method, target, body=b"", store=None):
    return await call_admin(Node(directory, store), method, target, body)


def test_every_operation_is_fully_described():
    for operation in OPERATIONS:
        kind = operation.request
        assert re.fullmatch(r"(GET|POST) (/[a-z-]+)+", kind.route)
        assert kind.__doc__
        assert get_type_hints(operation.handler)["return"] == kind.response_type(), kind
        # So that a policy can allow all reads, and nothing else, with a few wildcards.
        is_read = re.match(r"admin:(Get|List|Find|Plan|Check|Inspect)[A-Z]", kind.action())
        assert not kind.is_change() if is_read else kind.has_body(), kind
    kinds = [kind for one in OPERATIONS for kind in (one.request, one.request.response_type())]
    _, schemas = msgspec.json.schema_components(kinds)
    assert schemas["ReplaceDrive"]["required"] == ["old"]


class Greeting(AdminResponse, frozen=True):
    text: str


class GetGreeting(AdminRequest[Greeting], frozen=True):
    route = "GET /greeting"
    times: int = 1
    names: tuple[str, ...] = ()


async def greet(context, request):
    return Greeting(" ".join((context.caller.name, *request.names * request.times)))


async def test_an_extension_adds_an_operation_but_cannot_replace_one():
    operations = node_operations([AdminOperation(GetGreeting, greet)])
    target = "/greeting?times=2&names=a&names=b"
    assert await call_admin(Node(None), "GET", target, operations=operations) == (
        200,
        {"text": "uid=7 a b a b"},
    )
    for query in ("times=x", "other=1", "names=%ff"):
        assert (await call_admin(Node(None), "GET", f"/greeting?{query}", operations=operations))[
            0
        ] == 400
    assert (await call_admin(Node(None), "GET", target))[0] == 404
    with pytest.raises(ConfigError, match="admin:ListDrives"):
        node_operations([AdminOperation(ListDrives, greet)])


@over_drives()
async def test_every_operation_is_published_with_its_caller(world, make):
    node, events = Node(make().directory), []
    await call_admin(node, "GET", "/keys", emit=events.append)
    await call_admin(node, "POST", "/account/create", b'{"account": "shop"}', emit=events.append)
    await call_admin(
        node, "POST", "/policy/set", b'{"policy": "p", "document": "{"}', emit=events.append
    )
    assert {event.caller.label for event in events} == {"local:uid=7"}
    assert [(one.action, one.is_change, one.request, one.status) for one in events] == [
        ("admin:ListAccessKeys", False, "{}", 200),
        ("admin:CreateAccount", True, '{"account":"shop"}', 200),
        ("admin:SetPolicy", True, '{"policy":"p"}', 400),
    ]


@over_drives()
async def test_users_keys_and_policies_from_end_to_end(world, make):
    node = make()
    directory, store = node.directory, node.store

    async def tell(path, **arguments):
        body = json.dumps(arguments).encode()
        status, content = await call(directory, "POST", path, body, store)
        assert status == 200, content
        return content

    document = (
        '{"Version": "2012-10-17", "Statement": {"Effect": "Allow", "Action": ["s3:*", "s3:Foo"], '
        '"Resource": "*"}}'
    )
    assert await tell("/policy/set", policy="mine", document=document) == {
        "without_effect": ["s3:Foo"]
    }
    await tell("/user/add", user="ann", policies=["mine", "readonly"])
    pair = await tell("/key/create", user="ann")
    assert set(pair) == {"access_key", "secret_key"}
    await tell("/user/detach", user="ann", policy="readonly")
    for kind, argument, name in (("key", "key", pair["access_key"]), ("user", "user", "ann")):
        for verb, disabled in (("disable", True), ("enable", False)):
            await tell(f"/{kind}/{verb}", **{argument: name})
            _, (row,) = await call(directory, "GET", f"/{kind}s", store=store)
            assert row["disabled"] is disabled
            assert "secret" not in json.dumps(row)
        for asked, rows in (name, [row]), ("other", []), ("x" * 2000, []):
            path = f"/{kind}s?{argument}={asked}"
            assert await call(directory, "GET", path, store=store) == (200, rows)
    assert await call(directory, "GET", "/policy?policy=mine") == (200, {"document": document})
    assert [row["policy"] for row in (await call(directory, "GET", "/policies"))[1]] == [
        "consoleAdmin", "readonly", "readwrite", "writeonly", "mine"
    ]  # fmt: skip
    rotated = await tell("/key/rotate", key=pair["access_key"])
    assert rotated["access_key"] == pair["access_key"]
    assert rotated["secret_key"] != pair["secret_key"]
    await tell("/key/remove", key=pair["access_key"])
    await tell("/user/remove", user="ann")
    await tell("/policy/remove", policy="mine")
    for path in ("/users", "/keys"):
        assert await call(directory, "GET", path, store=store) == (200, [])


CHANGES = [one.request for one in OPERATIONS if one.request.has_body()]


@pytest.mark.parametrize(
    "body",
    [b"", b"{}", b"[]", b"nonsense", b'{"user": 1}', b'{"typo": ""}', b"\xff", b"[" * 100_000, b" " * 200_000 + b"{}"],
    ids=lambda body: repr(body[:12]),
)  # fmt: skip
async def test_invalid_requests_get_400_and_reach_no_handler(body):
    for kind in CHANGES:
        if body in {b"", b"{}"} and not any(one.required for one in msgspec.structs.fields(kind)):
            continue
        status, content = await call(Untouchable(), *kind.route.split(), body)
        assert (status, bool(content["error"])) == (400, True), kind


def test_a_post_that_only_validates_does_not_count_as_a_change():
    for kind in (CompareSecret, ValidatePolicy):
        assert (kind.has_body(), kind.is_change()) == (True, False)


def test_a_whole_number_may_be_written_with_a_fraction():
    assert decode_admin_request(GetGreeting, b'{"times": 2.0}').times == 2
    for number in (b"2.5", b"1e999", b'"2"'):
        with pytest.raises(AdminError):
            decode_admin_request(GetGreeting, b'{"times": %b}' % number)


async def test_a_change_does_not_ignore_fields_in_the_query():
    assert (await call(Untouchable(), "POST", "/drive/readmit?node=other"))[0] == 400


async def test_a_call_under_another_method_does_nothing():
    assert (await call(Untouchable(), "GET", "/user/remove?user=ann"))[0] == 404


@pytest.mark.parametrize(
    ("error", "message"),
    [
        (QuorumError(2, 1), "1 of 2 needed drives answered; nothing was changed"),
        (OutcomeUnknownError("it may have"), "it may have"),
    ],
)
async def test_without_a_quorum_a_change_is_503_with_its_reason(error, message):
    async def remove(key):
        raise error

    away = SimpleNamespace(access_keys=SimpleNamespace(remove=remove))
    status, content = await call(away, "POST", "/key/remove", b'{"key": "SK"}')
    assert (status, content["error"]) == (503, message)


async def test_a_bug_is_answered_and_logged_but_a_cancelled_command_is_not():
    events = []

    class Gone:
        async def readinto(self, buffer):
            raise BodyError("gone")

    handler = AdminHandler(
        OPERATIONS, AdminService(Node(Untouchable()), OPERATIONS, events.append).execute
    )
    head = RequestHead(method="POST", path=b"/user/add", query=b"", headers=Headers([]), remote="")
    assert (await handler.handle(head, Gone())).close
    assert not events
    assert (await handler.handle(head, Raw(b'{"user": "ann"}'))).status == 500
    assert isinstance(events[0].error, AssertionError)
