"""Skips tests on machines without IPv6."""

from pathlib import Path

import pytest

_INTERFACES = Path("/proc/net/if_inet6")
needs_ipv6 = pytest.mark.skipif(
    not (_INTERFACES.exists() and " lo\n" in _INTERFACES.read_text()), reason="IPv6 is turned off"
)
