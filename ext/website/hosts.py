"""Decides which host names are websites, and which bucket each of them shows. Pure."""

import re

import msgspec

WEBSITE_REQUEST = "Website"  # the name of the operation in logs and metrics
_DOMAIN = re.compile(r"[a-z0-9]([a-z0-9.-]*[a-z0-9])?")


class WebsiteHosts(msgspec.Struct, frozen=True):
    """The table `[ext.website]`.

    Attributes:
        domains: For each of these, BUCKET.DOMAIN is the website of BUCKET.
        hosts: Each of these is the website of the bucket that has the same name. "*.example.com" stands for all names
            that end in ".example.com".
    """

    domains: tuple[str, ...] = ()
    hosts: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        for name in (*self.domains, *(host.removeprefix("*.") for host in self.hosts)):
            if not _DOMAIN.fullmatch(name):
                raise ValueError(f"{name!r} is not a lowercase domain name")

    def bucket_at(self, host_header: str) -> str | None:
        """Returns the name of the bucket for a Host header, which may be invalid, or None if it is not a website.

        `hosts` take precedence, and then the longest domain.
        """
        host = host_header.partition(":")[0].lower().removesuffix(".")
        for pattern in self.hosts:
            if host == pattern or (pattern.startswith("*.") and host.endswith(pattern[1:])):
                return host
        names = (
            host.removesuffix(f".{domain}")
            for domain in self.domains
            if host.endswith(f".{domain}")
        )
        return min(names, key=len, default=None)

    def hosts_of(self, bucket: str) -> list[str]:
        """Returns the host names that show a bucket."""
        candidates = (bucket, *(f"{bucket}.{domain}" for domain in self.domains))
        return [host for host in candidates if self.bucket_at(host) == bucket]
