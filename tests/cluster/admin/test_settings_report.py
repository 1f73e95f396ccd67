"""The settings in force are reported as they would be written, and without secrets."""

import re

import pytest

from cluster.admin.handlers.settings import report_settings
from cluster.state.config import Config


def values_of(config: Config) -> dict[str, str]:
    return {setting.name: setting.value for setting in report_settings(config)}


def test_values_are_written_as_in_the_file():
    values = values_of(Config(drives=("/a", "/ü"), workers=2, allow_root=True))
    names = ("node.drives", "node.workers", "node.allow_root", "s3.region")
    assert [values[name] for name in names] == ['["/a", "/ü"]', "2", "true", '""']


@pytest.mark.parametrize(
    ("url", "shown"),
    [
        ("https://log.example:8443/", "https://log.example:8443/"),
        ("https://log.example/hooks/SECRET", "https://log.example/…"),
        ("https://log.example?token=SECRET", "https://log.example/…"),
        ("https://log.example/a@SECRET", "https://…"),
    ],
)
def test_urls_show_only_their_host(url, shown):
    assert values_of(Config(audit_webhook=url))["audit.webhook"] == f'"{shown}"'


def test_the_text_in_the_settings_of_extensions_is_hidden():
    tables = {"mail": {"port": 25, "login": "SECRET", "relays": [{"key": "SECRET"}]}}
    shown = values_of(Config(extension_settings=tables))["ext"]
    assert shown == '{mail = {port = 25, login = "…", relays = [{key = "…"}]}}'


def test_no_built_in_setting_holds_a_secret_itself():
    """The report would show it. A setting names the file with a secret instead."""
    assert not [name for name in values_of(Config()) if re.search("(secret|token|password)$", name)]
