"""Compose files that were written for MinIO work when only the image is changed."""

import contextlib
import secrets
from pathlib import Path

import botocore.session
import pytest
from botocore.config import Config

from tests.interop.compose import Project
from tests.interop.containers import open_engine, wait_until
from tests.support.console.driver import running_browser
from tests.support.e2e.client import Client

pytestmark = pytest.mark.interop
FILES = Path(__file__).with_name("compose-files")
KEYS = ("the-root", "the-root-password")


@pytest.mark.parametrize("file", sorted(FILES.iterdir()), ids=lambda file: file.stem)
def test_an_object_outlasts_the_containers(tmp_path, file):
    (tmp_path / "password").write_text(f"{KEYS[1]}\n")
    body = secrets.token_bytes(300_000)
    with open_engine(tmp_path, 6) as engine:
        project = Project(engine, file, tmp_path, {})
        store = project.services["minio"]
        for method in ("PUT", "GET"):
            project.up()
            if "job" in project.services:
                project.wait_completed("job")
            with contextlib.closing(Client(f"http://{store.host}:9000", *KEYS)) as client:
                status, _, received = client.ask(
                    method, "/uploads/a", body if method == "PUT" else b""
                )
            assert status == 200, engine.read_logs()
            assert store.get_status("http", 9001, "/") == 200
            assert set(project.down().values()) == {0}, engine.read_logs()
        assert received == body
        errors = [line for line in engine.read_logs().splitlines() if "level=error" in line]
        assert errors == []


def test_a_page_of_another_origin_uploads_and_the_application_is_notified(tmp_path):
    upload = "url => fetch(url, {method: 'PUT', body: 'text'}).then(answer => answer.status)"
    with open_engine(tmp_path, 3) as engine, running_browser() as browser:
        project = Project(engine, FILES / "init-job.yaml", tmp_path, {})
        project.up()
        project.wait_completed("job")
        s3 = botocore.session.get_session().create_client(
            "s3", "us-east-1", endpoint_url=f"http://{project.services['minio'].host}:9000",
            aws_access_key_id="app", aws_secret_access_key="app-secret-key", config=Config(signature_version="s3v4"),
        )  # fmt: skip
        url = s3.generate_presigned_url("put_object", {"Bucket": "uploads", "Key": "from-a-page"})
        page = browser.new_page()
        page.goto(f"http://{project.services['app'].host}:8000/")  # its error page has the origin
        assert page.evaluate(upload, url) == 200
        wait_until(
            lambda: "uploads/from-a-page" in (tmp_path / "app.log").read_text(), engine.read_logs
        )
