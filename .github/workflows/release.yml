# Publishes a release when a tag such as v1.2.3 is pushed. Each job has only the permission that it needs.
name: release
on:
  push: {tags: ["v*"]}
permissions: {}
concurrency: {group: "release-${{ github.ref }}"}
jobs:
  tests:
    uses: ./.github/workflows/ci.yml
    permissions: {contents: read}
  files:
    name: build the files
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    permissions: {contents: read}
    outputs:
      version: ${{ steps.names.outputs.version }}
      image: ${{ steps.names.outputs.image }}
    steps:
      - uses: actions/checkout@v7
        with: {persist-credentials: false, fetch-depth: 0}  # tests run the released operators, from the history
      - uses: actions/setup-python@v7
        with: {python-version: "3.15"}
      - name: Check the tag and name the image
        id: names
        run: |
          version=$(PYTHONPATH=operator python3 -c 'import sandberth; print(sandberth.__version__)')
          if [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "::error::The tag is $GITHUB_REF_NAME, but operator/sandberth/__init__.py has version $version. Use the tag v$version."
            exit 1
          fi
          repository=$(echo "$GITHUB_REPOSITORY" | tr '[:upper:]' '[:lower:]')
          printf 'version=%s\nimage=%s\n' "$version" "ghcr.io/$repository:$version" >> "$GITHUB_OUTPUT"
      - run: make release IMAGE="$IMAGE"
        env: {IMAGE: "${{ steps.names.outputs.image }}"}
      - uses: actions/upload-artifact@v7
        with: {name: release, path: dist, if-no-files-found: error}
  image:
    name: publish the image
    needs: [tests, files]
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    permissions: {contents: read, packages: write}
    steps:
      - uses: actions/checkout@v7
        with: {persist-credentials: false}
      - uses: docker/setup-qemu-action@v4
        with: {platforms: arm64}
      - uses: docker/setup-buildx-action@v4
      - uses: docker/login-action@v4
        with: {registry: ghcr.io, username: "${{ github.actor }}", password: "${{ github.token }}"}
      - env:
          IMAGE: ${{ needs.files.outputs.image }}
          VERSION: ${{ needs.files.outputs.version }}
        run: |
          docker buildx build --platform linux/amd64,linux/arm64 --tag "$IMAGE" --push \
            --build-arg VERSION="$VERSION" --build-arg REVISION="$GITHUB_SHA" \
            --label org.opencontainers.image.source="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" .
  release:
    name: publish the files
    needs: [files, image]  # The files refer to the image, so it must exist first.
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions: {contents: write}
    steps:
      - uses: actions/download-artifact@v8
        with: {name: release, path: dist}
      - env:
          GH_TOKEN: ${{ github.token }}
          IMAGE: ${{ needs.files.outputs.image }}
        run: |
          changelog="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md"
          gh release create "$GITHUB_REF_NAME" dist/* --repo "$GITHUB_REPOSITORY" --verify-tag --title "$GITHUB_REF_NAME" \
            --notes "The image is \`$IMAGE\`. Read the [changelog]($changelog) before you upgrade."
