"""Keeps a node from serving until the volumes of a stopped MinIO are imported (ADR 95). See cli.migrate.in_place."""
