"""Decides whether the caller of a request may do what the request asks for (docs/adr/0026)."""
