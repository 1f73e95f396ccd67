"""Runs the nginx configuration of docs/how-to/https.md in front of a real node."""

import pytest

from tests.support.e2e.proxies import check_proxy, nginx_command

pytestmark = pytest.mark.e2e


def test_clients_are_known_behind_the_documented_nginx(tmp_path):
    check_proxy(nginx_command, tmp_path)
