"""Builds the versioning configuration of a bucket."""


def configuration(status: str, more: str = "") -> bytes:
    return f"<VersioningConfiguration><Status>{status}</Status>{more}</VersioningConfiguration>".encode()
