"""Calls the admin API of a real MinIO."""

from contextlib import closing

from tests.support.e2e.client import Client


def admin(minio, method, call, query="", body=b""):
    """Calls MinIO's admin API, which is much faster than `mc`. Returns the answer, or None for a refusal."""
    with closing(Client(minio.endpoint, minio.access_key, minio.secret_key)) as client:
        status, _, answer = client.ask(method, f"/minio/admin/v3/{call}", body, query)
    return answer if status == 200 else None
