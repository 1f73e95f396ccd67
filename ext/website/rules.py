"""The website configuration of a bucket: its document, and the redirects that follow from it. Pure.

Sources: PutBucketWebsite in the S3 API Reference, and "Configuring a webpage redirect" in the S3 User Guide.
"""

import re
from urllib.parse import quote

import msgspec

from s3.errors import S3Error, invalid_argument
from s3.protocol.documents import parse_document
from s3.protocol.names import MAX_KEY_BYTES
from s3.protocol.xml import Element, element, nested

MAX_ROUTING_RULES = 50
_REDIRECT_STATUSES = frozenset({301, 302, 303, 307, 308})
_HOST_NAME = re.compile(r"([A-Za-z0-9._-]{1,253}|\[[0-9A-Fa-f:.]{2,45}\])(:[0-9]{1,5})?")


class WebsiteRedirect(msgspec.Struct, frozen=True, array_like=True, kw_only=True):
    """Where a request is sent. A part of the URL that is None stays as it was in the request."""

    protocol: str | None = None
    host: str | None = None  # may have a port
    key: str | None = None  # replaces the whole key
    key_prefix: str | None = None  # replaces the prefix that the rule has matched
    status: int | None = None  # None is 301

    def location(self, scheme: str, host: str, key: str, matched: str = "") -> str:
        """Returns the absolute URL for a request whose key begins with `matched`."""
        written = ""
        kept = key
        if self.key is not None:
            written = self.key
            kept = ""
        elif self.key_prefix is not None:
            written = self.key_prefix
            kept = key.removeprefix(matched)
        # Single-page applications redirect to "#!/" and the like, so a rule may write a fragment or a query.
        path = quote(written, safe="/#!?=&") + quote(kept)
        return f"{self.protocol or scheme}://{self.host or host}/{path}"


class RoutingRule(msgspec.Struct, frozen=True, array_like=True, kw_only=True):
    """A redirect for the keys with a prefix. With `error_status`, it applies only to requests that fail with it."""

    redirect: WebsiteRedirect
    key_prefix: str | None = None
    error_status: int | None = None


class Website(msgspec.Struct, frozen=True, array_like=True, kw_only=True):
    """A website configuration. It has either `redirect_all` and nothing else, or an index document."""

    index_suffix: str = ""
    error_key: str = ""
    redirect_all: WebsiteRedirect | None = None
    rules: tuple[RoutingRule, ...] = ()

    def key_to_serve(self, key: str) -> str:
        """Returns the key of the object for a request, which is the index document if it names a directory."""
        is_directory = not key or key.endswith("/")
        return key + self.index_suffix if is_directory else key

    def find_rule(self, key: str, error_status: int | None = None) -> RoutingRule | None:
        """Returns the first rule that applies before the object is read, or else after this error."""
        for rule in self.rules:
            if rule.error_status == error_status and key.startswith(rule.key_prefix or ""):
                return rule
        return None


def parse_website(body: bytes) -> Website:
    """Parses a WebsiteConfiguration. Raises S3Error."""
    root = parse_document(body, "WebsiteConfiguration")
    if root.all("RedirectAllRequestsTo"):
        if len(root.children) > 1:
            message = "RedirectAllRequestsTo cannot be combined with other elements."
            raise invalid_argument("RedirectAllRequestsTo", "not null", message)
        redirect = _parse_redirect(root.child("RedirectAllRequestsTo"))
        if redirect.host is None:
            raise S3Error("MalformedXML", "RedirectAllRequestsTo needs a HostName.")
        return Website(redirect_all=redirect)
    suffix = _key_text(root.child("IndexDocument"), "Suffix")
    if not suffix or "/" in suffix:
        message = "An IndexDocument needs a Suffix that is not empty and has no slash."
        raise invalid_argument("IndexDocument", suffix, message)
    error_key = _key_text(root.child("ErrorDocument"), "Key")
    if root.all("ErrorDocument") and not error_key:
        raise invalid_argument("ErrorDocument", error_key, "An ErrorDocument needs a Key.")
    rules = root.child("RoutingRules").children
    if len(rules) > MAX_ROUTING_RULES:
        raise S3Error("InvalidRequest", f"A website may have {MAX_ROUTING_RULES} routing rules.")
    return Website(
        index_suffix=suffix, error_key=error_key or "", rules=tuple(map(_parse_rule, rules))
    )


def _parse_rule(node: Element) -> RoutingRule:
    condition = node.child("Condition")
    redirect = node.child("Redirect")
    if not redirect.children:
        raise S3Error("InvalidRequest", "A routing rule needs a Redirect that is not empty.")
    status = _status(condition, "HttpErrorCodeReturnedEquals")
    if status is not None and not 400 <= status < 600:
        raise S3Error("InvalidRequest", "HttpErrorCodeReturnedEquals must be 4XX or 5XX.")
    return RoutingRule(
        redirect=_parse_redirect(redirect),
        key_prefix=_key_text(condition, "KeyPrefixEquals"),
        error_status=status,
    )


def _parse_redirect(node: Element) -> WebsiteRedirect:
    redirect = WebsiteRedirect(
        protocol=node.get("Protocol"),
        host=node.get("HostName"),
        key=_key_text(node, "ReplaceKeyWith"),
        key_prefix=_key_text(node, "ReplaceKeyPrefixWith"),
        status=_status(node, "HttpRedirectCode"),
    )
    if redirect.protocol not in {None, "http", "https"}:
        raise S3Error("InvalidRequest", "The Protocol of a redirect must be http or https.")
    if redirect.host is not None and not _HOST_NAME.fullmatch(redirect.host):
        raise invalid_argument("HostName", redirect.host, "This is not the name of a host.")
    if redirect.key is not None and redirect.key_prefix is not None:
        raise S3Error(
            "InvalidRequest", "ReplaceKeyWith and ReplaceKeyPrefixWith exclude each other."
        )
    if redirect.status is not None and redirect.status not in _REDIRECT_STATUSES:
        raise S3Error("InvalidRequest", "HttpRedirectCode must be 301, 302, 303, 307 or 308.")
    return redirect


def _key_text(node: Element, name: str) -> str | None:
    """Returns a key or a part of one with its spaces, or None if the element is absent."""
    text = node.child(name).text if node.all(name) else None
    if text is not None and len(text.encode()) > MAX_KEY_BYTES:
        raise invalid_argument(name, text, f"{name} is longer than a key can be.")
    return text


def _status(node: Element, name: str) -> int | None:
    text = node.get(name)
    if text is not None and not re.fullmatch("[0-9]{3}", text):
        raise invalid_argument(name, text, f"{name} is not an HTTP status code.")
    return None if text is None else int(text)


def website_xml(website: Website) -> str:
    """Formats the content of the document that parse_website reads."""
    if website.redirect_all is not None:
        return nested("RedirectAllRequestsTo", _redirect_xml(website.redirect_all))
    return (
        nested("IndexDocument", element("Suffix", website.index_suffix))
        + nested("ErrorDocument", element("Key", website.error_key or None))
        + nested("RoutingRules", "".join(map(_rule_xml, website.rules)))
    )


def _rule_xml(rule: RoutingRule) -> str:
    condition = element("HttpErrorCodeReturnedEquals", rule.error_status)
    condition += element("KeyPrefixEquals", rule.key_prefix)
    content = nested("Condition", condition) + nested("Redirect", _redirect_xml(rule.redirect))
    return nested("RoutingRule", content)


def _redirect_xml(redirect: WebsiteRedirect) -> str:
    return (
        element("HostName", redirect.host)
        + element("HttpRedirectCode", redirect.status)
        + element("Protocol", redirect.protocol)
        + element("ReplaceKeyPrefixWith", redirect.key_prefix)
        + element("ReplaceKeyWith", redirect.key)
    )
