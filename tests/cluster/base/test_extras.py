"""The advice for a missing extra fits the environment, and asks no index for storectl."""

import pytest

from cluster.base.extras import advise_extra


@pytest.mark.parametrize(
    ("sign", "command"),
    [
        ("pipx_metadata.json", "`pipx inject {root.name} "),
        ("uv-receipt.toml", "`uv pip install --python {root}/bin/python3 "),
        ("pyvenv.cfg", "{root}/bin/python3 "),
    ],
)
def test_the_advice_names_the_environment_and_the_libraries(tmp_path, sign, command):
    (tmp_path / sign).touch()
    advice = advise_extra("ldap", prefix=str(tmp_path))
    assert command.format(root=tmp_path) in advice
    assert "'ldap3>=" in advice
    assert "redis" not in advice
    assert "storectl[" not in advice
