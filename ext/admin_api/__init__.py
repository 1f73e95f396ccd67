"""Serves the admin operations over HTTP, on the admin socket and on the admin listener.

The listener is a Starlette application on Hypercorn. A node without `admin.listen` imports only `admin_socket`.
"""
