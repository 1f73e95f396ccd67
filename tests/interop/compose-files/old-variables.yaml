# The program's name in the command, the old variables, a region, a volume at a path of its own, and a job that polls.
services:
  minio:
    image: minio/minio:RELEASE.2023-03-20T20-16-18Z
    command: minio server /minio_data --console-address ":9001"
    environment:
      - MINIO_ACCESS_KEY=the-root
      - MINIO_SECRET_KEY=the-root-password
      - MINIO_REGION_NAME=us-east-1
    volumes: ["${DOCKER_VOLUME_DIRECTORY:-.}/volumes/minio:/minio_data"]
    healthcheck:
      test: [CMD, curl, -f, http://localhost:9000/minio/health/live]
  job:
    image: quay.io/minio/mc
    depends_on: [minio]
    entrypoint: >
      /bin/sh -c "
      until mc alias set s3 http://minio:9000 the-root the-root-password; do sleep 1; done;
      mc mb -p s3/uploads && mc version enable s3/uploads
      "
