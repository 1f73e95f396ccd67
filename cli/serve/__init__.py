"""The server process: composes a node from the store, the S3 front end and this machine."""
