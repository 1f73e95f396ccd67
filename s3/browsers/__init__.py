"""Support for web browsers: cross-origin requests (CORS), and uploads from HTML forms."""
