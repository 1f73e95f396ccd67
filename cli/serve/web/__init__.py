"""The admin listener: a Starlette application on Hypercorn. Only a node that sets `admin.listen` imports it."""
