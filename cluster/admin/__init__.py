"""Admin operations: what operators can ask of a node, independently of the interface through which they ask.

`api` defines the requests and responses, `handlers` has a function for each request, and `table` lists them. An
interface decodes a request with `encoding`, and passes it to `service`, which calls the handler or forwards the request
to another node. The other modules hold the decisions and the wording that are too long for a handler. Only
`index_renewal`, `new_volumes` and `replaced_drives` run without a request, each as a task of its own.
"""
