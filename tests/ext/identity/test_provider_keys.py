"""How long a process trusts the keys of a provider, and how often it asks for them. The clock moves only by jumps."""

import json
import time
from functools import partial

import attrs
import pytest
import trio
import trio.testing
from joserfc import jwt
from joserfc.jwk import ECKey

from cluster.access.records import Provider
from ext.identity.oidc.client import ProviderClient, ProviderUnreachable
from ext.identity.oidc.errors import ProviderError, UnknownSignerError
from tests.support.objects.local_store import ThreadRuntime

OLD, NEW = (ECKey.generate_key("P-256", {"kid": name}) for name in ("old", "new"))


@attrs.define
class Issuer:
    """An HTTP server with a discovery document and one signing key."""

    url: str = ""
    key: ECKey = OLD
    is_down: bool = False
    discoveries: int = 0
    events: list[object] = attrs.field(factory=list)
    client: ProviderClient = attrs.field(init=False)

    async def answer(self, stream):
        head = b""
        while not head.endswith(b"\r\n\r\n"):
            head += await stream.receive_some()
        self.discoveries += b"openid-configuration" in head
        keys = [self.key.as_dict(private=False)]
        body = json.dumps({"issuer": self.url, "jwks_uri": f"{self.url}/keys", "keys": keys})
        await stream.send_all(f"HTTP/1.0 {503 if self.is_down else 200} -\r\n\r\n{body}".encode())

    async def accepts(self, key):
        claims = {"iss": self.url, "aud": "store", "sub": "ann", "exp": int(time.time()) + 3600}
        try:
            await self.client.verify(
                jwt.encode({"alg": "ES256", "kid": key.kid}, claims, key), ["store"]
            )
        except UnknownSignerError:
            return False
        return True


@pytest.fixture
async def issuer(nursery, mock_clock):
    """An issuer whose old key was fetched at the current time."""
    issuer = Issuer()
    (listener,) = await nursery.start(partial(trio.serve_tcp, issuer.answer, 0, host="127.0.0.1"))
    issuer.url = f"http://127.0.0.1:{listener.socket.getsockname()[1]}"
    settings = dict.fromkeys(Provider.__struct_fields__, "") | {
        "name": "corp",
        "issuer": issuer.url,
    }
    issuer.client = ProviderClient(
        Provider(**settings), ThreadRuntime(events=issuer.events), time.time
    )
    assert await issuer.accepts(OLD)
    return issuer


async def test_a_withdrawn_key_is_accepted_for_five_minutes(issuer, mock_clock):
    issuer.key = NEW
    mock_clock.jump(299)
    assert (await issuer.accepts(OLD), issuer.discoveries) == (True, 1)
    mock_clock.jump(2)
    assert (await issuer.accepts(OLD), issuer.discoveries) == (False, 2)


async def test_keys_outlast_an_outage_for_one_hour(issuer, mock_clock):
    issuer.is_down = True
    mock_clock.jump(3597)
    assert await issuer.accepts(OLD)
    assert await issuer.accepts(OLD)
    assert issuer.discoveries == 2
    mock_clock.jump(4)
    with pytest.raises(ProviderError, match="503"):
        await issuer.accepts(OLD)
    assert [type(event) for event in issuer.events] == [ProviderUnreachable]
    issuer.is_down = False
    mock_clock.jump(3)
    assert await issuer.accepts(OLD)


async def test_tokens_of_unknown_keys_share_one_fetch_in_two_seconds(issuer, mock_clock):
    issuer.key, answers = NEW, []

    async def verify():
        answers.append(await issuer.accepts(NEW))

    mock_clock.jump(1.5)
    async with trio.open_nursery() as nursery:
        for _ in range(20):
            nursery.start_soon(verify)
        await trio.testing.wait_all_tasks_blocked(0.05)
        assert (answers, issuer.discoveries) == ([], 1)
        assert await issuer.accepts(OLD)  # a known key does not wait
        mock_clock.jump(0.5)
    assert (answers, issuer.discoveries) == ([True] * 20, 2)
