"""Serves a page whose visitors upload a file straight to the store, without seeing a secret key.

Usage: python examples/browser_upload.py [PORT]

The page has a form with a signed policy, which limits the key, the size and the time. A real application signs such a
form only for a user who has signed in.
"""

import sys
import uuid
from html import escape
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import boto3
from botocore.config import Config

BUCKET = "example-uploads"
PAGE = """<!doctype html>
<html lang="en">
<meta charset="utf-8">
<title>Upload a file</title>
<p>{message}</p>
<form method="post" enctype="multipart/form-data" action="{url}">
  {fields}
  <input type="file" name="file" required> <!-- S3 ignores the fields after the file -->
  <button>Upload</button>
</form>
"""


def render_page(message: str) -> str:
    """Returns a form that allows uploads of up to 10 MiB below a new prefix, for ten minutes."""
    redirect = {"success_action_redirect": f"{address}/done"}
    form = s3.generate_presigned_post(
        BUCKET,
        f"{uuid.uuid4()}/${{filename}}",
        Fields=redirect,
        Conditions=[redirect, ["content-length-range", 0, 10 * 2**20]],
        ExpiresIn=600,
    )
    fields = "".join(
        f'<input type="hidden" name="{name}" value="{escape(value)}">'
        for name, value in form["fields"].items()
    )
    return PAGE.format(message=message, url=escape(form["url"]), fields=fields)


class Handler(BaseHTTPRequestHandler):
    """The application's web server, which never sees the file."""

    def do_GET(self) -> None:
        """Sends the form. After an upload, the store redirects the browser to /done."""
        message = "The file is stored." if self.path.startswith("/done") else "Choose a file."
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.end_headers()
        self.wfile.write(render_page(message).encode())


s3 = boto3.client("s3", config=Config(signature_version="s3v4"))
s3.create_bucket(Bucket=BUCKET)
port = int(sys.argv[1]) if len(sys.argv) > 1 else 8000
with ThreadingHTTPServer(("127.0.0.1", port), Handler) as server:
    address = f"http://127.0.0.1:{server.server_port}"
    print("open", address, flush=True)
    server.serve_forever()
