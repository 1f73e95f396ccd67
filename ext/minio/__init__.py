"""Serves what MinIO's tools expect: its health checks, its variables, and a part of its admin protocol (ADR 42)."""
