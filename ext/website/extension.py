"""Assembles the extension. A node without website hosts only stores the configurations."""

from functools import partial

from cluster.admin.api.web import ListWebsites, WebsiteInfo
from cluster.admin.service import AdminContext, AdminOperation
from ext.api import Extension
from ext.site import S3PortSite
from ext.website.configuration import WEBSITE, WEBSITE_OPERATIONS
from ext.website.hosts import WebsiteHosts
from ext.website.serving import WebsiteServer
from s3.request import Context
from s3.service import HostClaim, HostHandler


def setup_website(hosts: WebsiteHosts) -> Extension:
    """Returns the extension."""

    def claim_hosts(site: S3PortSite) -> HostClaim:
        return website_claim(hosts, site.context)

    return Extension(
        s3_operations=WEBSITE_OPERATIONS,
        s3_hosts=claim_hosts if hosts.domains or hosts.hosts else None,
        admin_operations=[AdminOperation(ListWebsites, partial(_list_websites, hosts))],
    )


def website_claim(hosts: WebsiteHosts, context: Context) -> HostClaim:
    """Returns the claim on the host names of websites, for the S3 service of one process."""
    server = WebsiteServer(context)

    def claim(host: str) -> HostHandler | None:
        bucket = hosts.bucket_at(host)
        return None if bucket is None else partial(server.answer, bucket)

    return claim


async def _list_websites(
    hosts: WebsiteHosts, context: AdminContext, _request: ListWebsites
) -> list[WebsiteInfo]:
    return [
        WebsiteInfo(
            bucket=bucket.name,
            hosts=hosts.hosts_of(bucket.name),
            index_document=website.index_suffix or None,
            error_document=website.error_key or None,
            redirects_to=None if website.redirect_all is None else website.redirect_all.host,
            routing_rules=len(website.rules),
        )
        async for bucket in context.node.store.iterate_buckets()
        if (website := WEBSITE.of(bucket)) is not None
    ]
