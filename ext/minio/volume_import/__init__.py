"""The state and the messages of an import of MinIO's volumes (ADR 95).

cli.serve.minio_import starts the worker process, and cli.migrate.in_place is that worker.
"""
