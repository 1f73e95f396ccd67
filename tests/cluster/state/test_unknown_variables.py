"""Which variables are reported as unknown, and with what advice."""

import re

import pytest

from cluster.state.unknown_variables import find_unknown_variables
from tests.support.checkout import ROOT


@pytest.mark.parametrize(
    ("variable", "advice"),
    [
        ("STORECTL_S3_REGOIN", "STORECTL_S3_REGION?"),
        ("STORECTL_REGION", "STORECTL_S3_REGION?"),
        ("STORECTL_s3_region", "STORECTL_S3_REGION?"),
        ("STORECTL_NODE_EXTENSION", "STORECTL_NODE_EXTENSIONS?"),
        ("STORECTL_ROOT_SECRET", "STORECTL_ROOT_SECRET_KEY?"),
        ("STORECTL_EXT_MINIO_LENIENT", "configuration file"),
        ("STORECTL_MINIO_LENIENT", "no effect"),
        ("STORECTL_PORT", "no effect"),
        ("STORECTL_XYZZY", "config show"),
    ],
)
def test_an_unknown_variable_is_reported_without_its_value(variable, advice):
    (unknown,) = find_unknown_variables({variable: "a secret"})
    assert unknown.variable == variable
    assert advice in unknown.advice
    assert "a secret" not in unknown.describe()


def test_the_variables_of_kubernetes_are_not_reported():
    environment = {
        "PATH": "/bin",
        "STORECTL_SERVICE_HOST": "10.0.0.1",
        "STORECTL_SERVICE_PORT": "9000",
        "STORECTL_SERVICE_PORT_S3": "9000",
        "STORECTL_PORT": "tcp://10.0.0.1:9000",
        "STORECTL_PORT_9000_TCP": "tcp://10.0.0.1:9000",
        "STORECTL_ADMIN_PORT": "tcp://10.0.0.2:9001",
        "STORECTL_ADMIN_PORT_9001_TCP_ADDR": "10.0.0.2",
    }
    assert find_unknown_variables(environment) == []


def test_every_variable_that_the_project_names_is_known():
    files = [
        *(path for name in ("cli", "cluster", "ext", "s3") for path in (ROOT / name).rglob("*.py")),
        *(ROOT / "deploy").rglob("*.yaml"),
        *(ROOT / "deploy").glob("*.service"),
        ROOT / "deploy/Containerfile",
        ROOT / "CONTRIBUTING.md",
    ]
    text = "\n".join(path.read_text() for path in files)
    names = set(re.findall(r"\bSTORECTL_\w*[A-Z0-9]\b", text)) - {"STORECTL_COMMAND"}  # a constant
    assert find_unknown_variables(dict.fromkeys(names, "")) == []
