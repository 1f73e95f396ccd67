"""Share links begin with an origin that browsers send unchanged, since the signature covers it."""

import json

import pytest
import trio.testing

from cluster.admin.api.base import AdminCaller
from cluster.admin.api.sharing import ValidatePolicy
from cluster.admin.service import AdminContext, OperationTable
from cluster.base.errors import ConfigError
from cluster.state.config import Config
from ext.sharing import no_s3_port, public_origin, sharing_operations
from s3.operations import all_actions


@pytest.mark.parametrize(
    ("settings", "local_url", "host", "origin"),
    [
        ({}, "http://127.0.0.1:9000", "console.test", "http://127.0.0.1:9000"),
        ({"listen": ":9000"}, "http://127.0.0.1:9000", "Node1.test", "http://node1.test:9000"),
        ({"listen": ":443"}, "https://127.0.0.1:443", "[::1]", "https://[::1]"),
        ({"public_url": "https://S3.test:443/"}, "http://127.0.0.1:9", "x", "https://s3.test"),
        ({"public_url": "http://s3.test:443"}, "http://127.0.0.1:9", "", "http://s3.test:443"),
    ],
)
def test_the_origin_of_links(settings, local_url, host, origin):
    assert public_origin(Config(**settings), local_url, host) == origin


@pytest.mark.parametrize("url", ["s3.test", "https://s3.test/s3", "http://s3.test:70000"])
def test_the_public_url_must_be_an_origin(url):
    with pytest.raises(ConfigError, match=r"s3\.public_url"):
        Config(public_url=url)


async def test_other_requests_are_served_while_a_policy_is_checked():
    actions = [f"s3:*{number}*" for number in range(300)]
    document = json.dumps({"Statement": {"Effect": "Allow", "Action": actions, "Resource": "*"}})
    check = (
        OperationTable(sharing_operations(no_s3_port, all_actions()))
        .find(ValidatePolicy.route)
        .handler
    )
    with trio.testing.assert_checkpoints():
        found = await check(
            AdminContext(None, AdminCaller("key", "user/ann")), ValidatePolicy(document)
        )
    assert len(found.without_effect) == len(actions)
