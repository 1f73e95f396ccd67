"""Migrates the volumes of MinIO into the node that shares them, and later removes the files of MinIO (ADR 95)."""
