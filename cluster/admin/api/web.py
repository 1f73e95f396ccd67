"""Messages about the websites and the server access logs of buckets, which extensions answer."""

from cluster.admin.api.base import AdminRequest, AdminResponse


class WebsiteInfo(AdminResponse, frozen=True, kw_only=True):
    """A bucket that has a website configuration."""

    bucket: str
    hosts: list[str]  # the host names at which the answering node serves it
    index_document: str | None
    error_document: str | None
    redirects_to: str | None  # the host name to which all requests are redirected
    routing_rules: int


class AccessLogInfo(AdminResponse, frozen=True, kw_only=True):
    """A bucket whose requests are logged."""

    bucket: str
    target_bucket: str
    target_prefix: str


class ListWebsites(AdminRequest[list[WebsiteInfo]], frozen=True):
    """Lists the websites of all accounts."""

    route = "GET /websites"


class ListAccessLogs(AdminRequest[list[AccessLogInfo]], frozen=True):
    """Lists the buckets of all accounts that have server access logging enabled."""

    route = "GET /access-logs"
