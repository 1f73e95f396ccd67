"""Runs oidc-provider-mock, an OpenID Connect provider on Authlib, at the port in the argument.

Every start has a new signing key. Under the name `localhost`, it is another issuer whose tokens have already expired.
The package ignores PKCE, so this program adds the check of RFC 7636, section 4.6.
"""

import base64
import hashlib
import os
import re
import sys
from datetime import timedelta
from urllib.parse import parse_qs, urlsplit

import flask
import oidc_provider_mock
from werkzeug.serving import run_simple

challenges = {}  # by authorization code


def note_challenge(response):
    for code in parse_qs(urlsplit(response.location or "").query).get("code", ()):
        challenges[code] = flask.request.args.get("code_challenge")
    return response


def stay_offline(response):
    if response.mimetype == "text/html":  # its pages link to a style sheet on the internet
        page = response.get_data(as_text=True)
        response.set_data(re.sub(r"<link[^>]*>", '<link rel="icon" href="data:,">', page))
    return response


def check_verifier():
    form = flask.request.form
    digest = hashlib.sha256(form.get("code_verifier", "").encode()).digest()
    expected = challenges.get(form.get("code"))
    if expected and expected != base64.urlsafe_b64encode(digest).decode().rstrip("="):
        return {"error": "invalid_grant"}, 400
    return None


if __name__ == "__main__":
    os.environ["AUTHLIB_INSECURE_TRANSPORT"] = "1"
    usual = oidc_provider_mock.app()
    usual.before_request(check_verifier)
    usual.after_request(note_challenge)
    usual.after_request(stay_offline)
    expired = oidc_provider_mock.app(access_token_max_age=timedelta(minutes=-5))

    def by_host(environ, respond):
        return (expired if "localhost" in environ["HTTP_HOST"] else usual)(environ, respond)

    run_simple("127.0.0.1", int(sys.argv[1]), by_host, threaded=True)
