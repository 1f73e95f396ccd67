"""The extension `iam`, which serves the IAM API of AWS on the S3 port (ADR 72).

`extension` authenticates a request, and finds its action in a table to which most other modules contribute. A handler
gets an `IamCall`, reads records itself, and makes every change through an admin operation.
"""
