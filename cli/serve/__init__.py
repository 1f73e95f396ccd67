"""The server processes, which combine the store, the S3 front end and the operating system into a node."""
