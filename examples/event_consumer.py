"""Receives the event notifications of a bucket, verifies their signatures, and prints them.

Usage: python examples/event_consumer.py SECRET_FILE [PORT]

Make a signing secret, tell the store about the webhook, and choose the events. They wait until the consumer runs.

    echo "whsec_$(head -c 32 /dev/urandom | base64)" > webhook-secret
    storectl target add example webhook http://127.0.0.1:8001/ --signing-secret-file webhook-secret
    aws s3 mb s3://example-events
    aws s3api put-bucket-notification-configuration --bucket example-events --notification-configuration '{
        "QueueConfigurations": [{"QueueArn": "arn:storectl:sqs::example:webhook", "Events": ["s3:ObjectCreated:*"]}]}'
    echo hello | aws s3 cp - "s3://example-events/first note"
"""

import sys
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from urllib.parse import unquote_plus

from standardwebhooks import Webhook, WebhookVerificationError

webhook = Webhook(Path(sys.argv[1]).read_text().strip())
sequencers: dict[tuple[str, str], str] = {}  # a real consumer keeps these in its database


def consume(record: dict) -> None:
    """Prints an event, unless it is a duplicate, or is older than the last one of its object."""
    bucket, changed = record["s3"]["bucket"]["name"], record["s3"]["object"]
    key = unquote_plus(changed["key"])
    if changed["sequencer"] > sequencers.get((bucket, key), ""):
        print(record["eventName"], f"{bucket}/{key}", flush=True)
        sequencers[bucket, key] = changed["sequencer"]


class Handler(BaseHTTPRequestHandler):
    """The webhook."""

    def do_POST(self) -> None:
        """Answers only after the work is done, so that the store repeats the message after a crash."""
        body = self.rfile.read(int(self.headers["Content-Length"]))
        try:
            message = webhook.verify(body, dict(self.headers))
        except WebhookVerificationError:
            self.send_error(401)
            return
        for record in message.get("Records", []):  # a test message has none
            consume(record)
        self.send_response(204)
        self.end_headers()


port = int(sys.argv[2]) if len(sys.argv) > 2 else 8001
with HTTPServer(("127.0.0.1", port), Handler) as server:
    server.serve_forever()
