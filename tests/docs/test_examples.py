"""Runs the programs in examples/ against one node."""

import contextlib
import re
import subprocess
import sys
from pathlib import Path

import httpx2
import pytest

from tests.support.checkout import ROOT
from tests.support.console.driver import running_browser
from tests.support.e2e.client import Client
from tests.support.e2e.cluster import free_port
from tests.support.e2e.node import running_node
from tests.support.e2e.real_clients import CLEAN_ENVIRONMENT, in_environment
from tests.support.programs import require
from tests.support.waiting import block_until

pytestmark = [pytest.mark.e2e, pytest.mark.slow]
EXAMPLES = ROOT / "examples"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with running_node(tmp_path_factory.mktemp("examples"), drives=1) as started:
        yield started


@pytest.fixture
def start(node, tmp_path):
    """A function that starts a command in the reader's environment, and returns the process and its output file."""
    programs = Path(in_environment("awscli", "aws")).parent, Path(sys.executable).parent
    environment = CLEAN_ENVIRONMENT | {
        "AWS_ENDPOINT_URL": node.endpoint,
        "AWS_DEFAULT_REGION": "us-east-1",
        "AWS_ACCESS_KEY_ID": node.access_key,
        "AWS_SECRET_ACCESS_KEY": node.secret_key,
        "STORECTL_STATE": str(node.state),
        "PATH": ":".join([*map(str, programs), CLEAN_ENVIRONMENT["PATH"]]),
    }

    def start(*command):
        output = tmp_path / f"output-{len(processes)}"
        with output.open("wb") as file:
            processes.append(subprocess.Popen(command, cwd=tmp_path, env=environment, stdout=file))
        return processes[-1], output

    processes = []
    yield start
    for process in processes:
        process.kill()
        process.wait()


@pytest.fixture
def run(start):
    def run(*command):
        process, output = start(*command)
        assert process.wait(timeout=300) == 0
        return output.read_text()

    return run


def with_boto3(name):
    return in_environment("boto3", "python"), EXAMPLES / name


def read_first_line(process, output):
    block_until(lambda: "\n" in output.read_text() or process.poll() is not None)
    return output.read_text().splitlines()[0]


def test_every_example_is_listed_and_tested():
    names = [path.name for path in EXAMPLES.iterdir() if path.suffix in {".py", ".sh"}]
    for text in (EXAMPLES / "README.md").read_text(), Path(__file__).read_text():
        assert [name for name in names if name not in text] == []


@pytest.mark.long
def test_aws_cli(run):
    assert run("sh", EXAMPLES / "aws_cli.sh").endswith("the copy is identical\n")


@pytest.mark.long
def test_curl(run):
    require("curl")
    output = run("sh", EXAMPLES / "curl.sh")
    assert "the object: Hello, world\nits last five bytes: world\n" in output
    assert "<Key>greeting</Key>" in output


@pytest.mark.long
def test_objects(run):
    *lines, shared = run(*with_boto3("objects.py")).splitlines()
    assert lines == ["Bob must read the object again", "the earlier version: first draft"]
    assert httpx2.get(shared.split()[-1], trust_env=False, timeout=120).text == "Ann's draft"


@pytest.mark.long
def test_a_large_file(run, tmp_path):
    (tmp_path / "large").write_bytes(bytes(range(251)) * 70_000)
    assert run(*with_boto3("large_file.py"), "large") == "parts: 2\nthe copy is identical\n"


@pytest.mark.long
def test_a_browser_upload(node, start):
    url = read_first_line(*start(*with_boto3("browser_upload.py"), "0")).removeprefix("open ")
    with running_browser() as browser:
        page = browser.new_page()
        page.set_default_timeout(120_000)
        page.goto(url)
        file = {"name": "cat.txt", "mimeType": "text/plain", "buffer": b"meow"}
        page.set_input_files("[type=file]", file)
        page.click("button")
        page.get_by_text("The file is stored.").wait_for()
        key = httpx2.URL(page.url).params["key"]
    assert key.endswith("/cat.txt")
    with contextlib.closing(Client(node.endpoint, node.access_key, node.secret_key)) as client:
        assert client.ask("GET", f"/example-uploads/{key}")[2] == b"meow"


@pytest.mark.long
def test_an_event_consumer(run, start):
    program, port = EXAMPLES / "event_consumer.py", str(free_port())
    commands = re.findall(r"^    .*$", program.read_text().split('"""')[1], re.MULTILINE)
    run("sh", "-ec", "\n".join(commands).replace("8001", port))
    event = read_first_line(*start(sys.executable, program, "webhook-secret", port))
    assert event == "ObjectCreated:Put example-events/first note"
    assert httpx2.post(f"http://127.0.0.1:{port}", trust_env=False, timeout=120).status_code == 401
