# The most common form: a bind mount, `mc ready` as the health check, a webhook, and a job that prepares the buckets.
services:
  minio:
    image: minio/minio:latest
    command: server /data --console-address ":9001"
    environment:
      MINIO_ROOT_USER: the-root
      MINIO_ROOT_PASSWORD: the-root-password
      MINIO_NOTIFY_WEBHOOK_ENABLE_PRIMARY: "on"
      MINIO_NOTIFY_WEBHOOK_ENDPOINT_PRIMARY: http://app:8000/events
      MINIO_NOTIFY_WEBHOOK_QUEUE_DIR_PRIMARY: /data/.events
    ports: ["9000:9000", "9001:9001"]
    volumes: [./data:/data]
    healthcheck:
      test: [CMD, mc, ready, local]
  app:
    image: python:3
    entrypoint:
      - python3
      - -uc
      - |
        import http.server, signal, sys
        class Handler(http.server.BaseHTTPRequestHandler):
            def do_POST(self):
                print("received", self.rfile.read(int(self.headers["content-length"])).decode())
                self.send_response(200)
                self.end_headers()
        signal.signal(signal.SIGTERM, lambda *_: sys.exit())
        http.server.HTTPServer(("", 8000), Handler).serve_forever()
  job:
    image: minio/mc
    depends_on:
      app: {condition: service_started}
      minio: {condition: service_healthy}
    entrypoint: >
      /bin/sh -ec "
      /usr/bin/mc alias set myminio http://minio:9000 the-root the-root-password;
      /usr/bin/mc mb --ignore-existing myminio/uploads;
      /usr/bin/mc anonymous set download myminio/uploads;
      /usr/bin/mc admin user add myminio app app-secret-key;
      /usr/bin/mc admin policy attach myminio readwrite --user app;
      /usr/bin/mc event add myminio/uploads arn:minio:sqs::PRIMARY:webhook --event put --ignore-existing;
      "
