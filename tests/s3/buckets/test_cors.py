"""The CORS rules of a bucket apply to preflight requests and to every response."""

import pytest
import trio

from s3.buckets.cors import CorsRule, cors_xml, parse_cors
from s3.errors import S3Error
from s3.protocol.messages import Headers, RequestHead
from tests.support.s3.client import Client
from tests.support.s3.fake_objects import FakeObjects
from tests.support.s3.service import Empty, Untouchable, gateway, request

RULES = b"""<CORSConfiguration xmlns="http://s3.amazonaws.com/doc/2006-03-01/">
<CORSRule><ID>pages</ID><AllowedMethod>GET</AllowedMethod><AllowedMethod>PUT</AllowedMethod>
<AllowedOrigin>https://*.example</AllowedOrigin><AllowedHeader>x-amz-*</AllowedHeader>
<MaxAgeSeconds>300</MaxAgeSeconds><ExposeHeader>ETag</ExposeHeader></CORSRule>
<CORSRule><AllowedMethod>HEAD</AllowedMethod><AllowedOrigin>*</AllowedOrigin></CORSRule>
</CORSConfiguration>"""
PAGE = "https://shop.example"


@pytest.fixture
async def client() -> Client:
    client = Client()
    await client("PUT", "/bkt")
    await client("PUT", "/bkt/k", body=b"x")
    return client


def preflight(path="/bkt/k", **headers):
    items = [(name.replace("_", "-").encode(), value.encode()) for name, value in headers.items()]
    return RequestHead(
        method="OPTIONS", path=path.encode(), query=b"", headers=Headers(items), remote="page"
    )


async def ask(client, head):
    answer = await gateway(client.objects, []).handle(head, Empty())
    reported = {name.decode().lower(): value.decode() for name, value in answer.headers}
    allowed = {name.removeprefix("access-control-"): value for name, value in reported.items()
               if name.startswith("access-control-")}  # fmt: skip
    return answer.status, allowed


async def test_rules_are_kept_and_removed(client):
    assert (await client.refused("GET", "/bkt", "cors")).code == "NoSuchCORSConfiguration"
    await client("PUT", "/bkt", "cors", body=RULES)
    got = await client("GET", "/bkt", "cors")
    assert parse_cors(got.body) == parse_cors(RULES)
    assert got.texts("CORSRule/AllowedMethod") == ["GET", "PUT", "HEAD"]
    assert (await client("DELETE", "/bkt", "cors")).status == 204
    assert (await client.refused("GET", "/bkt", "cors")).code == "NoSuchCORSConfiguration"


async def test_a_preflight_response_lists_what_is_allowed(client):
    await client("PUT", "/bkt", "cors", body=RULES)
    head = preflight(
        origin=PAGE, access_control_request_method="PUT", access_control_request_headers="X-Amz-Date, x-amz-acl"
    )  # fmt: skip
    assert await ask(client, head) == (
        200,
        {
            "allow-origin": PAGE, "allow-methods": "GET, PUT", "allow-headers": "x-amz-date, x-amz-acl",
            "allow-credentials": "true", "expose-headers": "ETag", "max-age": "300",
        },
    )  # fmt: skip
    head = preflight(origin="null", access_control_request_method="HEAD")
    assert await ask(client, head) == (200, {"allow-origin": "*", "allow-methods": "HEAD"})


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({}, 400),
        ({"origin": PAGE}, 400),
        ({"origin": PAGE, "access_control_request_method": "DELETE"}, 403),
        ({"origin": "https://example", "access_control_request_method": "GET"}, 403),
        (
            {
                "origin": PAGE,
                "access_control_request_method": "GET",
                "access_control_request_headers": "range",
            },
            403,
        ),
        ({"origin": PAGE, "access_control_request_method": "GET", "path": "/nosuch"}, 403),
        ({"origin": PAGE, "access_control_request_method": "GET", "path": "/B%20D"}, 403),
        ({"origin": PAGE, "access_control_request_method": "GET", "path": "/"}, 403),
    ],
)
async def test_a_preflight_request_that_no_rule_allows(client, headers, status):
    await client("PUT", "/bkt", "cors", body=RULES)
    assert await ask(client, preflight(**headers)) == (status, {})


async def test_error_responses_also_have_cors_headers(client):
    await client("PUT", "/bkt", "cors", body=RULES)
    more = [(b"origin", PAGE.encode())]
    for target, kind, status in (
        ("/bkt/k", "good", 200),
        ("/bkt/nosuch", "good", 404),
        ("/bkt/k", "none", 403),
    ):
        answered, allowed = await ask(client, request("GET", target, kind, more=more))
        assert (answered, allowed["allow-origin"]) == (status, PAGE)
    stranger = [(b"origin", b"https://else.where")]
    assert await ask(client, request("GET", "/bkt/k", more=stranger)) == (200, {})
    assert await ask(client, request("GET", "/bkt/k")) == (200, {})


async def test_every_response_of_a_bucket_with_rules_varies_by_origin(client):
    async def varies(*more):
        answer = await gateway(client.objects, []).handle(
            request("GET", "/bkt/k", more=more), Empty()
        )
        return [value.split(b",")[0] for name, value in answer.headers if name == b"Vary"]

    origins = [(), [(b"origin", PAGE.encode())], [(b"origin", b"https://else.where")]]
    assert [await varies(*origin) for origin in origins] == [[]] * 3
    await client("PUT", "/bkt", "cors", body=RULES)
    assert [await varies(*origin) for origin in origins] == [[b"Origin"]] * 3


async def test_rules_are_not_loaded_for_a_request_without_an_origin():
    answer = await gateway(Untouchable(), []).handle(
        request("GET", "/bkt/k", "unknown key"), Empty()
    )
    assert answer.status == 403


@pytest.mark.parametrize(
    ("old", "new", "code"),
    [
        (b"<AllowedMethod>HEAD", b"<AllowedMethod>PATCH", "InvalidRequest"),
        (b"https://*.example", b"https://*.*", "InvalidRequest"),
        (b"x-amz-*", b"*-*", "InvalidRequest"),
        (b"<AllowedOrigin>*</AllowedOrigin>", b"", "MalformedXML"),
        (b">300<", b">soon<", "InvalidArgument"),
        (b"ETag", "Größe".encode(), "InvalidRequest"),
        (b"ETag", b"ETag\r\nSet-Cookie: a", "InvalidRequest"),
        (RULES, b"<CORSConfiguration/>", "MalformedXML"),
    ],
)
def test_rules_that_are_refused(old, new, code):
    with pytest.raises(S3Error) as caught:
        parse_cors(RULES.replace(old, new))
    assert caught.value.code == code


def test_a_rule_round_trips():
    rule = CorsRule(origins=("*",), methods=("GET",), headers=("a",), exposed=("b", "c"), max_age=0)
    body = f"<CORSConfiguration>{cors_xml([rule])}</CORSConfiguration>".encode()
    assert parse_cors(body) == (rule,)


async def test_a_request_that_is_cancelled_late_returns_its_body_to_be_closed(client):
    class Interrupted(FakeObjects):
        left = 2  # the operation finds the bucket first

        async def get_bucket(self, name):
            self.left -= 1
            if not self.left:
                scope.cancel()
                await trio.lowlevel.checkpoint()
            return await super().get_bucket(name)

    await client("PUT", "/bkt/k", body=b"x")
    objects = Interrupted(
        buckets=client.objects.buckets, rows=client.objects.rows, bodies=client.objects.bodies
    )
    head = request("GET", "/bkt/k", more=[(b"origin", b"https://a.example")])
    response = None
    with trio.CancelScope() as scope:
        response = await gateway(objects, []).handle(head, Empty())
    assert response is not None
    assert response.status == 200
    assert not objects.left
