"""Websites serve what is public, follow their configuration, and reveal nothing else."""

import pytest

from cli.declared.bucket_settings import BUCKET_SETTINGS
from cluster.base.errors import ConfigError
from ext.loading import load_extensions
from ext.website.hosts import WebsiteHosts
from tests.support.s3.client import etag
from tests.support.s3.model_samples import CONFIGURATIONS
from tests.support.website.store import WebStore, policy, statement

INDEX = "<IndexDocument><Suffix>index.html</Suffix></IndexDocument>"
ERROR = "<ErrorDocument><Key>404.html</Key></ErrorDocument>"
PUBLIC = statement("s3:GetObject", "site/*")
PRIVATE = statement("s3:GetObject", "site/private/*", Effect="Deny")
LARGE = bytes(200_000)


def document(*content: str) -> bytes:
    return f"<WebsiteConfiguration>{''.join(content)}</WebsiteConfiguration>".encode()


def elements(**values: object) -> str:
    return "".join(f"<{name}>{value}</{name}>" for name, value in values.items())


def rules(*pairs: tuple[dict, dict]) -> str:
    each = (elements(Condition=elements(**when), Redirect=elements(**to)) for when, to in pairs)
    return elements(RoutingRules="".join(elements(RoutingRule=one) for one in each))


@pytest.fixture
async def store():
    store = WebStore()
    await store.put("/site")
    await store.put("/site?website", document(INDEX, ERROR))
    await store.put("/site?policy", policy(PUBLIC, PRIVATE))
    for key in (
        "index.html",
        "404.html",
        "a b/index.html",
        "private/index.html",
        "/x.org/index.html",
    ):
        await store.put(f"/site/{key}", key.encode(), content_type="text/html")
    return store


@pytest.mark.parametrize(
    ("target", "status", "result"),
    [
        ("/", 200, "index.html"),
        ("/a%20b/", 200, "a b/index.html"),
        ("/a%20b?x=1", 302, "/a%20b/?x=1"),
        ("//x.org", 302, "/%2Fx.org/"),
        ("/missing", 404, "404.html"),
        ("/-/ready", 404, "404.html"),
        ("/" + "k" * 1024, 404, "404.html"),
        ("/private", 404, "404.html"),
        ("/private/", 403, "404.html"),
        ("/private/missing", 403, "404.html"),
        ("/?list-type=2", 200, "index.html"),
        (
            "/index.html?acl&versionId=x&response-content-type=a&X-Amz-Signature=0",
            200,
            "index.html",
        ),
    ],
)
async def test_paths(store, target, status, result):
    store.events.clear()
    answer = await store.visit(target)
    assert (answer.status, answer.headers.get("location", answer.body.decode())) == (status, result)
    assert [(one.operation, one.bucket, one.status) for one in store.events] == [
        ("Website", "site", status)
    ]
    head = await store.visit(target, "HEAD")
    assert (head.status, head.body, head.length or 0) == (status, b"", len(answer.body))


async def test_only_what_an_anonymous_get_returns_is_served(store):
    async def status(path, **headers):
        served = (await store.visit(path, **headers)).status
        assert (served == 200) == (
            (await store.send("GET", f"/site{path}", caller=None, **headers)).status == 200
        )
        return served

    await store.send("DELETE", "/site?policy")
    await store.put("/site/open", b"open", x_amz_acl="public-read")
    await store.put("/site/moved", x_amz_website_redirect_location="/secret")
    assert [await status(path) for path in ("/open", "/index.html", "/missing", "/moved")] == [
        200,
        403,
        403,
        403,
    ]
    assert b"AccessDenied" in (await store.visit("/")).body  # the error document is private, too
    from_here = {
        "StringEquals": {"aws:Referer": "here"},
        "IpAddress": {"aws:SourceIp": "192.0.2.7"},
    }
    await store.put("/site?policy", policy(PUBLIC | {"Condition": from_here}))
    assert [await status("/index.html", referer=one) for one in ("here", "there")] == [200, 403]
    tagged = {"StringEquals": {"s3:ExistingObjectTag/public": "yes"}}
    await store.put("/site?policy", policy(PUBLIC | {"Condition": tagged}))
    assert [await status(path) for path in ("/index.html", "/missing")] == [403, 403]
    await store.put("/site?policy", policy(PUBLIC))
    block = elements(IgnorePublicAcls="true", RestrictPublicBuckets="true")
    await store.put(
        "/site?publicAccessBlock", elements(PublicAccessBlockConfiguration=block).encode()
    )
    assert [await status(path) for path in ("/open", "/index.html")] == [403, 403]


async def test_errors_are_pages(store):
    await store.put("/plain")
    await store.put("/site?policy", policy(statement("s3:*", "site/*")))
    for answer, status, code in [
        (await store.visit("/", host="other.web"), 404, "NoSuchBucket"),
        (await store.visit("/", host="_.web"), 404, "NoSuchBucket"),
        (await store.visit("/", host="plain.web"), 404, "NoSuchWebsiteConfiguration"),
        (await store.visit("/%ff"), 400, "InvalidURI"),
        (await store.visit("/index.html", "DELETE"), 405, "MethodNotAllowed"),
    ]:
        assert (answer.status, answer.headers["content-type"]) == (
            status,
            "text/html; charset=utf-8",
        )
        assert code.encode() in answer.body
    store.objects.down = {"site"}
    assert (await store.visit("/")).status == 503
    assert "no quorum" in store.events[-1].reason


async def test_ranges_and_conditions_apply_to_objects_alone(store):
    current = etag(b"index.html")
    part = await store.visit("/", range="bytes=0-4")
    assert (part.status, part.body) == (206, b"index")
    assert (await store.visit("/", range="bytes=0-4", if_range='"old"')).status == 200
    assert (await store.visit("/", range="bytes=99-")).status == 416
    assert (await store.visit("/", if_match='"old"')).status == 412
    cached = await store.visit("/", if_none_match=current)
    assert (cached.status, cached.headers["etag"], cached.body) == (304, current, b"")
    missing = await store.visit("/missing", range="bytes=0-1", if_none_match="*")
    assert (missing.status, missing.body, missing.headers.get("etag")) == (404, b"404.html", None)


async def test_cors_rules_apply(store):
    rule = elements(AllowedOrigin="https://app", AllowedMethod="GET")
    await store.put("/site?cors", elements(CORSConfiguration=elements(CORSRule=rule)).encode())
    for origin, allowed in ("https://app", "https://app"), ("https://other", None):
        for method in "GET", "OPTIONS":
            answer = await store.visit(
                "/", method, origin=origin, access_control_request_method="GET"
            )
            assert answer.headers.get("access-control-allow-origin") == allowed
    assert "Origin" in (await store.visit("/")).headers["vary"]


@pytest.mark.parametrize("body", [b"", LARGE], ids=["empty", "large"])
@pytest.mark.parametrize(
    "headers", [{}, {"range": "bytes=0-"}, {"if_none_match": "*"}, {"if_match": "x"}]
)
async def test_an_object_redirects(store, body, headers):
    await store.put("/site/old", body, x_amz_website_redirect_location="/new é?a=%20")
    answer = await store.visit("/old", **headers)
    assert (answer.status, answer.headers["location"]) == (301, "/new%20%C3%A9?a=%20")


async def test_a_copy_has_only_the_redirect_of_its_own_request(store):
    name = "x-amz-website-redirect-location"
    await store.put("/site/a", **{name: "/first"})
    await store.put("/site/b", x_amz_copy_source="site/a")
    await store.put("/site/a", x_amz_copy_source="site/a", **{name: "/second"})
    found = [(await store.send("HEAD", f"/site/{key}")).headers.get(name) for key in "ab"]
    assert found == ["/second", None]
    for location in "javascript:x", "/" * 2049:
        refused = await store.send("PUT", "/site/c", **{name: location})
        assert refused.text("Code") == "InvalidRedirectLocation"


async def test_routing_rules(store):
    configured = rules(
        (
            {"KeyPrefixEquals": "app/", "HttpErrorCodeReturnedEquals": 404},
            {"ReplaceKeyPrefixWith": "#!/"},
        ),
        ({"KeyPrefixEquals": "old/"}, {"ReplaceKeyPrefixWith": "", "HttpRedirectCode": 307}),
        ({"KeyPrefixEquals": "old"}, {"ReplaceKeyWith": "gone.html", "Protocol": "https"}),
        ({"HttpErrorCodeReturnedEquals": 403}, {"HostName": "login.example"}),
    )
    await store.put("/site?website", document(INDEX, configured))
    await store.put("/site/app/main.js")
    for target, expected in {
        "/app/main.js": (200, None),
        "/app/route?x": (301, "http://site.web:81/#!/route"),
        "/old/a%3F%0D%0A?x=1": (307, "http://site.web:81/a%3F%0D%0A?x=1"),
        "/older": (301, "https://site.web:81/gone.html"),
        "/private/": (301, "http://login.example/private/"),
        "/missing": (404, None),
    }.items():
        answer = await store.visit(target)
        assert (answer.status, answer.headers.get("location")) == expected


async def test_all_requests_are_redirected_until_the_website_is_deleted(store):
    await store.put(
        "/site?website", document(elements(RedirectAllRequestsTo=elements(HostName="b.org")))
    )
    assert (await store.visit("/a/b?c")).headers["location"] == "http://b.org/a/b?c"
    assert (await store.send("DELETE", "/site?website")).status == 204
    assert (await store.send("GET", "/site?website")).text("Code") == "NoSuchWebsiteConfiguration"
    assert (await store.visit("/")).status == 404


@pytest.mark.parametrize(
    "content",
    [
        ERROR,
        INDEX.replace("index", "a/index"),
        INDEX + "<ErrorDocument/>",
        INDEX + elements(RedirectAllRequestsTo=elements(HostName="a")),
        elements(RedirectAllRequestsTo=elements(Protocol="http")),
        INDEX + rules(({}, {})),
        INDEX + rules(({}, {"HostName": "a&#13;&#10;Set-Cookie: b"})),
        INDEX + rules(({}, {"Protocol": "javascript"})),
        INDEX + rules(({}, {"HttpRedirectCode": 304})),
        INDEX + rules(({}, {"ReplaceKeyWith": "a", "ReplaceKeyPrefixWith": "b"})),
        INDEX + rules(({"HttpErrorCodeReturnedEquals": 200}, {"HostName": "a"})),
        INDEX + rules(*[({}, {"HostName": "a"})] * 51),
    ],
    ids=lambda content: content[-60:],
)
async def test_an_invalid_configuration_is_refused(store, content):
    assert (await store.send("PUT", "/site?website", document(content))).status == 400


@pytest.mark.parametrize("declared", CONFIGURATIONS["PutBucketWebsite"])
def test_a_declaration_has_the_form_of_the_aws_cli(declared):
    setting = BUCKET_SETTINGS["website"]
    assert setting.parse(setting.format(declared)) == declared


def test_host_names():
    hosts = WebsiteHosts(domains=("web", "eu.web"), hosts=("www.web", "*.org"))
    expected = {"A.web.:80": "a", "a.b.eu.web": "a.b", "www.web": "www.web", "a.org": "a.org"}
    expected |= dict.fromkeys(["web", "aweb", "org", "[::1]:80", ""])
    assert {host: hosts.bucket_at(host) for host in expected} == expected
    assert hosts.hosts_of("www") == ["www.eu.web"]
    with pytest.raises(ConfigError, match="lowercase domain"):
        load_extensions((), {"website": {"domains": ["https://web"]}})
