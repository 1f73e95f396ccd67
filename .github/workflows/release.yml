# Publishes a release when a tag vVERSION is pushed: the wheel, the sdist and the chart as a draft release, and the
# image for amd64 and arm64 at ghcr.io. Started by hand, it builds and tries everything, and publishes nothing.
# See docs/releasing.md.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  audit:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
        with: {persist-credentials: false}
      - uses: actions/setup-python@v5
        with: {python-version: "3.15"}
      - run: pip install pip-audit uv
      - name: Check the pinned dependencies for known vulnerabilities
        run: pip-audit --strict --disable-pip --requirement deploy/requirements.txt
      - name: Check the lowest versions that the package allows
        run: |
          uv pip compile --quiet --all-extras --resolution lowest-direct --generate-hashes pyproject.toml -o lowest.txt
          pip-audit --strict --disable-pip --requirement lowest.txt

  packages:
    strategy:
      matrix:
        include:
          - {arch: amd64, runner: ubuntu-24.04}
          - {arch: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@v4
        with: {persist-credentials: false}
      - uses: actions/setup-python@v5
        with: {python-version: "3.15"}
      - name: Check that the tag is the version
        if: github.event_name == 'push'
        run: test "$GITHUB_REF_NAME" = "v$(python -c 'import storectl; print(storectl.__version__)')"
      # The wheel is the same everywhere, but its dependencies are not, so each architecture installs and runs it.
      - run: make dist
      - uses: actions/upload-artifact@v4
        if: matrix.arch == 'amd64'
        with: {name: packages, path: dist}

      - run: docker build --file deploy/Containerfile --tag "storectl:${{ matrix.arch }}" .
      - name: Store an object in a container
        run: |
          trap 'docker logs store' EXIT
          password=$(openssl rand -hex 16)
          docker run --detach --name store --publish 127.0.0.1:9000:9000 --volume "$RUNNER_TEMP/data:/data" \
            --env MINIO_ROOT_USER=root --env MINIO_ROOT_PASSWORD="$password" --env MINIO_DEFAULT_BUCKETS=site:download \
            "storectl:${{ matrix.arch }}" server /data --console-address :9001
          timeout 120 docker exec store mc ready local
          curl --fail --aws-sigv4 aws:amz:us-east-1:s3 --user "root:$password" --upload-file README.md \
            --header 'x-amz-content-sha256: UNSIGNED-PAYLOAD' http://127.0.0.1:9000/site/
          curl --fail http://127.0.0.1:9000/site/README.md | cmp - README.md
          docker stop --time 60 store
          test "$(docker wait store)" = 0
      - run: docker save --output image.tar "storectl:${{ matrix.arch }}"
      - uses: actions/upload-artifact@v4
        with: {name: "image-${{ matrix.arch }}", path: image.tar, retention-days: 1}

  publish:
    if: github.event_name == 'push'
    needs: [audit, packages]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v4
        with: {persist-credentials: false}
      - uses: actions/download-artifact@v4
        with: {path: built}
      - name: Push the images that were tried, under one name
        run: |
          version=${GITHUB_REF_NAME#v} image=ghcr.io/${GITHUB_REPOSITORY,,}
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          for arch in amd64 arm64; do
            docker load --input "built/image-$arch/image.tar"
            docker tag "storectl:$arch" "$image:$version-$arch"
            docker push "$image:$version-$arch"
          done
          tags=(--tag "$image:$version")
          if [[ $version =~ ^[0-9.]+$ ]]; then tags+=(--tag "$image:latest"); fi
          docker buildx imagetools create "${tags[@]}" "$image:$version-amd64" "$image:$version-arm64"
      - name: Draft the release
        run: |
          version=${GITHUB_REF_NAME#v}
          # Helm wants 1.1.0-rc1 where Python has 1.1.0rc1.
          helm package deploy/helm/storectl --destination built/packages --app-version "$version" \
            --version "$(sed -E 's/\.?([a-z])/-\1/' <<<"$version")"
          (cd built/packages && sha256sum -- *) >SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md." \
            built/packages/* SHA256SUMS
