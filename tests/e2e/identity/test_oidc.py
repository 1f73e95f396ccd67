"""Web identities and the sign-in to the console, with a real node and a real provider."""

import base64
import hmac
import json
import time

import httpx2
import pytest
from joserfc import jwt
from joserfc.jwk import ECKey, RSAKey
from playwright.sync_api import expect

from cli import exits
from cli.client import send_request
from cluster.admin.api import iam
from cluster.admin.api.providers import PolicyGrant, ProviderSettings, RemoveProvider, SetProvider
from tests.support.e2e.callers import CONSOLE, as_root, connect
from tests.support.e2e.commands import text_output
from tests.support.e2e.real_clients import in_environment, run
from tests.support.identity.clients import ROLE, allowing, aws_client, client_of, code
from tests.support.identity.provider import running_provider

pytestmark = pytest.mark.e2e
EVERYBODY = (PolicyGrant("readonly", {"sub": "*"}),)


@pytest.fixture(scope="module")
def provider(node, tmp_path_factory):
    directory = tmp_path_factory.mktemp("provider")
    with running_provider(directory) as provider:
        home = allowing("s3:*", "arn:aws:s3:::data/home/${jwt:email}/*")
        send_request(node.state, iam.SetPolicy("home", home))
        (directory / "secret").write_text("the client secret\n")
        text_output(
            node,
            *("oidc", "set", "corp", "--issuer", provider.issuer, "--policy-claim", "policy"),
            *("--client-id", "console", "--client-secret-file", str(directory / "secret")),
            *("--audience", "storectl", "--grant", "home:groups=staff"),
            *("--grant", "consoleAdmin:groups=ops&email=*@example.com"),
        )
        yield provider


@pytest.fixture(scope="module")
def assume(node):
    sts = aws_client("sts", node)
    return lambda token, **more: sts.assume_role_with_web_identity(
        WebIdentityToken=token, **ROLE | more
    )


def encode(part):
    data = part if isinstance(part, bytes) else json.dumps(part).encode()
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def claims_of(token):
    return json.loads(base64.urlsafe_b64decode(token.split(".")[1] + "=="))


def test_claims_give_policies_and_fill_their_variables(node, provider, assume):
    provider.set_claims("ann", email="ann@example.com", groups=["staff"], policy="none, readonly")
    token = provider.id_token("ann", "storectl")
    answer = assume(token)
    assert (answer["SubjectFromWebIdentityToken"], answer["Provider"]) == ("ann", provider.issuer)
    s3 = client_of(answer, node)
    s3.put_object(Bucket="data", Key="home/ann@example.com/k")
    s3.get_object(Bucket="data", Key="shut/1")
    assert code(s3.put_object, Bucket="data", Key="home/bob@example.com/k") == "AccessDenied"
    narrowed = client_of(assume(token, Policy=allowing("s3:Get*")), node)
    assert code(narrowed.put_object, Bucket="data", Key="home/ann@example.com/k") == "AccessDenied"

    provider.set_claims("eve", email="ann@example.com", email_verified=False, groups=["staff"])
    eve = client_of(assume(provider.id_token("eve", "storectl")), node)
    assert code(eve.get_object, Bucket="data", Key="home/ann@example.com/k") == "AccessDenied"
    provider.set_claims("bob", email="bob@elsewhere.example", groups=["ops"], policy="none")
    assert code(assume, token=provider.id_token("bob", "storectl")) == "AccessDenied"


@pytest.mark.long
def test_the_aws_cli_finds_its_web_identity_in_the_environment(node, provider, tmp_path):
    provider.set_claims("job", policy=["readonly"])
    (tmp_path / "token").write_text(provider.id_token("job", "storectl") + "\n")
    environment = {
        "HOME": str(tmp_path),
        "AWS_ENDPOINT_URL": node.endpoint,
        "AWS_DEFAULT_REGION": "us-east-1",
        "AWS_ROLE_ARN": ROLE["RoleArn"],
        "AWS_WEB_IDENTITY_TOKEN_FILE": str(tmp_path / "token"),
    }
    aws = in_environment("awscli", "aws")
    assert run(aws, "s3", "cp", "s3://data/open/1", "-", env=environment) == "hello"


def test_expired_foreign_unsigned_and_confused_tokens_are_refused(node, provider, assume):
    provider.set_claims("cid", policy="readonly")
    good = provider.id_token("cid", "storectl")
    (header, payload, signature), claims = good.split("."), claims_of(good)
    (published,) = provider.http.get(f"{provider.issuer}/jwks").json()["keys"]
    symmetric = f"{encode({'alg': 'HS256', 'kid': published['kid']})}.{payload}"
    mac = hmac.digest(RSAKey.import_key(published).as_pem(), symmetric.encode(), "sha256")
    own = ECKey.generate_key("P-256")
    late = provider.id_token("cid", "storectl", provider.expired_issuer)
    for token in (
        provider.id_token("cid", "another-client"),
        provider.id_token("cid", "console"),
        late,  # from an issuer that is not configured yet
        f"{encode({'alg': 'none'})}.{payload}.",
        f"{header}.{payload}.",
        f"{header}.{encode(claims | {'policy': 'consoleAdmin'})}.{signature}",
        f"{symmetric}.{encode(mac)}",
        jwt.encode(
            {"alg": "ES256", "kid": published["kid"], "jwk": own.as_dict(private=False)},
            claims,
            own,
        ),
        f"{encode([])}.{payload}.{signature}",
        f"{encode({'alg': ['RS256']})}.{payload}.{signature}",
        f"{header}.{encode([])}.{signature}",
        "not a token",
    ):
        assert code(assume, token=token) == "InvalidIdentityToken", token
    settings = ProviderSettings(provider.expired_issuer, ("storectl",), EVERYBODY)
    send_request(node.state, SetProvider("late", settings))
    assert code(assume, token=late) == "ExpiredTokenException"
    assume(good)


def test_service_accounts_of_kubernetes_work_with_given_keys(node, assume):
    key, issuer = ECKey.generate_key("P-256"), "https://kubernetes.default.svc"
    resource = "arn:aws:s3:::data/${jwt:kubernetes.io.namespace}/*"
    send_request(node.state, iam.SetPolicy("by-namespace", allowing("s3:GetObject", resource)))
    settings = ProviderSettings(
        issuer,
        ("storectl",),
        (PolicyGrant("by-namespace", {"sub": "system:serviceaccount:*:reader"}),),
        claims=("kubernetes.io.namespace",),
        keys=json.dumps({"keys": [key.as_dict(private=False)]}),
    )
    assert send_request(node.state, SetProvider("k8s", settings)).is_changed
    claims = {
        "iss": issuer,
        "aud": ["storectl"],
        "sub": "system:serviceaccount:open:reader",
        "exp": int(time.time()) + 600,
        "kubernetes.io": {"namespace": "open"},
    }

    def signed(**changes):
        given = {name: value for name, value in (claims | changes).items() if value is not None}
        return jwt.encode({"alg": "ES256"}, given, key)

    for changes in (
        {"exp": None},
        {"exp": "never"},
        {"sub": None},
        {"sub": 7},
        {"nbf": claims["exp"]},
    ):
        assert code(assume, token=signed(**changes)) == "InvalidIdentityToken", changes
    s3 = client_of(assume(signed()), node)
    assert code(s3.get_object, Bucket="data", Key="shut/1") == "AccessDenied"
    assert not send_request(node.state, SetProvider("k8s", settings)).is_changed
    s3.get_object(Bucket="data", Key="open/1")

    send_request(node.state, SetProvider("twin", settings))
    assert code(assume, token=signed()) == "InvalidIdentityToken"
    assume(signed(), RoleArn="arn:aws:iam::123456789012:role/twin")
    send_request(node.state, RemoveProvider("k8s"))
    send_request(node.state, SetProvider("k8s", settings))
    assert code(s3.get_object, Bucket="data", Key="open/1") == "InvalidAccessKeyId"


@pytest.mark.parametrize(
    ("changes", "problem"),
    [
        ({"issuer": "http://idp.example"}, "https://"),
        ({"audiences": []}, "audience"),
        ({"grants": [], "client_id": "console"}, "grant"),
        ({"grants": [{"policy": "readonly", "claims": {}}]}, "sub=*"),
        ({"grants": [{"policy": "missing", "claims": {"sub": "*"}}]}, "missing"),
        ({"keys": '{"keys": [{"kty": "oct", "k": "c2VjcmV0"}]}'}, "no public"),
        ({"ca_certificates": "nonsense"}, "CA certificates"),
    ],
)
def test_settings_that_are_unsafe_or_useless_are_refused(node, changes, problem):
    grants = [{"policy": "readonly", "claims": {"sub": "*"}}]
    settings = {"issuer": "https://idp.example", "audiences": ["a"], "grants": grants} | changes
    answer = as_root(node).post(
        "/oidc-provider/set", json={"provider": "bad", "settings": settings}
    )
    assert answer.status_code in {400, 404}
    assert problem in answer.json()["error"]


def begin_sign_in(node):
    visitor = connect(node, headers=CONSOLE)
    return visitor, httpx2.URL(visitor.get("/oidc/corp/start").headers["location"])


def failure_of(visitor, callback):
    target = visitor.get(callback).next_request.url
    assert target.path == "/"
    failure = target.params.get("sign-in")
    assert visitor.get("/caller").status_code == (401 if failure else 200)
    return failure


def test_a_sign_in_needs_its_own_state_nonce_and_verifier(node, provider):
    provider.set_claims("dan", email="dan@example.com", groups=["ops"])
    visitor, url = begin_sign_in(node)
    assert visitor.get("/oidc").json() == [{"provider": "corp", "label": "corp"}]
    callback = provider.authorize(url, "dan")
    assert failure_of(connect(node), callback) == "expired"
    assert failure_of(begin_sign_in(node)[0], callback) == "expired"
    thief, own = begin_sign_in(node)
    assert failure_of(thief, callback.copy_set_param("state", own.params["state"])) is not None
    assert failure_of(visitor, callback) is None
    assert visitor.get("/caller").json()["name"] == "oidc:corp:dan"
    assert visitor.get("/users").status_code == 200
    assert visitor.post("/own/key/create").status_code == 400
    assert (
        visitor.post("/token/create", json={"label": "a", "actions": ["admin:*"]}).json()[
            "expires_ms"
        ]
        == visitor.get("/caller").json()["expires_ms"]
    )
    visitor.delete("/session")

    visitor, url = begin_sign_in(node)
    assert (
        failure_of(visitor, provider.authorize(url.copy_set_param("nonce", "other"), "dan"))
        == "refused"
    )
    visitor, url = begin_sign_in(node)
    assert failure_of(visitor, provider.authorize(url, "stranger")) == "no-policy"
    node.wait_logged("grants no policy to 'stranger'")
    assert "client secret" not in node.log.read_text() + text_output(node, "oidc", "list", "--json")


@pytest.mark.long
def test_a_browser_signs_in_through_a_provider_on_another_site(node, provider, console):
    page = console.page

    def sign_in(subject):
        page.get_by_role("link", name="Continue with corp").click()
        page.get_by_placeholder("sub").fill(subject)
        page.keyboard.press("Enter")

    provider.set_claims("gil", email="gil@example.com", groups=["ops"])
    page.goto(node.admin_url.replace("127.0.0.1", "localhost"))
    sign_in("nobody")
    expect(page.get_by_role("alert").first).to_contain_text("you have no permissions here")
    console.check("single-sign-on")
    sign_in("gil")
    expect(page.locator(".shell")).to_contain_text("oidc:corp:gil")
    console.visit("/access/providers")
    console.press("Actions for corp")
    page.get_by_role("menuitem", name="Delete").click()
    expect(page.get_by_role("dialog")).to_contain_text("take away your own access")


@pytest.mark.long
def test_a_provider_that_goes_down_and_returns_with_a_new_key(node, provider):
    http = httpx2.Client(base_url=node.endpoint, timeout=120, trust_env=False)

    def ask(token):  # on one connection, and so of one process
        return http.post(
            "/", data={"Action": "AssumeRoleWithWebIdentity", "WebIdentityToken": token}
        )

    with http:
        provider.set_claims("fay", policy="readonly")
        old = provider.id_token("fay", "storectl")
        assert ask(old).status_code == 200
        provider.stop()
        assert ask(old).status_code == 200
        assert "IDPCommunicationError" in ask(old[:-8] + "A" * 8).text
        node.wait_logged("ProviderUnreachable")
        unheard = SetProvider("down", ProviderSettings(provider.issuer, ("other",), EVERYBODY))
        assert "cannot be reached" in send_request(node.state, unheard).problem
        provider.start()
        provider.set_claims("fay", policy="readonly")
        assert ask(provider.id_token("fay", "storectl")).status_code == 200
        assert "InvalidIdentityToken" in ask(old).text


def test_a_provider_does_not_fall_back_to_the_account_root(node, provider):
    command = "oidc", "set", "tenant", "--issuer", provider.issuer, "--audience", "tenant"
    text_output(node, "account", "add", "tenant")
    text_output(node, *command, "--account", "tenant")
    assert "--account" in text_output(node, *command, status=exits.USAGE)
    text_output(node, *command, "--account", "root")
    text_output(node, "oidc", "remove", "tenant")
