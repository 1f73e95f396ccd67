"""The credentials and ports with which tests run `storectl server`."""

ROOT = {"MINIO_ROOT_USER": "the-root", "MINIO_ROOT_PASSWORD": "the-root-password"}
ANY_PORTS = ("--address", "127.0.0.1:0", "--console-address", "127.0.0.1:0")
