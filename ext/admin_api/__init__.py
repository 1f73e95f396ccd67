"""Serves the admin operations over HTTP, on the admin socket and on the admin listener.

The listener is a Starlette application on s3/http. A node without `admin.listen` imports only `admin_socket`.

`site` assembles the listener. A request passes through `server` and `connection`, which adapt it to ASGI, then
through `audit` and `application`, and reaches a route of `operations`, `s3`, `sessions`, `openapi` or an extension.
Each route asks `authentication` for its caller.
"""
