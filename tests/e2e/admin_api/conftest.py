import pytest

from tests.support.e2e.callers import LISTENING
from tests.support.e2e.node import running_node


@pytest.fixture(scope="module")
def node(tmp_path_factory, certificates):
    """A node that serves HTTPS with the files of `certificates`, and trusts loopback as a proxy."""
    config = certificates / "storectl.toml"
    config.write_text(
        f'[s3]\ntls_certificate = "{certificates}/cert.pem"\ntls_key = "{certificates}/key.pem"\n'
        'trusted_proxies = ["127.0.0.1"]\n'
    )
    arguments = (*LISTENING, "--config", str(config))
    with running_node(tmp_path_factory.mktemp("node"), drives=3, arguments=arguments) as running:
        yield running
        assert running.stop() == 0
        assert " bug " not in running.log.read_text()
