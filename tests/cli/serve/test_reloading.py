"""Which settings a reload applies."""

from functools import partial

import pytest

from cli.serve.reloading import LiveConfig, SettingsReloaded
from cluster.state.config import load_config

TLS = "tls_certificate = 'cert'\ntls_key = 'key'"


@pytest.mark.parametrize(
    ("before", "after", "changed", "needs_restart"),
    [
        ("", "", None, None),
        ("", "idle_seconds = 5\nupload_days = 1", "s3.idle_seconds", "s3.upload_days"),
        ("idle_seconds = 5", "", "s3.idle_seconds", None),
        ("", "head_seconds = 5", None, None),  # the flag still wins
        (TLS, TLS.replace("'key'", "'other'"), "s3.tls_key", None),
        ("", TLS, None, "s3.tls_certificate,s3.tls_key"),
        (TLS, "", None, "s3.tls_certificate,s3.tls_key"),
    ],
)
def test_a_reload_applies_the_reloadable_settings_and_names_the_others(
    tmp_path, before, after, changed, needs_restart
):
    file = tmp_path / "storectl.toml"
    file.write_text(f"[s3]\n{before}")
    settings = LiveConfig(partial(load_config, file, {}, {"head_seconds": 7.0}))
    former = settings.current
    file.write_text(f"[s3]\n{after}")
    assert settings.reload() == SettingsReloaded(changed, needs_restart)
    assert (settings.current == former) == (changed is None)
    assert settings.reload() == SettingsReloaded(None, needs_restart)
