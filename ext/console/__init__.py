"""The web console: static files that call the admin API from the browser (ADR 38)."""
