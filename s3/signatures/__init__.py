"""Authentication of requests by AWS Signature Versions 2 and 4."""
