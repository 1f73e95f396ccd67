"""The requests and responses of the admin operations.

Clients import this package, so it imports nothing but msgspec. In all messages, ids of drives are in hexadecimal, and
fields that end in `_ms` are milliseconds since 1970 unless a comment says otherwise.
"""
