"""Who may do what on the admin listener of a real node, over HTTPS."""

import json
import signal
import ssl
import time

import httpx2
import pytest
from botocore.auth import S3SigV4Auth, S3SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from ext.identity.attempts import ADDRESS_BURST, NAME_BURST
from tests.support.certificates import make_files
from tests.support.e2e.callers import (
    CONSOLE,
    Signature,
    as_root,
    change,
    connect,
    signed_in,
    with_token,
)

pytestmark = pytest.mark.e2e
PASSWORD = "correct horse battery"


def add_user(node, name, *statements, account=""):
    """Creates a user with these statements as its policy, and returns a client that signs with its key."""
    root = as_root(node)
    document = {"Statement": [{"Effect": "Allow", "Resource": "*"} | one for one in statements]}
    change(root, "/policy/set", policy=name, document=json.dumps(document))
    change(root, "/user/add", user=name, policies=[name], account=account)
    pair = change(root, "/key/create", user=name)
    return connect(node, auth=Signature(pair["access_key"], pair["secret_key"]))


def test_every_operation_refuses_anonymous_callers_and_callers_without_its_action(node):
    user = add_user(node, "s3-only", {"Action": "*"})
    assert user.get("/caller").json()["name"] == "s3-only"
    described = [
        (method, node.admin_url + path, operation["x-audience"])
        for path, methods in user.get("/openapi.json").json()["paths"].items()
        for method, operation in methods.items()
    ]
    assert len(described) > 70
    with connect(node, keep_alive=True) as client:
        for method, url, audience in described:
            if audience != "public":
                assert client.request(method, url).status_code == 401, url
            if audience in {"permitted", "root"}:
                assert client.request(method, url, auth=user.auth).status_code == 403, url


def test_a_policy_allows_actions_under_its_conditions(node):
    elsewhere = {"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}}
    viewer = add_user(
        node,
        "viewer",
        {"Action": "admin:List*"},
        {"Action": "admin:ListUsers", "Effect": "Deny"},
        {"Action": "admin:GetLayout", "Condition": elsewhere},
    )
    statuses = [viewer.get(path).status_code for path in ("/drives", "/users", "/layout")]
    assert statuses == [200, 403, 403]
    actions = set(viewer.get("/caller").json()["actions"])
    assert actions & {"admin:ListDrives", "admin:ListUsers", "admin:GetLayout"} == {
        "admin:ListDrives"
    }


def test_no_policy_can_allow_some_operations(node):
    administrator = add_user(node, "administrator", {"Action": "admin:*"})
    assert administrator.post("/key/rotate-root").status_code == 403
    for path in (
        "/chaos/node",
        "/chaos/clock",
        "/chaos/drive",
        "/master-key/replace",
        "/master-key/export",
    ):
        assert "own machine" in as_root(node).post(path).json()["error"]
    change(as_root(node), "/account/create", account="tenant")
    tenant = add_user(node, "tenant", {"Action": "admin:*"}, account="tenant")
    assert tenant.get("/drives").status_code == 403


def test_a_signature_covers_the_query_and_is_not_accepted_in_a_url(node):
    assert connect(node, auth=Signature(node.access_key, "wrong")).get("/drives").status_code == 401
    plain = connect(node)
    request = next(as_root(node).auth.auth_flow(plain.build_request("GET", "/node?node=a")))
    assert plain.send(request).status_code == 404
    assert plain.get("/node?node=b", headers=request.headers).status_code == 401
    presigned = AWSRequest("GET", f"{node.admin_url}/api/v1/drives")
    S3SigV4QueryAuth(Credentials(node.access_key, node.secret_key), "s3", "x").add_auth(presigned)
    assert plain.get(presigned.url).status_code == 401


def test_a_signature_covers_the_body(node):
    class SignedPayload(Signature):
        def auth_flow(self, request):
            self._signer._should_sha256_sign_payload = lambda _: True
            yield from super().auth_flow(request)

    plain, signature = connect(node), SignedPayload(node.access_key, node.secret_key)
    request = next(
        signature.auth_flow(plain.build_request("POST", "/user/add", json={"user": "a"}))
    )
    forged = plain.post("/user/add", json={"user": "b"}, headers=request.headers)
    assert (forged.status_code, "SHA-256" in forged.text) == (400, True)
    assert plain.send(request).status_code == 200


def test_a_token_has_its_scope_until_it_is_revoked(node):
    root = as_root(node)
    made = change(
        root, "/token/create", label="x", actions=["admin:ListDrives", "admin:CreateToken"]
    )
    client = with_token(node, made["token"])
    assert (client.get("/drives").status_code, client.get("/users").status_code) == (200, 403)
    assert "scope" in client.get("/users").json()["error"]
    assert client.post("/key/rotate-root").status_code == 403
    wider = client.post("/token/create", json={"label": "y", "actions": ["admin:*"]})
    assert wider.status_code in {400, 403}
    change(root, "/token/revoke", id=made["id"])
    assert client.get("/drives").status_code == 401
    assert made["token"] not in node.log.read_text()


def test_a_session_ends_with_its_sign_out_and_with_its_user(node):
    add_user(node, "ann", {"Action": "admin:ListDrives"})
    change(as_root(node), "/user/password", user="ann", password=PASSWORD)
    first, second = (signed_in(node, user="ann", password=PASSWORD) for _ in range(2))
    (cookie,) = first.cookies.jar
    assert cookie.name.startswith("__Host-")
    assert (cookie.secure, cookie.has_nonstandard_attr("HttpOnly")) == (True, True)
    assert first.get("/drives").status_code == 200
    assert first.delete("/session").status_code == 200
    assert not first.cookies
    assert with_token(node, cookie.value).get("/drives").status_code == 401
    assert second.get("/drives").status_code == 200
    change(as_root(node), "/user/disable", user="ann")
    assert second.get("/drives").status_code == 401
    assert PASSWORD not in node.log.read_text()


def test_other_origins_cannot_use_a_session_or_start_one(node):
    browser = connect(node, cookies=signed_in(node).cookies)
    form = {"access_key": node.access_key, "secret_key": node.secret_key}
    own = {"Origin": node.admin_url}
    for headers, status in (
        (CONSOLE | own, 200),
        (CONSOLE | own | {"Sec-Fetch-Site": "same-origin"}, 200),
        (own, 403),
        (CONSOLE | {"Origin": node.endpoint}, 403),  # the S3 port serves uploaded HTML
        (CONSOLE | {"Origin": "null"}, 403),
        (CONSOLE | {"Sec-Fetch-Site": "same-site"}, 403),
    ):
        assert browser.post("/heal/resume", headers=headers).status_code == status, headers
        assert connect(node).post("/session", json=form, headers=headers).status_code == status
    assert browser.get("/drives", headers={"Sec-Fetch-Site": "same-site"}).status_code == 403
    preflight = browser.options("/heal/resume", headers={"Origin": node.endpoint})
    assert (preflight.status_code, "access-control-allow-origin" in preflight.headers) == (
        405,
        False,
    )


def test_a_page_on_the_s3_port_cannot_read_the_cookie_from_an_error(node):
    """Browsers send a cookie to every port of its host, and S3 explains a wrong signature with the signed headers."""
    (cookie,) = signed_in(node).cookies.jar
    added = {"Cookie": f"{cookie.name}={cookie.value}", "X-Proxy-Secret": cookie.value}
    request = AWSRequest("GET", f"{node.endpoint}/any/key", added | {"Range": "bytes=1-2"})
    S3SigV4Auth(Credentials(node.access_key, "wrong"), "s3", "x").add_auth(request)
    answer = connect(node).get(request.url, headers=dict(request.headers)).text
    assert "range:bytes=1-2" in answer
    assert cookie.value[:32] not in answer
    assert cookie.value[:32].encode().hex(" ") not in answer


def test_a_deny_applies_to_the_operations_that_need_no_allow(node):
    user = add_user(node, "discreet", {"Action": "admin:CreateShareLink", "Effect": "Deny"})
    assert user.post("/share", json={"bucket": "photos", "key": "a"}).status_code == 403
    assert user.post("/policy/validate", json={"document": "{}"}).status_code == 200
    assert "admin:CreateShareLink" not in user.get("/caller").json()["actions"]


def test_oversized_input_is_refused_before_it_is_parsed(node):
    numbers = b"[" + b"1.0," * 10_000 + b"1]"
    assert connect(node).post("/session", content=numbers, headers=CONSOLE).status_code == 413
    user = add_user(node, "wordy", {"Action": "admin:CreateOwnAccessKey"})
    refused = user.post("/own/key/create", json={"policy": "?" * 100_000})
    assert (refused.status_code, "more than 20480 bytes" in refused.text) == (400, True)


def test_a_caller_cannot_disguise_a_call_in_the_records(node):
    root = as_root(node)
    change(root, "/user/add", user="padded", policies=["readonly"] * 200 + ["consoleAdmin"])
    assert connect(node).get(f"{node.admin_url}/%6detrics").status_code == 401
    added, scraped = root.get("/feed?kinds=admin&limit=2").json()["records"]
    assert json.loads(added["request"])["policies"][-1] == "consoleAdmin"
    assert scraped["action"] == "GET /metrics"  # which is also the label of a metric


def test_failed_sign_ins_are_limited_for_each_client(node):
    def sign_in(secret, client):
        form = {"access_key": node.access_key, "secret_key": secret}
        headers = CONSOLE | {"X-Forwarded-For": client}
        return connect(node).post("/session", json=form, headers=headers)

    assert {sign_in("guess", "10.0.0.1").status_code for _ in range(ADDRESS_BURST)} == {401}
    refused = sign_in(node.secret_key, "10.0.0.1")
    assert (refused.status_code, int(refused.headers["Retry-After"]) > 0) == (429, True)
    assert sign_in(node.secret_key, "10.0.0.2").status_code == 200


@pytest.mark.parametrize("is_ldap", [False, True])
def test_a_key_pair_signs_in_as_a_user_and_a_password(node, is_ldap):
    form = {"user": node.access_key, "password": node.secret_key, "is_ldap": is_ldap}
    answer = connect(node).post("/session", json=form, headers=CONSOLE)
    assert "admin:ReplaceDrive" in answer.json()["actions"]


def test_a_key_has_one_limit_in_whichever_field_it_is_given(node):
    def guess(field, number, **more):
        secret = "password" if field == "user" else "secret_key"
        headers = CONSOLE | {"X-Forwarded-For": f"10.0.1.{number}"}
        form = {field: "guessed", secret: "a guess", **more}
        return connect(node).post("/session", json=form, headers=headers).status_code

    assert {guess("access_key", number) for number in range(NAME_BURST)} == {401}
    assert guess("user", NAME_BURST) == 429
    assert guess("user", NAME_BURST, is_ldap=True) == 429


def test_a_guess_counts_against_its_address_although_there_is_no_directory(node):
    def guess(number):
        headers = CONSOLE | {"X-Forwarded-For": "10.0.2.1"}
        form = {"user": f"key{number}", "password": "a guess", "is_ldap": True}
        return connect(node).post("/session", json=form, headers=headers).status_code

    assert {guess(number) for number in range(ADDRESS_BURST)} == {400}
    assert guess(ADDRESS_BURST) == 429


@pytest.mark.long
def test_a_stolen_session_cannot_guess_the_password_of_its_user(node):
    add_user(node, "bob", {"Action": "s3:*"})
    change(as_root(node), "/user/password", user="bob", password=PASSWORD)
    thief = signed_in(node, user="bob", password=PASSWORD)

    def guess(old):
        return thief.post(
            "/own/password", json={"old_password": old, "password": "stolen password"}
        ).status_code

    assert {guess("a guess") for _ in range(ADDRESS_BURST)} == {403}
    assert guess(PASSWORD) == 429


def test_a_scrape_is_recorded_once(node):
    root = as_root(node)
    cursor = root.get("/feed?kinds=admin-read").json()["cursor"]
    assert root.get(f"{node.admin_url}/metrics").status_code == 200
    root.get("/drives")  # the feed lags by a millisecond
    records = root.get("/feed", params={"kinds": "admin-read", "cursor": cursor, "text": "metrics"})
    assert [one["caller"] for one in records.json()["records"]] == ["key:root"]


def test_a_new_certificate_is_served_after_a_reload(node, certificates):
    make_files(certificates)
    trusting_new = ssl.create_default_context(cafile=certificates / "cert.pem")
    node.process.send_signal(signal.SIGHUP)
    deadline = time.monotonic() + 60
    while True:
        try:
            assert connect(node, trusting_new).get("/drives").status_code == 401
            return
        except httpx2.ConnectError:
            assert time.monotonic() < deadline
            time.sleep(0.05)
