"""The name by which the API server is verified, and a node that is not in a pod."""

import pytest

from ext.kubernetes.client import KubernetesError, choose_server_name, open_client
from tests.support.certificates import make_files


def test_only_a_single_trusted_server_certificate_replaces_the_address_of_the_service(tmp_path):
    make_files(tmp_path, address="192.0.2.1")
    certificate = (tmp_path / "cert.pem").read_text()
    assert choose_server_name("10.96.0.1", certificate) == "192.0.2.1"
    assert choose_server_name("10.96.0.1", 2 * certificate) == "10.96.0.1"


async def test_a_missing_service_account_is_an_ordinary_failure(monkeypatch):
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    with pytest.raises(KubernetesError, match="no usable service account"):
        async with open_client():
            pass
