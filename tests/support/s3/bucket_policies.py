"""Builds bucket policies and public access blocks."""

import json


def policy(*statements):
    return json.dumps({"Version": "2012-10-17", "Statement": statements}).encode()


def block(**chosen):
    rows = "".join(f"<{name}>{str(value).lower()}</{name}>" for name, value in chosen.items())
    return f"<PublicAccessBlockConfiguration>{rows}</PublicAccessBlockConfiguration>".encode()
